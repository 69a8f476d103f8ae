//! The link, driven like a host would.

use std::time::Duration;

use bytes::BytesMut;

use super::*;
use crate::base::id::ShardId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::codec::frame::{self, OpCode};
use crate::codec::meta::MetaRef;
use crate::peer_message::Message;
use crate::peer_message::PeerMessage;
use crate::peer_message::bridge::{BridgeMessage, weight};
use crate::settings::{Config, HostFacts, parse};

const NOW: Time = Time::from_millis(1_000);
const SUBJECT: &str = "wrs.room.a%2Eb";

fn name() -> ChannelName {
    ChannelName::parse("room:a.b").unwrap()
}

fn new_link(urls: &str) -> Link {
    let parsed = parse([], [("WRS_BRIDGE".into(), urls.into())], &HostFacts::default()).unwrap();
    Link::with_config(
        &parsed.config.bridge.unwrap(),
        &Config { shards: 2, message_bytes_max: 1 << 20, ..Config::default() },
    )
}

fn command(link: &mut Link, control: Control) {
    let mut queue = Queue::default();
    queue.push(control.into());
    link.apply(queue.take_commands());
}

/// A link of cluster 7 on which shard 1 has subscribed.
fn subscribed(urls: &str) -> Link {
    let mut link = new_link(urls);
    command(&mut link, Control::Cluster(7));
    command(&mut link, Control::Subscribe(ShardId(1), name()));
    link.on_connected(NOW, Some(1 << 20));
    let changes = link.take_changes().unwrap();
    link.on_subscribed(&changes.subscribe[0]);
    assert_eq!(for_owner(&mut link), [BridgeMessage::Subscribed(name())]);
    link.take_log(NOW);
    link
}

fn for_owner(link: &mut Link) -> Vec<BridgeMessage> {
    let decode = |(shard, message): (ShardId, PeerMessage)| match message.0 {
        Message::Bridge(message) => (shard == ShardId(1)).then_some(message),
        other => panic!("{other:?}"),
    };
    let all = link.take_messages(NOW).into_iter().filter_map(decode);
    all.filter(|message| !matches!(message, BridgeMessage::PayloadMax(_))).collect()
}

fn log(link: &mut Link, now: Time) -> Vec<String> {
    link.take_log(now).iter().map(|event| event.text(4).to_string()).collect()
}

fn batch(key: Option<u128>, meta: MetaRef, messages: &[(OpCode, &[u8])]) -> BridgeMessage {
    let mut frames = BytesMut::new();
    for (opcode, payload) in messages {
        meta.encode(&mut frames, *opcode, payload);
    }
    BridgeMessage::Batch { name: name(), key, frames: frames.freeze() }
}

fn export(queue: &mut Queue, batch: BridgeMessage) {
    let BridgeMessage::Batch { name, key, frames } = batch else { panic!("{batch:?}") };
    queue.push(Export { name, key, frames }.into());
}

#[test]
fn names_become_subjects() {
    for (urls, subject) in
        [("nats://a", SUBJECT), ("nats://a?prefix=x.y", "x.y.room.a%2Eb"), ("redis://a", "wrs:room:a.b")]
    {
        let mut link = new_link(urls);
        command(&mut link, Control::Subscribe(ShardId(0), name()));
        assert!(link.take_changes().is_none(), "there is no connection");
        link.on_connected(NOW, None);
        assert_eq!(link.take_changes().unwrap().subscribe, [subject.into()]);
    }
}

#[test]
fn a_subject_stays_subscribed_while_any_shard_wants_it() {
    let mut link = subscribed("nats://a");
    command(&mut link, Control::Subscribe(ShardId(1), name()));
    assert_eq!(for_owner(&mut link), [BridgeMessage::Subscribed(name())]);
    link.on_message(SUBJECT, Headers::default(), b"once");
    assert_eq!(for_owner(&mut link).len(), 1);
    command(&mut link, Control::Unsubscribe(ShardId(1), name()));
    assert!(link.take_changes().is_none());
    command(&mut link, Control::UnsubscribeAll(ShardId(1)));
    assert_eq!(link.take_changes().unwrap().unsubscribe, [SUBJECT.into()]);
    link.on_disconnected(NOW, "closed");
    link.on_connected(NOW, None);
    assert!(link.take_changes().is_none());
}

#[test]
fn headers_decide_the_type_and_the_metadata() {
    let (plain, both) = (MetaRef::default(), [("wrs-name", "chat"), ("WRS-User", "ada"), ("Other", "x")]);
    let mut link = subscribed("nats://a");
    link.on_message(SUBJECT, Headers::default(), b"text");
    link.on_message(SUBJECT, Headers::read([("WRS-Cluster", "0000000000000007")]), b"own");
    link.on_message(SUBJECT, Headers::read([("WRS-Cluster", "0000000000000008")]), b"\xff");
    link.on_message(SUBJECT, Headers::read([("WRS-Type", "binary")]), b"a");
    link.on_message(SUBJECT, Headers::read(both), b"b");
    link.on_message(SUBJECT, Headers::read([("WRS-Key", "1f")]), b"c");
    link.on_message("wrs.room.other", Headers::default(), b"d");
    assert_eq!(
        for_owner(&mut link),
        [
            batch(None, plain, &[(OpCode::Text, b"text"), (OpCode::Binary, b"\xff"), (OpCode::Binary, b"a")]),
            batch(None, MetaRef { user: None, name: Some("chat") }, &[(OpCode::Text, b"b")]),
            batch(Some(0x1f), plain, &[(OpCode::Text, b"c")]),
        ]
    );
    let mut link = subscribed("nats://a?users=true");
    link.on_message(SUBJECT, Headers::read(both), b"b");
    let meta = MetaRef { user: Some("ada"), name: Some("chat") };
    assert_eq!(for_owner(&mut link), [batch(None, meta, &[(OpCode::Text, b"b")])]);
}

#[test]
fn invalid_messages_are_dropped_with_a_gap_and_few_log_lines() {
    let mut link = subscribed("nats://a?users=true");
    for header in [("WRS-Type", "text"), ("WRS-Type", "x"), ("WRS-Name", "wrs.end"), ("WRS-User", ""), ("WRS-Key", "z")]
    {
        link.on_message(SUBJECT, Headers::read([header]), b"\xff");
    }
    link.on_message(SUBJECT, Headers::default(), &vec![0; (1 << 20) + 1]);
    link.on_message(SUBJECT, Headers::default(), b"next");
    let next = batch(None, MetaRef::default(), &[(OpCode::Text, b"next")]);
    assert_eq!(for_owner(&mut link), [BridgeMessage::Subscribed(name()), next]);
    let line = |reason, count| format!("warn bridge-dropped reason={reason} count={count} channel=room:a.b");
    let unquoted = |lines: Vec<String>| lines.iter().map(|line| line.replace('"', "")).collect::<Vec<_>>();
    assert_eq!(unquoted(log(&mut link, NOW)), [line("too-large", 1), line("malformed", 5)]);
    link.on_message(SUBJECT, Headers::read([("WRS-Type", "x")]), b"");
    assert_eq!(log(&mut link, NOW), [""; 0]);
    assert_eq!(unquoted(log(&mut link, NOW + Duration::from_secs(10))), [line("malformed", 1)]);
}

#[test]
fn a_full_window_stalls_the_link_and_then_drops_with_a_gap() {
    let mut link = subscribed("nats://a");
    let payload = vec![0xff; 1 << 20];
    for _ in 0..4 {
        link.on_message(SUBJECT, Headers::default(), &payload);
    }
    let until = link.stall_until(NOW).unwrap();
    assert_eq!((until.since(NOW).as_secs(), link.stall_until(until)), (2, None));
    link.on_message(SUBJECT, Headers::default(), b"dropped");
    let sent = for_owner(&mut link);
    let [.., BridgeMessage::Batch { frames, .. }] = &sent[..] else { panic!("the gap is reported too early") };
    assert_eq!(sent.len(), 4);
    assert!(log(&mut link, NOW)[0].contains("overloaded"));
    command(&mut link, Control::Credit(weight(frames)));
    assert!(!link.is_full());
    assert_eq!(for_owner(&mut link), [BridgeMessage::Subscribed(name())]);
}

#[test]
fn publications_carry_headers_that_fit_their_room() {
    let (mut link, mut queue) = (subscribed("nats://a"), Queue::default());
    let (user, event) = ("u".repeat(255), "n".repeat(64));
    let meta = MetaRef { user: Some(&user), name: Some(&event) };
    let oversized = vec![0; PAYLOAD_MAX_DEFAULT + 1];
    export(&mut queue, batch(Some(9), meta, &[(OpCode::Binary, &oversized), (OpCode::Binary, b"a")]));
    let publications = link.publications(queue.take_outgoing().unwrap());
    let [(headers, payload)] = &publications[0].messages().collect::<Vec<_>>()[..] else { panic!("{publications:?}") };
    let key = format!("{:032x}", 10);
    let values: Vec<_> = headers.iter().map(|(_, value)| value).collect();
    assert_eq!((values, &payload[..]), (vec!["0000000000000007", "binary", &event, &user, &key], &b"a"[..]));
    let lines: usize = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n").len()).sum();
    assert!("NATS/1.0\r\n\r\n".len() + lines <= (1 << 20) - PAYLOAD_MAX_DEFAULT);
    link.on_disconnected(NOW, "closed");
    let lines = log(&mut link, NOW).join("\n");
    assert!(lines.contains("not-sent") && lines.contains("too-large"), "{lines}");
}

#[test]
fn the_queue_keeps_the_oldest_eight_mebibytes() {
    let (mut link, mut queue) = (subscribed("nats://a"), Queue::default());
    for number in 0..10 {
        export(&mut queue, batch(None, MetaRef::default(), &[(OpCode::Binary, &vec![number; 1_000_000])]));
    }
    link.apply(queue.take_commands());
    assert!(log(&mut link, NOW)[0].contains("count=2"));
    let kept = std::iter::from_fn(|| queue.take_outgoing()).flat_map(|outgoing| outgoing.0);
    let numbers: Vec<u8> = kept.map(|export| frame::own(&export.frames).next().unwrap().1[0]).collect();
    assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn servers_are_tried_in_turn_with_growing_delays() {
    let mut link = new_link("redis://:hunter2@a redis://b");
    let mut attempt =
        |reason| (link.server().unwrap().host().to_owned(), link.on_disconnected(NOW, reason).as_millis());
    let (hosts, delays): (String, Vec<_>) = (0..8).map(|_| attempt("no hunter2\r\nhere")).unzip();
    assert_eq!((&*hosts, delays), ("abababab", vec![100, 200, 400, 800, 1600, 3200, 5000, 5000]));
    let lines = log(&mut link, NOW);
    assert!(lines.len() == 2 && lines[0].contains("redis://a:6379") && lines[0].contains("no ***  here"), "{lines:?}");
    link.on_connected(NOW, None);
    assert_eq!(link.on_disconnected(NOW + Duration::from_secs(5), "closed").as_millis(), 100);
}

#[test]
fn a_user_with_surrounding_white_space_is_quoted() {
    for user in ["admin ", " admin", "admin\u{a0}", " ", " \"a\" ", &" ".repeat(255)] {
        let mut link = subscribed("nats://a?users=true");
        let mut queue = Queue::default();
        let event = "n".repeat(64);
        let sent = |key| batch(key, MetaRef { user: Some(user), name: Some(&event) }, &[(OpCode::Binary, b"a")]);
        export(&mut queue, sent(Some(9)));
        let publications = link.publications(queue.take_outgoing().unwrap());
        let (headers, payload) = publications[0].messages().next().unwrap();
        let lines: usize = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n").len()).sum();
        assert!("NATS/1.0\r\n\r\n".len() + lines <= (1 << 20) - PAYLOAD_MAX_DEFAULT);
        assert!(headers.iter().all(|(name, _)| name != "WRS-User"));
        let trimmed =
            headers.iter().filter(|(name, _)| *name != "WRS-Cluster").map(|(name, value)| (name, value.trim()));
        link.on_message(SUBJECT, Headers::read(trimmed), &payload);
        assert_eq!(for_owner(&mut link), [sent(Some(9))]);
    }
    let mut link = subscribed("nats://a?users=true");
    link.on_message(SUBJECT, Headers::read([("WRS-User-Quoted", "\"")]), b"");
    link.on_message(SUBJECT, Headers::read([("WRS-User-Quoted", "\"a \""), ("WRS-User", "b")]), b"");
    assert_eq!(for_owner(&mut link), [BridgeMessage::Subscribed(name())]);
    let mut link = subscribed("nats://a");
    link.on_message(SUBJECT, Headers::read([("WRS-User-Quoted", "\"a \"")]), b"a");
    assert_eq!(for_owner(&mut link), [batch(None, MetaRef::default(), &[(OpCode::Text, b"a")])]);
}

#[test]
fn a_refused_subscription_is_retried_with_growing_delays_and_then_gives_a_gap() {
    let (mut link, mut now) = (subscribed("nats://a"), NOW);
    for millis in [250, 500, 1000, 2000, 4000, 8000, 8000] {
        link.on_refused(now, SUBJECT);
        link.on_subscribed(SUBJECT);
        assert!(link.take_retry(now + Duration::from_millis(millis - 1)).is_none());
        now = now + Duration::from_millis(millis);
        assert_eq!(link.take_retry(now).unwrap().subscribe, [SUBJECT.into()]);
    }
    assert_eq!(for_owner(&mut link), []);
    link.on_subscribed(SUBJECT);
    assert_eq!(for_owner(&mut link), [BridgeMessage::Subscribed(name())]);

    link.on_refused(now, SUBJECT);
    command(&mut link, Control::Unsubscribe(ShardId(1), name()));
    assert_eq!(link.take_changes().unwrap().unsubscribe, [SUBJECT.into()]);
    assert!(link.take_retry(now + Duration::from_secs(60)).is_none());
}

#[test]
fn only_failed_retries_are_limited_per_second() {
    let mut link = subscribed("nats://a");
    for number in 0..500 {
        command(&mut link, Control::Subscribe(ShardId(1), ChannelName::parse(&format!("room:{number}")).unwrap()));
    }
    for subject in &link.take_changes().unwrap().subscribe {
        link.on_refused(NOW, subject);
    }
    let mut retry = |seconds, is_accepted| {
        let now = NOW + Duration::from_secs(seconds);
        let mut count = 0;
        while let Some(Changes { subscribe, .. }) = link.take_retry(now) {
            count += 1;
            if is_accepted { link.on_subscribed(&subscribe[0]) } else { link.on_refused(now, &subscribe[0]) }
        }
        count
    };
    assert_eq!([retry(1, false), retry(2, false), retry(3, true), retry(60, true)], [100, 100, 500, 0]);
}

#[test]
fn nothing_is_published_on_a_replica_and_the_primary_is_tried_next() {
    let mut link = subscribed("redis://a redis://b redis://c");
    link.on_replica();
    assert!(!link.can_publish());
    assert!(log(&mut link, NOW)[0].contains("replica"));
    link.on_primary_found(2);
    link.on_disconnected(NOW, "leaving");
    assert_eq!(link.server().unwrap().host(), "c");
    link.on_connected(NOW, None);
    assert!(link.can_publish());
}
