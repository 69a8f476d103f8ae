//! Tests of the cluster's guarantees on real servers. Every scenario runs on both runtimes.
//!
//! Each scenario starts its own cluster. The nodes alternate between several shards and one, and their links pass
//! through proxies that can cut them. To add a scenario, write a `pub fn name(runtime: &Runtime)` in its group's file,
//! and add its name to the list below. Run with `--show-output` to see measurements such as gaps and failover times.
//!
//! A scenario without a tag is long and runs in `scripts/test-long`. See `wrs_tests::scenario_test` for the tags.
#![cfg(unix)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "see wrs_tests::real"
)]

mod load;
mod upgrade_durable;
mod upgrade_records;

/// Declares the modules of scenarios, and a test for each scenario on each server.
macro_rules! scenarios {
    ($($group:ident { $($list:tt)* })*) => {
        $(mod $group;)*

        tests! { smol, quick, Smol, 2, $($group { $($list)* })* }
        tests! { glommio, io_uring, Glommio, 2, $($group { $($list)* })* }
    };
}

macro_rules! tests {
    ($server:ident, $tier:ident, $kind:ident, $shards:literal,
        $($group:ident { $($(#[$attribute:meta])* $name:ident $([$tag:ident])?)* })*) => {
        mod $server {
            $(mod $group {
                $(wrs_tests::scenario_test! { [$tier] [$($tag)? long] $(#[$attribute])* $name {
                    use wrs_tests::real::{Kind, Runtime};
                    crate::$group::$name(&Runtime { kind: Kind::$kind, shards: $shards });
                } })*
            })*
        }
    };
}

scenarios! {
    forming {
        seeds_bootstrap_one_cluster [quick]
        a_majority_of_the_seeds_bootstraps_and_the_last_one_joins
        a_minority_of_the_seeds_does_not_bootstrap
        a_node_reports_which_seeds_it_waits_for
        #[cfg(target_os = "linux")] nodes_with_ipv4_and_ipv6_addresses_behind_one_name_count_once [needs_namespaces]
        nodes_join_by_rest [quick]
        a_node_that_has_joined_serves_at_once
        a_node_with_channels_joins_only_by_force
        a_join_with_mismatched_settings_is_refused_without_effect
        joining_an_unreachable_node_reports_an_error
        a_node_discovers_the_cluster_behind_its_domain
        nodes_that_start_together_behind_one_domain_become_one
        an_empty_cluster_merges_into_another_behind_the_same_domain
        two_clusters_behind_one_domain_that_both_hold_channels_stay_apart
        removing_the_only_node_is_refused_immediately
        a_member_is_removed
        seven_of_nine_nodes_vote_and_all_serve
        both_runtimes_form_one_cluster [needs_io_uring]
    }
    catalogue {
        an_acknowledged_change_is_visible_on_every_node [quick]
        channels_survive_their_leader [quick]
        channels_are_recovered_from_disk [quick]
        tokens_are_valid_on_every_node_and_recovered_from_disk
        a_node_with_a_disk_keeps_its_identity_after_a_restart
        an_operator_recovers_the_survivor_of_a_lost_majority
    }
    settings {
        nodes_with_other_namespaces_or_jwt_settings_are_reported [quick]
    }
    shortages {
        a_crowd_leaves_descriptors_for_files_links_and_webhooks
        #[cfg(target_os = "linux")] an_upgrade_without_room_stops_and_leaves_the_directory_unchanged [needs_namespaces]
    }
    disks {
        #[cfg(target_os = "linux")] a_full_disk_deposes_the_leader_and_affects_no_other_node
        #[cfg(target_os = "linux")] a_follower_with_a_full_disk_is_evicted_until_it_has_space
        #[cfg(target_os = "linux")] a_hanging_disk_deposes_the_leader_and_affects_no_other_node [needs_cc]
        #[cfg(target_os = "linux")] a_follower_with_a_hanging_disk_is_evicted_until_it_responds [needs_cc]
        #[cfg(target_os = "linux")] a_failed_snapshot_rename_is_retried [needs_cc]
        #[cfg(target_os = "linux")] a_failed_log_sync_stops_the_leader_and_the_others_continue [needs_cc]
        #[cfg(target_os = "linux")] a_failed_log_sync_stops_a_follower_and_the_others_continue [needs_cc]
        #[cfg(target_os = "linux")] a_failed_snapshot_sync_stops_its_node_and_the_others_continue [needs_cc]
        #[cfg(target_os = "linux")] a_single_node_relays_while_its_disk_is_full
        #[cfg(target_os = "linux")] changes_that_race_with_a_full_disk_are_refused_with_that_reason
    }
    data {
        pub_sub_delivers_each_message_once_and_in_order [quick]
        a_large_node_reserves_shard_0_for_its_links [quick]
        a_message_after_the_101_arrives
        echo_returns_a_message_only_to_its_sender
        push_pull_is_exact_across_nodes [quick]
        fan_in_out_is_exact_across_nodes_and_returns_replies
        req_repl_reaches_all_nodes_and_returns_replies [quick]
        errors_are_returned_across_nodes
        client_count_and_countdown_are_cluster_wide
        a_post_prolongs_a_channel_on_all_nodes
        a_channel_expires_on_all_nodes
        a_client_limit_is_exact_across_nodes
        a_client_limit_that_is_set_later_counts_the_clients_of_all_nodes
        messages_cross_links_that_have_tls_and_a_secret [quick]
    }
    faults {
        the_leader_is_killed_under_load
        a_follower_is_killed_under_load
        work_is_done_once_or_its_sender_is_notified_when_an_owner_dies
        a_paused_node_closes_its_clients_and_rejoins
        a_minority_reports_that_it_is_unavailable_and_recovers
        a_silent_link_is_noticed
        flapping_links_lose_and_duplicate_nothing
        garbage_on_the_cluster_port_is_harmless
        a_rolling_restart_loses_no_channel
        a_new_node_joins_under_load
        work_continues_while_a_new_node_joins
        a_stopped_node_leaves
        nodes_that_are_stopped_together_exit_together
        the_last_of_two_nodes_continues
    }
    hooks {
        a_webhook_skips_nothing_while_primaries_die
        a_hundred_thousand_messages_and_ten_deaths [load]
    }
    feeds {
        one_node_keeps_a_feed_correct_through_kills
        every_confirmed_message_is_copied_while_each_node_is_killed
        a_killed_node_vacates_its_sources_and_a_consumer_converges
        a_feeds_webhook_gets_the_messages_of_a_source_that_is_created_again
        no_feed_is_created_beside_a_released_node [needs_released_before_0_4]
    }
    webhook_options {
        retry_after_holds_when_the_primary_changes
        options_are_recovered_from_the_log_and_from_a_snapshot
    }
    operator {
        any_node_reaches_all_clients_and_reports_a_silent_node [quick]
    }
    native_presence {
        users_stay_through_a_reload_on_another_node_and_leave_with_their_node
    }
    presence_state {
        states_reach_every_node_and_end_with_their_node
        the_setting_is_recovered_from_the_log_and_from_a_snapshot
        presence_is_enabled_in_place_once_every_node_supports_that [needs_released_09994aa]
        no_state_is_set_beside_a_released_node [needs_released_before_0_4]
    }
    presence {
        clients_and_the_backend_agree_on_the_members_after_a_node_dies
        a_thousand_members_and_a_death [load]
    }
    names {
        names_and_revocations_are_replicated_and_recovered_from_disk
    }
    wildcards {
        a_mirror_follows_all_nodes_through_a_failure [quick]
        wildcards_are_refused_beside_a_released_node [needs_released_before_0_4]
    }
    rechecks {
        a_recheck_removes_a_user_on_every_node [quick]
        a_recheck_is_refused_until_a_released_node_is_upgraded [needs_released_before_0_4]
    }
    durable {
        a_history_survives_a_kill_and_a_stop [quick]
        subscribers_miss_nothing_through_failovers_and_a_full_restart
        a_webhook_continues_after_a_kill
        a_lost_replica_is_rebuilt_and_never_starts_empty
        an_operator_recovers_from_the_last_replica
        a_backup_of_one_node_is_restored
        replicas_follow_the_cluster_as_it_grows_and_shrinks
        every_member_needs_a_data_directory
        #[cfg(target_os = "linux")] a_full_disk_refuses_messages_and_loses_none
    }
    tasks {
        groups_and_cancels_hold_through_a_failover
        pushed_tasks_and_reports_survive_the_loss_of_every_node_in_turn
        a_released_node_keeps_the_new_features_off [needs_released_before_0_4]
        the_group_filter_waits_for_released_nodes_and_then_keeps_them_out [needs_released_09994aa]
    }
    queue_controls {
        limits_and_a_pause_apply_to_all_nodes_and_survive_a_failover_and_a_restore
        #[cfg(target_os = "linux")] a_schedule_adds_one_task_through_a_kill_at_its_due_time_and_after_an_outage [needs_cc]
        the_controls_wait_for_released_nodes_and_then_keep_them_out [needs_released_6f57215]
        workers_get_the_whole_rate [load]
    }
    task_records {
        a_result_survives_a_kill_of_the_leader_but_is_in_no_backup
        records_and_traces_wait_for_released_nodes [needs_released_4a74399]
    }
    schedules {
        #[cfg(target_os = "linux")] a_move_or_an_edit_during_a_restart_neither_repeats_nor_loses_a_run [needs_cc]
        #[cfg(target_os = "linux")] a_rolling_upgrade_adds_each_run_once_and_then_reports_lost_leases [needs_released_4a74399]
    }
    backup {
        a_backup_through_a_symbolic_link_replaces_its_target [quick]
        a_restore_keeps_the_cursors_of_tasks_and_feeds [quick]
        a_restore_deletes_the_data_of_unlisted_channels [quick]
        a_backup_under_load_restores_everything [quick]
        bad_sources_and_targets_are_refused_and_nothing_is_left [quick]
        any_replica_is_backed_up_and_the_restored_cluster_grows
        a_node_among_released_ones_is_backed_up [needs_released]
    }
    large {
        #[cfg(target_os = "linux")] a_large_store_is_killed_backed_up_restored_copied_and_deleted [load]
    }
    procedures {
        every_node_is_restarted
        every_disk_is_replaced
        five_nodes_shrink_to_three_although_both_have_replicas
        a_second_node_must_not_stop_or_be_removed_while_one_is_down
        the_files_of_a_joining_node_are_moved_aside
        #[cfg(target_os = "linux")] a_small_disk_and_inaccessible_files_are_reported
    }
    jobs {
        no_job_is_lost_on_one_node
        no_job_is_lost_on_three_nodes
        a_hundred_thousand_jobs_on_one_node [load]
        a_hundred_thousand_jobs_on_three_nodes [load]
    }
    upgrade {
        released_nodes_in_memory_are_replaced_one_by_one [needs_released]
        released_nodes_with_data_directories_are_replaced_one_by_one [needs_released]
    }
    work {
        push_pull_continues_while_a_node_leaves
        push_pull_continues_while_the_leader_leaves
        push_pull_continues_while_a_node_dies
        push_pull_continues_while_a_node_dies_with_its_clients
        push_pull_continues_while_a_node_joins
        fan_in_out_continues_while_a_node_leaves
        fan_in_out_continues_while_the_leader_leaves
        fan_in_out_continues_while_a_node_dies
        fan_in_out_continues_while_a_node_dies_with_its_clients
        fan_in_out_continues_while_a_node_joins
    }
    replace {
        a_secret_is_replaced_node_by_node
        a_certificate_is_replaced_node_by_node
        an_untrusted_certificate_is_reported_at_both_ends
    }
    resume {
        readers_miss_nothing_while_primaries_are_killed
        three_hundred_readers_and_twenty_kills [load]
        browsers_reconnect_gradually_when_a_node_is_restarted
        a_thousand_browsers_and_a_rolling_restart [load]
    }
    handover {
        readers_see_no_gap_through_a_pause_a_rolling_restart_and_a_scale_down
        readers_see_no_gap_when_two_nodes_are_removed_at_once
    }
    five {
        five_nodes_survive_the_loss_of_two
    }
    application {
        ten_thousand_users_on_nodes_of_one_shard [load]
        ten_thousand_users_on_nodes_of_four_shards [load]
        ten_thousand_users_on_relays_needs_redis [load]
    }
    audit {
        twenty_leaders_are_killed [load]
        ten_thousand_joins_race_for_a_client_limit_of_ten [load]
        a_rolling_restart_under_load_notifies_every_client
    }
}
