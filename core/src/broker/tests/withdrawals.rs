//! A mass departure from one shard, or a mass arrival, counted in the inbox of shard 0.

use std::collections::VecDeque;
use std::sync::Arc;

use super::*;
use crate::auth::identity::{Rights, Validity};
use crate::broker::bus::pacing::DEPARTURES as BATCH;
use crate::broker::bus::withdrawals::RELEASE_BATCHES_PER_ITERATION;
use crate::broker::channels::open::Opener;
use crate::model::name::ChannelName;
use crate::peer_message::presence::PresenceBroadcast;
use crate::peer_message::{Broadcast, Message, NodeCommand};

const CLIENTS: usize = 7 * BATCH + 7;
/// The shard that the clients leave.
const HERE: usize = 1;
const OTHER_NODE: NodeSession = NodeSession(2);

/// The three shards of the first of two nodes.
struct Node {
    shards: Vec<Rig>,
    inboxes: Vec<VecDeque<(ShardId, Message)>>,
    /// The connections that were written to.
    written: Vec<ConnId>,
    /// The subscriptions that were admitted. Each has the connection with its index.
    senders: Vec<Sender>,
    last_id: u128,
}

impl Node {
    fn new() -> Self {
        let shards = (0..3).map(|shard| {
            let mut rig = Rig::of_shard(ShardId(shard), 3, 2);
            rig.config.clients_max = CLIENTS as u64;
            rig.broker.clients.subscriptions = Subscriptions::new(ShardId(shard), &rig.config);
            rig.env.memory = ClientMemory::new(1 << 30);
            rig
        });
        Node {
            shards: shards.collect(),
            inboxes: (0..3).map(|_| VecDeque::new()).collect(),
            written: Vec::new(),
            senders: Vec::new(),
            last_id: 0,
        }
    }

    /// Creates a channel with a history and presence, which shard 0 owns.
    fn create(&mut self) -> ChannelId {
        let membership = &self.shards[0].broker.shared.router.membership;
        self.last_id = (self.last_id + 1..).find(|bits| membership.is_owner(ChannelId::from_bits(*bits, 8))).unwrap();
        let id = ChannelId::from_bits(self.last_id, 8);
        let channel =
            Channel::from(Properties { presence: true, history: HISTORY, ..Properties::new(Pattern::PubSub) });
        for rig in &mut self.shards {
            rig.apply(Command::create(id, channel.clone()));
        }
        id
    }

    /// Lets a shard handle its inbox, and posts what it sends.
    fn run(&mut self, shard: usize) {
        let rig = &mut self.shards[shard];
        loop {
            while let Some(event) = rig.next_event() {
                if let BrokerEvent::Notify(_, Notification::Admitted(admitted)) = event {
                    let sink = Sink::Direct { conn: conn(self.senders.len() as u32), encoding: Encoding::Frames };
                    self.senders.push(rig.call(|broker, cx| broker.activate(cx, ADAPTER, admitted, sink)).0);
                }
            }
            rig.call(|broker, cx| broker.flush(cx));
            let Some((from, message)) = self.inboxes[shard].pop_front() else { break };
            rig.call(|broker, cx| broker.on_message(cx, from, message));
        }
        for effect in rig.out.drain_effects() {
            match effect {
                Effect::Forward { peer, message } => {
                    self.inboxes[usize::from(peer.0)].push_back((ShardId(shard as u16), message.0))
                }
                Effect::Send { conn, .. } => self.written.push(conn),
                _ => {}
            }
        }
    }

    /// Runs all shards until their inboxes are empty.
    fn settle(&mut self) {
        loop {
            for shard in [HERE, 2, 0] {
                self.run(shard);
            }
            if self.inboxes.iter().all(VecDeque::is_empty) {
                return;
            }
        }
    }

    fn begin_subscribing(&mut self, channel: ChannelId) {
        self.begin_subscribing_as("ada", channel);
    }

    fn begin_subscribing_as(&mut self, user: &str, channel: ChannelId) -> Key {
        let validity = Validity { issued: 0, expires: u64::MAX, ends_at: u64::MAX };
        let identity = Identity::new(user.into(), validity, "null".into(), Rights::Rules(serde_json::Value::Null));
        let grant = Grant::configured(channel, Permissions::ALL).with_identity(Some(Arc::new(identity)));
        let request = Subscribe { grant, from: FROM, echo: true, pull: false, since: Since::Now, once: false };
        match self.shards[HERE].call(|broker, cx| broker.subscribe(cx, ADAPTER, request)).unwrap() {
            Subscribing::Pending(key) => key,
            Subscribing::Admitted(admitted) => Key::of(admitted.client()),
        }
    }

    /// Runs the shards only until the subscription is active.
    fn subscribe(&mut self, channel: ChannelId) {
        self.begin_subscribing(channel);
        let before = self.senders.len();
        let is_active = [HERE, 0, 2].into_iter().cycle().take(30).any(|shard| {
            self.confirm(channel);
            self.run(shard);
            self.senders.len() > before
        });
        assert!(is_active);
    }

    /// Subscribes clients to a channel each, on which the other node has subscribers too. All of them then leave at once.
    fn after_mass_departure() -> (Node, Vec<ChannelId>) {
        let mut node = Node::new();
        let channels: Vec<_> = (0..CLIENTS).map(|_| node.create()).collect();
        for &channel in &channels {
            node.subscribe(channel);
        }
        node.shards[0].broker.shared.common.known_nodes.insert(OTHER_NODE);
        for &channel in &channels {
            node.receive(LinkMessage::Interest { channel });
        }
        node.settle();
        node.shards[0].broker.link_messages().clear();
        for sender in &node.senders {
            node.shards[HERE].call(|broker, cx| broker.disconnect(cx, sender, FROM));
        }
        node.run(HERE);
        (node, channels)
    }

    fn receive(&mut self, message: LinkMessage) {
        self.shards[0].call(|broker, cx| broker.on_link_message(cx, PeerId::Node(OTHER_NODE), message));
    }

    /// The replica on the other node confirms a channel's log.
    fn confirm(&mut self, channel: ChannelId) {
        let (to, epoch) = (self.shards[0].broker.addr(), self.shards[0].broker.members().epoch());
        if let Some(end) = self.shards[0].broker.store.log(channel).map(|log| log.end()) {
            self.receive(LinkMessage::Replicated { to, channel, epoch, end });
        }
    }

    /// The channels whose withdrawal the other node is sent.
    fn withdrawn(&mut self) -> Vec<ChannelId> {
        let withdrawal = |(_, message): &(NodeSession, LinkMessage)| match message {
            LinkMessage::Disinterest { channel, .. } => Some(*channel),
            _ => None,
        };
        self.shards[0].broker.link_messages().iter().filter_map(withdrawal).collect()
    }

    /// Publishes at the channel's primary, and returns the connections that get the message.
    fn publish(&mut self, channel: ChannelId) -> Vec<ConnId> {
        self.shards[0].publish(Grant::configured(channel, Permissions::ALL), "hi");
        self.confirm(channel);
        self.run(0);
        self.run(HERE);
        std::mem::take(&mut self.written)
    }
}

#[test]
fn a_mass_departure_does_not_fill_the_inbox_of_shard_0_and_reaches_the_other_node() {
    let (mut node, mut channels) = Node::after_mass_departure();
    let (mut longest, mut members) = (0, 0);
    while !node.inboxes[0].is_empty() {
        longest = longest.max(node.inboxes[0].len());
        let is_member = |(_, message): &&(ShardId, Message)| {
            matches!(message, Message::Broadcast { body: Broadcast::Presence(PresenceBroadcast::Left), .. })
        };
        members += node.inboxes[0].iter().filter(is_member).count();
        for shard in [0, 2, HERE] {
            node.run(shard);
        }
    }
    node.settle();
    assert!(longest <= 5 * BATCH, "{longest} messages wait");
    assert_eq!(members, CLIENTS);
    let mut withdrawn = node.withdrawn();
    withdrawn.sort();
    channels.sort();
    assert_eq!(withdrawn, channels);
    assert!(!node.shards[HERE].broker.is_withdrawing());
    let is_followed = |entry: &ChannelEntry| entry.reading.as_ref().is_some_and(|reading| reading.follows);
    assert!(!node.shards[HERE].broker.entries().any(|entry| entry.is_announced() || is_followed(entry)));
}

#[test]
fn a_client_whose_withdrawal_waits_receives_nothing_and_its_successor_misses_nothing() {
    let (mut node, channels) = Node::after_mass_departure();
    let channel = *channels.iter().max().unwrap();
    assert_eq!(node.publish(channel), []);
    node.subscribe(channel);
    assert!(node.withdrawn().len() < CLIENTS - 1, "the new subscription has waited for the departures");
    assert_eq!(node.publish(channel), [conn(CLIENTS as u32)]);
    node.settle();
    assert_eq!(node.publish(channel), [conn(CLIENTS as u32)]);
    assert!(node.withdrawn().len() == CLIENTS - 1 && !node.withdrawn().contains(&channel));
}

#[test]
fn departed_clients_leave_the_limit_with_the_first_acknowledgement_or_before_the_next_client() {
    let released = |node: &Node| -> usize {
        let count = |(_, message): &(ShardId, Message)| match message {
            Message::Command(NodeCommand::Uncount(_)) => 1,
            Message::Command(NodeCommand::Releases(commands)) => commands.len(),
            _ => 0,
        };
        let is_count =
            |(_, message): &&(ShardId, Message)| matches!(message, Message::Command(NodeCommand::Count { .. }));
        node.inboxes[0].iter().take_while(|message| !is_count(message)).map(count).sum()
    };
    let (mut node, _) = Node::after_mass_departure();
    let before = released(&node);
    assert!((CLIENTS - BATCH..CLIENTS).contains(&before), "{before}");
    node.run(0);
    node.run(HERE);
    assert_eq!(before + released(&node), CLIENTS);

    let (mut node, channels) = Node::after_mass_departure();
    node.begin_subscribing(*channels.last().unwrap());
    node.run(HERE);
    assert_eq!(released(&node), CLIENTS);
}

#[test]
fn shard_0_applies_releases_in_steps_and_refuses_nobody_because_of_them() {
    const STEP: usize = RELEASE_BATCHES_PER_ITERATION;
    let address = |number: usize| IpAddr::from([10, 0, 0, number as u8]);
    let mut rig = Rig::of_shard(ShardId(0), 2, 1);
    rig.config.clients_per_address_max = 1;
    rig.broker.clients.subscriptions = Subscriptions::new(ShardId(0), &rig.config);
    let command =
        |rig: &mut Rig, command: NodeCommand| rig.call(|broker, cx| broker.on_message(cx, ShardId(1), command.into()));
    let count = |number| {
        let client = ClientId { session: NodeSession(1), shard: ShardId(1), serial: number as u64 };
        NodeCommand::Count {
            client,
            channel: ChannelId::NONE,
            from: address(number),
            pull: false,
            is_subscriber: false,
            epoch: 0,
        }
    };
    let released = |rig: &mut Rig| {
        (0..3 * STEP).filter(|number| rig.broker.clients.subscriptions.has_room_for(address(*number))).count()
    };
    for number in 0..3 * STEP {
        command(&mut rig, count(number));
    }
    for number in 0..3 * STEP {
        command(&mut rig, NodeCommand::Releases(vec![NodeCommand::Uncount(address(number))]));
    }
    assert_eq!(released(&mut rig), STEP);
    rig.now = rig.broker.deadline().unwrap();
    rig.call(|broker, cx| broker.run_timer(cx, cx.now));
    assert_eq!(released(&mut rig), 2 * STEP);

    // A client returns before its release has had its turn. It must be counted again after that.
    command(&mut rig, count(2 * STEP + 5));
    assert_eq!(released(&mut rig), 2 * STEP + 5);
    rig.now = rig.broker.deadline().unwrap();
    rig.call(|broker, cx| broker.run_timer(cx, cx.now));
    assert_eq!(released(&mut rig), 3 * STEP - 1);
}

#[test]
fn a_waiting_withdrawal_spares_a_new_channel_with_the_same_id() {
    let (mut node, channels) = Node::after_mass_departure();
    let id = *channels.iter().max().unwrap();
    let channel = node.shards[0].broker.catalogue().channel(id).unwrap().clone();
    for rig in &mut node.shards {
        rig.apply(Command::Delete { id, why: Removal::Deleted });
        rig.apply(Command::create(id, channel.clone()));
    }
    // The subscription stays pending while the withdrawals are sent.
    node.begin_subscribing(id);
    node.settle();
    node.receive(LinkMessage::InterestNoted { channel: id });
    node.settle();
    node.confirm(id);
    node.settle();
    assert_eq!(node.publish(id), [conn(CLIENTS as u32)]);
    assert!(!node.withdrawn().contains(&id));
}

#[test]
fn a_user_who_never_stops_subscribing_does_not_delay_another() {
    let mut node = Node::new();
    let (busy, own) = (node.create(), node.create());
    node.subscribe(busy);
    for round in 0..12 {
        (0..100).for_each(|_| node.begin_subscribing(busy));
        if round == 4 {
            node.begin_subscribing_as("bob", own);
        }
        [HERE, 0, 2].into_iter().for_each(|shard| node.run(shard));
        node.confirm(own);
    }
    assert!(node.shards[HERE].broker.shared.common.entrance.len() > 500, "the entrance is not busy");
    assert!(node.senders.iter().any(|sender| sender.channel == own));
}

#[test]
fn a_subscription_that_times_out_at_the_entrance_names_it_and_leaves_nothing_behind() {
    let mut node = Node::new();
    let (busy, own) = (node.create(), node.create());
    let entered = node.begin_subscribing_as("ada", busy);
    (0..100).for_each(|_| node.begin_subscribing(busy));
    let waiting = node.begin_subscribing_as("bob", own);
    let broker = &mut node.shards[HERE].broker;
    let causes = [entered, waiting].map(|key| broker.cause_of_timeout(key));
    assert_eq!(causes, [Rejection::Unavailable, Rejection::EntranceFull]);
    broker.cancel(waiting);
    node.settle();
    let broker = &node.shards[HERE].broker;
    assert_eq!(broker.shared.common.entrance.len(), 0);
    assert!(broker.entry(own).is_none_or(ChannelEntry::is_idle) && node.shards[0].broker.entry(own).is_none());
}

#[test]
fn a_subscription_that_has_waited_for_its_channel_passes_a_full_entrance() {
    let mut node = Node::new();
    let (busy, own, name) = (node.create(), ChannelId::from_bits(1 << 20, 8), ChannelName::parse("user:bob").unwrap());
    (0..100).for_each(|_| node.begin_subscribing(busy));
    let rig = &mut node.shards[HERE];
    rig.apply(Command::create(own, Channel { name: Some(name.clone()), ..Properties::new(Pattern::PubSub).into() }));
    rig.call(|broker, cx| broker.open(cx, Tag { adapter: ADAPTER, key: Key(0) }, &name, Opener::NODE));
    rig.call(|broker, cx| broker.on_message(cx, ShardId(0), NodeCommand::Confirmed(u64::MAX).into()));
    let mut cause_after = |millis| {
        node.shards[HERE].now = node.shards[HERE].now + Duration::from_millis(millis);
        let key = node.begin_subscribing_as("bob", own);
        node.shards[HERE].broker.cause_of_timeout(key)
    };
    assert_eq!([cause_after(0), cause_after(1)], [Rejection::Unavailable, Rejection::EntranceFull]);
}

#[test]
fn a_crowd_of_new_subscribers_waits_on_its_own_shard_and_is_admitted_completely() {
    let mut node = Node::new();
    let channels: Vec<_> = (0..CLIENTS).map(|_| node.create()).collect();
    channels.iter().for_each(|channel| node.begin_subscribing(*channel));
    for _ in 0..CLIENTS {
        node.run(HERE);
        // Each of two batches of 16 has at most two messages per item, and the responses to earlier ones may add as many.
        assert!(node.inboxes[0].len() <= 128, "{} messages wait for shard 0", node.inboxes[0].len());
        node.run(0);
        channels.iter().for_each(|channel| node.confirm(*channel));
        node.run(2);
        if node.senders.len() == CLIENTS {
            return;
        }
    }
    panic!("only {} subscribers were admitted", node.senders.len());
}
