//! The names and descriptions of the storage's mutants: deliberate faults that its tests must detect.
//!
//! This file is the module `wrs_storage::mutants`, but only in that crate's unit tests and in the copy that `scripts/mutants` writes.

use std::cell::Cell;

thread_local! {
    static ACTIVE: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// Switches one fault on for this thread, or all off.
pub fn set(mutant: Option<Mutant>) {
    ACTIVE.set(mutant);
}

pub fn is_on(mutant: Mutant) -> bool {
    ACTIVE.get() == Some(mutant)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A repeated write is applied again.
    ReappliesRepeats,
    /// A write is applied although its predecessor is missing.
    AcceptsGaps,
    /// A checkpoint lacks the write sessions.
    SkipsSessionFlush,
    /// A channel header leaves the cache without being written.
    EvictsUnwritten,
    /// Idempotency keys are not looked up.
    IgnoresKeys,
    /// Of a batch with a key for each message, only the first key is looked up.
    ChecksFirstKeyOnly,
    /// Of such a batch, only the first key is stored.
    StoresFirstKeyOnly,
    /// The records of publishers are not looked up.
    IgnoresRecords,
    /// A message below its publisher's floor is stored.
    IgnoresFloor,
    /// A retry is stored although its key or record may have been evicted.
    ForgetsEvictions,
    /// A publisher's record is new on each channel that it moves to.
    NeverReadsRecords,
    /// An expired record counts until the store drops its row.
    ReadsExpiredRecords,
    /// A publisher's cached row is never written.
    SkipsPublisherFlush,
    /// The keys from before format 3 are not looked up afterwards.
    IgnoresOlderKeys,
    /// A key counts as used if another one has its fingerprint.
    TrustsFingerprints,
    /// The stored fingerprints of a channel's keys are not read.
    NeverLoadsFingerprints,
    /// A span's charge includes the messages that were deleted on their own.
    RefundsSpansTwice,
    /// A write revives a deleted channel.
    AcceptsAfterDelete,
    /// Cursors stay valid after a recovery.
    KeepsLogIds,
    /// Readers see the rows that retention has not deleted yet.
    ShowsTrimmed,
    /// An earlier lease can fail or extend the current one.
    IgnoresLeaseSerial,
    /// A task's next lease does not read its state.
    ForgetsAttempts,
    /// The removed rows of a queue's indexes stay apart until a read passes them.
    NeverScansIndexHeads,
    /// An ack is ignored once its lease has ended.
    IgnoresLateAck,
    /// A group has one more active task than its limit.
    ExceedsGroupLimit,
    /// A task gives up its place in the group during its backoff.
    UnblocksOnFailure,
    /// Deleting a blocked task or a dead letter activates another task.
    UnblocksOnAnyDelete,
    /// The newest blocked task of a group is activated first.
    UnblocksNewest,
    /// Cancelling a leased task has no effect.
    CancelSkipsLeased,
    /// Cancelling all tasks of a list includes those that have entered it meanwhile.
    CancelsLaterTasks,
    /// Listing or cancelling the tasks of a group includes those of other groups.
    IgnoresGroupFilter,
    /// A row's checksum is not verified.
    IgnoresChecksums,
    /// A page skips missing rows.
    IgnoresMissingRows,
    /// Reads do not wait for a read index.
    ReadsWithoutIndex,
    /// Log time is the leader's own clock.
    StampsOwnClock,
    /// Log records count as durable before they are synced.
    AnswersBeforeSync,
    /// A checkpoint lacks the rows that the machine keeps in memory.
    CheckpointsWithoutFlush,
    /// The log is cut at a checkpoint that is not durable yet.
    DropsLogBeforeCheckpoint,
    /// A leader confirms its own leadership for reads.
    ReadsWithoutMajority,
    /// A founder whose files are missing creates empty ones.
    FoundsAgain,
    /// The founder serves clients before the other nodes vote.
    ServesBeforeReplicasVote,
    /// A replica with a new incarnation is not replaced.
    KeepsLostReplica,
    /// A leader that is stopping or short of disk space keeps leading.
    NeverHandsOver,
    /// A copy replaces the store before it is durable.
    InstallsBeforeSync,
    /// A copy continues after a chunk was lost.
    AcceptsChunkAfterGap,
    /// A replica that needs entries from disk gets a copy of the store instead.
    NeverReadsLogFromDisk,
    /// Producers keep their speed while a replica catches up.
    NeverSlowsProducers,
    /// The store's tables are not verified when it is opened.
    SkipsIntegrityCheck,
    /// An open store is never verified again.
    NeverScrubs,
    /// Writes keep their speed while a checkpoint is late.
    NeverPaces,
    /// The number of edits starts no checkpoint.
    IgnoresEdits,
    /// A starting node is ready once it has reached the leader's last checkpoint.
    ReadyAtOldCheckpoint,
    /// The log may end before the record that the checkpoint names.
    TrustsShortLog,
    /// A recovery drops the entries after the checkpoint.
    RecoveryIgnoresLog,
    /// A recovery is not followed by a new generation of the state machine.
    RecoveryKeepsCursors,
    /// A node without data recovers although a member that may have some is down or damaged.
    RecoversWithoutData,
    /// A new store replaces the files of another group.
    OverwritesOtherGroup,
    /// A node offers the files from an earlier cluster as its new cluster's group.
    AdoptsForeignFiles,
    /// A starting node is ready at once.
    ReadyWithoutReplica,
    /// The replica of a leaving node is removed before it is replaced.
    RemovesBeforeAdding,
    /// The leader accepts appends that its followers have no room for.
    IgnoresFollowerSpace,
    /// The time in which the leader is blocked counts towards leases.
    CountsStalls,
    /// A backup has the last checkpoint, however old that is.
    BacksUpLastCheckpoint,
    /// A backup has what its replica knows to be committed, without asking the leader.
    BacksUpWithoutLeader,
    /// A restored group has the generation of its source.
    RestoreKeepsCursors,
    /// A restore or a recovery does not record which earlier cursors stay valid.
    ForgetsEarlierLogs,
    /// After a restore, results show a task with a cursor of the new log.
    ShowsNewTaskCursors,
    /// A backup continues until the disk is nearly full.
    BackupNeverYields,
    /// A table is not synced.
    SkipsTableSync,
    /// A manifest can be durable before the names of its tables.
    ListsUnsyncedTables,
    /// The inputs of a merge are deleted before the manifest without them is durable.
    DeletesTablesEarly,
    /// A merge drops removed ranges although there are older runs.
    MergeDropsRemovals,
    /// The rewrite of a table does the same.
    RewriteDropsRemovals,
    /// The output of a merge becomes the newest run.
    MergesToTop,
    /// Runs are never merged.
    NeverMerges,
    /// Tables are never rewritten for their garbage.
    NeverReclaims,
    /// Small tables are never rewritten, however many there are.
    KeepsSmallTables,
    /// Every scan steps over the same removed spans again.
    KeepsRemovedSpans,
    /// The file of an earlier version is not verified.
    SkipsLegacyCheck,
    /// The legacy file can be renamed before the manifest that lists it is durable.
    RenamesLegacyFileFirst,
    /// Migrated rows hide the changes that were made to them since.
    MigratesToTop,
    /// The old file is given up after the first step of its migration.
    EndsMigrationEarly,
    /// A node starts although its disk has no room for the migration.
    MigratesWithoutRoom,
    /// During a migration, appends need their whole reserve beside its room.
    MigrationAddsToReserve,
    /// A directory that cannot be opened counts as a failed sync.
    OpensDirectoryInSync,
    /// The stored header of a history omits which messages its earlier limits have removed.
    ForgetsRemovedMessages,
    /// A paused queue starts leases.
    IgnoresPause,
    /// A pause before the first task has no effect.
    ForgetsEarlyPause,
    /// A queue's pause, limits and totals are not stored.
    ForgetsControls,
    /// A queue has one more lease than its concurrency.
    ExceedsConcurrency,
    /// Only first attempts count towards the rate.
    ExemptsRetriesFromRate,
    /// The end of a lease does not wake the workers that wait for the concurrency.
    SleepsAfterLeaseEnds,
    /// A resume or a higher limit does not wake the waiting workers.
    SleepsAfterResume,
    /// The workers that wait for the rate have no timer.
    SleepsAfterRate,
    /// The leader proposes leases for a queue that is held back.
    ProposesBeyondAllowance,
    /// A task that was not added as a replacement can be replaced.
    ReplacesOrdinaryTasks,
    /// A task replaces one with another name or user.
    ReplacesOtherIdentities,
    /// A task replaces one that has had a lease.
    ReplacesLeasedTasks,
    /// A replacement gets the later due time.
    PostponesReplacedTasks,
    /// Running a task now lets it overtake its group.
    RunsBlockedTasks,
    /// Each repetition of an ack counts as a success.
    CountsRepeatedAcks,
    /// A schedule's run is added as often as it is offered.
    ForgetsLastRun,
    /// A new schedule starts with a run from before it existed.
    CatchesUpNewSchedules,
    /// A schedule counts as new on each leader, so no run is added after an outage.
    RestartsSchedules,
    /// A schedule's stored time is never reset.
    KeepsFutureRuns,
    /// A schedule's stored time is reset however little it is ahead.
    ResetsAfterAnyStep,
    /// Only a schedule's current queue knows its last run, as in format 4.
    KeepsSchedulesInQueues,
    /// An edit passes over a run that was due before it, as in format 4.
    IgnoresOverdueRuns,
    /// An overdue run is added although the edited schedule does not have it.
    KeepsEveryOverdueRun,
    /// In format 5, a schedule starts without the state that its queues have.
    SkipsScheduleImport,
    /// The records of finished tasks count towards the store's limit.
    ChargesRecords,
    /// Records take all the room that the channels leave.
    RecordsIgnoreBudget,
    /// Records use their budget although the store is full.
    RecordsIgnoreRoom,
    /// An append evicts no record.
    RecordsNeverYield,
    /// The newest records are evicted first.
    EvictsNewestRecords,
    /// One write evicts all records that exceed a lower limit.
    LowerLimitEvictsAll,
    /// A skipped record is not counted.
    HidesSkippedRecords,
    /// A checkpoint lacks the totals of the records.
    ForgetsRecordTotals,
    /// All records of a queue expire with its oldest.
    ExpiresRecordsEarly,
    /// A queue's timer is not set again for its remaining records.
    ForgetsRecordTimer,
    /// Records outlast their queue.
    KeepsRecordsOfDeletedQueues,
    /// A backup has the records.
    ExportsTaskRecords,
    /// After a late ack, the record names the worker of the task's next lease.
    CreditsLateAckToNewWorker,
    /// An extended lease loses its start and its worker.
    ExtensionForgetsWorker,
    /// A new record is skipped while older ones exceed the room, as in format 5.
    SkipsRecordsAfterShrink,
    /// A replica follows the rules of format 6 before the switch.
    UsesFormat6Early,
    /// A command of format 5 takes the store back to that format.
    LeavesFormat6,
    /// A backup reads the records that it leaves out.
    BackupReadsRecords,
    /// The ready tasks of an unordered queue are leased in the order of their arrival.
    IgnoresTurns,
    /// A lease does not advance the round, so a group that returns gets many turns.
    StaysInFirstRound,
    /// In an unordered queue, a delayed task counts towards the limit of its group.
    DelayedTasksTakePlaces,
    /// A group's replacements run beside each other.
    SharesExclusivePlace,
    /// In an unordered queue, a deleted task does not pass its place on.
    NeverUnblocksAfterDelete,
    /// A user's task without a group counts towards none.
    IgnoresOwners,
    /// A full group refuses a task that replaces one.
    RefusesReplacements,
    /// The tasks from before a queue's first group size do not count.
    NeverCountsOlderTasks,
    /// A task that has ended still counts towards the size of its group.
    KeepsEndedTasksCounted,
    /// A timer cannot be moved to a later time.
    TimerKeepsEarlierTime,
    /// A timer does not replace a task that waits after a lease.
    TimerSparesRetries,
    /// A backoff ends on the wall clock.
    BackoffFollowsWallClock,
    /// A delay stands still during an outage.
    DelaysOnLogTime,
    /// A delay starts at the time on the requesting node.
    TrustsRequestTime,
    /// The stored delays are converted by a clock that is in doubt.
    ConvertsInDoubt,
    /// A stored delay that has ended returns if the clock is set back.
    ConvertsEndedDelays,
    /// The queues with converted delays get no alarm.
    NeverArmsConvertedQueues,
    /// A timed pause replaces a longer one.
    ShortensPauses,
    /// A queue's alarm, timed pause, round and group size are not stored.
    ForgetsSharing,
    /// A cancellation by group examines an index although the group has no active task, which changes its stored steps.
    ScansForAbsentGroups,
    /// An offer for an earlier revision of a stored schedule is applied.
    AcceptsOutdatedOffers,
    /// An offer for a stored schedule that is gone is applied.
    RunsDeletedSchedules,
    /// A schedule that is created again has the last run of the deleted one.
    RemembersDeletedSchedules,
    /// A trial restore does not disable the stored schedules.
    RunsSchedulesInTrials,
    /// A stored schedule starts by the clock of the node that has got the request.
    StartsSchedulesByRequestTime,
    /// A namespace's `maxStorage` refuses no schedule.
    SchedulesIgnoreQuota,
    /// The leader leases tasks to a node whose link has closed.
    LeasesOverClosedLinks,
    /// The waiting workers of a node are not woken when its link returns.
    SleepsAfterReconnect,
    /// The latest of three clocks wins.
    FollowsLatestClock,
    /// Two clocks that disagree are not in doubt.
    TrustsTwoClocks,
    /// A cluster follows one node's clock until another has reported.
    FollowsFirstReport,
    /// A new leader does not set the clock for the waiting timers.
    SetsClockOnlyWithWrites,
    /// A task that was replaced while it ran is retried.
    RetriesSupersededTasks,
    /// A task whose group was cancelled while it ran is retried.
    RetriesCancelledTasks,
    /// A task that waits for its retry outlives a replacement, unless it is the last of its group.
    KeepsOlderRetries,
    /// In an unordered queue, a replacement takes the place of only the last task of its group.
    ReplacesOnlyLastOfGroup,
    /// A moved timer still fires, unless it is the last of its ordered group.
    KeepsMovedTimers,
    /// After a failure, each edit moves a task to the end of its ordered group.
    EditsPostponeRetries,
    /// A counted cancellation of a group deletes the dead letters that were retried since.
    CancelsRetriedDeadLetters,
    /// A replacement starts with no attempts.
    SuccessorForgetsAttempts,
    /// The successor of a running task does not wait for its backoff.
    SuccessorSkipsBackoff,
    /// A replaced task that uses its last attempt does not become a dead letter.
    SupersededTasksNeverDie,
    /// A bulk action takes a task that was leased before its count, and has died since.
    CancelsLaterDeadLetters,
    /// A bulk action takes a task that was leased after its count.
    CancelsLaterLeases,
    /// A bulk action takes the replacement of a task that it has counted.
    CancelsLaterReplacements,
    /// Cancelling a group deletes the tasks that its user has added without a group.
    CancelsTasksOfOwners,
    /// Each step of cancelling a group passes over one task.
    CancellationSkipsBetweenSteps,
    /// A bulk operation on a group reads the whole list.
    ScansQueueForGroup,
    /// A schedule's run ends the running one.
    SupersedesRuns,
    /// A user's tasks without a group escape the group's limit.
    OwnersTakeNoTurns,
    /// A repeat does not get the options that were stored.
    RepeatsForgetTerms,
    /// A group is never full by its bytes.
    IgnoresGroupBytes,
    /// A turn goes to the first task of the ready index.
    IgnoresPriorities,
    /// A task with a negative priority runs before later ones without a priority.
    NegativePrioritiesPassOthers,
    /// A replacement with a higher priority waits for one that is only ready.
    PrioritiesWaitForExclusivePlace,
    /// A lease takes the tasks that the steps of a group's pause have yet to reach.
    LeasesUnparkedTasks,
    /// A task becomes ready in a paused group of an unordered queue.
    LeasesPausedGroups,
    /// The timed pause of a group lasts until it is resumed.
    GroupPausesNeverEnd,
    /// The groups are listed from the smallest on.
    ListsSmallestGroups,
    /// A group that is full by bytes is listed only if it also has many tasks.
    HidesGroupsFullByBytes,
    /// The purge of a deleted queue meets only the totals that this replica has flushed.
    PurgesWithCachedGroups,
    /// A group without tasks keeps its rows until the next flush.
    KeepsRowsOfEmptyGroups,
    /// An idle queue never counts the groups that it had before format 8.
    NeverVisitsOlderQueues,
    /// The rules of format 8 apply before the log says so.
    UsesFormat8Early,
    /// The same for format 9.
    UsesFormat9Early,
    /// A replacement takes the place of a task that waits for its retry.
    ReplacesStartedTasks,
    /// A timer deletes a task that has started.
    TimersDeleteStartedTasks,
    /// A task that fails is deleted if it has a successor.
    DeletesReplacedTasksAfterFailure,
    /// Cancelling a group deletes its leased tasks.
    CancelsRunningTasks,
    /// A task starts while its predecessor waits for a retry.
    SuccessorsDoNotWait,
    /// The successor of a dead letter never starts.
    DeadLettersHoldSuccessors,
    /// After the latest task is deleted, the next one does not wait for the task before it.
    ForgetsPredecessorOfDeletedTask,
    /// A priority lets a task pass its predecessor.
    PrioritiesStartHeldTasks,
    /// A task that format 8 has superseded is retried after its successor.
    SupersededTasksRunLast,
    /// After a short pause, the tasks that were parked return behind the others.
    ShortPausesCostTurns,
    /// The stored options of an evicted key stay until they expire.
    ReceiptsOutliveKeys,
    /// An erasure does not search for hidden messages.
    ErasesWithoutTrimming,
    /// A message that a limit hides starts no erasure.
    HidingIsNoDeletion,
    /// A refused append starts no erasure.
    RefusalIsNoDeletion,
    /// An erasure does not wait for the steps of a large deletion.
    ErasesDuringPurge,
    /// An erasure does not advance log time first.
    ErasesAtOldTime,
    /// A deletion that a replica applies late counts from then.
    DeletionCountsFromArrival,
    /// Each restart starts the period of an erasure again.
    RestartResetsErasure,
    /// A marker counts although another release has run since.
    TrustsOldMarker,
    /// The segment after an erasure is a recycled file.
    ErasureReusesSpare,
    /// The full merge leaves out the oldest run.
    ErasureKeepsOldestRun,
    /// An erasure ends while the replaced tables still exist.
    ErasureEndsBeforeRemoval,
    /// The full merge runs beside a backup.
    ErasesDuringBackup,
    /// Every entry starts an erasure.
    ErasesWithoutDeletion,
    /// The leader deletes the log that a replica needs after its copy.
    ErasesDuringCatchup,
}

impl Mutant {
    /// The faults of the state machine and the leader's service.
    pub const MACHINE: [Mutant; 20] = [
        Mutant::ReappliesRepeats,
        Mutant::AcceptsGaps,
        Mutant::SkipsSessionFlush,
        Mutant::EvictsUnwritten,
        Mutant::IgnoresKeys,
        Mutant::AcceptsAfterDelete,
        Mutant::KeepsLogIds,
        Mutant::ShowsTrimmed,
        Mutant::IgnoresLeaseSerial,
        Mutant::IgnoresLateAck,
        Mutant::ExceedsGroupLimit,
        Mutant::UnblocksOnFailure,
        Mutant::UnblocksOnAnyDelete,
        Mutant::UnblocksNewest,
        Mutant::CancelSkipsLeased,
        Mutant::IgnoresGroupFilter,
        Mutant::IgnoresChecksums,
        Mutant::IgnoresMissingRows,
        Mutant::ReadsWithoutIndex,
        Mutant::StampsOwnClock,
    ];
}
