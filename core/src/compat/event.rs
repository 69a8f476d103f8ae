//! The released log events, which are a subset of the internal ones.

use std::fmt::{self, Display};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::config::Config;
use super::metrics::Limit;
use crate::base::id::{ChannelId, ClientId, NodeId, NodeSession};
use crate::base::time::Time;
use crate::model::pattern::Routing as Pattern;
use crate::telemetry::event::{Event as Internal, Level, LimitLog, LogEvent, Plain};

/// A log event with public fields, as [`Host::report`](crate::host::Host::report) receives it. Later events exist only as
/// a [`LogEvent`], into which this converts. The manual's page on monitoring describes each event.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Event {
    Listening { address: SocketAddr, cluster: Option<SocketAddr>, tls: bool, shards: u16 },
    DataDirectory { path: String },
    ConfigDoubtful { why: String },
    ClientJoined { channel: ChannelId, client: ClientId },
    ClientLeft { channel: ChannelId, client: ClientId, code: u16 },
    ClientRefused { from: IpAddr, status: u16 },
    SlowClient { channel: ChannelId, client: ClientId },
    ChannelCreated { channel: ChannelId, pattern: Pattern },
    ChannelDeleted { channel: ChannelId, timed_out: bool },
    AllChannelsDeleted { channels: u64 },
    LimitReached { limit: Limit, times: u64 },
    HttpFault { from: IpAddr, status: u16, why: &'static str },
    TlsFault { from: IpAddr, why: String },
    LinkUp { node: NodeId, life: NodeSession, address: SocketAddr, version: u8 },
    LinkDown { node: NodeId, life: NodeSession, why: String },
    LinkRefused { from: SocketAddr, why: String, others: u64 },
    LogLinesDropped { lines: u64 },
    AcceptPaused { why: String },
    AcceptResumed,
    DiskPaused { why: String },
    DiskResumed,
    CertificatesRead,
    CertificatesRefused { why: String },
    Draining,
    Drained,
    DrainTimedOut,
    LeaderChanged { leader: Option<NodeId>, term: u64 },
    ClusterEntered { cluster: String, node: NodeId },
    NotReady { why: String },
    Ready,
    LifeEnded { life: NodeSession },
    ClustersApart { address: String },
    ClusterYields { address: String },
    Unmailed { life: NodeSession },
    ClusterRecovered { cluster: String },
}

/// Defines both conversions. It takes the variants that are the same in the internal enum.
macro_rules! conversions {
    ($($variant:ident $({ $($field:ident),* })?)*) => {
        impl From<Event> for LogEvent {
            fn from(event: Event) -> Self {
                LogEvent(match event {
                    $(Event::$variant $({ $($field),* })? => Internal::$variant $({ $($field),* })?,)*
                    Event::LimitReached { limit, times } => Internal::LimitReached { limit: limit.to_internal(), times },
                    Event::ChannelCreated { channel, pattern } => {
                        Internal::ChannelCreated { channel, pattern: pattern.pattern() }
                    }
                    Event::LeaderChanged { leader: Some(leader), term } => Internal::LeaderChanged { leader, term },
                    Event::LeaderChanged { leader: None, term } => Internal::leader_lost(term),
                    Event::ClusterEntered { cluster, node } => Internal::ClusterEntered { cluster: Plain(cluster), node },
                    Event::ClusterRecovered { cluster } => Internal::ClusterRecovered { cluster: Plain(cluster) },
                })
            }
        }

        impl Event {
            /// Returns the event unchanged if it has no released variant.
            #[expect(clippy::result_large_err, reason = "it hands the event back")]
            pub(crate) fn from_internal(event: LogEvent) -> Result<Self, LogEvent> {
                Ok(match event.0 {
                    $(Internal::$variant $({ $($field),* })? => Event::$variant $({ $($field),* })?,)*
                    Internal::LimitReached { limit, times } => {
                        Event::LimitReached { limit: Limit::from_internal(limit).ok_or(event)?, times }
                    }
                    Internal::ChannelCreated { channel, pattern } => {
                        Event::ChannelCreated { channel, pattern: pattern.routing() }
                    }
                    Internal::LeaderChanged { leader, term } => Event::LeaderChanged { leader: Some(leader), term },
                    Internal::LeaderLost { term, .. } => Event::LeaderChanged { leader: None, term },
                    Internal::ClusterEntered { cluster, node } => Event::ClusterEntered { cluster: cluster.0, node },
                    Internal::ClusterRecovered { cluster } => Event::ClusterRecovered { cluster: cluster.0 },
                    _ => return Err(event),
                })
            }

            /// Whether [`Event::from_internal`] succeeds.
            pub(super) fn exists_for(event: &LogEvent) -> bool {
                match event.0 {
                    Internal::LimitReached { limit, .. } => Limit::from_internal(limit).is_some(),
                    $(Internal::$variant { .. })|*
                    | Internal::ChannelCreated { .. }
                    | Internal::LeaderChanged { .. }
                    | Internal::LeaderLost { .. }
                    | Internal::ClusterEntered { .. }
                    | Internal::ClusterRecovered { .. } => true,
                    _ => false,
                }
            }
        }
    };
}

conversions! {
    Listening { address, cluster, tls, shards }
    DataDirectory { path }
    ConfigDoubtful { why }
    ClientJoined { channel, client }
    ClientLeft { channel, client, code }
    ClientRefused { from, status }
    SlowClient { channel, client }
    ChannelDeleted { channel, timed_out }
    AllChannelsDeleted { channels }
    HttpFault { from, status, why }
    TlsFault { from, why }
    LinkUp { node, life, address, version }
    LinkDown { node, life, why }
    LinkRefused { from, why, others }
    LogLinesDropped { lines }
    AcceptPaused { why }
    AcceptResumed
    DiskPaused { why }
    DiskResumed
    CertificatesRead
    CertificatesRefused { why }
    Draining
    Drained
    DrainTimedOut
    NotReady { why }
    Ready
    LifeEnded { life }
    ClustersApart { address }
    ClusterYields { address }
    Unmailed { life }
}

impl Event {
    fn to_internal(&self) -> LogEvent {
        self.clone().into()
    }

    /// The event's severity.
    pub fn level(&self) -> Level {
        self.to_internal().level()
    }

    /// The event's stable name, such as `link-up`.
    pub fn name(&self) -> &'static str {
        self.to_internal().name()
    }

    /// The event as text, without a timestamp or a newline. `id_length` is `WRS_ID_LENGTH`.
    pub fn text(&self, id_length: usize) -> impl Display + '_ {
        fmt::from_fn(move |f| self.to_internal().text(id_length).fmt(f))
    }

    /// The event as a JSON object, without a newline. `time` is in the format of RFC 3339.
    pub fn json<'a>(&'a self, time: &'a str, id_length: usize) -> impl Display + 'a {
        fmt::from_fn(move |f| self.to_internal().json(time, id_length).fmt(f))
    }

    /// Whether the event's level is logged.
    pub fn is_logged(&self, config: &Config) -> bool {
        is_logged(self.level(), config)
    }

    /// See [`LogEvent::line`].
    pub fn line(&self, config: &Config, since_epoch: Duration) -> Option<String> {
        self.to_internal().line(config, since_epoch)
    }
}

fn is_logged(level: Level, config: &Config) -> bool {
    config.debug || level != Level::Debug
}

impl LogEvent {
    /// The event as one log line in the configured format, or `None` if its level is not logged.
    /// `since_epoch` is the wall-clock time.
    pub fn line(&self, config: &Config, since_epoch: Duration) -> Option<String> {
        is_logged(self.level(), config).then(|| self.format(config.log_format, config.id_length, since_epoch))
    }
}

impl LimitLog {
    /// Counts a hit. Returns the event to log, if one is due.
    pub fn hit(&mut self, now: Time, limit: Limit) -> Option<Event> {
        Event::from_internal(LogEvent(self.record(now, limit.to_internal())?)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::ShardId;
    use crate::settings::LogFormat;
    use serde_json::Value;

    const CHANNEL: u128 = 0xD679_05F5;

    fn all() -> Vec<Event> {
        let (channel, from) = (ChannelId::from_bits(CHANNEL, 4), IpAddr::from([192, 0, 2, 1]));
        let client = ClientId { life: NodeSession(1), shard: ShardId(2), serial: 3 };
        let why = || "line one\nline \"two\"\u{1b}[0m".to_owned();
        vec![
            Event::Listening {
                address: SocketAddr::new(from, 8080),
                cluster: Some(SocketAddr::new(from, 4000)),
                tls: true,
                shards: 4,
            },
            Event::DataDirectory { path: why() },
            Event::ConfigDoubtful { why: why() },
            Event::ClientJoined { channel, client },
            Event::ClientLeft { channel, client, code: 4404 },
            Event::ClientRefused { from, status: 401 },
            Event::SlowClient { channel, client },
            Event::ChannelCreated { channel, pattern: Pattern::PushPull },
            Event::ChannelDeleted { channel, timed_out: true },
            Event::AllChannelsDeleted { channels: 5 },
            Event::LimitReached { limit: Limit::Clients, times: 6 },
            Event::HttpFault { from, status: 400, why: "no HTTP" },
            Event::TlsFault { from, why: why() },
            Event::LinkUp { node: NodeId(7), life: NodeSession(8), address: SocketAddr::new(from, 4000), version: 1 },
            Event::LinkDown { node: NodeId(7), life: NodeSession(8), why: why() },
            Event::LinkRefused { from: SocketAddr::new(from, 4000), why: why(), others: 9 },
            Event::LogLinesDropped { lines: 7 },
            Event::AcceptPaused { why: why() },
            Event::AcceptResumed,
            Event::DiskPaused { why: why() },
            Event::DiskResumed,
            Event::CertificatesRead,
            Event::CertificatesRefused { why: why() },
            Event::Draining,
            Event::Drained,
            Event::DrainTimedOut,
            Event::LeaderChanged { leader: Some(NodeId(7)), term: 3 },
            Event::ClusterEntered { cluster: "00000000000000aa".to_owned(), node: NodeId(7) },
            Event::NotReady { why: why() },
            Event::Ready,
            Event::LifeEnded { life: NodeSession(8) },
            Event::ClustersApart { address: "10.0.0.1:4000".to_owned() },
            Event::ClusterYields { address: "10.0.0.1:4000".to_owned() },
            Event::Unmailed { life: NodeSession(9) },
            Event::ClusterRecovered { cluster: "00000000000000ab".to_owned() },
        ]
    }

    #[test]
    fn an_event_is_one_line_in_both_formats_whatever_its_content() {
        for event in all() {
            let text = event.text(4).to_string();
            assert!(text.starts_with(&format!("{} {}", event.level().as_str(), event.name())), "{text}");
            let json = event.json("2026-11-21T05:59:59.999Z", 4).to_string();
            let value: Value = serde_json::from_str(&json).unwrap();
            assert_eq!(value["event"], event.name());
            assert_eq!(value["level"], event.level().as_str());
            assert_eq!(value["time"], "2026-11-21T05:59:59.999Z");
            for line in [text, json] {
                assert!(!line.contains(|c: char| c.is_control()), "{line}");
            }
        }
    }

    #[test]
    fn an_event_is_the_same_after_a_conversion_to_the_internal_type_and_back() {
        for event in all().into_iter().chain([Event::LeaderChanged { leader: None, term: 3 }]) {
            assert_eq!(Event::from_internal(event.clone().into()), Ok(event));
        }
        let unreleased =
            LogEvent(Internal::LimitReached { limit: crate::telemetry::metrics::Limit::ClientMemory, times: 1 });
        assert_eq!(Event::from_internal(unreleased.clone()), Err(unreleased));
    }

    #[test]
    fn every_event_has_its_own_name() {
        let names: std::collections::BTreeSet<_> = all().iter().map(Event::name).collect();
        assert_eq!(names.len(), all().len());
    }

    #[test]
    fn fields_are_logged_in_their_familiar_notation() {
        let lost = Event::LeaderChanged { leader: None, term: 3 };
        let shown: Vec<String> = all().iter().chain([&lost]).map(|event| event.text(4).to_string()).collect();
        for expected in [
            "info listening address=192.0.2.1:8080 cluster=192.0.2.1:4000 tls=true shards=4",
            "debug client-left channel=D679-05F5 client=00000000000000010002000000000003 code=4404",
            "debug client-refused from=192.0.2.1 status=401",
            "debug channel-created channel=D679-05F5 pattern=push-pull",
            "warn limit-reached limit=\"WRS_MAX_CLIENTS\" times=6",
            "info draining",
            "info leader-changed leader=0000000000000007 term=3",
            "warn leader-changed leader=none term=3",
            "info cluster-entered cluster=00000000000000aa node=0000000000000007",
        ] {
            assert!(shown.iter().any(|line| line == expected), "{expected} not in {shown:#?}");
        }
        let event = Event::ClientLeft {
            channel: ChannelId::from_bits(CHANNEL, 4),
            client: ClientId { life: NodeSession(1), shard: ShardId(2), serial: 3 },
            code: 1000,
        };
        assert_eq!(
            event.json("T", 4).to_string(),
            r#"{"time":"T","level":"debug","event":"client-left","channel":"D679-05F5","client":"00000000000000010002000000000003","code":1000}"#
        );
    }

    #[test]
    fn a_limit_that_is_hit_constantly_is_logged_every_ten_seconds() {
        let mut log = LimitLog::new();
        let mut lines = Vec::new();
        for ms in (0..25_000).step_by(10) {
            if let Some(Event::LimitReached { times, .. }) = log.hit(Time::from_millis(ms), Limit::Clients) {
                lines.push((ms, times));
            }
        }
        assert_eq!(lines, [(0, 1), (10_000, 1_000), (20_000, 1_000)]);
        let other = log.hit(Time::from_millis(20_001), Limit::Channels);
        assert_eq!(other, Some(Event::LimitReached { limit: Limit::Channels, times: 1 }));
    }

    #[test]
    fn a_line_has_a_timestamp_and_the_configured_format() {
        let event = Event::AcceptPaused { why: "too many files".to_owned() };
        let at = Duration::from_millis(951_782_400_007);
        let text = Config { log_format: LogFormat::Text, ..Config::default() };
        assert!(event.line(&text, at).is_some_and(|line| line.starts_with("2000-02-29T00:00:00.007Z ")));
        let json = Config { log_format: LogFormat::Json, ..Config::default() };
        let line: Value = serde_json::from_str(&event.line(&json, at).unwrap()).unwrap();
        assert_eq!(line["time"], "2000-02-29T00:00:00.007Z");
    }

    #[test]
    fn debug_events_are_logged_only_at_debug_level() {
        let event = Event::ClientRefused { from: IpAddr::from([192, 0, 2, 1]), status: 401 };
        let config = |debug| Config { debug, ..Config::default() };
        assert_eq!(event.level(), Level::Debug);
        assert!(event.line(&config(false), Duration::ZERO).is_none());
        assert!(event.line(&config(true), Duration::ZERO).is_some());
    }
}
