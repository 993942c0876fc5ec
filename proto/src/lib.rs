//! All messages and services of TinyKV.
//!
//! Other software relies on these messages: TinySQL, the clients and tests of Go TinyKV,
//! and etcdctl send them, and data directories contain them. So the number of a field never
//! changes. A test compares the .proto files with the golden listing in `wire.txt`.
//!
//! # Packages
//!
//! | package | network | disk | used by |
//! |---|---|---|---|
//! | [`metapb`] | yes | yes | all binaries: stores, regions and peers |
//! | [`eraftpb`] | yes | yes | the members of a Raft group; entries and hard states are on disk |
//! | [`errorpb`] | yes | | a store and its clients: errors of a region |
//! | [`kvrpcpb`] | yes | | a store and its clients: raw and transactional requests |
//! | [`coprocessor`] | yes | | a store and TinySQL: query plans and their results |
//! | [`tipb`] | yes | | a store and TinySQL: the content of the byte fields in `coprocessor` |
//! | [`raft_cmdpb`] | | yes | a store: the commands in its log that change a region |
//! | [`raft_serverpb`] | yes | yes | stores; the local states of a region are on disk |
//! | [`pdpb`] | yes | | the scheduler and TiKV's clients |
//! | [`schedulerpb`] | yes | | the scheduler, stores and clients |
//! | `tinykvpb` | yes | | the service of a store, which has no messages of its own |
//! | [`tikvpb`] | yes | | a store and its clients: TiKV's RPCs, and batches of them |
//! | [`tinykvext`] | yes | | our own client and tools, and a store |
//! | [`etcdserverpb`] | yes | | the etcd layer, the scheduler, and clients of etcd |
//! | [`mvccpb`] | yes | | the same: keys and events |
//! | [`v3lockpb`], [`v3electionpb`] | yes | | the etcd layer and its clients |
//!
//! Messages that Go TinyKV does not have are in a package of their own (`tinykvext`).
//! Additional fields in other packages have numbers from 100 on, and are sent only if the option
//! that needs them is enabled. Without such options, a cluster uses exactly Go TinyKV's protocol.
//! The only exception is the hint in a rejected append, which other implementations ignore.
//! Fields and messages that come from TiKV have TiKV's numbers; `tinykvpb` leaves them empty.
//!
//! # Conventions
//!
//! - **Bytes are [`bytes::Bytes`].** A key that arrives from the network is a slice of the received
//!   buffer, and a clone only increments a reference count. A message therefore keeps its whole
//!   buffer alive. If you keep a small part of a large message for long, copy that part.
//! - **Zero means absent**, in all packages except `tipb`: a number, string or byte field with the
//!   value zero is not written, and a missing field decodes as zero. Message fields are different:
//!   `Some` of an empty message is written, with length zero. In `tipb`, an `Option` shows whether
//!   a field is present, and a field without `Option` is always written. `docs/use/wire.md` describes
//!   the rules, and the tests contain examples.
//! - **An enum is an `i32`** in a message, so that unknown values are preserved.
//!   `message.msg_type()` returns the enum, and its first value if the number is unknown.
//!   `MessageType::try_from(message.msg_type)` returns an error instead. Use the latter for input
//!   from the network.
//! - **Enum values** have the names of the .proto files in Rust's spelling (`MsgAppend`,
//!   `NotBootstrapped`), without the name of the enum where the .proto file repeats it.
//! - **Names of fields** are in Rust's spelling as well: etcd's `clientURLs` is `client_urls`,
//!   tipb's `columnLen` is `column_len`, and `type` is `r#type`.
//! - **Errors are boxed**: a field of type `errorpb::Error` or `kvrpcpb::KeyError` is an
//!   `Option<Box<_>>`, because errors are large and rare.
//! - **Every field is optional until it is validated.** A decoded message is only well-formed. Each
//!   service validates its messages once, in one place.
//!
//! Decoding never panics: invalid bytes return a [`prost::DecodeError`]. Messages may be nested at
//! most 100 levels deep. A decoder ignores unknown fields, and the message does not contain them
//! when it is encoded again.
//!
//! # Feature `grpc`
//!
//! This feature adds the clients and servers of the services, based on tonic. They work with any
//! transport: a client uses a channel that its owner has connected. Without the feature, the crate
//! contains only messages. That is sufficient for Raft, the regions and the simulator.
//!
//! [`ids`], [`region`], [`entry`] and [`atomic`] add a few functions to these messages. [`calls`] is the table of RPCs
//! that the server and the client share.

pub mod atomic;
pub mod calls;
#[cfg(feature = "grpc")]
mod codec;
pub mod entry;
pub mod ids;
pub mod lists;
pub mod region;
pub mod replacement;
mod replica_hash;
pub mod timestamp;

pub use ids::{PeerId, RegionId, StoreId};
pub use replica_hash::ReplicaHash;
pub use timestamp::Timestamp;

/// The metadata key with which a store marks the status of an RPC that it has not executed. The
/// status code is not sufficient, because a broken connection can have any code.
pub const NOT_DONE: &str = "tinykv-not-done";

/// The metadata key with which a scheduler rejects a request for another cluster.
pub const OTHER_CLUSTER: &str = "tinykv-other-cluster";

/// The metadata key with which a store marks the status of a request that has met a corrupt block.
pub const CORRUPT: &str = "tinykv-corrupt";

/// Returns whether a setting of the schedulers is stored for the whole cluster, by the RPC `PutSetting`.
pub fn is_cluster_setting(name: &str) -> bool {
    ["gc.", "schedule.", "replication."].iter().any(|section| name.starts_with(section))
}

#[cfg(test)]
mod tests;

/// All packages as an encoded `google.protobuf.FileDescriptorSet`, including their comments. The
/// server uses it for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Declares the module of one package, with the code that the build script has generated.
macro_rules! package {
    ($(#[$attribute:meta])* $name:ident) => {
        $(#[$attribute])*
        #[allow(
            missing_docs,
            clippy::all,
            clippy::pedantic,
            reason = "generated; the comments are in the .proto files"
        )]
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));
        }
    };
}

package!(
    /// Stores, regions and peers.
    metapb
);
package!(
    /// The messages and the durable state of the members of a Raft group.
    eraftpb
);
package!(
    /// The errors of a region.
    errorpb
);
package!(
    /// Raw and transactional requests.
    kvrpcpb
);
package!(
    /// Query plans that a store executes on its data.
    coprocessor
);
package!(
    /// The commands of a region, as its log contains them.
    raft_cmdpb
);
package!(
    /// The messages between stores, and the local states of a region.
    raft_serverpb
);
package!(
    /// The scheduler: timestamps, ids, regions and operators.
    schedulerpb
);
package!(
    /// The supported part of the service of TiKV's scheduler.
    pdpb
);
package!(
    /// The service of a store. The module contains only clients and servers.
    #[cfg(feature = "grpc")]
    tinykvpb
);
package!(
    /// The supported part of TiKV's service.
    tikvpb
);
package!(
    /// The additional service of a store: administration and backups.
    tinykvext
);
package!(
    /// TinySQL's plans, expressions, results and statistics.
    tipb
);
package!(
    /// The supported part of etcd's API: keys, watches, leases and members.
    etcdserverpb
);
package!(
    /// The keys of etcd's API.
    mvccpb
);
package!(
    /// The locks of etcd's API.
    v3lockpb
);
package!(
    /// The elections of etcd's API.
    v3electionpb
);
