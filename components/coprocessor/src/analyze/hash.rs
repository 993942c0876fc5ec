//! `MurmurHash3`, the 128-bit variant for 64-bit machines, seed 0.
//!
//! Clients use the same hash to read a sketch, so it cannot be changed.

/// Returns the first half of the hash.
pub(crate) fn hash64(bytes: &[u8]) -> u64 {
    hash128(bytes).0
}

/// Returns both halves of the hash.
pub(crate) fn hash128(bytes: &[u8]) -> (u64, u64) {
    mur3::murmurhash3_x64_128(bytes, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_match_reference_vectors() {
        let cases: [(&[u8], u64, u64); 8] = [
            (b"", 0, 0),
            (b"hello", 0xcbd8_a7b3_41bd_9b02, 0x5b1e_906a_48ae_1d19),
            (b"\x08\x02", 0x4a08_c13a_200d_b448, 0x1585_0c26_4aaa_4475),
            (b"\x02\x04\x08\x02", 0x214a_aa43_90e3_b8a5, 0x602e_1390_ddfa_9667),
            (b"\x02\x02\x00", 0xabf8_e4ff_e17c_80ac, 0x7888_74f7_506f_3cdd),
            (b"0123456789abcdef", 0x4be0_6d94_cf4a_d1a7, 0x87c3_5b5c_63a7_08da),
            (b"0123456789abcdefg", 0x8e32_612d_aa45_f9de, 0x0800_f4c2_06c3_72ee),
            (b"\x03\x80\0\0\0\0\0\0\x01", 0x4a99_1196_6325_b004, 0x90c5_5b36_f802_daeb),
        ];
        for (bytes, h1, h2) in cases {
            assert_eq!(hash128(bytes), (h1, h2), "{bytes:x?}");
        }
    }
}
