//! Divides the memory of the machine, or of the container, among the servers.
//!
//! A store sizes its caches as if it had the machine to itself. Together, the stores of a playground would so take several
//! times the memory that exists, and the kernel would kill one of them.

use util::units::ByteSize;

/// The smallest `memory` that a store accepts.
const SHARE_MIN: ByteSize = ByteSize::mib(256);

/// The memory is too small for this many stores.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a playground with {stores} store(s) needs {needed} of memory, and has only {limit}; raise the limit of its container, \
     or run fewer stores with --stores"
)]
pub(crate) struct TooLittleMemory {
    stores: u16,
    needed: ByteSize,
    limit: ByteSize,
}

/// Returns the memory of each store, or `None` if the system does not report how much there is.
pub(crate) fn of_each_store(stores: u16) -> Result<Option<ByteSize>, TooLittleMemory> {
    server_common::memory_limit().map(|limit| divide(limit, stores)).transpose()
}

fn divide(limit: u64, stores: u16) -> Result<ByteSize, TooLittleMemory> {
    // The scheduler and the gateway get one share together.
    let shares = u64::from(stores) + 1;
    let limit = ByteSize::mib(limit >> 20);
    let needed = ByteSize::new(shares * SHARE_MIN.get());
    if limit < needed {
        return Err(TooLittleMemory { stores, needed, limit });
    }
    Ok(ByteSize::mib((limit.get() / shares) >> 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_store_gets_a_share_that_it_accepts() {
        assert_eq!(divide(1 << 30, 3), Ok(SHARE_MIN));
        assert_eq!(divide(1 << 30, 1), Ok(ByteSize::mib(512)));
        let error = divide((1 << 30) - 1, 3).unwrap_err().to_string();
        assert!(error.contains("needs 1GiB of memory, and has only 1023MiB"), "{error}");
    }
}
