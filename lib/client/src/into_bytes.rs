//! The types that callers can pass as keys and values: text or bytes, owned or borrowed.

use bytes::Bytes;

/// A key or a value. Owned data is moved, and borrowed data is copied.
pub trait IntoBytes {
    /// Returns the bytes.
    fn into_bytes(self) -> Bytes;
}

macro_rules! moved {
    ($($kind:ty),+) => {
        $(impl IntoBytes for $kind {
            fn into_bytes(self) -> Bytes {
                self.into()
            }
        })+
    };
}

moved!(Bytes, String, Vec<u8>, Box<[u8]>);

macro_rules! copied {
    ($($kind:ty),+) => {
        $(impl IntoBytes for $kind {
            fn into_bytes(self) -> Bytes {
                Bytes::copy_from_slice(self.as_ref())
            }
        })+
    };
}

copied!(&str, &String, &[u8], &Vec<u8>);

impl IntoBytes for &Bytes {
    fn into_bytes(self) -> Bytes {
        self.clone()
    }
}

impl<const N: usize> IntoBytes for &[u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoBytes for [u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_are_accepted() {
        let text = "k".to_owned();
        let bytes = vec![b'k'];
        let keys = [
            "k".into_bytes(),
            (&text).into_bytes(),
            IntoBytes::into_bytes(text.clone()),
            b"k".into_bytes(),
            (*b"k").into_bytes(),
            (&bytes).into_bytes(),
            bytes[..].into_bytes(),
            bytes.clone().into_bytes(),
            bytes.into_boxed_slice().into_bytes(),
            (&Bytes::from("k")).into_bytes(),
            Bytes::from("k").into_bytes(),
        ];
        assert!(keys.iter().all(|bytes| bytes == "k"), "{keys:?}");
    }
}
