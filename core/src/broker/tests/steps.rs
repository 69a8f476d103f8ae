//! The work after a membership change or an eviction, counted per iteration of the event loop.

use super::*;
use crate::base::cursor::LogId;
use crate::model::channel::Properties;
use crate::model::name::ChannelName;
use crate::peer_message::{Ledger, NodeCommand, Step, SubscriptionRequest, Ticket};

/// The items in one step with the `list_chunk` of these tests.
const STEP: usize = 64;
const MANY: usize = 5 * STEP + 7;
const OTHER: PeerId = PeerId::Node(NodeSession(2));

impl Rig {
    fn with_small_steps(nodes: u64) -> Self {
        let mut rig = Rig::new(nodes);
        rig.config.list_chunk = 8;
        rig
    }

    fn create_many(&mut self, pattern: Pattern, history: Option<Retention>) -> Vec<Grant> {
        let channel = Channel::from(Properties { token: TokenHash::of("t"), history, ..Properties::new(pattern) });
        let create = |bits| {
            let id = ChannelId::from_bits(bits, 4);
            self.change(Command::create(id, channel.clone()));
            Grant::configured(id, Permissions::ALL)
        };
        (1..=MANY as u128).map(create).collect()
    }

    fn subscribe_each(&mut self, grants: &[Grant]) {
        for grant in grants {
            self.subscribe(grant.clone(), Sink::Adapter(None)).unwrap();
        }
        self.notifications();
    }

    fn change(&mut self, command: Command) {
        self.apply(command);
    }

    fn receive(&mut self, peer: PeerId, message: LinkMessage) {
        self.call(|broker, cx| broker.on_link_message(cx, peer, message));
    }

    fn command(&mut self, command: NodeCommand) {
        self.call(|broker, cx| broker.on_message(cx, ShardId(0), command.into()));
    }

    /// Makes a node live, and lets all other nodes pass both barriers.
    fn add_node(&mut self, number: u64) {
        let (node, member) = (NodeId(number), self.broker.members().get(NodeId(1)).unwrap().clone());
        self.change(Command::Node(NodeChange::Join { node, member: Member { session: None, ..member } }));
        self.change(Command::Node(NodeChange::Live { node, session: NodeSession(number) }));
        let epoch = self.broker.members().epoch();
        for node_session in (2..=number).map(NodeSession) {
            for step in [Step::Decide, Step::Send] {
                self.receive(
                    PeerId::Node(node_session),
                    LinkMessage::StepStopped { step, session: node_session, epoch },
                );
            }
        }
    }

    /// Runs the timers of the next iteration. Call [`Rig::notifications`] for the rest.
    fn next_iteration(&mut self) {
        self.now = self.now + Duration::from_micros(1);
        while self.broker.deadline().is_some_and(|at| at <= self.now) {
            self.call(|broker, cx| broker.run_timer(cx, cx.now));
        }
    }

    /// Iterates until `total` items are done, and checks that no iteration does more than one step. `done` counts them.
    fn finish_in_steps(&mut self, total: usize, mut done: impl FnMut(&mut Rig, Vec<Notification>) -> usize) {
        let mut before = 0;
        for _ in 0..100 {
            let notifications = self.notifications();
            let now = done(self, notifications);
            assert!(now - before <= STEP, "{} items in one iteration", now - before);
            if now == total {
                return;
            }
            before = now;
            self.next_iteration();
        }
        panic!("only {before} of {total} items are done");
    }

    /// Returns the number of iterations until `is_done` holds.
    fn iterations_until(&mut self, is_done: impl Fn(&Rig) -> bool) -> usize {
        let count = (0..100).position(|_| {
            self.notifications();
            let is_done = is_done(self);
            if !is_done {
                self.next_iteration();
            }
            is_done
        });
        count.expect("the steps never finish")
    }

    /// The parts of reports that were sent to a node, and whether more follow.
    fn reports(&self, to: NodeSession) -> impl Iterator<Item = (&Ledger, bool)> {
        self.broker.shared.router.to_nodes.iter().filter_map(move |(node, message)| match message {
            LinkMessage::Reported { ledger, more, .. } if *node == to => Some((&**ledger, *more)),
            _ => None,
        })
    }

    fn has_reported(&self, to: NodeSession) -> bool {
        self.reports(to).any(|(_, more)| !more)
    }

    /// Lets the second node, which has just been added, complete its report.
    fn complete_reports(&mut self, ledger: Ledger) {
        self.iterations_until(|rig| rig.has_reported(NodeSession(2)));
        let epoch = self.broker.members().epoch();
        self.receive(OTHER, LinkMessage::Reported { epoch, ledger: Box::new(ledger), more: false });
        self.iterations_until(|rig| rig.broker.shared.router.authority.opened() == epoch);
    }

    /// The channels whose first page, or whose live messages, this shard has asked the second node for.
    fn reads(&self) -> Vec<ChannelId> {
        let read = |(_, message): &(NodeSession, LinkMessage)| match message {
            LinkMessage::Read { channel, .. } => Some(*channel),
            _ => None,
        };
        self.broker.shared.router.to_nodes.iter().filter_map(read).collect()
    }

    fn owned_by_other(&self, grants: &[Grant]) -> usize {
        grants.iter().filter(|grant| !self.broker.shared.router.membership.is_owner(grant.channel())).count()
    }
}

#[test]
fn the_subscribers_of_one_channel_are_sealed_in_steps() {
    let mut rig = Rig::with_small_steps(1);
    let grant = rig.create(Pattern::PushPull, None, None);
    rig.subscribe_each(&vec![grant; MANY]);
    rig.add_node(2);
    rig.iterations_until(|rig| rig.broker.shared.router.authority.sealed() == rig.broker.members().epoch());
    assert_eq!(rig.iterations_until(|rig| rig.reports(NodeSession(2)).next().is_some()), MANY / STEP);
}

#[test]
fn subscriptions_are_reported_in_steps() {
    let mut rig = Rig::with_small_steps(1);
    let grants = rig.create_many(Pattern::PushPull, None);
    rig.subscribe_each(&grants);
    rig.add_node(2);
    let moved = rig.owned_by_other(&grants);
    assert!(moved > 2 * STEP);
    rig.finish_in_steps(moved, |rig, _| rig.reports(NodeSession(2)).map(|(part, _)| part.subscriptions.len()).sum());
    rig.iterations_until(|rig| rig.has_reported(NodeSession(2)));
    assert_eq!(
        rig.reports(NodeSession(2)).skip_while(|(_, more)| *more).count(),
        1,
        "only the last part ends the report"
    );
}

#[test]
fn logs_are_reported_in_steps() {
    let mut rig = Rig::with_small_steps(1);
    let grants = rig.create_many(Pattern::PubSub, HISTORY);
    for grant in &grants {
        drop(rig.publish(grant.clone(), "hi"));
    }
    rig.add_node(2);
    rig.finish_in_steps(rig.owned_by_other(&grants), |rig, _| {
        let count = |(_, message): &(NodeSession, LinkMessage)| {
            if let LinkMessage::Logs { logs: log_reports, .. } = message { log_reports.len() } else { 0 }
        };
        rig.broker.shared.router.to_nodes.iter().map(count).sum()
    });
}

#[test]
fn interests_are_introduced_in_steps() {
    let mut rig = Rig::with_small_steps(1);
    let grants = rig.create_many(Pattern::PubSub, None);
    rig.subscribe_each(&grants);
    rig.add_node(2);
    rig.finish_in_steps(MANY, |rig, _| rig.reports(NodeSession(2)).map(|(part, _)| part.interests.len()).sum());
}

#[test]
fn the_next_epoch_completes_an_interrupted_introduction() {
    let mut rig = Rig::with_small_steps(1);
    let grants = rig.create_many(Pattern::PubSub, None);
    rig.subscribe_each(&grants);
    rig.add_node(2);
    rig.iterations_until(|rig| rig.reports(NodeSession(2)).next().is_some());
    assert!(!rig.has_reported(NodeSession(2)));
    rig.add_node(3);
    rig.iterations_until(|rig| rig.has_reported(NodeSession(2)));
    for node in [NodeSession(2), NodeSession(3)] {
        let known: std::collections::BTreeSet<_> = rig.reports(node).flat_map(|(part, _)| &part.interests).collect();
        assert_eq!(known.len(), MANY, "{node:?}");
    }
}

#[test]
fn an_owner_is_restored_in_steps_and_in_the_order_of_its_queue() {
    let mut rig = Rig::with_small_steps(1);
    let grants = rig.create_many(Pattern::PushPull, None);
    rig.add_node(2);
    rig.iterations_until(|rig| rig.has_reported(NodeSession(2)));
    let channel =
        grants.iter().map(Grant::channel).find(|id| rig.broker.shared.router.membership.is_owner(*id)).unwrap();
    let client = |serial| ClientId { session: NodeSession(2), shard: ShardId(0), serial };
    let subscriptions = (1..=MANY as u64).map(|serial| SubscriptionRequest {
        client: client(serial),
        channel,
        position: Some(1_000 - serial),
    });
    let (epoch, ledger) =
        (rig.broker.members().epoch(), Ledger { subscriptions: subscriptions.collect(), ..Ledger::default() });
    rig.receive(OTHER, LinkMessage::Reported { epoch, ledger: Box::new(ledger), more: false });
    rig.finish_in_steps(MANY, |rig, _| {
        let restored = rig.broker.shared.router.owners[&channel].queue.len();
        assert!(restored == MANY || rig.broker.shared.router.authority.opened() < epoch, "the epoch opens early");
        restored
    });
    rig.iterations_until(|rig| rig.broker.shared.router.authority.opened() == epoch);
    let queue = &mut rig.broker.shared.router.owners.get_mut(&channel).unwrap().queue;
    assert_eq!(queue.choose(client(0)).unwrap().client, client(MANY as u64));
}

#[test]
fn the_interests_of_a_failed_node_are_dropped_in_steps_and_nothing_waits_for_it() {
    let mut rig = Rig::with_small_steps(2);
    let grants = rig.create_many(Pattern::PubSub, None);
    for grant in &grants {
        rig.receive(OTHER, LinkMessage::Interest { channel: grant.channel() });
    }
    rig.change(Command::Node(NodeChange::Gone { session: NodeSession(2), closed: true }));
    let last = grants.last().unwrap();
    assert!(rig.broker.entry(last.channel()).unwrap().has_remote_subscribers);
    let notifications = rig.publish(last.clone(), "hi");
    assert!(matches!(notifications[..], [Notification::Published { .. }]), "{notifications:?}");
    rig.finish_in_steps(MANY, |rig, _| rig.broker.entries().filter(|entry| !entry.has_remote_subscribers).count());
    assert_eq!(rig.broker.shared.router.windows.nodes().count(), 0);
    let notifications = rig.publish(last.clone(), "hi");
    assert!(matches!(notifications[..], [Notification::Published { clients: 0, .. }]), "{notifications:?}");
}

#[test]
fn a_subscription_that_awaits_a_failed_node_continues_before_the_pass_reaches_it() {
    let mut rig = Rig::with_small_steps(2);
    let grants = rig.create_many(Pattern::PubSub, None);
    for grant in &grants {
        rig.receive(OTHER, LinkMessage::Interest { channel: grant.channel() });
    }
    rig.broker.shared.common.known_nodes.insert(NodeSession(2));
    let grant = grants.last().unwrap().clone();
    let request = Subscribe { grant, from: FROM, echo: true, pull: false, since: Since::Now, once: false };
    rig.call(|broker, cx| broker.subscribe(cx, ADAPTER, request));
    assert!(rig.notifications().is_empty());
    rig.change(Command::Node(NodeChange::Gone { session: NodeSession(2), closed: true }));
    let notifications = rig.notifications();
    assert!(matches!(notifications[..], [Notification::Admitted(_)]), "{notifications:?}");
}

#[test]
fn a_pending_subscription_must_retry_if_its_channel_is_converted() {
    let mut rig = Rig::with_small_steps(2);
    rig.broker.shared.common.known_nodes.insert(NodeSession(2));
    let (old, id) = (ChannelId::from_bits(1, 4), ChannelId::from_bits(2, 4));
    let named = |storage| Channel {
        name: ChannelName::parse("room:1").ok(),
        ..Properties { history: HISTORY, storage, ..Properties::new(Pattern::PubSub) }.into()
    };
    rig.change(Command::create(old, named(None)));
    let grant = Grant::configured(old, Permissions::ALL);
    let request = Subscribe { grant, from: FROM, echo: true, pull: false, since: Since::Now, once: false };
    rig.call(|broker, cx| broker.subscribe(cx, ADAPTER, request));
    rig.change(Command::Replace { old, id, channel: named(Some(Default::default())) });
    let notifications = rig.notifications();
    assert!(matches!(notifications[..], [Notification::Rejected(Rejection::Unavailable)]), "{notifications:?}");
}

#[test]
fn a_handover_that_falls_behind_exceeds_its_window_unless_its_histories_are_large() {
    for (bytes, expected) in [(2, [16, 32, 80, 144]), (20_000, [16, 32, 67, 67])] {
        let mut rig = Rig::with_small_steps(1);
        let history = HISTORY.map(|history| Retention { bytes: 30_000, ..history });
        for grant in rig.create_many(Pattern::PubSub, history) {
            drop(rig.publish(grant, &"a".repeat(bytes)));
        }
        rig.add_node(2);
        rig.complete_reports(Ledger::default());
        // The other node confirms no copy, as if its inbox were full.
        let moving = [0, 25, 75, 100].map(|millis| {
            rig.now = rig.now + Duration::from_millis(millis);
            for _ in 0..50 {
                rig.next_iteration();
                rig.notifications();
            }
            rig.broker
                .shared
                .router
                .to_nodes
                .iter()
                .filter(|(_, sent)| matches!(sent, LinkMessage::LogChunk { .. }))
                .count()
        });
        assert_eq!(moving, expected);
    }
}

#[test]
fn live_groups_resume_in_steps_and_miss_nothing() {
    let mut rig = Rig::with_small_steps(1);
    let grants = rig.create_many(Pattern::PubSub, HISTORY);
    rig.subscribe_each(&grants);
    let old = rig.call(|broker, cx| broker.shared.bus(cx).last_ticket());
    rig.add_node(2);
    rig.change(Command::Node(NodeChange::Gone { session: NodeSession(2), closed: true }));
    rig.iterations_until(|rig| rig.broker.shared.router.authority.is_open(rig.broker.members().epoch()));
    let mut received = messages(&rig.publish(grants.last().unwrap().clone(), "hi")).len();
    rig.finish_in_steps(MANY, |rig, notifications| {
        received += messages(&notifications).len();
        let followed = |entry: &ChannelEntry| entry.reading.as_ref().map_or(Ticket(0), |reading| reading.followed);
        rig.broker.entries().filter(|entry| followed(entry) > old).count()
    });
    assert_eq!(received, 1);
}

#[test]
fn an_epoch_opens_before_the_passes_through_the_routes_and_the_catalogue() {
    let mut rig = Rig::with_small_steps(2);
    let grants = rig.create_many(Pattern::PubSub, None);
    for grant in &grants {
        rig.receive(OTHER, LinkMessage::Interest { channel: grant.channel() });
    }
    rig.change(Command::Node(NodeChange::Gone { session: NodeSession(2), closed: true }));
    let iterations =
        rig.iterations_until(|rig| rig.broker.shared.router.authority.is_open(rig.broker.members().epoch()));
    assert!(iterations <= rig.broker.shared.router.owners.len() / STEP, "{iterations} iterations");
    assert!(!rig.broker.session.departures.is_done() && !rig.broker.epoch.adoption.is_done());
    rig.iterations_until(|rig| rig.broker.shared.router.owners.len() == MANY);
}

#[test]
fn subscribers_that_a_new_client_limit_has_counted_are_sealed() {
    let mut rig = Rig::with_small_steps(1);
    let grant = rig.create(Pattern::PubSub, None, None);
    rig.subscribe_each(std::slice::from_ref(&grant));
    let old = rig.broker.catalogue().channel(grant.channel()).unwrap().clone();
    let limited = Channel::from(Properties { client_limit: Some(1), ..Properties::clone(&old) });
    rig.change(Command::update(grant.channel(), &old, limited));
    rig.add_node(2);
    rig.change(Command::Node(NodeChange::Gone { session: NodeSession(2), closed: true }));
    rig.iterations_until(|rig| rig.broker.shared.router.authority.is_open(rig.broker.members().epoch()));
    assert_eq!(rig.subscribe(grant, Sink::Adapter(None)).err(), Some(Rejection::ChannelFull));
}

#[test]
fn the_interests_of_a_failed_node_are_dropped_even_if_the_epoch_does_not_open() {
    let mut rig = Rig::with_small_steps(3);
    let grants = rig.create_many(Pattern::PubSub, None);
    for grant in &grants {
        rig.receive(OTHER, LinkMessage::Interest { channel: grant.channel() });
    }
    rig.change(Command::Node(NodeChange::Gone { session: NodeSession(2), closed: true }));
    rig.now = rig.now + Duration::from_millis(250);
    rig.finish_in_steps(MANY, |rig, _| rig.broker.entries().filter(|entry| !entry.has_remote_subscribers).count());
    assert!(!rig.broker.shared.router.authority.is_open(rig.broker.members().epoch()));
}

#[test]
fn a_new_node_opens_its_epoch_before_it_has_the_interests_and_serves_clients_after_that() {
    let mut rig = Rig::with_small_steps(1);
    let channels: Vec<_> = rig.create_many(Pattern::PubSub, None).iter().map(Grant::channel).collect();
    rig.broker.shared.router.authority = Authority::default();
    rig.broker.shared.router.authority.renew(Time::ZERO, Time::MAX, std::time::Duration::ZERO);
    rig.add_node(2);
    rig.complete_reports(Ledger { interests: channels.clone(), ..Ledger::default() });
    // The last ones are applied first.
    rig.receive(OTHER, LinkMessage::Disinterest { channel: channels[0], active: Time::ZERO });
    rig.change(Command::Delete { id: channels[1], why: Removal::Deleted });
    rig.change(Command::create(channels[1], rig.broker.catalogue().channel(channels[0]).unwrap().clone()));
    rig.finish_in_steps(MANY - 2, |rig, _| {
        let known = rig.broker.entries().filter(|entry| entry.has_remote_subscribers).count();
        assert!(known == MANY - 2 || !rig.broker.is_serving(rig.now), "it serves with {known} interests");
        known
    });
    rig.iterations_until(|rig| rig.broker.is_serving(rig.now));
    assert_eq!(rig.broker.entries().filter(|entry| entry.has_remote_subscribers).count(), MANY - 2);
}

#[test]
fn live_groups_ask_another_node_a_window_at_a_time_and_at_once_when_woken() {
    let mut rig = Rig::with_small_steps(1);
    let grants = rig.create_many(Pattern::PubSub, HISTORY);
    rig.subscribe_each(&grants);
    rig.add_node(2);
    rig.complete_reports(Ledger::default());
    rig.iterations_until(|rig| rig.broker.step_timer.is_none());
    let (asked, window) = (rig.reads(), rig.call(|broker, cx| broker.shared.bus(cx).handover_window()));
    assert!(!asked.is_empty() && asked.len() <= window && window < rig.owned_by_other(&grants), "{asked:?}");

    let is_deferred = |id: &ChannelId| !rig.broker.shared.router.membership.is_owner(*id) && !asked.contains(id);
    let channel = grants.iter().map(Grant::channel).rfind(is_deferred).unwrap();
    for _ in 0..2 {
        rig.command(NodeCommand::WakeGroup(channel));
    }
    assert_eq!(rig.reads()[asked.len()..], [channel]);
}

#[test]
fn a_distant_node_gets_a_larger_window() {
    let mut rig = Rig::new(2);
    let windows = [0, 9, 10, 100, 200, 5_000].map(|millis| {
        rig.call(|broker, cx| {
            broker.set_round_trip(cx, Duration::from_millis(millis));
            broker.shared.bus(cx).handover_window() / 512
        })
    });
    assert_eq!(windows, [1, 1, 2, 11, 21, 21]);
}

#[test]
fn subscribers_that_arrive_between_epochs_get_their_first_pages_in_turns_on_a_quiet_shard() {
    let mut rig = Rig::with_small_steps(1);
    let mut grants = rig.create_many(Pattern::PubSub, HISTORY);
    let member = Member { session: None, ..rig.broker.members().get(NodeId(1)).unwrap().clone() };
    rig.change(Command::Node(NodeChange::Join { node: NodeId(2), member }));
    rig.change(Command::Node(NodeChange::Live { node: NodeId(2), session: NodeSession(2) }));
    grants.retain(|grant| !rig.broker.shared.router.membership.is_owner(grant.channel()));
    for grant in grants.iter().cloned() {
        let request = Subscribe { grant, from: FROM, echo: true, pull: false, since: Since::Now, once: false };
        rig.call(|broker, cx| broker.subscribe(cx, ADAPTER, request));
    }
    rig.notifications();
    rig.add_node(2);
    rig.complete_reports(Ledger::default());
    rig.iterations_until(|rig| rig.broker.step_timer.is_none());
    let mut admitted = 0;
    rig.finish_in_steps(grants.len(), |rig, _| {
        for (_, message) in std::mem::take(rig.broker.link_messages()) {
            if let LinkMessage::Read { channel, epoch, request } = message {
                let log = history::HistoryLog::new(LogId::of_bits(1));
                let page = Box::new(log.page(request.ticket, &request.wanted, 0, rig.now));
                rig.receive(OTHER, LinkMessage::Page { to: request.from, channel, epoch, page });
            }
        }
        admitted += rig.notifications().iter().filter(|one| matches!(one, Notification::Admitted(_))).count();
        admitted
    });
}

#[test]
fn a_wake_up_crosses_a_link() {
    let mut rig = Rig::new(2);
    let channel = rig.create(Pattern::PubSub, None, HISTORY).channel();
    rig.receive(OTHER, LinkMessage::Interest { channel });
    rig.broker.link_messages().clear();
    rig.command(NodeCommand::FirstBatch(channel));
    let ((_, message), mut bytes) = (rig.broker.link_messages().pop_front().unwrap(), bytes::BytesMut::new());
    assert_eq!(message.encode(Time::ZERO, &mut bytes).unwrap().bytes(), 0);
    assert_eq!(LinkMessage::decode(bytes.freeze(), Time::ZERO), Some(message));
}

#[test]
fn pending_reads_are_repeated_in_steps() {
    let mut rig = Rig::with_small_steps(1);
    let grant = rig.create(Pattern::PubSub, None, HISTORY);
    rig.add_node(2);
    for _ in 0..MANY {
        rig.call(|broker, cx| {
            let tag = Tag { adapter: ADAPTER, key: broker.next_key(cx) };
            broker.read(cx, tag, &grant, history::request::position_of(Since::All));
        });
    }
    rig.change(Command::Node(NodeChange::Gone { session: NodeSession(2), closed: true }));
    let mut pages = 0;
    rig.finish_in_steps(MANY, |_, notifications| {
        pages += notifications.iter().filter(|one| matches!(one, Notification::Page(..))).count();
        pages
    });
}

#[test]
fn an_eviction_rejects_pending_subscriptions_in_steps() {
    let mut rig = Rig::with_small_steps(1);
    let grant = rig.create(Pattern::PushPull, None, None);
    let request = Subscribe { grant, from: FROM, echo: true, pull: true, since: Since::Now, once: false };
    for _ in 0..MANY {
        rig.call(|broker, cx| broker.subscribe(cx, ADAPTER, request.clone()));
    }
    rig.command(NodeCommand::Out(1));
    let mut rejected = 0;
    rig.finish_in_steps(MANY, |_, notifications| {
        assert!(notifications.iter().all(|one| matches!(one, Notification::Rejected(Rejection::Unavailable))));
        rejected += notifications.len();
        rejected
    });
}

#[test]
fn an_eviction_frees_logs_and_the_subscription_table_in_steps() {
    let mut rig = Rig::with_small_steps(1);
    let grants = rig.create_many(Pattern::PubSub, HISTORY);
    for grant in &grants {
        drop(rig.publish(grant.clone(), "hi"));
    }
    rig.command(NodeCommand::Out(1));
    rig.notifications();
    assert_eq!(rig.broker.entries().count(), 0);
    assert!(grants.iter().all(|grant| rig.broker.store.log(grant.channel()).is_none()));
    // Each channel has a log and the time of its last use. Unless it is idle, it also has a primary's state and a slot.
    let iterations = rig.iterations_until(|rig| rig.broker.retired.is_empty());
    assert!((2 * MANY / STEP..=4 * MANY / STEP).contains(&iterations), "{iterations}");
    // Idle entries linger for less than this, and the messages would expire later.
    rig.now = rig.now + Duration::from_secs(6);
    for _ in 0..2 * MANY / STEP {
        rig.next_iteration();
    }
    assert_eq!(rig.broker.deadline(), None, "the timers of the logs are cancelled");
}

#[test]
fn deleting_all_channels_runs_in_steps_and_spares_a_new_channel_with_an_old_id() {
    let mut rig = Rig::with_small_steps(1);
    let grants = rig.create_many(Pattern::PubSub, None);
    rig.subscribe_each(&grants);
    let reused = grants.last().unwrap();
    let channel = rig.broker.catalogue().get(reused.channel()).unwrap().channel.clone();
    rig.change(Command::Reset);
    assert!(rig.broker.catalogue().len() == 0 && rig.broker.hold_acknowledgement(1));
    assert_eq!(rig.broker.entries().count(), MANY - STEP);
    rig.change(Command::create(reused.channel(), channel));
    rig.subscribe_each(std::slice::from_ref(reused));
    rig.finish_in_steps(MANY - 1, |rig, _| MANY - rig.broker.entries().count());
    assert_eq!(messages(&rig.publish(reused.clone(), "hi")), [b"hi"]);
}
