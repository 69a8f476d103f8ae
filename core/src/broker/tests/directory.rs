//! A shard that is neither shard 0 nor a channel's directory keeps an entry only while a client or a request uses the channel.

use super::*;
use crate::base::id::FIRST_SHARD;
use crate::model::channel::Properties;
use crate::peer_message::Message;
use crate::peer_message::directory::{DirectoryMessage, Route};

const HERE: ShardId = ShardId(1);
const DIRECTORY: ShardId = ShardId(2);

fn shard_with_channel(history: Option<Retention>) -> (Rig, Grant) {
    let mut rig = Rig::of_shard(HERE, 4, 1);
    let mut ids = (1..).map(|bits| ChannelId::from_bits(bits, 4));
    let id = ids.find(|id| rig.broker.shared.router.membership.directory(*id) == DIRECTORY).unwrap();
    let token = TokenHash::of("secret");
    let channel = Channel::from(Properties { token, history, ..Properties::new(Pattern::PubSub) });
    rig.apply(Command::create(id, channel));
    (rig, Grant::configured(id, Permissions::ALL))
}

fn receive(rig: &mut Rig, from: ShardId, message: impl Into<Message>) -> Vec<Notification> {
    rig.call(|broker, cx| broker.on_message(cx, from, message.into()));
    rig.notifications()
}

fn entries(rig: &Rig) -> usize {
    rig.broker.entries().count()
}

#[test]
fn a_publish_leaves_no_entry() {
    let (mut rig, grant) = shard_with_channel(None);
    let key = rig.call(|broker, cx| broker.next_key(cx));
    let publisher = Publisher { tag: Tag { adapter: ADAPTER, key }, grant, conn: conn(1), from: FROM };
    let messages = std::iter::once(NewMessage { kind: Kind::Text, payload: b"hi", meta: Default::default() });
    rig.call(|broker, cx| broker.publish_batch(cx, &publisher, Default::default(), messages));
    assert_eq!(entries(&rig), 1, "the deletion of the channel must end the request");
    let receipt = receive(&mut rig, DIRECTORY, DirectoryMessage::Counted(key.0, 7));
    assert!(matches!(receipt[..], [Notification::Published { clients: 7, .. }]), "{receipt:?}");
    rig.call(|broker, cx| broker.end_publish(cx, &publisher));
    assert_eq!(entries(&rig), 0);
}

#[test]
fn a_read_leaves_no_entry() {
    let (mut rig, grant) = shard_with_channel(HISTORY);
    let tag = Tag { adapter: ADAPTER, key: rig.call(|broker, cx| broker.next_key(cx)) };
    rig.call(|broker, cx| broker.read(cx, tag, &grant, history::request::position_of(Since::Now)));
    assert_eq!(entries(&rig), 1);
    rig.call(|broker, cx| broker.end_read(cx, tag.key));
    assert_eq!(entries(&rig), 0);
}

#[test]
fn the_last_subscriber_leaves_no_entry_although_others_are_subscribed() {
    let (mut rig, grant) = shard_with_channel(None);
    let channel = grant.channel();
    let request = Subscribe { grant, from: FROM, echo: true, pull: false, since: Since::Now, once: false };
    rig.call(|broker, cx| broker.add_subscription(cx, ADAPTER, request));
    assert!(receive(&mut rig, FIRST_SHARD, LinkMessage::InterestNoted { channel }).is_empty());
    let route = Route { shards: vec![ShardId(3)], has_remote: true };
    let Some(Notification::Admitted(admitted)) =
        receive(&mut rig, DIRECTORY, DirectoryMessage::Registered(channel, route)).pop()
    else {
        panic!("the subscription is not admitted");
    };
    let sink = Sink::Direct { conn: conn(1), encoding: Encoding::Tagged };
    let (sender, _) = rig.call(|broker, cx| broker.activate(cx, ADAPTER, admitted, sink));
    rig.call(|broker, cx| broker.remove_subscription(cx, &sender));
    assert_eq!(entries(&rig), 0);
    assert!(rig.broker.encoder().take_labels().is_empty());
}
