//! Each mutant must fail a test that passes without it.

use std::panic::catch_unwind;

use super::{
    backup_tests, check_tests, checkpoint_tests, controls, damage_tests, erasure, exhaustion, group_tests,
    migration_tests, operator, operator_tests, power_tests, random, schedules, space_tests, store_tests, task_groups,
    task_records, timers,
};
use crate::mutants::{self, Mutant};

/// The seeds of a long run. It ends at the first that fails.
fn random_faults() {
    for seed in 0..4 * random::SEEDS {
        random::run(seed);
    }
}

/// The seeds of a long run. It ends at the first that fails.
fn operator_commands() {
    for seed in 0..4 * operator::SEEDS {
        operator::run(seed);
    }
}

/// Runs the seeds of a long run, up to the first that fails.
fn shortages() {
    for seed in 0..4 * exhaustion::SEEDS {
        exhaustion::run(seed);
    }
}

fn grouped_tasks() {
    for seed in 0..task_groups::SEEDS {
        task_groups::run(seed);
    }
}

fn controlled_queues() {
    for seed in 0..4 * controls::SEEDS {
        controls::run(seed);
    }
}

fn scheduled_runs() {
    for seed in 0..schedules::SEEDS {
        schedules::run(seed);
    }
}

fn timed_tasks() {
    (0..8 * timers::SEEDS).for_each(timers::run);
}

fn recorded_tasks() {
    for seed in 0..8 * task_records::SEEDS {
        task_records::run(seed);
    }
}

fn shrinking_room() {
    (0..task_records::SEEDS).for_each(task_records::shrink);
}

macro_rules! caught {
    ($($name:ident: $mutant:ident by $test:path;)*) => {$(
        #[test]
        #[ignore = "needs the copy with mutants: scripts/test-long mutants"]
        fn $name() {
            mutants::set(Some(Mutant::$mutant));
            let result = catch_unwind($test);
            mutants::set(None);
            assert!(result.is_err(), "the mutant survives");
        }
    )*};
}

caught! {
    answering_before_the_sync: AnswersBeforeSync by power_tests::one_node_loses_power_at_each_write;
    a_checkpoint_without_a_flush: CheckpointsWithoutFlush by power_tests::one_node_loses_power_at_each_write;
    dropping_the_log_before_the_checkpoint: DropsLogBeforeCheckpoint by power_tests::one_node_loses_power_at_each_write;
    exceeding_a_group_limit: ExceedsGroupLimit by grouped_tasks;
    unblocking_during_a_backoff: UnblocksOnFailure by grouped_tasks;
    unblocking_for_a_blocked_task: UnblocksOnAnyDelete by grouped_tasks;
    unblocking_the_newest_task: UnblocksNewest by grouped_tasks;
    not_cancelling_a_leased_task: CancelSkipsLeased by grouped_tasks;
    ignoring_pause: IgnoresPause by controlled_queues;
    forgetting_early_pause: ForgetsEarlyPause by controlled_queues;
    forgetting_controls: ForgetsControls by controlled_queues;
    exceeding_concurrency: ExceedsConcurrency by controlled_queues;
    exempting_retries_from_rate: ExemptsRetriesFromRate by controlled_queues;
    sleeping_after_lease_ends: SleepsAfterLeaseEnds by controlled_queues;
    sleeping_after_resume: SleepsAfterResume by controlled_queues;
    sleeping_after_rate: SleepsAfterRate by controlled_queues;
    proposing_beyond_allowance: ProposesBeyondAllowance by controlled_queues;
    replacing_ordinary_tasks: ReplacesOrdinaryTasks by controlled_queues;
    replacing_other_identities: ReplacesOtherIdentities by controlled_queues;
    replacing_leased_tasks: ReplacesLeasedTasks by controlled_queues;
    postponing_replaced_tasks: PostponesReplacedTasks by controlled_queues;
    running_blocked_tasks: RunsBlockedTasks by controlled_queues;
    counting_repeated_acks: CountsRepeatedAcks by controlled_queues;
    forgetting_last_run: ForgetsLastRun by scheduled_runs;
    catching_up_new_schedules: CatchesUpNewSchedules by scheduled_runs;
    restarting_schedules: RestartsSchedules by scheduled_runs;
    keeping_future_runs: KeepsFutureRuns by scheduled_runs;
    resetting_after_any_step: ResetsAfterAnyStep by scheduled_runs;
    keeping_schedules_in_queues: KeepsSchedulesInQueues by scheduled_runs;
    ignoring_overdue_runs: IgnoresOverdueRuns by scheduled_runs;
    keeping_every_overdue_run: KeepsEveryOverdueRun by scheduled_runs;
    skipping_schedule_import: SkipsScheduleImport by scheduled_runs;
    delaying_on_log_time: DelaysOnLogTime by timed_tasks;
    trusting_the_time_of_a_request: TrustsRequestTime by timed_tasks;
    following_the_latest_clock: FollowsLatestClock by timed_tasks;
    trusting_two_clocks: TrustsTwoClocks by timed_tasks;
    following_the_first_report: FollowsFirstReport by timed_tasks;
    setting_the_clock_only_with_writes: SetsClockOnlyWithWrites by timed_tasks;
    shortening_pauses: ShortensPauses by timed_tasks;
    forgetting_alarms_and_sizes: ForgetsSharing by timed_tasks;
    running_deleted_schedules: RunsDeletedSchedules by timed_tasks;
    remembering_deleted_schedules: RemembersDeletedSchedules by timed_tasks;
    running_schedules_in_trials: RunsSchedulesInTrials by timed_tasks;
    forgetting_the_totals_of_records: ForgetsRecordTotals by recorded_tasks;
    ignoring_the_budget_of_records: RecordsIgnoreBudget by recorded_tasks;
    hiding_skipped_records: HidesSkippedRecords by recorded_tasks;
    skipping_records_after_a_shrink: SkipsRecordsAfterShrink by shrinking_room;
    using_format_6_early: UsesFormat6Early by shrinking_room;
    reading_records_for_a_backup: BackupReadsRecords by task_records::a_backup_does_not_read_the_records;
    log_time_from_the_clock: StampsOwnClock by random_faults;
    applying_a_repeated_write: ReappliesRepeats by group_tests::a_write_whose_result_is_lost_is_applied_once;
    ignoring_idempotency_keys: IgnoresKeys by random_faults;
    checking_the_first_key_of_a_batch: ChecksFirstKeyOnly by random_faults;
    storing_the_first_key_of_a_batch: StoresFirstKeyOnly by random_faults;
    ignoring_the_records_of_publishers: IgnoresRecords by random_faults;
    ignoring_the_floor: IgnoresFloor by random_faults;
    forgetting_evictions: ForgetsEvictions by random_faults;
    reading_without_a_majority: ReadsWithoutMajority by group_tests::a_deposed_leader_serves_no_read;
    founding_again: FoundsAgain by damage_tests::a_founder_without_files_waits_for_the_operator;
    serving_before_the_replicas_vote: ServesBeforeReplicasVote by group_tests::the_first_receipt_survives_the_founder;
    keeping_a_lost_replica: KeepsLostReplica by damage_tests::a_damaged_replica_is_rebuilt;
    never_handing_over: NeverHandsOver by group_tests::a_leader_hands_over_when_it_stops_or_its_disk_fills_up;
    installing_a_copy_before_its_sync: InstallsBeforeSync by store_tests::a_copy_loses_power_at_each_write;
    accepting_a_chunk_after_a_gap: AcceptsChunkAfterGap by group_tests::a_copy_that_loses_a_chunk_starts_again;
    never_reading_the_log_from_disk: NeverReadsLogFromDisk by group_tests::a_follower_catches_up_from_the_log_on_disk;
    never_slowing_producers: NeverSlowsProducers by group_tests::a_rebuild_ends_although_producers_are_faster_than_the_link;
    reviving_a_deleted_channel: AcceptsAfterDelete by group_tests::a_deleted_channel_stays_deleted_after_a_failover;
    skipping_the_integrity_check: SkipsIntegrityCheck by damage_tests::a_damaged_file_of_a_single_node_is_harmless_or_refused;
    never_scrubbing: NeverScrubs by check_tests::a_scrub_finds_damage_on_an_idle_follower;
    never_pacing: NeverPaces by checkpoint_tests::a_late_checkpoint_holds_writes_back_but_no_read_or_heartbeat;
    ignoring_edits: IgnoresEdits by checkpoint_tests::each_limit_starts_a_checkpoint;
    being_ready_at_an_old_checkpoint: ReadyAtOldCheckpoint by checkpoint_tests::a_follower_is_ready_only_with_the_entries_after_the_checkpoint;
    ignoring_checksums: IgnoresChecksums by damage_tests::damage_to_an_open_store_never_yields_wrong_bytes;
    trusting_a_short_log: TrustsShortLog by damage_tests::a_log_that_lost_unapplied_entries_is_damaged;
    recovering_without_the_log: RecoveryIgnoresLog by damage_tests::a_recovery_keeps_the_whole_log_of_the_last_replica;
    keeping_cursors_after_a_recovery: RecoveryKeepsCursors by damage_tests::two_recoveries_of_one_backup_have_different_cursors;
    recovering_without_data: RecoversWithoutData by operator_commands;
    overwriting_another_group: OverwritesOtherGroup by operator_tests::discarded_data_is_moved_aside_and_can_be_recovered;
    adopting_foreign_files: AdoptsForeignFiles by operator_tests::files_from_an_earlier_cluster_do_not_become_its_storage;
    being_ready_without_a_replica: ReadyWithoutReplica by operator_commands;
    removing_before_adding: RemovesBeforeAdding by operator_commands;
    ignoring_the_followers_space: IgnoresFollowerSpace by space_tests::small_followers_keep_room_for_deletes;
    counting_stalls: CountsStalls by space_tests::a_hanging_disk_does_not_shorten_a_lease;
    backing_up_the_last_checkpoint: BacksUpLastCheckpoint by backup_tests::every_replica_backs_up_what_was_confirmed_while_writes_continue;
    backing_up_without_the_leader: BacksUpWithoutLeader by backup_tests::a_replica_that_is_cut_off_waits_until_it_has_caught_up;
    keeping_cursors_after_a_restore: RestoreKeepsCursors by backup_tests::each_restore_has_new_cursors_and_can_grow;
    forgetting_earlier_logs: ForgetsEarlierLogs by backup_tests::a_task_is_cancelled_by_its_cursor_from_before_a_restore;
    showing_new_task_cursors: ShowsNewTaskCursors by backup_tests::each_restore_has_new_cursors_and_can_grow;
    a_backup_that_never_yields: BackupNeverYields by backup_tests::a_slow_backup_gives_way_to_publishers_and_its_space_is_reused;
    not_syncing_a_table: SkipsTableSync by store_tests::a_merge_loses_power_at_each_write;
    listing_unsynced_tables: ListsUnsyncedTables by store_tests::a_merge_loses_power_at_each_write;
    deleting_tables_early: DeletesTablesEarly by store_tests::a_merge_loses_power_at_each_write;
    merging_without_removals: MergeDropsRemovals by store_tests::the_store_behaves_like_a_map;
    rewriting_without_removals: RewriteDropsRemovals by store_tests::removed_rows_stay_removed_when_a_newer_run_is_merged_or_rewritten;
    merging_to_the_top: MergesToTop by store_tests::the_store_behaves_like_a_map;
    never_merging: NeverMerges by store_tests::merges_keep_the_runs_few_and_write_a_row_once_per_tier;
    never_reclaiming: NeverReclaims by store_tests::a_removal_reads_nothing_and_its_space_returns_even_on_a_nearly_full_disk;
    keeping_small_tables: KeepsSmallTables by store_tests::the_space_of_many_small_tables_returns;
    keeping_removed_spans: KeepsRemovedSpans by store_tests::a_scan_steps_over_removed_rows_only_once;
    not_checking_the_old_file: SkipsLegacyCheck by store_tests::a_damaged_old_file_is_refused_and_left_as_it_is;
    renaming_the_old_file_first: RenamesLegacyFileFirst by store_tests::a_migration_loses_power_at_each_write;
    migrating_to_the_top: MigratesToTop by store_tests::changes_during_a_migration_stay_on_top;
    migrating_without_room: MigratesWithoutRoom by shortages;
    adding_a_migration_to_the_reserve: MigrationAddsToReserve by migration_tests::no_append_is_refused_with_the_recommended_room;
    opening_the_directory_in_a_sync: OpensDirectoryInSync by shortages;
    ending_a_migration_early: EndsMigrationEarly by store_tests::changes_during_a_migration_stay_on_top;
    erasing_without_trimming: ErasesWithoutTrimming by erasure::a_request_erases_at_once_even_without_a_period;
    ignoring_hidden_messages: HidingIsNoDeletion by erasure::every_kind_of_deletion_starts_a_pass;
    ignoring_refused_appends: RefusalIsNoDeletion by erasure::every_kind_of_deletion_starts_a_pass;
    erasing_during_a_purge: ErasesDuringPurge by erasure::a_request_covers_a_message_that_has_just_expired_and_a_large_deletion;
    erasing_at_an_old_time: ErasesAtOldTime by erasure::a_request_covers_a_message_that_has_just_expired_and_a_large_deletion;
    counting_a_deletion_from_its_arrival: DeletionCountsFromArrival by erasure::a_deletion_counts_from_its_entry_and_not_from_its_arrival;
    restarting_the_period: RestartResetsErasure by erasure::a_node_that_restarts_often_meets_the_limit;
    trusting_an_old_marker: TrustsOldMarker by erasure::the_store_of_an_earlier_release_is_erased;
    reusing_the_spare_after_an_erasure: ErasureReusesSpare by erasure::a_request_erases_at_once_even_without_a_period;
    keeping_the_oldest_run: ErasureKeepsOldestRun by erasure::a_request_erases_at_once_even_without_a_period;
    ending_an_erasure_early: ErasureEndsBeforeRemoval by erasure::a_request_erases_at_once_even_without_a_period;
    erasing_during_a_backup: ErasesDuringBackup by erasure::a_backup_delays_the_rewrite;
    erasing_without_a_deletion: ErasesWithoutDeletion by erasure::a_store_without_deletions_is_not_rewritten_and_a_busy_one_twice_per_period;
    erasing_during_a_catchup: ErasesDuringCatchup by erasure::a_copy_that_takes_longer_than_the_period_succeeds;
}
