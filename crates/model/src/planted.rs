// SPDX-License-Identifier: Apache-2.0
//! Planted bugs: typical broker mistakes, built in on purpose to prove that the checks detect them.
//!
//! They exist only with the `planted` feature, which no release or default build enables. Without the feature,
//! `planted` is a constant `false` and the bugs compile away. At most one bug is active, chosen at process start or
//! between simulator runs.

/// The bugs, each named after what goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Bug {
    /// A flush reports done though its bytes were never synced.
    LostSync = 1,
    /// A flush skips the fsync, which loses data on a power cut but not on a kill.
    SyncLeftOut,
    /// Recovery accepts a torn frame.
    TornFrameAccepted,
    /// Recovery accepts a frame left over from a slot's earlier life.
    StaleFrameAccepted,
    /// A publish is acknowledged before it is durable.
    AckBeforeDurable,
    /// Readers see records that are ordered but not durable.
    ReadBeforeDurable,
    /// After a restart a repeated idempotent publish is appended again.
    DuplicateAfterRestart,
    /// After a restart a partition continues at an offset that was already used.
    OffsetReuse,
    /// A checkpoint holds the effect of frames that are not durable.
    CheckpointAheadOfData,
    /// The WAL is trimmed before the checkpoint that replaces it is durable.
    TrimTooEarly,
    /// A checkpoint leaves the producers' dedupe windows out.
    DedupeWindowLost,
    /// Recovered frames that were never proven durable are served without being synced first.
    RecoveredUnsynced,
    /// A slot header is written while the frames below its base still sync.
    HeaderBeforeSync,
    /// A segment block is served without verifying its checksum.
    RottenBlockServed,
    /// A checkpoint leaves committed offsets out.
    OffsetsLeftOutOfCheckpoint,
    /// An offset commit skips the member and generation checks.
    FencedCommitAccepted,
    /// Every member of a generation gets the same assignment.
    AssignmentGivenTwice,
    /// A rebalance does not increment the generation.
    GenerationReused,
    /// A merge omits partitions but still replaces its sources.
    MergeLosesRun,
    /// A replaced static member is not fenced.
    ReplacedMemberHeard,
    /// The coordinator assigns a partition that the previous owner has not revoked yet.
    AssignedBeforeRevoked,
    /// A rejected commit is reported as having an unknown outcome.
    KnownOutcomeUnknown,
    /// A read at the end of a partition fails as out of range.
    ValidOffsetOutOfRange,
    /// Compaction removes the last record of a key.
    CompactionLosesLast,
    /// Compaction removes a tombstone as soon as it sees it.
    TombstoneDroppedEarly,
    /// Compaction leaves records that a later one has superseded.
    SupersededKept,
    /// Compaction never removes expired tombstones.
    TombstonesKept,
    /// Retention removes records at half the configured age.
    RetentionTakesLive,
    /// Retention never removes anything.
    RetentionNeverDue,
    /// Packing reverses the order of batches.
    PackedOutOfOrder,
    /// A sequenced batch is appended despite a sequence gap.
    SequenceGapAccepted,
    /// A read that starts inside a segment block skips to the next block.
    ColdReadSkips,
    /// After a restart a partition starts where its oldest segment does, not where it was trimmed to.
    StartForgotten,
    /// The data directory's lock is ignored.
    LockLeftOut,
    /// Only one of a partition's watchers is woken.
    WakeLost,
    /// Parked publishes are not resumed when space becomes free.
    ParkedForgotten,
    /// Recovery reads all stored data.
    RecoveryReadsAll,
    /// A request's memory is allocated as soon as its length is announced.
    AnnouncedLengthReserved,
    /// A length field inside a request is trusted.
    LengthUnchecked,
    /// A lent WAL slot is overwritten.
    LentSlotRecycled,
    /// Slots of a segment are given back while the newest checkpoint still names it.
    SlotsGivenBackEarly,
    /// A cancelled consumer's leased records are delivered to others.
    LeaseGivenTwice,
    /// Acknowledgements are not logged.
    AckForgotten,
    /// A disconnected connection's leased records are settled instead of requeued.
    HeldRecordsDropped,
    /// An unused queue expires after half its idle time.
    UnusedQueueGoneEarly,
    /// Single-active mode delivers to every consumer.
    SingleActiveIgnored,
    /// A queue declare is answered before it is durable.
    DeclaredBeforeDurable,
    /// The delivery watermark is not logged.
    GrantForgotten,
    /// A poll is answered before its timed leases are durable.
    LeasedBeforeDurable,
    /// A group's settled records are not logged.
    LeaseAckForgotten,
    /// A checkpoint leaves groups' ledgers out.
    LedgersLeftOutOfCheckpoint,
    /// The receipt of an ended lease still settles its record.
    StaleReceiptAccepted,
    /// A record is leased while an earlier record with the same key is leased.
    KeyOrderIgnored,
    /// A new record does not wake the waiting polls.
    PollNotWoken,
    /// A group's record is settled one frame after its dead letter is logged.
    LeaseDeadLetterTwice,
    /// A disconnect leaves the leases running that should end with their connection.
    LeaseOutlivesConnection,
    /// A share consumer's release settles the record.
    ShareReleaseAccepts,
    /// A record is settled one frame after its dead letter is logged.
    DeadLetterTwice,
    /// A checkpoint leaves bindings out.
    BindingsLeftOutOfCheckpoint,
    /// A log append reaches the bound queues one frame late.
    FedLater,
    /// A transfer leaves for another shard before its frame is durable.
    TransferSentEarly,
    /// A transfer is confirmed before its effect is durable.
    TransferConfirmedEarly,
    /// A resent transfer takes effect again.
    TransferTakenTwice,
    /// A shard gets a new partition of a bound topic, but no subscription.
    NewOwnerNotSubscribed,
    /// One home's list of placements also drops the partitions of other homes.
    ForeignPartitionsDropped,
    /// Only the meta shard repeats its placements after a start.
    OnlyMetaReconciles,
    /// A binding is answered before the shards of its topic feed the home shard.
    BoundBeforeOwnersKnow,
    /// A coordinator's inline commands are logged one frame after its key-value pairs.
    InlineCommandLater,
    /// Shared records are read without translating their offsets.
    SharedUnshifted,
    /// A lease lasts half the time that the consumer asked for.
    InvisibleTimeHalved,
    /// The extension of a lease is confirmed but has no effect.
    ExtensionIgnored,
    /// An orderly group gets the messages of a message group in any order.
    MessageGroupsUnordered,
    /// A timer's delay is rounded down to whole seconds.
    TimerRoundedDown,
    /// A recall is confirmed, but the message is still delivered.
    RecallIgnored,
    /// A commit leaves its half message behind, so the next check commits the message again.
    CommittedHalfKept,
    /// A rollback publishes its half message.
    RollbackCommits,
    /// No producer is asked about an undecided half message.
    HalfNeverChecked,
    /// A router's round commits although the trigger's cursor has moved.
    CursorNotCompared,
    /// A trigger's cursor is written one frame after the routes of its round.
    CursorApartFromRoutes,
    /// A copy that its target refuses becomes no dead letter.
    RefusedCopyDropped,
    /// An event keeps its count of hops on its way through a trigger.
    HopsNotCounted,
    /// The sender acknowledges a record before the webhook has answered.
    AckedBeforeAnswer,
    /// An ordered webhook gets the records of one key in any order.
    WebhookKeysUnordered,
    /// Each attempt has another `webhook-id`.
    WebhookIdChanges,
    /// A QoS 1 publish is acknowledged on arrival.
    PubackBeforeDurable,
    /// A QoS 1 delivery is settled when it is sent.
    SettledBeforePuback,
    /// The packet id of an unreleased QoS 2 publish ends with its connection.
    PacketIdForgotten,
    /// A QoS 2 delivery is released before the client's receipt is durable.
    PubrelBeforeDurable,
    /// Deliveries that arrive together leave in reverse order.
    DeliveriesReversed,
    /// A take-over leaves the session's old connection open.
    OldConnectionKept,
    /// A take-over discards the old connection's will.
    WillLostAtTakeOver,
    /// A will is published after an orderly disconnect.
    WillAfterDisconnect,
    /// A delayed will is published at once.
    WillDelayIgnored,
    /// The stable offset follows a marker that is not durable yet.
    StableBeforeDurable,
    /// A transaction that times out ends in the home shard, but stays open on its partitions.
    TimeoutLeavesNoMarker,
    /// A restart forgets the timeouts of open transactions.
    TimeoutLostAtRestart,
    /// An abort commits the key-value pairs that its transaction has staged.
    StagedPairsOutliveAbort,
    /// A stable fetch of offsets tells the old offset while a transaction has staged a new offset.
    StagedOffsetIgnored,
    /// The retry of a successful commit hears that no transaction is open.
    RepeatedCommitRefused,
    /// A delayed end from an abandoned connection is not challenged.
    StrayEndAccepted,
    /// Delayed key-value pairs from an abandoned connection are not challenged.
    StrayPairsAccepted,
    /// A committed read from a segment goes on beyond the stable offset.
    ColdReadPassesStable,
    /// A marker empties its producer's dedupe window within one epoch.
    MarkerClearsWindow,
    /// Compaction lets an aborted record supersede its key.
    AbortedSupersedes,
    /// Compaction keeps every transactional batch.
    TransactionsNeverCompacted,
    /// The kernel leaves aborted batches in a committed read.
    AbortedRead,
    /// A group leases aborted records.
    AbortedLeased,
    /// A search returns aborted records.
    AbortedFound,
    /// Bound queues get aborted records.
    AbortedFed,
    /// Bound queues get a transactional batch at its append.
    FedAtAppend,
    /// A plain batch reaches the bound queues before the transaction ahead of that batch.
    PendingFeedOvertaken,
    /// Owed records are marked as fed one frame after their copies.
    PendingFedTwice,
    /// Retention removes records that the bound queues still lack.
    PendingFeedExpired,
    /// An owner deletes objects without looking for a later claim.
    DeletedWithoutLook,
    /// A look that was sent before the checkpoint became durable permits the checkpoint's deletes.
    LookedBeforeCheckpoint,
    /// A trim deletes the fences of earlier epochs.
    FenceCollected,
    /// A trim deletes the log object that holds the checkpoint's last frame.
    LastLogObjectCollected,
    /// A successor fences only the epoch just before its own.
    OnlyLastEpochFenced,
    /// A successor lists the checkpoints before its claim has landed.
    CheckpointListedBeforeClaim,
    /// A successor serves before its open object has landed.
    ServedBeforeOpen,
    /// A log object is acknowledged while an earlier log object is still in flight.
    AckedAcrossGap,
    /// The retry of a log object takes newly staged frames along.
    OtherBytesOnRetry,
    /// An owner mistakes the earlier attempt of its own put for a fence.
    OwnPutTakenForFence,
    /// Status 409 counts as proof that an earlier attempt of the put has landed.
    ConflictTakenForTaken,
    /// A put that timed out counts as not stored, so its frames go into the next log object as well.
    TimeoutTakenForFailure,
    /// A new epoch continues the segment and checkpoint numbers of its predecessor.
    NameUsedAgain,
    /// A log object is acknowledged after the answer of one log store of three.
    AckedWithOneCopy,
    /// A take-over ends an epoch with a fence in one log store of three.
    OneFenceEndsEpoch,
    /// A take-over counts the fence of a log store that has lost its label.
    WipedStoreCounted,
    /// A trim deletes one object too many from the log stores.
    LogStoreSweptTooFar,
    /// An owner counts its lease from the store's answer instead of the request.
    LeaseFromAnswer,
    /// An owner keeps answering after its lease has expired.
    SleeperDelivers,
    /// A successor answers before its predecessor's lease has expired.
    SuccessorAnswersEarly,
    /// An owner releases its shard while log objects are in flight.
    ReleasedWithPutsUnderWay,
    /// A planned move forgets the consumers and leases of durable queues.
    MoveForgetsLeases,
    /// A planned move seals its shard while the peers' acknowledgements are on their way.
    MoveSealsAtOnce,
    /// A connection that has ended during a planned move gets no `Gone`.
    MovedConnectionNeverGone,
    /// A shard's live state stays in the bucket, and a later owner takes the state again.
    LiveStateUsedTwice,
    /// A copy's position is logged in a later frame than its batch.
    CopyPositionApart,
    /// A copy is appended whatever the source's position is.
    CopyPositionIgnored,
    /// A batch that a spill has packed across the position is copied from its first record.
    PackedBatchCopiedWhole,
    /// A spill packs copied records together with the site's own records.
    CopyMarkLostInSpill,
    /// A copied record loses its first site on the way into a bound topic.
    CopyMarkLostInFeed,
    /// A client's batch keeps a producer id that passes for a copy's mark.
    ForgedCopyMarkKept,
    /// A site that is not home accepts a client's records.
    MirrorTakesPublishes,
    /// A forced promotion continues at the mirror's own end.
    PromotedWithoutGap,
    /// A planned switch moves the home before the mirror has every record.
    SwitchedBeforeDrained,
    /// A mirror applies a round's settlements before the round's records.
    RemovalsBeforeRecords,
    /// A former home forgets the records that its mirror never got.
    OrphansDiscarded,
    /// A segment loses its local copy before the bucket has the segment.
    EvictedBeforeCopied,
    /// A checkpoint reaches the bucket before the segments that the checkpoint names.
    CheckpointCopiedBeforeSegments,
    /// A cloned data directory uses the bucket although another directory has claimed its epoch.
    EpochOfCloneAccepted,
    /// The shards of a cluster go on acknowledging while a backup takes their images.
    CutWithoutHold,
    /// A backup accepts the images of a node whose hold has ended by itself.
    LapsedHoldCounted,
    /// An owner deletes a blob that a running backup has yet to copy.
    PinnedBlobDeleted,
    /// The balancer moves a shard that an operator has pinned.
    PinIgnored,
    /// A shard stays on a node of another pool after its own pool has a node again.
    StrayShardKept,
    /// A shard's new owner measures the traffic from zero.
    WeightLostInMove,
    /// The planner forgets past traffic, and so follows every swing.
    OscillationChased,
    /// A node keeps the batches from another zone beyond their link, so the next link's numbers name the wrong batches.
    KeptBatchesOutliveLink,
    /// An unconfirmed placement is not sent again to a shard's next owner.
    PendingPlaceForgotten,
    /// The producers' dedupe windows do not reach a shard's next owner.
    DedupeLostInHandOver,
    /// A topic with `ack = written` answers before the write of the frame.
    AckBeforeWritten,
}

impl Bug {
    /// All planted bugs.
    pub const ALL: [Bug; 163] = [
        Bug::LostSync,
        Bug::SyncLeftOut,
        Bug::TornFrameAccepted,
        Bug::StaleFrameAccepted,
        Bug::AckBeforeDurable,
        Bug::ReadBeforeDurable,
        Bug::DuplicateAfterRestart,
        Bug::OffsetReuse,
        Bug::CheckpointAheadOfData,
        Bug::TrimTooEarly,
        Bug::DedupeWindowLost,
        Bug::RecoveredUnsynced,
        Bug::HeaderBeforeSync,
        Bug::RottenBlockServed,
        Bug::OffsetsLeftOutOfCheckpoint,
        Bug::FencedCommitAccepted,
        Bug::AssignmentGivenTwice,
        Bug::GenerationReused,
        Bug::MergeLosesRun,
        Bug::ReplacedMemberHeard,
        Bug::AssignedBeforeRevoked,
        Bug::KnownOutcomeUnknown,
        Bug::ValidOffsetOutOfRange,
        Bug::CompactionLosesLast,
        Bug::TombstoneDroppedEarly,
        Bug::SupersededKept,
        Bug::TombstonesKept,
        Bug::RetentionTakesLive,
        Bug::RetentionNeverDue,
        Bug::PackedOutOfOrder,
        Bug::SequenceGapAccepted,
        Bug::ColdReadSkips,
        Bug::StartForgotten,
        Bug::LockLeftOut,
        Bug::WakeLost,
        Bug::ParkedForgotten,
        Bug::RecoveryReadsAll,
        Bug::AnnouncedLengthReserved,
        Bug::LengthUnchecked,
        Bug::LentSlotRecycled,
        Bug::SlotsGivenBackEarly,
        Bug::LeaseGivenTwice,
        Bug::AckForgotten,
        Bug::HeldRecordsDropped,
        Bug::UnusedQueueGoneEarly,
        Bug::SingleActiveIgnored,
        Bug::DeclaredBeforeDurable,
        Bug::GrantForgotten,
        Bug::LeasedBeforeDurable,
        Bug::LeaseAckForgotten,
        Bug::LedgersLeftOutOfCheckpoint,
        Bug::StaleReceiptAccepted,
        Bug::KeyOrderIgnored,
        Bug::PollNotWoken,
        Bug::LeaseDeadLetterTwice,
        Bug::LeaseOutlivesConnection,
        Bug::ShareReleaseAccepts,
        Bug::DeadLetterTwice,
        Bug::BindingsLeftOutOfCheckpoint,
        Bug::FedLater,
        Bug::TransferSentEarly,
        Bug::TransferConfirmedEarly,
        Bug::TransferTakenTwice,
        Bug::NewOwnerNotSubscribed,
        Bug::ForeignPartitionsDropped,
        Bug::OnlyMetaReconciles,
        Bug::BoundBeforeOwnersKnow,
        Bug::InlineCommandLater,
        Bug::SharedUnshifted,
        Bug::InvisibleTimeHalved,
        Bug::ExtensionIgnored,
        Bug::MessageGroupsUnordered,
        Bug::TimerRoundedDown,
        Bug::RecallIgnored,
        Bug::CommittedHalfKept,
        Bug::RollbackCommits,
        Bug::HalfNeverChecked,
        Bug::CursorNotCompared,
        Bug::CursorApartFromRoutes,
        Bug::RefusedCopyDropped,
        Bug::HopsNotCounted,
        Bug::AckedBeforeAnswer,
        Bug::WebhookKeysUnordered,
        Bug::WebhookIdChanges,
        Bug::PubackBeforeDurable,
        Bug::SettledBeforePuback,
        Bug::PacketIdForgotten,
        Bug::PubrelBeforeDurable,
        Bug::DeliveriesReversed,
        Bug::OldConnectionKept,
        Bug::WillLostAtTakeOver,
        Bug::WillAfterDisconnect,
        Bug::WillDelayIgnored,
        Bug::StableBeforeDurable,
        Bug::TimeoutLeavesNoMarker,
        Bug::TimeoutLostAtRestart,
        Bug::StagedPairsOutliveAbort,
        Bug::StagedOffsetIgnored,
        Bug::RepeatedCommitRefused,
        Bug::StrayEndAccepted,
        Bug::StrayPairsAccepted,
        Bug::ColdReadPassesStable,
        Bug::MarkerClearsWindow,
        Bug::AbortedSupersedes,
        Bug::TransactionsNeverCompacted,
        Bug::AbortedRead,
        Bug::AbortedLeased,
        Bug::AbortedFound,
        Bug::AbortedFed,
        Bug::FedAtAppend,
        Bug::PendingFeedOvertaken,
        Bug::PendingFedTwice,
        Bug::PendingFeedExpired,
        Bug::DeletedWithoutLook,
        Bug::LookedBeforeCheckpoint,
        Bug::FenceCollected,
        Bug::LastLogObjectCollected,
        Bug::OnlyLastEpochFenced,
        Bug::CheckpointListedBeforeClaim,
        Bug::ServedBeforeOpen,
        Bug::AckedAcrossGap,
        Bug::OtherBytesOnRetry,
        Bug::OwnPutTakenForFence,
        Bug::ConflictTakenForTaken,
        Bug::TimeoutTakenForFailure,
        Bug::NameUsedAgain,
        Bug::AckedWithOneCopy,
        Bug::OneFenceEndsEpoch,
        Bug::WipedStoreCounted,
        Bug::LogStoreSweptTooFar,
        Bug::LeaseFromAnswer,
        Bug::SleeperDelivers,
        Bug::SuccessorAnswersEarly,
        Bug::ReleasedWithPutsUnderWay,
        Bug::MoveForgetsLeases,
        Bug::MoveSealsAtOnce,
        Bug::MovedConnectionNeverGone,
        Bug::LiveStateUsedTwice,
        Bug::CopyPositionApart,
        Bug::CopyPositionIgnored,
        Bug::PackedBatchCopiedWhole,
        Bug::CopyMarkLostInSpill,
        Bug::CopyMarkLostInFeed,
        Bug::ForgedCopyMarkKept,
        Bug::MirrorTakesPublishes,
        Bug::PromotedWithoutGap,
        Bug::SwitchedBeforeDrained,
        Bug::RemovalsBeforeRecords,
        Bug::OrphansDiscarded,
        Bug::EvictedBeforeCopied,
        Bug::CheckpointCopiedBeforeSegments,
        Bug::EpochOfCloneAccepted,
        Bug::PinIgnored,
        Bug::StrayShardKept,
        Bug::WeightLostInMove,
        Bug::OscillationChased,
        Bug::KeptBatchesOutliveLink,
        Bug::CutWithoutHold,
        Bug::LapsedHoldCounted,
        Bug::PinnedBlobDeleted,
        Bug::PendingPlaceForgotten,
        Bug::DedupeLostInHandOver,
        Bug::AckBeforeWritten,
    ];

    /// The matching anomaly number from `docs/reliability.md`. `None` if the bug breaks a guarantee that is not on that
    /// list.
    pub const fn anomaly(self) -> Option<&'static str> {
        match self {
            Bug::CheckpointAheadOfData
            | Bug::TrimTooEarly
            | Bug::MergeLosesRun
            | Bug::CompactionLosesLast
            | Bug::RetentionTakesLive
            | Bug::LentSlotRecycled
            | Bug::SlotsGivenBackEarly
            | Bug::DeletedWithoutLook
            | Bug::LookedBeforeCheckpoint
            | Bug::LastLogObjectCollected
            | Bug::CheckpointListedBeforeClaim
            | Bug::OtherBytesOnRetry
            | Bug::NameUsedAgain
            | Bug::AckedWithOneCopy
            | Bug::OneFenceEndsEpoch
            | Bug::WipedStoreCounted
            | Bug::LogStoreSweptTooFar
            | Bug::ReleasedWithPutsUnderWay
            | Bug::EvictedBeforeCopied
            | Bug::CheckpointCopiedBeforeSegments
            | Bug::AbortedSupersedes
            | Bug::PendingFeedExpired => Some("A1"),
            Bug::DuplicateAfterRestart
            | Bug::DedupeWindowLost
            | Bug::TimeoutTakenForFailure
            | Bug::DedupeLostInHandOver
            | Bug::MarkerClearsWindow
            | Bug::PendingFedTwice => Some("A2"),
            Bug::PackedOutOfOrder => Some("A3"),
            Bug::OffsetReuse => Some("A4"),
            Bug::SequenceGapAccepted | Bug::ColdReadSkips => Some("A5"),
            Bug::AckBeforeDurable | Bug::AckBeforeWritten | Bug::AckedAcrossGap | Bug::ConflictTakenForTaken => {
                Some("A6")
            }
            Bug::ReadBeforeDurable | Bug::RecoveredUnsynced | Bug::StableBeforeDurable => Some("A7"),
            Bug::TornFrameAccepted | Bug::StaleFrameAccepted => Some("A8"),
            Bug::LostSync | Bug::SyncLeftOut | Bug::HeaderBeforeSync => Some("A9"),
            Bug::RottenBlockServed => Some("A10"),
            Bug::StartForgotten | Bug::LeaseFromAnswer | Bug::SleeperDelivers | Bug::SuccessorAnswersEarly => {
                Some("A11")
            }
            Bug::LockLeftOut
            | Bug::FenceCollected
            | Bug::OnlyLastEpochFenced
            | Bug::ServedBeforeOpen
            | Bug::EpochOfCloneAccepted => Some("A14"),
            Bug::LeaseGivenTwice => Some("A25"),
            Bug::AckForgotten => Some("A26"),
            Bug::HeldRecordsDropped => Some("A27"),
            Bug::DeadLetterTwice => Some("A28"),
            Bug::BindingsLeftOutOfCheckpoint => Some("A33"),
            Bug::OffsetsLeftOutOfCheckpoint
            | Bug::FencedCommitAccepted
            | Bug::StagedPairsOutliveAbort
            | Bug::StagedOffsetIgnored
            | Bug::StrayPairsAccepted => Some("A29"),
            Bug::AssignmentGivenTwice | Bug::GenerationReused | Bug::ReplacedMemberHeard => Some("A30"),
            Bug::AssignedBeforeRevoked => Some("A30"),
            Bug::UnusedQueueGoneEarly => Some("A31"),
            Bug::SingleActiveIgnored => Some("A32"),
            Bug::DeclaredBeforeDurable => Some("A33"),
            Bug::KnownOutcomeUnknown | Bug::ValidOffsetOutOfRange | Bug::RepeatedCommitRefused => Some("A35"),
            Bug::WakeLost
            | Bug::ParkedForgotten
            | Bug::OwnPutTakenForFence
            | Bug::PendingPlaceForgotten
            | Bug::TimeoutLeavesNoMarker
            | Bug::TimeoutLostAtRestart => Some("A37"),
            Bug::RecoveryReadsAll => Some("A38"),
            Bug::AnnouncedLengthReserved => Some("A39"),
            Bug::LengthUnchecked => Some("A40"),
            Bug::TombstoneDroppedEarly
            | Bug::SupersededKept
            | Bug::TombstonesKept
            | Bug::PinIgnored
            | Bug::StrayShardKept
            | Bug::WeightLostInMove
            | Bug::OscillationChased
            | Bug::KeptBatchesOutliveLink
            | Bug::RetentionNeverDue
            | Bug::GrantForgotten
            | Bug::LeasedBeforeDurable
            | Bug::LeaseAckForgotten
            | Bug::LedgersLeftOutOfCheckpoint
            | Bug::StaleReceiptAccepted
            | Bug::KeyOrderIgnored
            | Bug::PollNotWoken
            | Bug::LeaseDeadLetterTwice
            | Bug::LeaseOutlivesConnection
            | Bug::ShareReleaseAccepts
            | Bug::CutWithoutHold
            | Bug::LapsedHoldCounted
            | Bug::PinnedBlobDeleted
            | Bug::FedLater
            | Bug::TransferSentEarly
            | Bug::TransferConfirmedEarly
            | Bug::TransferTakenTwice
            | Bug::NewOwnerNotSubscribed
            | Bug::ForeignPartitionsDropped
            | Bug::OnlyMetaReconciles
            | Bug::BoundBeforeOwnersKnow
            | Bug::InlineCommandLater
            | Bug::SharedUnshifted
            | Bug::InvisibleTimeHalved
            | Bug::ExtensionIgnored
            | Bug::MessageGroupsUnordered
            | Bug::TimerRoundedDown
            | Bug::RecallIgnored
            | Bug::CommittedHalfKept
            | Bug::RollbackCommits
            | Bug::HalfNeverChecked
            | Bug::CursorNotCompared
            | Bug::CursorApartFromRoutes
            | Bug::RefusedCopyDropped
            | Bug::HopsNotCounted
            | Bug::AckedBeforeAnswer
            | Bug::WebhookKeysUnordered
            | Bug::WebhookIdChanges
            | Bug::PubackBeforeDurable
            | Bug::SettledBeforePuback
            | Bug::PacketIdForgotten
            | Bug::PubrelBeforeDurable
            | Bug::DeliveriesReversed
            | Bug::OldConnectionKept
            | Bug::WillLostAtTakeOver
            | Bug::WillAfterDisconnect
            | Bug::StrayEndAccepted
            | Bug::ColdReadPassesStable
            | Bug::TransactionsNeverCompacted
            | Bug::AbortedRead
            | Bug::AbortedLeased
            | Bug::AbortedFound
            | Bug::AbortedFed
            | Bug::FedAtAppend
            | Bug::PendingFeedOvertaken
            | Bug::MoveForgetsLeases
            | Bug::MoveSealsAtOnce
            | Bug::MovedConnectionNeverGone
            | Bug::LiveStateUsedTwice
            | Bug::CopyPositionApart
            | Bug::CopyPositionIgnored
            | Bug::PackedBatchCopiedWhole
            | Bug::CopyMarkLostInSpill
            | Bug::CopyMarkLostInFeed
            | Bug::ForgedCopyMarkKept
            | Bug::MirrorTakesPublishes
            | Bug::PromotedWithoutGap
            | Bug::SwitchedBeforeDrained
            | Bug::RemovalsBeforeRecords
            | Bug::OrphansDiscarded
            | Bug::WillDelayIgnored => None,
        }
    }

    /// The name on command lines: words joined by dashes.
    pub fn name(self) -> String {
        let mut name = String::new();
        for (index, letter) in format!("{self:?}").char_indices() {
            if letter.is_ascii_uppercase() && index > 0 {
                name.push('-');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }

    /// Parses a command-line name.
    pub fn named(name: &str) -> Option<Bug> {
        Bug::ALL.into_iter().find(|bug| bug.name() == name)
    }
}

#[cfg(feature = "planted")]
mod switch {
    use super::Bug;
    use std::sync::atomic::{AtomicU8, Ordering};

    static PLANTED: AtomicU8 = AtomicU8::new(0);

    /// Switches one bug on, or all off.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.store(bug.map_or(0, |bug| bug as u8), Ordering::Relaxed);
    }

    /// True while `bug` is the one switched on.
    pub fn planted(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as u8
    }
}

#[cfg(feature = "planted")]
pub use switch::{plant, planted};

/// Always false without the `planted` feature.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn planted(_bug: Bug) -> bool {
    false
}

/// True while any bug is switched on. The kernel's assertions then stay silent, so that the checkers must find the bug.
#[inline]
pub fn any_planted() -> bool {
    cfg!(feature = "planted") && Bug::ALL.into_iter().any(planted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bug_is_found_by_its_name() {
        for bug in Bug::ALL {
            assert_eq!(Bug::named(&bug.name()), Some(bug));
        }
        assert_eq!(Bug::LostSync.name(), "lost-sync");
    }
}
