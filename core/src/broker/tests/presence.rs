//! Presence at its limits: a wave of joins, a full channel, and the thresholds of a channel that skips messages.

use std::sync::Arc;

use super::*;
use crate::auth::identity::{Rights, Validity};
use crate::base::scheduler::{STEP_INTERVAL, STEP_WORK};
use crate::broker::presence::member_list::MEMBERS_MAX;
use crate::model::catalogue::Command;
use crate::model::channel::{Properties, Slow};
use crate::model::presence::{self, Attendee};
use crate::peer_message::presence::PresenceBroadcast;

fn channel_id() -> ChannelId {
    ChannelId::from_bits(1, 4)
}

fn rig_with(channel: Channel) -> Rig {
    let mut rig = Rig::new(2);
    rig.broker.shared.catalogue.apply(rig.now, 0, &Command::create(channel_id(), channel));
    rig
}

fn anonymous() -> Grant {
    Grant::configured(channel_id(), Permissions::ALL)
}

fn signed_in() -> Grant {
    let validity = Validity { issued: 0, expires: u64::MAX, ends_at: u64::MAX };
    let identity = Identity::new("ada".into(), validity, "null".into(), Rights::Rules(serde_json::Value::Null));
    anonymous().with_identity(Some(Arc::new(identity)))
}

/// A channel with presence and this many live watchers.
fn watched_by(watchers: u32) -> Rig {
    let mut rig = rig_with(Channel::from(Properties { presence: true, ..Properties::new(Pattern::PubSub) }));
    for index in 0..watchers {
        let (sender, _) = rig.subscribe(anonymous(), Sink::Adapter(Some(conn(index)))).unwrap();
        rig.call(|broker, cx| {
            broker.watch_presence(cx, Tag { adapter: ADAPTER, key: Key::of(sender.client) }, &sender)
        });
        while rig.broker.next_presence_part(&sender).is_some() {}
    }
    rig.notifications();
    rig
}

/// A client of the other node joins, or leaves.
fn broadcast(rig: &mut Rig, serial: usize, joins: bool) {
    let member = Arc::new(presence::Member { user: format!("u{serial}"), info: None });
    let message =
        if joins { PresenceBroadcast::Joined(Attendee { member, issued: 0 }) } else { PresenceBroadcast::Left };
    let from = ClientId { session: NodeSession(2), shard: ShardId(0), serial: serial as u64 };
    let link_message = crate::peer_message::Broadcast::Presence(message).to_link_message(channel_id(), from);
    rig.call(|broker, cx| broker.on_link_message(cx, PeerId::Node(NodeSession(2)), link_message));
}

/// Takes the pending updates. Returns their number of changes, and the number of writes that they cause.
fn take_updates(rig: &mut Rig) -> (usize, usize) {
    rig.notifications().iter().fold((0, 0), |(changes, writes), notification| match notification {
        Notification::PresenceChanged(update) => (changes + update.changes.len(), writes + update.recipients.len()),
        other => panic!("{other:?}"),
    })
}

#[test]
fn a_wave_of_joins_or_leaves_is_delivered_in_bounded_batches() {
    const WATCHERS: usize = 500;
    const USERS: usize = 9_000;
    let mut rig = watched_by(WATCHERS as u32);
    for joins in [true, false] {
        for serial in 0..USERS {
            broadcast(&mut rig, serial, joins);
        }
        let mut steps = vec![take_updates(&mut rig)];
        while let Some(at) = rig.broker.deadline().filter(|at| *at < rig.now + Duration::from_secs(4)) {
            assert!(at >= rig.now + STEP_INTERVAL, "the shard serves its sockets between steps");
            rig.now = at;
            rig.call(|broker, cx| broker.run_timer(cx, at));
            steps.push(take_updates(&mut rig));
        }
        assert_eq!(steps.iter().map(|(changes, _)| changes).sum::<usize>(), USERS);
        assert!(steps.iter().all(|(_, writes)| *writes <= STEP_WORK + WATCHERS), "{steps:?}");
        let writes: usize = steps.iter().map(|(_, writes)| writes).sum();
        assert!(writes < USERS * WATCHERS / 100, "{writes} writes");
    }
}

#[test]
fn a_full_channel_refuses_further_members_until_one_leaves() {
    let mut rig = watched_by(1);
    for serial in 1..MEMBERS_MAX {
        broadcast(&mut rig, serial, true);
    }
    assert!(rig.subscribe(signed_in(), Sink::Adapter(None)).is_ok());
    assert_eq!(rig.subscribe(signed_in(), Sink::Adapter(None)).err(), Some(Rejection::PresenceFull));
    assert!(rig.subscribe(anonymous(), Sink::Adapter(None)).is_ok(), "only members are limited");
    broadcast(&mut rig, 1, false);
    assert!(rig.subscribe(signed_in(), Sink::Adapter(None)).is_ok(), "a closed connection does not count");
}

#[test]
fn skipping_starts_above_the_buffer_and_ends_at_half_of_it() {
    let mut rig = rig_with(Channel::from(Properties {
        slow: Slow::Skip,
        send_buffer: 8_000.try_into().ok(),
        ..Properties::new(Pattern::PubSub)
    }));
    let (sender, _) = rig.subscribe(anonymous(), Sink::Adapter(Some(conn(1)))).unwrap();
    let flushed = |rig: &mut Rig, unsent| rig.call(|broker, cx| broker.subscriber_flushed(cx, &sender, unsent));
    assert_eq!(flushed(&mut rig, 8_000), Backlog::Accepted);
    assert_eq!(messages(&rig.publish(anonymous(), "a")), [b"a"]);
    assert_eq!(flushed(&mut rig, 8_001), Backlog::FellBehind);
    for text in ["b", "c"] {
        assert_eq!(flushed(&mut rig, 4_001), Backlog::Accepted);
        assert!(messages(&rig.publish(anonymous(), text)).is_empty());
    }
    assert_eq!(flushed(&mut rig, 4_000), Backlog::CaughtUp);
    assert_eq!((messages(&rig.notifications()), rig.broker.skipped(conn(1))), (vec![&b"c"[..]], 1));

    // A reader must not continue without the newest message.
    flushed(&mut rig, 8_001);
    let too_large = "x".repeat(rig.env.memory.limit());
    rig.publish(anonymous(), &too_large);
    assert_eq!(flushed(&mut rig, 0), Backlog::TooSlow);
}
