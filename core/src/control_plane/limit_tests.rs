//! Round trips of control messages and changes of the catalogue at their limits, and what happens to those that do not decode.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::codec::{self, Logged};
use super::harness::{Sim, millis};
use super::proposals::BATCH_MAX;
use super::wire::{self, CHANGES_MAX, ControlMessage, NODES_MAX, Refusal};
use super::{Directive, VERSION};
use crate::auth::channel_pattern::ChannelPattern;
use crate::base::id::{ChannelId, NodeId, NodeSession};
use crate::base::name::{ChannelName, NAME_BYTES_MAX};
use crate::link::FRAME_BYTES_MIN;
use crate::model::catalogue::{Command, CreationLimits};
use crate::model::channel::{Channel, ChannelText, Properties, QueueFeatures, QueueSettings, Storage};
use crate::model::feed::{Events, Feed, FeedKey, PATTERNS_MAX};
use crate::model::members::{Member, NodeChange};
use crate::model::pattern::Pattern;
use crate::model::revocations::{Revocation, USER_BYTES_MAX};
use crate::model::storage::StorageCommand;
use crate::settings::{NodeAddress, SHARDS_MAX};
use crate::telemetry::undecodable::Undecodable;
use crate::webhook::{
    BATCH_DELAY_MS_MAX, BATCH_SIZE_MAX, BasicAuth, Batch, BodyFormat, Headers, Hook, HookChange, HookId, PushOptions,
    RequestOptions, URL_BYTES_MAX, Url,
};

/// The longest text of this form that `parse` accepts, less `margin` bytes.
fn longest<T>(prefix: &str, margin: usize, parse: impl Fn(&str) -> Option<T>) -> T {
    let text = |length| format!("{prefix}{}", "x".repeat(length));
    let lengths: Vec<usize> = (1..10_000).collect();
    let length = lengths.partition_point(|length| parse(&text(*length)).is_some());
    assert!(length < lengths.len(), "{prefix} has no limit");
    parse(&text(length - margin)).unwrap()
}

fn member(margin: usize) -> Member {
    let address = NodeAddress { port: Some(u16::MAX), ..longest("", margin, NodeAddress::parse) };
    Member { incarnation: u64::MAX, address, shards: SHARDS_MAX - margin as u16, version: u8::MAX, session: None }
}

fn hook(margin: usize) -> Hook {
    let headers = |value: &str| {
        let others = (1..16 - margin).map(|number| (format!("x-{number}"), String::new()));
        Headers::new(others.chain([("x".to_owned(), value.to_owned())]).collect()).ok()
    };
    let (concurrency, timeout_ms) = (*PushOptions::CONCURRENCY.end(), *PushOptions::TIMEOUT_MS.end());
    let options = RequestOptions {
        headers: longest("", margin, headers),
        basic_auth: Some(longest("", margin, |password| BasicAuth::new("ada", password).ok())),
        format: BodyFormat::Raw,
        push: Some(PushOptions { concurrency: concurrency - margin as u32, timeout_ms: timeout_ms - margin as u64 }),
    };
    let url = longest("https://a/", margin, |text| Url::parse(text).ok());
    assert_eq!(url.as_str().len(), URL_BYTES_MAX - margin);
    let batch = Some(Batch { size: BATCH_SIZE_MAX - margin as u64, delay_ms: BATCH_DELAY_MS_MAX - margin as u64 });
    Hook { url, batch, options, ..Hook::for_tests() }
}

/// A work queue that is also a feed.
fn channel(margin: usize) -> Channel {
    let name = longest("a:", margin, |text| ChannelName::parse(text).ok());
    assert_eq!(name.as_str().len(), NAME_BYTES_MAX - margin);
    let most = std::num::NonZeroU32::MAX;
    let rate = Some(wrs_storage::protocol::Rate { count: most, period_ms: most });
    let lease_limits = wrs_storage::protocol::LeaseLimits { concurrency: Some(most), rate };
    let features = QueueFeatures {
        group_limit: u32::MAX,
        is_unordered: true,
        group_size: Some(most),
        own_tasks: true,
        dead_letters: ChannelText::parse(name.as_str()),
        lease_limits,
    };
    let queue = Some(QueueSettings { lease_ms: u64::MAX, attempts: Some(u32::MAX), backoff_ms: u64::MAX, features });
    let storage = Some(Arc::new(Storage { key: u64::MAX, partition: u16::MAX, queue }));
    let channels = (margin..PATTERNS_MAX).map(|_| ChannelPattern::parse(name.as_str()).unwrap()).collect();
    let events = Events { message: true, occupancy: true, presence: true };
    let mut channel = Channel::from(Properties { storage, ..Properties::new(Pattern::WorkQueue) });
    channel.name = Some(name);
    channel.feed = Some(Arc::new(Feed { key: FeedKey(u64::MAX), channels, events }));
    channel
}

/// Every change that has a text or a list, with each of them `margin` below its limit.
fn changes(margin: usize) -> Vec<Command> {
    let (id, user) = (ChannelId::from_bits(u128::MAX, 16), Arc::<str>::from("u".repeat(USER_BYTES_MAX - margin)));
    let hook_change = |change| Command::Hook { channel: id, id: HookId(u64::MAX), change };
    vec![
        Command::Create { id, channel: channel(margin), limits: CreationLimits::total(u64::MAX) },
        Command::Update { id, base: u32::MAX, channel: channel(margin), changes_features: false },
        hook_change(HookChange::Create(Box::new(hook(margin)))),
        hook_change(HookChange::Replace { hook: Box::new(hook(margin)), sets_options: true }),
        Command::RevokeUser { user: user.clone(), revocation: Revocation { not_before: 1, expires: u64::MAX }, at: 1 },
        Command::LiftRevocation { user },
        Command::Node(NodeChange::Join { node: NodeId(u64::MAX), member: member(margin) }),
    ]
}

fn encode(command: Command) -> Bytes {
    let logged = Logged { from: Some((NodeSession(u64::MAX), u64::MAX)), command };
    let bytes = codec::encode(&logged, VERSION).unwrap();
    assert_eq!(codec::decode(&bytes), Some(logged));
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    #[test]
    fn changes_round_trip_near_their_limits(margin in 1..4usize, keys in 0..3_000usize) {
        for command in changes(margin).into_iter().chain([Command::Storage(StorageCommand::Purged(vec![u64::MAX; keys]))]) {
            encode(command);
        }
    }
}

#[test]
fn the_largest_changes_round_trip_and_a_batch_of_them_fits_every_link() {
    for change in changes(0).into_iter().map(encode) {
        let batch = ControlMessage::Propose(vec![(u64::MAX, change); BATCH_MAX]);
        let bytes = wire::encode(&batch);
        assert!(bytes.len() < FRAME_BYTES_MIN, "a batch has {} bytes", bytes.len());
        assert!(wire::decode(&bytes) == Some(batch));
    }
}

#[test]
fn the_lists_of_control_messages_round_trip_up_to_their_limits() {
    let smallest = Member { address: NodeAddress::parse("a").unwrap(), shards: 1, ..member(0) };
    let joined = |member: &Member, length| {
        let members = vec![(NodeId(1), member.clone()); length];
        ControlMessage::Joined { asker: NodeSession(1), node: NodeId(1), cluster: 1, members }
    };
    let lists: [(usize, &dyn Fn(usize) -> ControlMessage); 4] = [
        (CHANGES_MAX, &|length| ControlMessage::Propose(vec![(0, Bytes::new()); length])),
        (CHANGES_MAX, &|length| ControlMessage::Refused { changes: vec![0; length], why: Refusal::TooNew }),
        (NODES_MAX, &|length| joined(&smallest, length)),
        (NODES_MAX, &|length| joined(&member(0), length)),
    ];
    for (limit, message) in lists {
        for length in [0, 1, limit - 1, limit, limit + 1] {
            let (sent, bytes) = (message(length), wire::encode(&message(length)));
            assert!(wire::is_known(&bytes) && bytes.len() < FRAME_BYTES_MIN);
            assert!(wire::decode(&bytes) == (length <= limit).then_some(sent), "{length} entries");
        }
    }
}

#[test]
fn every_part_of_a_message_that_does_not_decode_is_reported() {
    let mut sim = Sim::of(1, 3);
    sim.converge_within(millis(20_000));
    let leader = sim.leader().unwrap();
    let now = sim.local_time(leader);
    let from = sim.nodes[&((leader + 1) % 3)].cluster.session();
    let garbage = Bytes::from_static(b"\x01\x02\x03");
    let lease = Bytes::from_static(b"\x01\x04\x00");
    let part = ControlMessage::Part { message: Bytes::new(), part: garbage.clone() };
    for (bytes, expected) in [
        (lease.clone(), Undecodable::malformed(from, "control", &lease)),
        (Bytes::from_static(b"\x09\x01"), Undecodable::new(from, "control", b"\x09\x01", false)),
        (wire::encode(&ControlMessage::Raft(garbage.clone())), Undecodable::malformed(from, "raft", &garbage)),
        (wire::encode(&part), Undecodable::malformed(from, "snapshot", &garbage)),
        (
            wire::encode(&ControlMessage::Propose(vec![(1, garbage.clone())])),
            Undecodable::malformed(from, "change", &garbage),
        ),
    ] {
        let cluster = &mut sim.nodes.get_mut(&leader).unwrap().cluster;
        cluster.on_message(now, from, &bytes);
        let directives = std::iter::from_fn(|| cluster.next_directive());
        let reported = directives
            .filter_map(|directive| if let Directive::Undecodable(report) = directive { Some(report) } else { None });
        assert_eq!(reported.collect::<Vec<_>>(), [expected]);
    }
}
