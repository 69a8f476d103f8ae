//! Tests of the formats of log events.

use std::net::{IpAddr, SocketAddr};

use serde_json::Value;

use super::*;
use crate::base::id::{ChannelId, ClientId, NodeId, NodeSession, ShardId};
use crate::config::Config;
use crate::model::pattern::Pattern;

const CHANNEL: u128 = 0xD679_05F5;

fn all() -> Vec<LogEvent> {
    let (channel, from) = (ChannelId::from_bits(CHANNEL, 4), IpAddr::from([192, 0, 2, 1]));
    let client = ClientId { life: NodeSession(1), shard: ShardId(2), serial: 3 };
    let why = || "line one\nline \"two\"\u{1b}[0m".to_owned();
    [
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
        Event::LeaderChanged { leader: NodeId(7), term: 3 },
        Event::ClusterEntered { cluster: Plain("00000000000000aa".to_owned()), node: NodeId(7) },
        Event::NotReady { why: why() },
        Event::Ready,
        Event::LifeEnded { life: NodeSession(8) },
        Event::ClustersApart { address: "10.0.0.1:4000".to_owned() },
        Event::ClusterYields { address: "10.0.0.1:4000".to_owned() },
        Event::Unmailed { life: NodeSession(9) },
        Event::ClusterRecovered { cluster: Plain("00000000000000ab".to_owned()) },
    ]
    .map(LogEvent)
    .into()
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
fn fields_are_logged_in_their_familiar_notation() {
    let lost = LogEvent(Event::leader_lost(3));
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
    let event = LogEvent(Event::ClientLeft {
        channel: ChannelId::from_bits(CHANNEL, 4),
        client: ClientId { life: NodeSession(1), shard: ShardId(2), serial: 3 },
        code: 1000,
    });
    assert_eq!(
        event.json("T", 4).to_string(),
        r#"{"time":"T","level":"debug","event":"client-left","channel":"D679-05F5","client":"00000000000000010002000000000003","code":1000}"#
    );
}

#[test]
fn a_line_has_a_timestamp_and_the_configured_format() {
    let event = LogEvent(Event::AcceptPaused { why: "too many files".to_owned() });
    let at = Duration::from_millis(951_782_400_007);
    let text = Config { log_format: LogFormat::Text, ..Config::default() };
    assert!(event.line(&text, at).is_some_and(|line| line.starts_with("2000-02-29T00:00:00.007Z ")));
    let json = Config { log_format: LogFormat::Json, ..Config::default() };
    let line: Value = serde_json::from_str(&event.line(&json, at).unwrap()).unwrap();
    assert_eq!(line["time"], "2000-02-29T00:00:00.007Z");
}

#[test]
fn debug_events_are_logged_only_at_debug_level() {
    let event = LogEvent(Event::ClientRefused { from: IpAddr::from([192, 0, 2, 1]), status: 401 });
    let config = |debug| Config { debug, ..Config::default() };
    assert_eq!(event.level(), Level::Debug);
    assert!(event.line(&config(false), Duration::ZERO).is_none());
    assert!(event.line(&config(true), Duration::ZERO).is_some());
}

#[test]
fn an_event_is_printed_as_text_and_as_json() {
    let event = LogEvent(Event::HistoryMemoryLow { used: 9, limit: 10, nodes: 3 });
    let line = |format| event.format(format, 4, Duration::ZERO);
    assert_eq!(line(LogFormat::Text), "1970-01-01T00:00:00.000Z warn history-memory-low used=9 limit=10 nodes=3");
    assert_eq!(
        line(LogFormat::Json),
        r#"{"time":"1970-01-01T00:00:00.000Z","level":"warn","event":"history-memory-low","used":9,"limit":10,"nodes":3}"#
    );
}

#[test]
fn a_limit_that_is_hit_continuously_is_logged_every_ten_seconds() {
    let mut log = LimitLog::default();
    let lines: Vec<String> = (0..15)
        .filter_map(|second| log.record(Time::from_millis(second * 1_000), Limit::ClientMemory))
        .map(|event| LogEvent(event).text(4).to_string())
        .collect();
    assert_eq!(lines, [1, 10].map(|times| format!("warn limit-reached limit=\"WRS_CLIENT_MEMORY\" times={times}")));
}
