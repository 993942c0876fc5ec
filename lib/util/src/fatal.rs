//! The error that stops a server.
//!
//! Such an error arises on one thread, and passes through several others before the main thread decides whether the server
//! starts again. Most errors cannot be cloned, so it travels as its text, together with what that decision needs to know.

use std::fmt::Display;
use std::io;

use rustix::io::Errno;

/// The errors with which a read says that the disk has failed, and not that a path or a permission is wrong. Local disks
/// report `EIO`. The others come from network file systems, and from devices that have gone.
const READ_FAILURES: [Errno; 7] = [
    Errno::IO,
    Errno::TIMEDOUT,
    Errno::STALE,
    Errno::NOTCONN,
    Errno::HOSTDOWN,
    Errno::NXIO,
    Errno::NODEV,
];

/// A fault of the disk that needs its own reaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The disk has no space left.
    Full,
    /// A checksum is wrong, or synced data is missing. That is final.
    Corrupt,
    /// A read has failed. That may pass, for example on a network disk.
    Unreadable,
}

impl Fault {
    /// Returns the fault behind a failed write.
    pub fn of_write(error: &io::Error) -> Option<Fault> {
        (error.kind() == io::ErrorKind::StorageFull).then_some(Fault::Full)
    }

    /// Returns the fault behind a failed read.
    pub fn of_read(error: &io::Error) -> Option<Fault> {
        READ_FAILURES.contains(&Errno::from_io_error(error)?).then_some(Fault::Unreadable)
    }

    /// Like [`of_read`](Self::of_read), for a library that passes on only the operating system's text of the error.
    pub fn of_read_message(message: &str) -> Option<Fault> {
        let is_named = |errno: &Errno| {
            let text = errno.to_string();
            text.split_once(" (os error").is_some_and(|(text, _)| message.contains(text))
        };
        READ_FAILURES.iter().any(is_named).then_some(Fault::Unreadable)
    }
}

/// Why a thread or a server cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Fatal {
    /// The text for the administrator. No decision depends on it.
    pub reason: String,
    /// The fault of the disk, if that is the cause.
    pub fault: Option<Fault>,
}

impl Fatal {
    /// Creates the error from the text of another one.
    pub fn new(reason: &dyn Display, fault: Option<Fault>) -> Self {
        Fatal { reason: reason.to_string(), fault }
    }
}

impl From<String> for Fatal {
    fn from(reason: String) -> Self {
        Fatal { reason, fault: None }
    }
}

impl From<&str> for Fatal {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_a_network_disk_fails_is_a_fault_of_the_disk() {
        for (errno, text, fault) in [
            (Errno::IO, "Input/output error", Some(Fault::Unreadable)),
            (Errno::TIMEDOUT, "Connection timed out", Some(Fault::Unreadable)),
            (Errno::ACCESS, "Permission denied", None),
            (Errno::MFILE, "Too many open files", None),
        ] {
            assert_eq!(Fault::of_read(&errno.into()), fault);
            assert_eq!(Fault::of_read_message(&format!("While pread: 000012.sst: {text}")), fault);
        }
    }
}
