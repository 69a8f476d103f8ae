//! Tests of the documented API over real sockets. One list of scenarios runs on every runtime, and with several shard counts.
//!
//! Each scenario starts its own servers on ephemeral ports, so all can run in parallel.
//!
//! To add a scenario, write a `pub fn name(runtime: &Runtime)` in its group's file and add its name to the list below.
//!
//! `cargo test` runs the list on `wrs` with two shards, and `scripts/test-long` runs it on the other servers. See
//! `wrs_tests::scenario_test` for the tags.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "see wrs_tests::real"
)]

/// Declares the modules of scenarios, and a test for each scenario on each server.
macro_rules! scenarios {
    ($($group:ident { $($list:tt)* })*) => {
        $(mod $group;)*

        tests! { smol, quick, Smol, 2, $($group { $($list)* })* }
        tests! { smol_one_shard, long, Smol, 1, $($group { $($list)* })* }
        tests! { smol_sixteen_shards, long, Smol, 16, $($group { $($list)* })* }
        tests! { glommio, io_uring, Glommio, 2, $($group { $($list)* })* }
    };
}

/// Declares the module `$server`, with one test per scenario for the given runtime and shard count.
macro_rules! tests {
    ($server:ident, $tier:ident, $kind:ident, $shards:literal,
        $($group:ident { $($(#[$attribute:meta])* $name:ident $([$tag:ident])?)* })*) => {
        mod $server {
            $(mod $group {
                $(wrs_tests::scenario_test! { [$tier] [$($tag)? quick] $(#[$attribute])* $name {
                    use wrs_tests::real::{Kind, Runtime};
                    crate::$group::$name(&Runtime { kind: Kind::$kind, shards: $shards });
                } })*
            })*
        }
    };
}

/// Declares a test for each of these scenarios on both example hosts (`examples/hosts`).
macro_rules! example_scenarios {
    ($($list:tt)*) => {
        tests! { smol_example, quick, SmolExample, 1, $($list)* }
        tests! { glommio_example, io_uring, GlommioExample, 1, $($list)* }
    };
}

// The patterns without storage, and what a host must guarantee according to docs/embedding.md.
example_scenarios! {
    patterns {
        echo_returns_a_message_only_to_its_sender
        pub_sub_delivers_a_message_to_every_client
        push_pull_is_round_robin
        req_repl_delivers_a_request_to_all_others_and_returns_the_reply
        fan_in_out_delivers_a_request_to_one_client
        large_messages_arrive_whole
    }
    http {
        http_1_0_ends_the_connection
        every_response_has_a_date_header
        a_half_closed_client_gets_its_response
    }
    times {
        a_channel_expires_after_its_timeout
    }
    limits {
        a_client_that_sends_too_fast_is_paused_and_loses_nothing
        a_slow_reader_is_closed_with_1013_after_the_frame_in_flight
        a_stalled_client_is_disconnected_at_the_total_send_buffer_limit
    }
    close {
        a_lost_connection_frees_its_client_slot
    }
    drain {
        #[cfg(unix)] sigterm_closes_clients_with_1001_and_exits_0
        #[cfg(unix)] idle_connections_close_immediately_and_none_is_accepted
    }
}

scenarios! {
    rest {
        a_channel_is_created_with_the_requested_settings
        an_invalid_field_is_refused_and_named
        a_body_of_another_type_is_refused
        both_spellings_name_one_resource
        a_channel_is_shown_and_deleted
        the_token_is_shown_once
        channels_are_listed_in_order_and_in_pages
        a_long_list_is_sent_at_its_readers_pace [long]
        reset_deletes_every_channel
        one_node_is_a_cluster_of_its_own
        pages_are_html
        the_openapi_document_describes_every_resource
        a_node_reports_its_health
        metrics_are_prometheus_text
        head_responds_like_get_without_a_body
        options_lists_the_methods_of_a_resource
        another_method_is_405_with_allow
        an_unknown_path_is_404
        every_page_may_use_the_api_by_default
        a_list_of_origins_is_enforced
        operator_endpoints_are_closed_to_other_origins
        an_acknowledged_change_is_visible_on_every_shard
        ids_never_collide_however_short
        each_size_limit_has_its_status
    }
    authorize {
        the_backend_allows_and_refuses_users_and_a_recheck_removes_one
    }
    hooks {
        dead_receivers_slow_neither_messages_nor_other_hooks [long]
    }
    http {
        a_connection_carries_many_requests
        pipelined_requests_get_responses_in_order
        a_client_may_end_the_connection
        http_1_0_ends_the_connection
        a_chunked_body_is_accepted
        a_body_waits_for_100_continue
        every_response_has_a_date_header
        request_smuggling_is_refused
        garbage_is_refused_and_harmless
        a_slowly_sent_head_times_out
        a_slowly_sent_body_times_out
        a_silent_connection_is_closed
        resets_do_not_affect_later_connections
        an_idle_connection_is_closed
        #[cfg(unix)] a_frozen_server_serves_the_requests_that_arrived_meanwhile
        #[cfg(unix)] a_server_frozen_while_responding_completes_its_responses
        a_response_arrives_while_the_client_keeps_sending
        a_half_closed_client_gets_its_response
        a_request_split_anywhere_is_the_same_request
    }
    connect {
        the_handshake_response_follows_rfc_6455
        every_client_has_a_unique_id
        a_refused_client_gets_the_first_reason_that_applies
        a_bad_handshake_is_400
        another_version_gets_426_with_the_supported_one
        the_token_is_accepted_in_every_location
        subprotocols_are_negotiated
        origins_are_checked_only_for_browsers
        messages_pipelined_after_the_handshake_are_not_lost
        a_refused_client_may_retry_on_the_same_connection
    }
    patterns {
        echo_returns_a_message_only_to_its_sender
        pub_sub_delivers_a_message_to_every_client
        echo_false_keeps_a_clients_own_messages_from_it
        text_and_binary_keep_their_type
        order_is_kept_per_sender
        push_pull_is_round_robin
        push_pull_skips_the_sender
        push_pull_returns_the_message_to_the_only_client
        pull_false_receives_no_work
        push_pull_is_exact_under_concurrent_senders
        a_worker_that_leaves_gets_nothing_more
        req_repl_delivers_a_request_to_all_others_and_returns_the_reply
        a_request_keeps_every_byte_but_its_origin
        replies_are_relayed_byte_for_byte
        a_message_without_an_envelope_is_malformed
        a_request_without_a_recipient_gets_an_error
        a_reply_to_an_unknown_client_gets_an_error
        fan_in_out_delivers_a_request_to_one_client
        fan_in_out_is_exact_under_concurrent_senders
        fan_in_out_with_pull_false
        large_messages_arrive_whole
        a_large_message_in_fragments_keeps_its_place_in_every_pattern
        channels_are_isolated
    }
    history {
        a_channel_has_the_requested_history_settings
        since_selects_where_reading_begins
        a_reader_is_notified_of_missing_messages
        a_malformed_cursor_is_an_error_only_in_the_url
        messages_are_evicted_by_count_size_and_age
        a_history_is_read_in_pages_from_both_ends
        a_long_poll_waits_for_the_next_message
        a_wait_shorter_than_the_lookup_is_not_an_error
        the_next_link_pages_backwards_within_the_range
        since_takes_a_time_and_rejects_a_unix_timestamp
        a_long_poll_respects_its_limit_and_order
        requests_behind_a_poll_wait_for_it
        all_readers_see_one_order
        a_slow_reader_is_notified_of_its_gap [long]
        a_slow_reader_catches_up [long]
        a_node_evicts_the_oldest_messages_when_its_memory_is_full
        a_repeatedly_disconnected_reader_misses_nothing
        deleting_a_channel_completes_its_long_polls
    }
    receiving {
        every_text_arrives_unchanged_on_every_transport
        the_headers_of_a_stream_disable_buffering
        accept_selects_the_encoding
        head_options_and_http_1_0_are_supported
        a_channel_without_a_history_can_be_streamed
        a_stream_is_a_client_like_any_other
        polls_take_one_message_each_round_robin
        no_message_is_lost_between_two_requests
        a_browser_is_asked_to_retry_where_others_are_refused
        the_retry_event_repeats_the_cursor
        #[cfg(unix)] streams_end_cleanly_when_their_node_stops
        #[cfg(unix)] a_browser_that_connects_during_a_drain_is_asked_to_retry
    }
    posting {
        a_posted_message_gets_a_receipt
        a_gzip_body_is_decoded_within_the_size_limit
        the_content_type_selects_text_or_binary
        posted_messages_keep_their_order
        a_message_that_needs_a_recipient_is_refused_without_one
        replies_can_be_posted_but_requests_cannot
        a_request_gets_a_workers_reply
        a_request_may_have_many_replies
        a_repeated_key_gets_the_first_receipt
        an_oversized_body_is_413
        a_channel_token_authorizes_http_requests
        a_posted_message_prolongs_a_channel
        a_publisher_that_posts_too_fast_is_throttled
    }
    times {
        a_timeout_of_0_deletes_at_once_after_the_201
        a_channel_expires_after_its_timeout
        a_message_prolongs_a_channel
        a_message_that_gets_an_error_also_prolongs_a_channel
        a_silent_client_does_not_prolong_a_channel
        the_countdown_is_exact
        times_saturate
    }
    limits {
        a_client_limit_is_exact_under_racing_joins
        a_client_limit_of_0_admits_no_client
        a_client_slot_is_free_once_the_close_handshake_completes
        clients_per_node_are_limited
        clients_per_address_are_limited
        an_address_behind_a_trusted_proxy_has_its_own_limit
        channel_creations_per_address_are_limited
        a_client_that_sends_too_fast_is_paused_and_loses_nothing
        the_number_of_channels_is_limited
        a_message_that_is_too_long_is_1009
        a_slow_reader_is_closed_with_1013_after_the_frame_in_flight
        a_reader_of_one_byte_at_a_time_affects_no_other_client
        #[cfg(target_os = "linux")] stalled_readers_share_their_backlog_and_leak_no_memory [long]
        #[cfg(target_os = "linux")] unsent_bytes_are_limited_and_the_largest_backlogs_are_disconnected [long]
        a_response_that_is_read_steadily_does_not_time_out [long]
        a_response_that_is_read_too_slowly_times_out [long]
        #[cfg(unix)] without_file_descriptors_health_is_served_and_other_requests_are_refused
    }
    auth {
        the_api_token_is_accepted_in_every_location
        a_wrong_api_token_is_401_before_anything_else
        no_spelling_bypasses_a_rule
        rules_require_authentication_for_what_they_name
        a_request_is_authorized_for_every_operation_it_performs
        a_bearer_counts_for_whichever_token_it_equals
        health_and_preflights_never_require_authentication
        no_token_is_ever_shown
        serving_beyond_loopback_without_auth_is_a_warning
        a_rule_that_covers_nothing_is_a_warning
    }
    tokens {
        a_receive_only_token_cannot_publish
        a_send_only_token_receives_nothing
        a_send_only_token_receives_replies_to_its_own_requests
        revoking_a_token_disconnects_its_clients
        a_token_expires
        only_an_owner_issues_tokens
        deleting_a_channel_also_closes_send_only_clients
    }
    close {
        a_close_frame_is_echoed_with_its_code
        a_broken_frame_is_1002
        text_that_is_not_utf_8_is_1007
        a_deleted_channel_closes_with_4404
        pings_are_answered
        an_idle_client_is_pinged
        a_silent_client_is_dropped_with_1008
        #[cfg(target_os = "linux")] a_client_that_only_acknowledges_is_dropped
        a_client_that_answers_pings_stays
        #[cfg(unix)] a_frozen_server_drops_nobody [long]
        a_large_message_on_a_slow_connection_drops_no_client [long]
        a_lost_connection_frees_its_client_slot
        fragments_are_one_message
        a_half_closed_client_is_removed_and_its_messages_are_delivered
        a_close_frame_is_echoed_to_a_half_closed_client
    }
    browser_only {
        get_creates_and_deletes_channels
        a_wrong_parameter_is_named
        a_cross_origin_page_changes_nothing
    }
    tls {
        rest_and_websockets_work_over_tls
        #[cfg(unix)] certificates_are_read_again_on_sighup
        #[cfg(unix)] an_expired_certificate_gets_a_warning
        #[cfg(unix)] a_bad_certificate_does_not_replace_the_old_one
        plain_http_on_the_tls_port_gets_an_explanation
        garbage_on_the_tls_port_is_harmless
        a_handshake_that_takes_too_long_is_cut_off
        large_messages_are_relayed_over_tls
        #[cfg(unix)] a_drain_closes_tls_clients_with_1001
        a_half_closed_tls_client_is_removed
    }
    drain {
        #[cfg(unix)] sigterm_closes_clients_with_1001_and_exits_0
        #[cfg(unix)] sigint_drains_too
        #[cfg(unix)] a_second_signal_exits_at_once
        #[cfg(unix)] a_node_that_will_drain_is_not_ready_but_serves
        #[cfg(unix)] idle_connections_close_immediately_and_none_is_accepted
        #[cfg(unix)] a_request_in_progress_completes
        #[cfg(unix)] a_client_that_never_reads_cannot_hold_up_the_exit
    }
    test_server {
        #[cfg(unix)]
        it_says_why_it_stops_without_input
        it_takes_only_namespaces_and_size_limits_and_restarts_from_its_directory
        #[cfg(unix)]
        it_refuses_foreign_directories_and_leaves_nothing_after_an_error
        #[cfg(unix)]
        only_its_reset_lifts_revocations
    }
    configuration {
        #[cfg(unix)] schedules_are_checked_and_reloaded
        commands_control_a_queue
        #[cfg(unix)]
        the_commands_that_init_prints_work
        the_generated_file_keeps_users_out_of_jobs_and_management
        with_the_generated_file_a_user_at_every_quota_does_not_affect_another
        update_changes_a_channel_or_a_namespace
        an_edited_namespace_is_reported_at_startup_and_applied_by_update
        with_the_generated_file_the_backend_notifies_many_users_and_streams_to_one
        init_keeps_the_data_directory_out_of_git
        #[cfg(unix)]
        sighup_keeps_the_namespaces_of_an_empty_file_or_a_pipe
        init_writes_private_secrets_and_overwrites_nothing
        check_prints_sources_and_finds_what_would_stop_a_node
        #[cfg(unix)]
        sighup_reloads_namespaces_and_reports_other_changes
        #[cfg(unix)]
        sighup_adds_no_namespaces_to_a_node_without_authentication
    }
    start {
        the_node_logs_where_it_listens
        #[cfg(unix)] the_file_limit_is_raised_and_the_client_limit_is_logged
        unusable_certificate_authorities_for_webhooks_are_reported
        #[cfg(target_os = "linux")] a_node_whose_rings_are_late_starts_and_serves [needs_cc]
        a_bad_value_is_one_line_and_exit_2
        a_port_in_use_is_exit_1
        the_cluster_port_in_use_is_exit_1
        #[cfg(unix)] a_stopped_node_restarts_immediately_on_its_ports
        the_cluster_port_is_beyond_loopback_only_with_a_secret
        the_node_certificate_is_read_at_start_and_on_sighup
        a_data_directory_is_used_by_one_process
        flags_override_variables
        help_and_version_are_printed
        an_unknown_variable_is_a_warning
        the_theses_spellings_are_accepted
        the_log_can_be_json
        an_unread_log_does_not_block_the_node [long]
        a_node_whose_output_is_unread_still_exits
    }
    input {
        a_channel_is_created_from_every_body_encoding
        pull_false_in_any_spelling_gets_no_work
        ids_are_case_insensitive_and_case_bypasses_no_rule
        a_token_matches_however_its_plus_was_encoded
        padding_around_a_value_from_an_env_file_is_ignored
        #[cfg(unix)] a_setting_that_is_not_utf_8_is_refused_by_name
        rules_may_have_commas_and_must_cover_something
        a_setting_without_effect_is_a_warning
        the_nodes_own_pages_work_when_origins_are_listed
        a_refusal_names_the_limit_or_the_cause
        a_guide_reads_the_same_however_it_was_saved
    }
    lines {
        lines_and_websocket_messages_are_exchanged
        complete_lines_are_published_after_the_client_has_closed
        jobs_go_round_robin_to_clients_that_pull
        requests_replies_and_errors_are_lines
        since_replays_the_history
        a_stalled_reader_of_a_history_catches_up [long]
        a_stalled_reader_is_disconnected_and_others_continue [long]
        bad_input_closes_the_connection
        only_listed_addresses_and_no_more_than_the_limit_connect
        deleting_the_channel_closes_its_connections
        #[cfg(unix)] a_drain_closes_connections_and_listeners
        tls_is_per_listener_and_never_falls_back_to_plaintext [long]
        a_listener_that_cannot_work_stops_the_start
    }
    shards {
        connections_are_spread_evenly [long]
        a_channel_spans_all_shards
    }
}
