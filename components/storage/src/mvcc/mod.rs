//! Multi-version concurrency control: several versions of each key, so that a reader sees the state
//! at one timestamp while others write.
//!
//! # Column families
//!
//! Every transaction has a *start timestamp*, which identifies it. A committed transaction also has
//! a *commit timestamp*. All timestamps are different, and come from one source that never goes
//! back. Three column families contain the changes of a transaction:
//!
//! | column family | key | value | meaning |
//! |---|---|---|---|
//! | `default` | user key, start timestamp | the value | a value that becomes visible when the transaction commits |
//! | `lock` | user key | [`Lock`] | an active transaction writes this key |
//! | `write` | user key, commit timestamp | [`Write`] | a transaction has changed the key at the commit timestamp |
//!
//! The encodings are those of Go TinyKV, see [`key`], [`lock`] and [`mod@write`]. Keys
//! contain the inverted timestamp, so the newest version of a user key comes first.
//!
//! A *short value* is an extension of that format. It is stored inline in the lock, and then in the commit
//! record, so it needs no entry in `default`.
//!
//! # What a read at a timestamp sees
//!
//! It sees the newest put or delete that was committed at or before its timestamp. In this example,
//! key `c` was committed at 14 by the transaction with the start timestamp 11, and the transaction
//! with the start timestamp 16 has locked `b`:
//!
//! ```text
//!   time      a              b              c              d
//!    18    delete(17)
//!    16                   (lock 16)
//!    14                                  put(11) "c2"
//!    12    rollback(12)
//!     9                                                 lock(8)
//!     6                   put(5) "b1"    put(5) "c1"    put(5) "d1"
//!     3    put(2) "a1"
//!
//!   read at 13:  a = a1    b = b1         c = c1         d = d1
//!   read at 16:  a = a1    b is locked    c = c2         d = d1
//!   read at 18:  a: none   b is locked    c = c2         d = d1
//! ```
//!
//! A read ignores rollbacks, and records of transactions that only locked the key (`d` at 9). It
//! must stop at a lock with the same or an earlier timestamp: that transaction may already be committed
//! at its primary key, with a commit timestamp that this read should see. It ignores newer locks,
//! because those transactions commit later than its timestamp.
//!
//! # Types
//!
//! [`MvccReader`] reads single keys, [`Scanner`] reads ranges, and [`MvccTxn`] collects the changes
//! of a command. All of them use only a [`Reader`](crate::Reader), and no clock, thread or I/O. A
//! record that cannot be parsed causes an error.
//!
//! The rules of transactions are not in this module, but in [`txn`](crate::txn).

pub mod key;
pub mod lock;
pub mod reader;
pub mod scanner;
pub mod txn;
pub mod write;

pub(crate) use key::encode_ts;
pub use key::{decode_user_key, encode_bound, encode_key, encode_user_key, split_key};
pub use lock::Lock;
pub use reader::MvccReader;
pub use scanner::{Direction, Row, Scanner, Step, StepRef};
pub use txn::MvccTxn;
pub use write::{Write, WriteKind};
