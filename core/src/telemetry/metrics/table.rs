//! Every counter, gauge and limit. To add one, add a row here.

/// Defines an enum, and a constant array with one value per variant in the same order.
macro_rules! table {
    ($(#[$doc:meta])* $name:ident, $rows:ident: $row:ty { $($variant:ident => $value:expr,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[allow(missing_docs, reason = "each row has a help text")]
        pub enum $name { $($variant,)* }

        pub(super) const $rows: &[$row] = &[$($value,)*];
    };
}

/// One time series.
pub(super) struct Series {
    pub(super) name: &'static str,
    /// `label="value"`, or empty.
    pub(super) label: &'static str,
    /// Empty if the row before has the same name.
    pub(super) help: &'static str,
}

const fn series(name: &'static str, help: &'static str) -> Series {
    labelled(name, "", help)
}

const fn labelled(name: &'static str, label: &'static str, help: &'static str) -> Series {
    Series { name, label, help }
}

table! {
    /// A value that only increases.
    Counter, COUNTERS: Series {
        ConnectionsAccepted => series("wrs_connections_accepted_total", "Sockets accepted."),
        IdleEvicted => labelled("wrs_connections_evicted_total", "state=\"idle\"", "Connections closed to make room at the limit of open files."),
        PollsEvicted => labelled("wrs_connections_evicted_total", "state=\"polling\"", ""),
        BytesIn => series("wrs_received_bytes_total", "Bytes read from sockets, excluding TLS overhead."),
        BytesOut => series("wrs_sent_bytes_total", "Bytes queued for sending on sockets, excluding TLS overhead."),
        MessageBytesIn => series("wrs_message_bytes_received_total", "Payload bytes of messages received."),
        MessagesOut => series("wrs_messages_sent_total", "Messages queued for delivery to clients."),
        MessagesRefused => series("wrs_messages_refused_total", "Messages rejected with an error message."),
        Undelivered => series("wrs_messages_undelivered_total", "Messages dropped because the recipient disconnected before delivery."),
        ClientsJoined => series("wrs_clients_joined_total", "Clients that connected to a channel."),
        SlowClients => series("wrs_slow_clients_total", "Slow clients disconnected with close code 1013."),
        Paused => labelled("wrs_pauses_total", "reason=\"peer_window\"", "Times that reading from a client was paused."),
        RateLimited => labelled("wrs_pauses_total", "reason=\"message_rate\"", ""),
        ChannelsCreated => series("wrs_channels_created_total", "Channels created."),
        ChannelsDeleted => labelled("wrs_channels_deleted_total", "reason=\"deleted\"", "Channels deleted."),
        ChannelsTimedOut => labelled("wrs_channels_deleted_total", "reason=\"timed_out\"", ""),
        ChannelsConverted => series("wrs_channels_converted_total", "Channels that have become durable with their namespace."),
        TasksCancelled => labelled("wrs_tasks_deleted_total", "reason=\"cancelled\"", "Tasks and dead letters that requests to this node have deleted."),
        TasksDiscarded => labelled("wrs_tasks_deleted_total", "reason=\"discarded\"", ""),
        TaskRecordsEvicted => series("wrs_task_records_evicted_total", "Records of finished tasks that were deleted early to make room."),
        TaskRecordsSkipped => series("wrs_task_records_skipped_total", "Records of finished tasks that were not stored for lack of room."),
        TaskResultsDropped => series("wrs_task_results_dropped_total", "Requests and WebSocket acks with results for a queue that keeps no records."),
        PeerMessages => series("wrs_peer_messages_total", "Messages forwarded to other shards."),
        PeerBytes => series("wrs_peer_bytes_total", "Payload bytes forwarded to other shards."),
        HttpFaults => series("wrs_http_faults_total", "Malformed HTTP requests."),
        TlsFaults => series("wrs_tls_faults_total", "Connections that failed with a TLS error."),
        LinkFaults => series("wrs_link_faults_total", "Connections between nodes that were closed because of an error."),
        LinkBytesIn => series("wrs_link_received_bytes_total", "Bytes received from other nodes, excluding TLS overhead."),
        LinkBytesOut => series("wrs_link_sent_bytes_total", "Bytes queued for other nodes, excluding TLS overhead."),
        LogWrites => series("wrs_log_writes_total", "Completed writes to the data directory."),
        MessageUnsendable => series("wrs_link_unsendable_total", "Messages dropped because they were too large to send to another node."),
        MalformedMessages => labelled("wrs_link_undecodable_total", "reason=\"malformed\"", "Messages from other nodes that were dropped because they could not be decoded."),
        UnknownMessages => labelled("wrs_link_undecodable_total", "reason=\"unknown\"", ""),
        FellBehind => series("wrs_readers_behind_total", "Times that a slow subscriber fell back to reading from the history."),
        Gaps => series("wrs_readers_gaps_total", "Gaps reported to connected subscribers."),
        HistoryEvicted => series("wrs_history_evicted_total", "History messages evicted because of the memory limit."),
        LatestValuesEvicted => series("wrs_latest_values_evicted_total", "Histories that this eviction has left empty."),
        HookCalls => series("wrs_hook_requests_total", "Webhook requests sent."),
        HookFailures => series("wrs_hook_failures_total", "Webhook requests that failed."),
        HookGaps => series("wrs_hook_gaps_total", "Gaps of webhooks: messages expired before their delivery."),
        AuthorizeAnswered => labelled("wrs_authorize_requests_total", "result=\"answered\"", "Requests for rights to the backend of a namespace."),
        AuthorizeFailed => labelled("wrs_authorize_requests_total", "result=\"failed\"", ""),
        Rechecks => series("wrs_rechecks_total", "Rechecks that were requested at this node."),
        IdempotencyKeysEvicted => series("wrs_idempotency_keys_evicted_total", "Idempotency keys evicted before they expired."),
        ClientMemoryWaits => series("wrs_client_memory_waits_total", "Times that a sender was paused to wait for memory (WRS_CLIENT_MEMORY)."),
        StorageSyncs => series("wrs_storage_syncs_total", "Syncs of the durable channels' files."),
        StorageSyncMicros => series("wrs_storage_sync_microseconds_total", "The time that those syncs have taken."),
        StorageUndecodable => series("wrs_storage_undecodable_total", "Messages about durable channels that were dropped because they could not be decoded."),
        ScheduleRuns => series("wrs_schedule_runs_total", "Tasks that this node has added for schedules."),
        ScheduleMissed => series("wrs_schedule_missed_total", "Runs of schedules that were replaced, refused, or skipped in an outage."),
        BridgeSent => series("wrs_bridge_sent_total", "Messages published to NATS or Redis (WRS_BRIDGE)."),
        BridgeReceived => series("wrs_bridge_received_total", "Messages accepted from NATS or Redis."),
        BridgeDropped => series("wrs_bridge_dropped_total", "Messages that the bridge dropped, in either direction."),
        EngineResets => series("wrs_engine_resets_total", "Reads of shared channels whose cursor was from another log."),
        EngineFull => labelled("wrs_engine_refusals_total", "reason=\"full\"", "Calls that the engine has refused because it was full or accepted no writes."),
        EngineReadOnly => labelled("wrs_engine_refusals_total", "reason=\"read_only\"", ""),
        EngineCleanupRemoved => series("wrs_engine_cleanup_removed_total", "Messages that this relay's cleanup has removed from the engine."),
        EngineCleanupDeferred => series("wrs_engine_cleanup_deferred_total", "Cleanup tasks that were put off, because a relay's limits were unknown, too many tasks waited, or the engine kept refusing them."),
        MessagesSkipped => series("wrs_messages_skipped_total", "Messages skipped for slow subscribers of channels whose slow setting is skip."),
        WildcardMessagesDropped => series("wrs_wildcard_messages_dropped_total", "Messages dropped for slow wildcard subscribers, who get a gap instead."),
        PusherWebhookEventsDropped => series("wrs_pusher_webhook_events_dropped_total", "Pusher webhook events dropped without being delivered."),
    }
}

table! {
    /// A value that goes up and down. The values of all shards are added, so only shard 0 may set a node-wide value.
    Gauge, GAUGES: Series {
        Clients => series("wrs_clients", "Connected clients."),
        Connections => series("wrs_connections", "Open sockets, including those of clients."),
        Channels => series("wrs_channels", "Number of channels."),
        FullestNamespace => series("wrs_fullest_namespace_percent", "The channels of the fullest namespace, as a percentage of its maxChannels."),
        Wildcards => series("wrs_wildcard_subscriptions", "Wildcard subscriptions of this node's clients."),
        SubscriptionsWaiting => series("wrs_subscriptions_waiting", "New subscriptions that wait for their turn."),
        Draining => series("wrs_draining", "1 while the node is draining."),
        Links => series("wrs_links", "Other nodes that this node is connected to."),
        ClustersApart => series("wrs_clusters_apart", "1 while another cluster is visible but cannot be merged, because both have channels."),
        DiskPaused => series("wrs_disk_paused", "1 while the data directory is not accepting writes, so that changes get 503."),
        Ready => series("wrs_ready", "1 while the node is ready for traffic, as reported by /readyz."),
        HasLeader => series("wrs_has_leader", "1 while the node is the cluster leader or in contact with it."),
        IsLeader => series("wrs_is_leader", "1 while the node is the cluster leader."),
        Members => series("wrs_members", "Members of the cluster."),
        LiveMembers => series("wrs_live_members", "Live members of the cluster; 0 while the node has no contact with a leader."),
        Unsent => series("wrs_unsent_bytes", "Memory used by send buffers."),
        History => series("wrs_history_bytes", "Memory used by channel histories."),
        Hooks => series("wrs_hooks", "Webhooks that this node delivers."),
        HookLag => series("wrs_hook_lag_messages", "Messages that the enabled webhooks of histories have yet to deliver or report as a gap."),
        HistoriesSingleCopy => series("wrs_histories_single_copy", "Histories whose primary is on this node and that have no complete replica; 0 in a cluster of one."),
        HistoriesReplicating => series("wrs_histories_replicating", "1 while histories move or are copied anywhere in the cluster, after a node has started or stopped."),
        HistoryLimitBytes => series("wrs_history_limit_bytes", "The memory limit for histories (WRS_HISTORY_MEMORY)."),
        HistoryHeadroomLow => series("wrs_history_headroom_low", "1 while this node could not take its share of a failed node's histories."),
        NodesWithOtherSettings => series("wrs_nodes_with_other_settings", "Live nodes whose namespaces or JWT settings differ from this node's."),
        StorageUnavailable => series("wrs_storage_unavailable", "1 while durable channels have no leader."),
        StorageFaulty => series("wrs_storage_faulty", "1 while this node's replica of the durable channels is damaged, inaccessible, stalled or out of disk space."),
        StorageVoters => series("wrs_storage_voters", "Replicas of the durable channels that are running, current and voting."),
        StorageLag => series("wrs_storage_lag_entries", "Log entries that the slowest replica of the durable channels lacks."),
        StorageBytes => series("wrs_storage_bytes", "The size of the durable channels in this node's replica."),
        StorageLimitBytes => series("wrs_storage_limit_bytes", "The limit for durable channels (WRS_MAX_STORAGE), or 0 before the first."),
        StorageFreeBytes => series("wrs_storage_free_bytes", "Free space on the disk of the durable channels, or 0 before the first."),
        StorageDiskLow => series("wrs_storage_disk_low", "1 while that disk has less than 256 MiB free."),
        StorageUnusedStores => series("wrs_storage_unused_stores", "Stores that this node keeps but does not use, because they are unreadable or belong to another storage."),
        UnerasedSeconds => series("wrs_unerased_seconds", "The age of the oldest deletion whose data may still be in this node's data directory, or 0."),
        EraseWithinSeconds => series("wrs_unerased_limit_seconds", "The limit for that age (WRS_ERASE_WITHIN), or 0 without one."),
        BridgeConnected => series("wrs_bridge_connected", "1 while the bridge is connected to NATS or Redis."),
        EngineConnected => series("wrs_engine_connected", "1 while the node is connected to the engine of the shared channels (WRS_ENGINE)."),
        EngineUnavailable => series("wrs_engine_unavailable", "1 while a primary of the engine is unusable, or has failed in the last 10 seconds; 0 without an engine."),
        EngineMemory => series("wrs_engine_memory_percent", "The memory of the engine's fullest primary, as a percentage of its maxmemory; 0 without one."),
        EngineNodes => series("wrs_engine_nodes", "Nodes with a lease in the engine, as this node has last read them."),
        TasksReady => series("wrs_tasks_ready", "Tasks that wait for a worker. Only the storage leader reports tasks."),
        TasksDelayed => series("wrs_tasks_delayed", "Tasks that wait for their delay or backoff."),
        TasksLeased => series("wrs_tasks_leased", "Tasks that a worker has leased."),
        TasksDead => series("wrs_tasks_dead", "Dead letters."),
        TaskRecords => series("wrs_task_records", "The records of finished tasks in this node's replica."),
        TaskRecordBytes => series("wrs_task_records_bytes", "The size of the records of finished tasks in this node's replica."),
        TaskRecordLimitBytes => series("wrs_task_records_limit_bytes", "The limit for those records: a quarter of WRS_MAX_STORAGE."),
        ClientMemoryBytes => series("wrs_client_memory_bytes", "Memory held for clients."),
    }
}

table! {
    /// A limit that rejects clients or requests. The value is the setting that changes it.
    Limit, LIMITS: &str {
        Clients => "WRS_MAX_CLIENTS",
        ClientsPerAddress => "WRS_MAX_CLIENTS_PER_ADDRESS",
        ChannelClients => "clientLimit",
        Channels => "WRS_MAX_CHANNELS",
        CreateRate => "WRS_MAX_CREATE_RATE",
        MessageSize => "WRS_MAX_MESSAGE_SIZE",
        BodySize => "WRS_MAX_BODY_SIZE",
        HeaderSize => "WRS_MAX_HEADER_SIZE",
        HandshakeTimeout => "WRS_HANDSHAKE_TIMEOUT",
        // Counts responses that are read too slowly, and not idle connections.
        KeepaliveTimeout => "WRS_KEEPALIVE_TIMEOUT",
        OpenFiles => "ulimit -n",
        Unsent => "WRS_MAX_UNSENT",
        ClientMemory => "WRS_CLIENT_MEMORY",
        ClientsPerUser => "WRS_MAX_CLIENTS_PER_USER",
        ChannelsPerUser => "maxChannelsPerUser",
        NamespaceStorage => "maxStorage",
        NamespaceMessageSize => "maxMessageSize",
        NamespaceMessageRate => "maxMessageRate",
        // A user's share of the engine. Only the first has a setting, which is the engine's.
        EngineMemoryPerUser => "maxmemory",
        EngineReadsPerUser => "engine-reads-per-user",
        RelayRequestsPerUser => "relay-requests-per-user",
        EngineQueue => "engine-queue",
    }
}

impl Limit {
    pub(crate) const COUNT: usize = LIMITS.len();

    /// The setting that changes this limit.
    #[expect(clippy::indexing_slicing, reason = "the table has a row for each variant")]
    pub(crate) const fn setting(self) -> &'static str {
        LIMITS[self as usize]
    }
}
