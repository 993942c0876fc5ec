//! Checks the start of a connection, and replaces an invalid `:authority` of old etcd clients.
//!
//! The pseudo-header `:authority` contains a host and a port. `etcdctl endpoint status` of etcd 3.4 writes
//! the endpoint as the user typed it, such as `http://127.0.0.1:2379`. Go servers ignore this. The HTTP/2
//! library of this project rejects the request before any service sees it. No service here uses the
//! authority, so the first request of a connection always gets another one. Only the scheduler needs this; a
//! store checks only the preface.
//!
//! ```text
//!   preface, 24 bytes | SETTINGS | ... | HEADERS 83 86 45.. 41 88 9d29ae.. | DATA | HEADERS 83 86 be ..
//!     unchanged         unchanged        41 88 9d29ae..  becomes  41 01 "-"   everything after it is unchanged
//! ```
//!
//! Later requests refer to the authority by its index in the dynamic table of HPACK, which both sides fill in
//! the same way. The entry of the server is shorter than that of the client. This is harmless: indexes count
//! from the newest entry, and a table with shorter entries never evicts an entry earlier.
//!
//! Input that this module cannot parse remains unchanged, and the library reports the error.

/// Length of the preface, with which every HTTP/2 client starts.
const PREFACE: usize = 24;

/// Length of a frame header: length, type, flags, stream.
const FRAME_HEAD: usize = 9;

/// The type of the frame that starts a request.
const HEADERS: u8 = 1;

/// The default limit of the library on the size of a frame.
const FRAME_MAX: usize = 16 << 10;

/// The flags of a HEADERS frame that add fields before the header block.
const PADDED: u8 = 8;
const PRIORITY: u8 = 32;

/// The index of `:authority` in the static table of HPACK.
const AUTHORITY: usize = 1;

/// The new authority as an HPACK string. It has one byte, so it is never longer than the old one.
const NAME: [u8; 2] = [1, b'-'];

/// The start of a connection.
#[derive(Debug)]
pub(crate) struct PrefaceCheck {
    held: Vec<u8>,
    /// How many bytes of the connection may pass. It exceeds the length of `held` while a frame is still
    /// arriving.
    free: usize,
    /// How many bytes of the preface have not arrived.
    missing: usize,
    /// Whether the authority of the first request is replaced.
    replaces_authority: bool,
    is_over: bool,
}

impl PrefaceCheck {
    /// Returns the state of a new connection.
    pub(crate) fn new(replaces_authority: bool) -> Self {
        let free = PREFACE;
        let missing = PREFACE;
        PrefaceCheck { held: Vec::new(), free, missing, replaces_authority, is_over: false }
    }

    /// Returns whether the client has not sent the whole preface.
    pub(crate) fn is_silent(&self) -> bool {
        self.missing > 0
    }

    /// Returns whether everything that follows passes unchanged.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over && self.held.is_empty()
    }

    /// Adds received bytes. An empty slice means that the client has closed the connection.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.missing = self.missing.saturating_sub(bytes.len());
        self.held.extend_from_slice(bytes);
        self.is_over |= bytes.is_empty() || (!self.replaces_authority && !self.is_silent());
        while !self.is_over
            && let Some(&[a, b, c, kind, ..]) = self.held.get(self.free..)
        {
            let length = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
            let end = self.free + FRAME_HEAD + length;
            if kind != HEADERS {
                self.free = end;
            } else if length > FRAME_MAX {
                self.is_over = true;
            } else if let Some(frame) = self.held.get(self.free..end) {
                if let Some(renamed) = renamed(frame) {
                    self.held.splice(self.free..end, renamed);
                }
                self.is_over = true;
            } else {
                break;
            }
        }
    }

    /// Returns at most `max` bytes that may pass.
    pub(crate) fn pull(&mut self, max: usize) -> Vec<u8> {
        let ready = if self.is_over { self.held.len() } else { self.free.min(self.held.len()) };
        let length = ready.min(max);
        self.free = self.free.saturating_sub(length);
        self.held.drain(..length).collect()
    }
}

/// Returns a HEADERS frame with the new authority. Returns `None` if the frame contains no literal authority.
fn renamed(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = *frame.get(4)?;
    let mut rest = frame.get(FRAME_HEAD..)?;
    if flags & PADDED != 0 {
        rest = rest.get(1..)?;
    }
    if flags & PRIORITY != 0 {
        rest = rest.get(5..)?;
    }
    loop {
        let first = *rest.first()?;
        // An indexed field and a change of the table size consist of one number. Every other field has a
        // name, as an index or as a literal, and a value.
        let bits = match first {
            0x80.. => 7,
            0x40.. => 6,
            0x20.. => 5,
            _ => 4,
        };
        let index = number(&mut rest, bits)?;
        if first & 0x80 != 0 || first & 0xe0 == 0x20 {
            continue;
        }
        if index == 0 {
            skip_text(&mut rest)?;
        }
        let start = frame.len() - rest.len();
        skip_text(&mut rest)?;
        let end = frame.len() - rest.len();
        if index != AUTHORITY {
            continue;
        }
        if end - start < NAME.len() {
            // The authority is empty already.
            return None;
        }
        let mut renamed = frame.to_vec();
        renamed.splice(start..end, NAME);
        let length = u32::try_from(renamed.len() - FRAME_HEAD).ok()?;
        renamed[..3].copy_from_slice(&length.to_be_bytes()[1..]);
        return Some(renamed);
    }
}

/// Reads an HPACK integer that starts in the lower `bits` of the first byte.
fn number(rest: &mut &[u8], bits: u32) -> Option<usize> {
    let (&first, mut tail) = rest.split_first()?;
    let all = (1 << bits) - 1;
    let mut value = usize::from(first) & all;
    if value == all {
        let mut shift = 0;
        loop {
            let (&byte, after) = tail.split_first()?;
            tail = after;
            // Every number in a frame fits into three more bytes.
            if shift > 14 {
                return None;
            }
            value += usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                break;
            }
        }
    }
    *rest = tail;
    Some(value)
}

fn skip_text(rest: &mut &[u8]) -> Option<()> {
    let length = number(rest, 7)?;
    *rest = rest.get(length..)?;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, block: &[u8]) -> Vec<u8> {
        let length = u8::try_from(block.len()).unwrap();
        let mut frame = vec![0, 0, length, kind, flags, 0, 0, 0, 1];
        frame.extend_from_slice(block);
        frame
    }

    /// Returns a header block: a method, a path, a field with a literal name, and then the authority.
    fn block(authority: &[u8]) -> Vec<u8> {
        [b"\x83\x3f\xe1\x1f\x45\x02/a\x40\x01x\x00", authority, b"\x5f\x01z"].concat()
    }

    #[test]
    fn the_authority_of_a_request_is_replaced_wherever_it_stands() {
        let typed = block(b"\x41\x0ehttp://a:12345");
        let coded = block(b"\x01\x87\x9d\x29\xae\xe3\x0c\x01\xff");
        let replaced = block(b"\x41\x01-");
        assert_eq!(renamed(&frame(HEADERS, 4, &typed)), Some(frame(HEADERS, 4, &replaced)));
        assert_eq!(renamed(&frame(HEADERS, 4, &coded)).unwrap()[9..], block(b"\x01\x01-"));
        let front = [&[2, 0, 0, 0, 0, 15][..], &typed, &[0, 0]].concat();
        let replaced = [&[2, 0, 0, 0, 0, 15][..], &replaced, &[0, 0]].concat();
        let flags = 4 | PADDED | PRIORITY;
        assert_eq!(renamed(&frame(HEADERS, flags, &front)), Some(frame(HEADERS, flags, &replaced)));
        let unchanged: [&[u8]; 5] =
            [b"", b"\x83\x86\xbe", b"\x41\x00", b"\x41\x7f\xff\xff\xff\xff", b"\x41\x05abc"];
        for block in unchanged {
            assert_eq!(renamed(&frame(HEADERS, 4, block)), None, "{block:?}");
        }
    }

    #[test]
    fn only_the_first_request_is_touched_however_the_bytes_arrive() {
        let settings = frame(4, 0, b"\x00\x03\x00\x00\x00\x64");
        let typed = block(b"\x41\x08http://a");
        let replaced = block(b"\x41\x01-");
        let stream = |first: &[u8]| {
            let first = frame(HEADERS, 4, first);
            [&[b'P'; PREFACE], &settings[..], &first, &frame(HEADERS, 4, &typed), b"rest"].concat()
        };
        let sent = stream(&typed);
        for step in 1..sent.len() {
            let mut opening = PrefaceCheck::new(true);
            let mut got = Vec::new();
            for bytes in sent.chunks(step) {
                opening.push(bytes);
                got.extend(opening.pull(7));
                got.extend(opening.pull(usize::MAX));
            }
            assert!(opening.is_over() && !opening.is_silent());
            assert_eq!(got, stream(&replaced), "{step} bytes at a time");
        }
    }

    #[test]
    fn bytes_pass_as_early_as_possible() {
        let mut opening = PrefaceCheck::new(true);
        opening.push(&[b'P'; PREFACE - 1]);
        assert!(opening.is_silent());
        assert_eq!(opening.pull(100).len(), PREFACE - 1);
        // Other frames pass as they arrive.
        opening.push(b"P\x00\xff\xff\x00\x00\x00\x00\x00\x01body");
        assert_eq!(opening.pull(100).len(), 14);
        let mut long = PrefaceCheck::new(true);
        long.push(&[&[b'P'; PREFACE][..], b"\x01\x00\x00\x01\x04\x00\x00\x00\x01x"].concat());
        assert_eq!(long.pull(100).len(), PREFACE + 10);
        // The client closes the connection in the middle of a request.
        let mut half = PrefaceCheck::new(true);
        half.push(&[&[b'P'; PREFACE][..], &frame(HEADERS, 4, b"\x83")[..9]].concat());
        assert_eq!(half.pull(100).len(), PREFACE);
        half.push(b"");
        assert_eq!(half.pull(100).len(), 9);
        assert!(half.is_over());
        // A store checks only the preface.
        let mut store = PrefaceCheck::new(false);
        store.push(&[&[b'P'; PREFACE][..], &frame(HEADERS, 4, b"\x83")[..9]].concat());
        assert_eq!(store.pull(100).len(), PREFACE + 9);
        assert!(store.is_over());
    }
}
