//! A sibling follows the versions of the catalogue that shard 0 sends it.

use std::collections::BTreeSet;

use super::*;
use crate::auth::identity::{Rights, Validity};
use crate::control_plane::State;
use crate::model::channel::{Properties, Storage};
use crate::model::revocations::Revocation;
use crate::peer_message::{Message, NodeCommand};

/// The two shards of a node.
struct Pair {
    first_shard: Rig,
    sibling: Rig,
}

fn id(number: u64) -> ChannelId {
    ChannelId::from_bits(number.into(), 4)
}

fn channel() -> Channel {
    let (pattern, token) = (Pattern::PubSub, TokenHash::of("secret"));
    Channel::from(Properties { token, history: HISTORY, ..Properties::new(pattern) })
}

fn create(number: u64) -> Command {
    Command::create(id(number), channel())
}

fn delete(number: u64) -> Command {
    Command::Delete { id: id(number), why: Removal::Deleted }
}

fn create_durable(number: u64) -> Command {
    let storage = Some(Arc::new(Storage { key: number, ..Storage::default() }));
    Command::create(
        id(number),
        Channel {
            name: ChannelName::parse(&format!("job:{number}")).ok(),
            ..Properties { storage, ..Properties::clone(&channel()) }.into()
        },
    )
}

impl Pair {
    fn new() -> Self {
        Pair { first_shard: Rig::of_shard(ShardId(0), 2, 1), sibling: Rig::of_shard(ShardId(1), 2, 1) }
    }

    /// Applies a run of changes. Returns the number of versions that the sibling has received.
    fn change(&mut self, changes: impl IntoIterator<Item = Command>) -> usize {
        self.first_shard.call(|broker, cx| {
            for change in changes {
                broker.change_catalogue(cx, 1, change);
            }
            broker.share_catalogue(cx, 1);
        });
        self.forward()
    }

    fn restore(&mut self, numbers: std::ops::Range<u64>) -> usize {
        let channels = numbers.map(|number| (id(number), channel())).collect();
        self.restore_channels(channels)
    }

    fn snapshot(&self, channels: Vec<(ChannelId, Channel)>) -> Restoration {
        let members = self.first_shard.broker.members().clone();
        Restoration::new(State { number: 1, channels, members, ..State::default() })
    }

    fn restore_channels(&mut self, channels: Vec<(ChannelId, Channel)>) -> usize {
        let (mut restoration, mut budget) = (self.snapshot(channels), usize::MAX);
        assert!(self.first_shard.call(|broker, cx| broker.restore(cx, &mut restoration, &mut budget)));
        self.forward()
    }

    fn forward(&mut self) -> usize {
        let mut versions = 0;
        for action in self.first_shard.out.drain_effects() {
            if let Effect::Forward { message, .. } = action {
                let message = message.0;
                versions += usize::from(matches!(message, Message::Command(NodeCommand::Catalogue(..))));
                self.sibling.call(|broker, cx| broker.on_message(cx, ShardId(0), message));
            }
        }
        versions
    }

    /// Checks that both shards read the same memory, and that each of these channels has its one owner.
    fn assert_channels(&self, numbers: impl Iterator<Item = u64>) {
        let (first_shard, sibling) = (&self.first_shard.broker, &self.sibling.broker);
        let expected: Vec<_> = numbers.map(id).collect();
        assert_eq!(sibling.catalogue().range(None).map(|(id, _)| id).collect::<Vec<_>>(), expected);
        for (id, entry) in sibling.catalogue().range(None) {
            assert!(std::ptr::eq(entry, first_shard.catalogue().get(id).unwrap()));
        }
        let mut owned: Vec<_> =
            [first_shard, sibling].iter().flat_map(|one| one.shared.router.owners.keys().copied()).collect();
        owned.sort();
        assert_eq!(owned, expected);
    }
}

#[test]
fn a_run_of_changes_is_one_version() {
    let mut pair = Pair::new();
    assert_eq!(pair.change((0..100).map(create).chain((0..60).map(delete)).chain((50..60).map(create))), 1);
    pair.assert_channels(50..100);
}

#[test]
fn a_snapshot_is_one_version_for_its_deletions_and_one_for_its_creations() {
    let mut pair = Pair::new();
    assert_eq!(pair.restore(0..300), 1);
    assert_eq!(pair.restore(200..500), 2);
    assert_eq!(pair.restore(200..500), 0);
    pair.assert_channels(200..500);
}

#[test]
fn a_snapshot_with_a_later_revision_keeps_the_channel_and_its_data() {
    let mut pair = Pair::new();
    pair.change([create_durable(1)]);
    let channel = Channel {
        name: pair.first_shard.broker.catalogue().channel(id(1)).unwrap().name.clone(),
        ..Properties {
            revision: 4,
            client_limit: Some(2),
            ..Properties::clone(pair.first_shard.broker.catalogue().channel(id(1)).unwrap())
        }
        .into()
    };
    assert_eq!(pair.restore_channels(vec![(id(1), channel.clone())]), 1, "a deletion would have a version of its own");
    assert_eq!(pair.sibling.broker.catalogue().channel(id(1)), Some(&channel));
}

#[test]
fn a_snapshot_is_compared_and_applied_in_steps() {
    const STEP: usize = 16;
    let mut pair = Pair::new();
    pair.restore(0..300);
    let mut restoration = pair.snapshot((200..500).map(|number| (id(number), channel())).collect());
    let ids = |pair: &Pair| -> BTreeSet<_> { pair.sibling.broker.catalogue().range(None).map(|(id, _)| id).collect() };
    let steps = (0..100).position(|_| {
        let (before, mut budget) = (ids(&pair), STEP);
        let is_done = pair.first_shard.call(|broker, cx| broker.restore(cx, &mut restoration, &mut budget));
        pair.forward();
        assert!(ids(&pair).symmetric_difference(&before).count() <= STEP);
        is_done
    });
    assert_eq!(steps, Some(2 * 300 / STEP), "the old and the new channels are each visited once");
    assert_eq!(ids(&pair), (200..500).map(id).collect());
}

#[test]
fn a_revocation_ends_connections_even_if_it_is_lifted_at_once() {
    let (mut pair, user) = (Pair::new(), Arc::<str>::from("ada"));
    let validity = Validity { issued: 0, expires: 1_000, ends_at: 1_000_000 };
    let identity = Identity::new(user.clone(), validity, "null".into(), Rights::Rules(serde_json::Value::Null));
    pair.sibling.call(|broker, cx| broker.watch_user(cx, conn(1), &Arc::new(identity)));
    assert!(pair.sibling.next_event().is_none());
    let revocation = Revocation { not_before: 1, expires: 1_000 };
    let revoke = Command::RevokeUser { user: user.clone(), revocation, at: 0 };
    pair.change([revoke, Command::LiftRevocation { user }]);
    assert!(matches!(pair.sibling.next_event(), Some(BrokerEvent::IdentityEnded(..))));
}
