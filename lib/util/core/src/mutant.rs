//! Planted bugs (mutants), which show that the tests detect them.
//!
//! A test that has never failed may not be able to fail. With the feature `mutants`, the
//! environment variable `TINYKV_MUTANT` enables one [`Mutant`] by its number. `make mutants`
//! expects that some test fails for each of them. Without the feature, the compiler removes the
//! mutants.

/// A planted bug. Its discriminant is its number in `TINYKV_MUTANT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Mutant {
    /// `raft`: a leader commits an entry of an older term by counting copies (Figure 8).
    OldTermCommit = 1,
    /// `raft`: a vote is not persisted.
    UnsavedVote = 2,
    /// `raft`: an append is acknowledged before it is on disk.
    EarlyAppendAck = 3,
    /// `raft`: a restarted node forgets its vote, and votes twice in a term.
    ForgottenVote = 4,
    /// `raft`: a node campaigns with a membership change that it has not applied.
    UnappliedConfChange = 5,
    /// `raft`: a pre-vote does not compare the logs.
    UncheckedPreVote = 6,
    /// `raft`: a snapshot older than the commit index is accepted.
    OldSnapshot = 7,
    /// `raft`: an append that repeats existing entries truncates the entries after them.
    TruncatingAppend = 8,
    /// `raftstore`: the applied index is written in a batch of its own.
    SeparateAppliedIndex = 9,
    /// `raftstore`: log entries are deleted before the data that they produced is on disk.
    EarlyLogDeletion = 10,
    /// `raftstore`: the epoch is not checked when a command is applied.
    UncheckedApplyEpoch = 11,
    /// `raftstore`: the epoch is not checked when a read is served.
    UncheckedReadEpoch = 12,
    /// `raftstore`: a split does not check its key.
    UncheckedSplitKey = 13,
    /// `raftstore`: no tombstone is written for a removed peer.
    MissingTombstone = 14,
    /// `raftstore`: a snapshot is accepted whose range overlaps another region.
    OverlappingSnapshot = 15,
    /// `raftstore`: the checksum of a snapshot is ignored.
    IgnoredChecksum = 16,
    /// `raftstore`: a reply is matched by the index alone, and not by the term.
    ReplyToWrongTerm = 17,
    /// `raftstore`: a leader keeps its lease when it transfers the leadership.
    LeaseDuringTransfer = 18,
    /// `storage`: a rollback leaves no record, so a prewrite that arrives late succeeds.
    MissingRollbackRecord = 19,
    /// `storage`: a write conflicts only with records *after* its start, not at it.
    MissedWriteConflict = 20,
    /// `storage`: a read ignores locks.
    IgnoredLocks = 21,
    /// `storage`: a check of a transaction's status, which may roll it back, takes no latch.
    UnlatchedStatusCheck = 22,
    /// `scheduler`: the window of timestamps is not saved before it is used.
    UnsavedTimestampWindow = 23,
    /// `scheduler`: an older heartbeat replaces a newer one.
    StaleHeartbeat = 24,
    /// `raftstore`: a change of a region's state is not synced.
    UnsyncedRegionState = 25,
    /// `server`: the queue for an unreachable store has no limit.
    UnboundedSendQueue = 26,
    /// `raftstore`: a write is proposed in another term than that of its snapshot.
    StaleTermWrite = 27,
    /// `raft`: a restarted node votes at once, although it may have granted a lease.
    VoteAfterRestart = 28,
    /// `raftstore`: a snapshot is sent although its region was split while it was built.
    SnapshotBeforeSplit = 29,
    /// `raftstore`: a read of an earlier term returns what a later leader has written.
    ReadOfLaterTerm = 31,
    /// `raftstore`: reports for the scheduler are dropped if its queue is full.
    DroppedReports = 32,
    /// `raft`: a `Ready` contains the hard state only if it has changed, so entries may be written
    /// with an older one.
    MissingHardState = 33,
    /// `raftstore`: entries that arrive with a snapshot are written with the commit index of the
    /// snapshot.
    SnapshotCommitIndex = 34,
    /// `raft`: a node campaigns while its state machine installs a snapshot.
    CampaignDuringSnapshot = 35,
    /// `raftstore`: the right region of a split loses the promises from before a restart.
    SplitForgetsPromise = 36,
    /// `raftstore`: the raft thread waits for the disk of the kv engine.
    BlockedRaftThread = 37,
    /// `raft`: a lease is as long as the election timeout of the leader itself.
    LeaseOfOwnTimeout = 38,
    /// `raftstore`: a store that restarts with shorter timeouts loses its longer promises.
    RestartForgetsPromise = 39,
    /// `raftstore`: a built snapshot takes space until its peer is destroyed.
    RetainedSnapshot = 41,
    /// `raftstore`: a snapshot is built again if its receiver has no space for it.
    RebuiltSnapshot = 42,
    /// `raftstore`: a snapshot counts as received before the receiver has read the files.
    EarlySnapshotReport = 43,
    /// `raftstore`: snapshots that are sent leave no space for those that are received.
    StarvedSnapshotReceipt = 44,
    /// `raftstore`: an unreadable snapshot file stops the store.
    FatalSnapshotRead = 45,
    /// `raftstore`: a command can be larger than a message between stores.
    OversizedEntry = 46,
    /// `raftstore`: the entry caches of all regions together have no limit.
    UnboundedEntryCaches = 47,
    /// `server`: a message that is too large ends the stream to its store.
    FatalOversizedMessage = 48,
    /// `scheduler`: the regions that have sent heartbeats count as all regions.
    IncompleteRegions = 51,
    /// `scheduler`: another scheduler becomes leader after an administrator deleted the leader key,
    /// before the old leader notices.
    DeletedLeaderKey = 52,
    /// `scheduler`: a transaction of etcd's API is checked while it is executed.
    PartialTxnCheck = 53,
    /// `scheduler`: a leader assumes a longer lease than etcd has granted.
    OverlongSchedulerLease = 54,
    /// `scheduler`: a burst can take timestamps far ahead of the clock.
    UnboundedTimestampBurst = 55,
    /// `scheduler`: a safe point in the future is accepted.
    FutureSafePoint = 56,
    /// `storage`: a safe point more than a day ahead of the clock is accepted.
    FutureStoreSafePoint = 57,
    /// `scheduler`: a range with a limit is truncated before it is sorted.
    UnsortedLimit = 58,
    /// `util`: a value can contain a line break in the log.
    LogLineBreak = 59,
    /// `client`: a transaction locks its other keys before the primary key is locked.
    EarlySecondaryLocks = 61,
    /// `client`: the size of a prewrite does not include the primary key that each lock repeats.
    UncountedPrimaryKey = 62,
    /// `client`: a page that is too large for a response is not requested again in smaller pages.
    UnsplitLargePage = 63,
    /// `client`: the outcome of a call that a store refused as busy counts as unknown.
    BusyAsUndetermined = 64,
    /// `client`: a transaction is retried after a conflict without waiting for its turn.
    RetryWithoutQueue = 65,
    /// `client`: a transaction is retried although it may be committed.
    RetryAfterPossibleCommit = 66,
    /// `raftstore`: after a failed write, clients are told that the outcome is unknown while the raft
    /// thread still accepts commands.
    EarlyUnknownOutcome = 67,
    /// `raftstore`: a leader keeps its lease while a split is pending.
    LeaseDuringSplit = 68,
}

impl Mutant {
    /// Returns whether this bug is enabled. Without the feature `mutants` it never is.
    #[inline]
    pub fn is_on(self) -> bool {
        cfg!(feature = "mutants") && chosen() == Some(self as u32)
    }
}

/// Returns the number in `TINYKV_MUTANT`, which is read once.
fn chosen() -> Option<u32> {
    use std::sync::OnceLock;
    static CHOSEN: OnceLock<Option<u32>> = OnceLock::new();
    *CHOSEN.get_or_init(|| std::env::var("TINYKV_MUTANT").ok()?.parse().ok())
}
