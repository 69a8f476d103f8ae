//! Every log event. To add one, add a row here and emit it with [`Actions::log`](crate::action::Actions::log).
//!
//! No field may hold a token or the query of a request.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::Level;
use super::field::{AsField, EachField, Plain};
use crate::base::id::{ChannelId, ClientId, NodeId, NodeSession};
use crate::model::pattern::Pattern;
use crate::telemetry::metrics::Limit;

/// Defines [`Event`] from rows of the form `Level "name" Variant { field: Type }`. `field as "key"` gives a field another name in the log.
macro_rules! events {
    ($($(#[$doc:meta])* $level:ident $name:literal $variant:ident $({ $($field:ident $(as $key:literal)?: $type:ty),* })?)*) => {
        /// Something that an operator may want to know.
        #[derive(Clone, PartialEq, Eq, Debug)]
        #[allow(missing_docs, reason = "each row describes its fields")]
        pub enum Event {
            $($(#[$doc])* $variant $({ $($field: $type),* })?,)*
        }

        impl Event {
            pub(crate) fn level(&self) -> Level {
                match self {
                    $(Event::$variant { .. } => Level::$level,)*
                }
            }

            pub(crate) fn name(&self) -> &'static str {
                match self {
                    $(Event::$variant { .. } => $name,)*
                }
            }

            /// Passes each field to `each`, in order.
            pub(super) fn fields(&self, each: &mut EachField<'_>) -> fmt::Result {
                match self {
                    $(Event::$variant $({ $($field),* })? => {
                        $($(if let Some(field) = $field.as_field() {
                            let [name, ..] = [$($key,)? stringify!($field)];
                            each(name, field)?;
                        })*)?
                    })*
                }
                Ok(())
            }
        }
    };
}

events! {
    /// The node serves clients at `address`, and other nodes at `cluster` if it has a cluster port.
    Info "listening" Listening { address: SocketAddr, cluster: Option<SocketAddr>, tls: bool, shards: u16 }
    /// The node is about to read its data directory.
    Info "data-directory" DataDirectory { path: String }
    /// The configuration is valid, but probably not what was meant.
    Warn "config-doubtful" ConfigDoubtful { why: String }
    /// These settings have changed in their files, and apply only after a restart.
    Warn "config-needs-restart" ConfigNeedsRestart { keys: String }
    /// The configuration file or a secret file could not be reloaded. The previous settings stay in use.
    Warn "config-reload-failed" ConfigReloadFailed { reason: String }
    /// The configuration file was reloaded.
    Info "config-reloaded" ConfigReloaded { path: String }
    /// A client has connected to a channel.
    Debug "client-joined" ClientJoined { channel: ChannelId, client: ClientId }
    /// A client has disconnected. `code` is the close code, or 1006 if there was no close frame.
    Debug "client-left" ClientLeft { channel: ChannelId, client: ClientId, code: u16 }
    /// A request to connect was refused.
    Debug "client-refused" ClientRefused { from: IpAddr, status: u16 }
    /// A client reads too slowly, and is closed with 1013.
    Info "slow-client" SlowClient { channel: ChannelId, client: ClientId }
    /// A channel was created.
    Debug "channel-created" ChannelCreated { channel: ChannelId, pattern: Pattern }
    /// A channel's settings were changed.
    Debug "channel-updated" ChannelUpdated { channel: ChannelId }
    /// A channel in memory has become durable, because its namespace has.
    Debug "channel-converted" ChannelConverted { channel: ChannelId }
    /// The history of a channel could not be copied to disk. If the storage is full, the channel serves from memory until a later attempt succeeds.
    Warn "conversion-failed" ConversionFailed { channel: ChannelId, reason: String }
    /// A channel was deleted, by a request or by its timeout.
    Debug "channel-deleted" ChannelDeleted { channel: ChannelId, timed_out: bool }
    /// All channels were deleted.
    Info "all-channels-deleted" AllChannelsDeleted { channels: u64 }
    /// A limit has rejected `times` clients or requests since the last such event. `LimitLog` creates it.
    Warn "limit-reached" LimitReached { limit: Limit, times: u64 }
    /// A request was not valid HTTP. `why` never quotes it.
    Debug "http-fault" HttpFault { from: IpAddr, status: u16, why: &'static str }
    /// A TLS handshake or record was invalid.
    Debug "tls-fault" TlsFault { from: IpAddr, why: String }
    /// A link to another node is open, with this protocol version.
    Info "link-up" LinkUp { node: NodeId, session as "life": NodeSession, address: SocketAddr, version: u8 }
    /// A link has closed.
    Info "link-down" LinkDown { node: NodeId, session as "life": NodeSession, why: String }
    /// A connection on the cluster port was refused. `others` counts the refusals that were not logged before it.
    Warn "link-refused" LinkRefused { from: SocketAddr, why: String, others: u64 }
    /// Lines before this one were dropped, because the log was not read fast enough.
    Warn "log-lines-dropped" LogLinesDropped { lines: u64 }
    /// The operating system accepts no more connections for now.
    Warn "accept-paused" AcceptPaused { why: String }
    /// Connections are accepted again, and none was refused for lack of file descriptors for a while.
    Info "accept-resumed" AcceptResumed
    /// A shard has closed this many idle connections and long polls since its last such event, to free their file descriptors.
    Warn "connections-evicted" ConnectionsEvicted { connections: u64 }
    /// The disk of the data directory is full, fails or hangs. The node accepts no changes, and its cluster continues without it.
    Warn "disk-paused" DiskPaused { why: String }
    /// The disk works again.
    Info "disk-resumed" DiskResumed
    /// The certificates were reloaded.
    Info "certificates-read" CertificatesRead
    /// The certificates could not be reloaded. The previous ones stay in use.
    Warn "certificates-refused" CertificatesRefused { why: String }
    /// The node is stopping, and accepts nothing new.
    Info "draining" Draining
    /// All connections have closed.
    Info "drained" Drained
    /// `WRS_DRAIN_TIMEOUT` is about to end, and the remaining connections are aborted.
    Warn "drain-timed-out" DrainTimedOut
    /// The cluster has a new leader.
    Info "leader-changed" LeaderChanged { leader: NodeId, term: u64 }
    /// This node has no contact with a leader. `leader` is `none`.
    Warn "leader-changed" LeaderLost { leader: Plain, term: u64 }
    /// This node has joined or bootstrapped a cluster.
    Info "cluster-entered" ClusterEntered { cluster: Plain, node: NodeId }
    /// This node waits for its cluster, and takes no traffic until then.
    Warn "not-ready" NotReady { why: String }
    /// The wait that `not-ready` reported has ended.
    Info "ready" Ready
    /// This node has had no lease for so long that it may have been evicted. It closes its clients, and keeps its histories.
    Warn "node-lease-lost" NodeLeaseLost
    /// This node was evicted. It closes its clients and starts a new node session.
    Warn "life-ended" SessionEnded { session as "life": NodeSession }
    /// A node of another cluster is at `address`. Both clusters have channels, so they are not merged.
    Warn "clusters-apart" ClustersApart { address: String }
    /// This cluster has no channels, so the node moves to the other cluster behind `WRS_DOMAIN`.
    Info "cluster-yields" ClusterYields { address: String }
    /// `times` messages from other nodes were dropped because they are malformed. The other fields describe the last one.
    Warn "message-undecodable" MessageUndecodable { session as "life": NodeSession, kind: String, bytes: u64, times: u64 }
    /// `times` messages from other nodes were dropped because this version does not know them.
    Warn "message-unknown" MessageUnknown { session as "life": NodeSession, kind: String, bytes: u64, times: u64 }
    /// Messages for a node were dropped because they exceed its frame size or list limit. `WRS_MAX_MESSAGE_SIZE` must be the same on all nodes.
    Warn "message-unsendable" MessageUnsendable { session as "life": NodeSession }
    /// The cluster continues under a new id without its lost majority. Changes that only those nodes had are lost.
    Warn "cluster-recovered" ClusterRecovered { cluster: Plain }
    /// The node has started, and accepts at most this many clients.
    Info "client-limit" ClientLimit { clients: u64 }
    /// This node could not take its share of a failed node's histories. `used` and `limit` are in bytes.
    Warn "history-memory-low" HistoryMemoryLow { used: u64, limit: u64, nodes: u64 }
    /// A history has lost its only remaining message to the memory limit of `limit` bytes.
    Warn "latest-value-evicted" LatestValueEvicted { limit: u64 }
    /// This node stops before it has handed over all of its histories.
    Warn "history-handover-incomplete" HistoryHandoverIncomplete
    /// This node stops before feeds and webhooks have taken all messages that wait for them in memory.
    Warn "history-flush-incomplete" HistoryFlushIncomplete
    /// The storage does not respond. Until it does, a crash can lose messages of this feed's sources in memory without a gap record.
    Warn "feed-unprotected" FeedUnprotected { channel: String }
    /// A port of `WRS_LISTEN` is open.
    Info "listener-started" ListenerStarted { url: String }
    /// A port of `WRS_LISTEN` has closed `times` connections for this reason, the last one from the address `from`.
    Warn "listener-rejected" ListenerRejected { listener: String, reason: &'static str, from: String, times: u64 }
    /// A request, or an operation on an open connection, was refused.
    Info "refusal" Refusal {
        reason: &'static str, status: u64, channel: Option<String>, user: Option<String>, address: String,
        client: Option<String>, detail: String
    }
    /// The node has closed a connection.
    Info "forced-close" ForcedClose {
        reason: &'static str, code: u64, channel: Option<String>, user: Option<String>, address: String,
        client: Option<String>, detail: String
    }
    /// This many refusals or forced closes got no line of their own.
    Info "refusals-suppressed" RefusalsSuppressed { reason: &'static str, times: u64 }
    /// `PUT /log-level` has set the node's level.
    Warn "log-level-changed" LogLevelChanged { to: Level }
    /// A token names a key that is not in the key set. The host is asked to load the set again.
    Debug "jwt-keys-requested" KeysRequested
    /// `WRS_JWT_KEYS` was loaded for the first time, has changed, or works again.
    Info "jwt-keys-loaded" KeysLoaded { keys: u64 }
    /// `WRS_JWT_KEYS` could not be loaded. The previous set stays in use.
    Warn "jwt-keys-failed" KeysFailed { reason: String }
    /// A request to the `authorize` URL of a namespace has failed. Further failures are not logged until it has recovered.
    Warn "authorize-failed" AuthorizeFailed { host: String, reason: String }
    /// The authorization backend responds again.
    Info "authorize-recovered" AuthorizeRecovered { host: String }
    /// `WRS_NAMESPACES` was reloaded.
    Info "namespaces-reloaded" NamespacesReloaded { namespaces: u64 }
    /// `WRS_NAMESPACES` could not be reloaded. The previous namespaces stay in use.
    Warn "namespaces-reload-failed" NamespacesReloadFailed { reason: String }
    /// At startup or after a reload, this many channels differ from their namespace in these settings.
    Warn "namespace-channels-differ" NamespaceChannelsDiffer { namespace: String, channels: u64, settings: String, remedy: String }
    /// A wildcard has not received a message of this channel, whose name is too deep for the pattern `rule`. It is logged once per pattern
    /// after a start or a reload.
    Warn "wildcard-withheld" WildcardWithheld { channel: String, rule: String, remedy: String }
    /// Another node has other namespaces or JWT settings than this one.
    Warn "node-settings-differ" NodeSettingsDiffer { node: NodeId, settings: String }
    /// Another node has the same namespaces and JWT settings as this one again.
    Info "node-settings-agree" NodeSettingsAgree { node: NodeId }
    /// The store for durable channels has opened, or its leader or replicas have changed.
    Info "storage" StorageInfo { message: String }
    /// The store for durable channels has a problem.
    Warn "storage-warning" StorageWarning { message: String }
    /// The durable store has data of this many channels that the catalogue does not list. The data is kept.
    Warn "storage-orphans" StorageOrphans { channels: u64 }
    /// `times` messages of that store were dropped because they could not be decoded, the last for this reason.
    Warn "storage-undecodable" StorageUndecodable { reason: String, times: u64 }
    /// A schedule has lost this many runs. After an outage, at most 100 are counted.
    Warn "schedule-missed" ScheduleMissed { schedule: String, runs: u64, reason: &'static str }
    /// A schedule's queue does not accept its run, which is offered again until the next one is due.
    Warn "schedule-refused" ScheduleRefused { schedule: String, channel: String, reason: String }
    /// A schedule's stored time was over an hour ahead of this node's clock, and was reset. Runs up to that time can repeat.
    Warn "schedule-clock-reset" ScheduleClockReset { schedule: String, stored: String }
    /// The configuration has the name of a stored schedule, whose stored definition is therefore erased.
    Warn "schedule-taken-over" ScheduleTakenOver { schedule: String }
    /// The node has begun to send a backup to this address.
    Info "backup-started" BackupStarted { from: IpAddr }
    /// The node has sent the whole backup.
    Info "backup-finished" BackupFinished { from: IpAddr, bytes: u64 }
    /// The node has abandoned the backup.
    Warn "backup-failed" BackupFailed { from: IpAddr, reason: String }
    /// The bridge has connected to this server.
    Info "bridge-connected" BridgeConnected { url: String }
    /// The bridge has lost its connection to this server.
    Warn "bridge-disconnected" BridgeDisconnected { url: String, reason: String }
    /// The bridge could not connect, for another reason than the last time.
    Warn "bridge-connect-failed" BridgeConnectFailed { url: String, reason: String }
    /// The server has reported `times` errors, of which this is the last.
    Warn "bridge-error" BridgeError { reason: String, times: u64 }
    /// The bridge has dropped messages, the last one on this channel.
    Warn "bridge-dropped" BridgeDropped { reason: &'static str, count: u64, channel: String }
    /// The node has connected to this primary of `WRS_ENGINE`.
    Info "engine-connected" EngineConnected { url: String }
    /// The engine's link has lost its connection to this server.
    Warn "engine-disconnected" EngineDisconnected { url: String, reason: String }
    /// The engine's link could not connect, for another reason than the last time.
    Warn "engine-connect-failed" EngineConnectFailed { url: String, reason: String }
    /// The Sentinel at this URL names another `primary`, but the node stays with the one to which it is connected.
    Warn "engine-sentinel-disregarded" EngineSentinelDisregarded { url: String, primary: String }
    /// The engine has refused `times` calls, and the last one for this reason.
    Warn "engine-error" EngineError { reason: String, times: u64 }
    /// This node has found itself evicted from the engine's leases, or those lost.
    Warn "engine-lease-lost" EngineLeaseLost
    /// The engine has refused a call for several histories, so each gets its own from now on.
    Warn "engine-calls-split" EngineCallsSplit { reason: String }
    /// A relay that is too old to run beside this one uses the same engine.
    Warn "engine-old-relay" EngineOldRelay
    /// The history limits of another relay differ from this relay's, or are unknown.
    Warn "engine-limits-differ" EngineLimitsDiffer { differences: String }
    /// All relays have the same history limits again.
    Info "engine-limits-agree" EngineLimitsAgree
    /// Messages of its sources may not have reached this shared feed.
    Warn "feed-bypassed" FeedBypassed { channel: String, reason: &'static str }
    /// This shared feed may retain more `bytes` than its primary's `maxmemory`, so it can fill the engine.
    Warn "feed-exceeds-engine" FeedExceedsEngine { channel: String, bytes: u64, maxmemory: u64 }
    /// This node cannot apply the shared feed or the webhooks of a channel. While it owns them, they wait.
    Warn "definition-blocked" DefinitionBlocked { channel: String, reason: String }
    /// The node has connected to the database of `WRS_OUTBOX`, and can use its tables.
    Info "outbox-connected" OutboxConnected
    /// The node cannot use the outbox, for another reason than the last time.
    Warn "outbox-unavailable" OutboxUnavailable { reason: String }
    /// The node leaves the outbox alone, because its installation does not own the table.
    Warn "outbox-foreign" OutboxForeign { reason: String }
    /// This node now forwards the outbox.
    Info "outbox-lease-acquired" OutboxLeaseAcquired
    /// This node no longer forwards the outbox.
    Info "outbox-lease-ended" OutboxLeaseEnded { reason: String }
    /// Rows were refused for good, the last one on this channel.
    Warn "outbox-rows-refused" OutboxRowsRefused { count: u64, channel: String, reason: String }
    /// Rows could not be published for now, the last one on this channel.
    Warn "outbox-rows-waiting" OutboxRowsWaiting { count: u64, channel: String, reason: String }
    /// Rows are published again although their channel cannot tell whether it has them, so they may be repeated.
    Warn "outbox-outcome-unknown" OutboxOutcomeUnknown { count: u64, channel: String, reason: String }
    /// A cancel in the outbox has deleted waiting rows of its group.
    Info "outbox-rows-cancelled" OutboxRowsCancelled { count: u64, channel: String }
    /// This node, or one of its threads, did not run for `ms` milliseconds.
    Warn "node-stalled" NodeStalled { ms: u64 }
    /// A node has not said whether some channels are in use, so unused channels stay until it does.
    Warn "expiry-stalled" ExpiryStalled { node: NodeId }
    /// A webhook request has failed, for another reason than the request before it.
    Warn "webhook-failed" WebhookFailed { channel: String, hook: String, host: String, reason: String }
    /// A webhook request has succeeded after a failure.
    Info "webhook-recovered" WebhookRecovered { channel: String, hook: String, host: String }
    /// Messages expired before a webhook had delivered them.
    Warn "webhook-gap" WebhookGap { channel: String, hook: String, lost: Option<u64> }
    /// This many of the three events above were not logged.
    Warn "webhook-lines-suppressed" WebhookLinesSuppressed { times: u64 }
    /// The node has disabled a webhook.
    Warn "webhook-disabled" WebhookDisabled { channel: String, hook: String, reason: &'static str }
    /// The node has deleted a webhook at the endpoint's request.
    Warn "webhook-deleted" WebhookDeleted { channel: String, hook: String, reason: &'static str }
    /// A request to a Pusher app's webhook has failed.
    Warn "pusher-webhook-failed" PusherWebhookFailed { app: String, reason: String }
    /// Pusher webhook events were dropped without being delivered.
    Warn "pusher-webhook-events-dropped" PusherWebhookEventsDropped { count: u64, reason: &'static str }
}

impl Event {
    pub(crate) fn leader_lost(term: u64) -> Self {
        Event::LeaderLost { leader: Plain("none".to_owned()), term }
    }

    pub(crate) fn node_stalled(stall: Duration) -> Self {
        Event::NodeStalled { ms: u64::try_from(stall.as_millis()).unwrap_or(u64::MAX) }
    }
}
