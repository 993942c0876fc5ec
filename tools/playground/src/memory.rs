//! Divides the memory of the machine, or of the container, among the servers.
//!
//! A store sizes its caches as if it had the machine to itself. Together, the stores of a playground would so take several
//! times the memory that exists, and the kernel would kill one of them.

use util::units::ByteSize;

/// The smallest share. A store accepts less `memory`, but values of several MiB make it grow to about this size anyway.
const SHARE_MIN: ByteSize = ByteSize::mib(384);

/// A gateway can take this many times its `limits.bytes`; see docs/operate/configuration.md.
const GATEWAY_OVERHEAD: u64 = 4;

/// The memory is too small for this many stores.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a playground with {stores} store(s) needs {needed} of memory, and has only {limit}; raise the limit of its container, \
     or start a new playground with fewer --stores"
)]
pub(crate) struct TooLittleMemory {
    stores: u16,
    needed: ByteSize,
    limit: ByteSize,
}

/// Returns the memory of each store, or `None` if the system does not report how much there is. The scheduler and the gateway
/// get one such share together.
pub(crate) fn share(stores: u16) -> Result<Option<ByteSize>, TooLittleMemory> {
    server_common::memory_limit().map(|limit| divide(limit, stores)).transpose()
}

/// Returns the limits with which the gateway stays within a share.
pub(crate) fn gateway_limits(share: Option<ByteSize>) -> gateway::config::Limits {
    let mut limits = gateway::config::Limits::default();
    if let Some(share) = share {
        limits.bytes = limits.bytes.min(ByteSize::new(share.get() / GATEWAY_OVERHEAD));
    }
    limits
}

fn divide(limit: u64, stores: u16) -> Result<ByteSize, TooLittleMemory> {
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
    use server_common::arguments::Config as _;

    use super::*;

    #[test]
    fn each_store_gets_a_share_that_it_accepts() {
        assert_eq!(divide(1536 << 20, 3), Ok(SHARE_MIN));
        assert_eq!(divide(1 << 30, 1), Ok(ByteSize::mib(512)));
        let error = divide((1536 << 20) - 1, 3).unwrap_err().to_string();
        assert!(error.contains("needs 1536MiB of memory, and has only 1535MiB"), "{error}");
    }

    #[test]
    fn the_gateway_gets_limits_that_it_accepts() {
        let limits = gateway_limits(Some(SHARE_MIN));
        assert_eq!(limits.bytes, ByteSize::mib(96));
        let config = gateway::Config { limits, ..Default::default() };
        assert_eq!(config.validate(), Vec::<String>::new());

        let default = gateway::config::Limits::default();
        assert_eq!(gateway_limits(Some(ByteSize::gib(8))), default);
    }
}
