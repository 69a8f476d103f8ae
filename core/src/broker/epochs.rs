//! The handover of channel ownership when the set of live nodes changes.
//!
//! Each change starts an epoch, in four steps:
//! 1. Every shard *holds*: its owners stop deciding, and messages that need an assignment wait.
//! 2. After two [barriers](super::barrier) every message of the old epoch has arrived. Each shard *seals* it by sending its
//!    subscribers, their queue positions and its logs to shard 0.
//! 3. Each node *reports* to every other what concerns the channels that the other now owns.
//! 4. A node that has all reports *opens* the epoch: owners start from the reports, and pending requests are repeated.
//!
//! Echo and pub-sub without a history continue throughout.

use std::collections::{BTreeMap, BTreeSet};

use super::barrier::{Barriers, Position};
use super::bus::Bus;
use super::interest;
use super::interface::Key;
use super::owner::home_of;
use crate::base::id::{ChannelId, GATE, Life, ShardId};
use crate::peer::{CopyAt, Ledger, Mail, Order, PeerId, Seat, Step};

/// The most items of each kind in one report message.
const REPORT_ITEMS: usize = 1024;

#[derive(Debug, Default)]
struct Reports {
    sum: Ledger,
    complete: BTreeSet<Life>,
}

#[derive(Debug, Default)]
pub(super) struct Epochs {
    barriers: Barriers,
    /// On shard 0: what each shard knew at the end of the last epoch.
    sealed: BTreeMap<ShardId, (u64, Ledger)>,
    /// On shard 0: the reports by epoch. Other nodes may be ahead of this one.
    reports: BTreeMap<u64, Reports>,
}

fn append(ledger: &mut Ledger, mut other: Ledger) {
    ledger.seats.append(&mut other.seats);
    ledger.interests.append(&mut other.interests);
    ledger.copies.append(&mut other.copies);
}

/// Takes a part that fits into one message.
fn take_part(ledger: &mut Ledger) -> Ledger {
    fn some<T>(from: &mut Vec<T>) -> Vec<T> {
        from.split_off(from.len().saturating_sub(REPORT_ITEMS))
    }
    Ledger { seats: some(&mut ledger.seats), interests: some(&mut ledger.interests), copies: some(&mut ledger.copies) }
}

/// Splits subscriptions and logs by the owner of their channel.
fn by_owner<K: Ord>(ledger: Ledger, owner: impl Fn(ChannelId) -> K) -> BTreeMap<K, Ledger> {
    let mut parts: BTreeMap<K, Ledger> = BTreeMap::new();
    for subscription in ledger.seats {
        parts.entry(owner(subscription.channel)).or_default().seats.push(subscription);
    }
    for log in ledger.copies {
        parts.entry(owner(log.channel)).or_default().copies.push(log);
    }
    parts
}

fn position(bus: &Bus) -> Position {
    Position { node: bus.router.life, epoch: bus.epoch() }
}

/// Announces that this shard has reached a barrier.
pub(super) fn announce(bus: &mut Bus, step: Step) {
    let Position { node: life, epoch } = position(bus);
    bus.send_to_all_shards(|| Mail::Held { step, life, epoch });
}

/// Sends this shard's subscriptions and logs to shard 0.
pub(super) fn seal(bus: &mut Bus, logs: Vec<CopyAt>) {
    bus.router.sealed = bus.epoch();
    let mut ledger = Ledger { copies: logs, ..Ledger::default() };
    for local in bus.router.roster.locals().filter(|_| !mutant!(ForgetsSeats)) {
        for (serial, subscriber) in local.receivers.iter().filter(|(_, subscriber)| subscriber.seated) {
            let stamp = subscriber.stamp.filter(|_| !mutant!(ForgetsStamps));
            ledger.seats.push(Seat { client: bus.client(Key(*serial)), channel: local.id, stamp });
        }
    }
    bus.send_to_shard(GATE, Order::Sealed(bus.epoch(), Box::new(ledger)));
}

/// Gives this shard's owners the subscriptions that were reported for their channels.
pub(super) fn restore_owners(bus: &mut Bus, subscriptions: Vec<Seat>) {
    let mut by_channel: BTreeMap<ChannelId, Vec<Seat>> = BTreeMap::new();
    for subscription in subscriptions {
        by_channel.entry(subscription.channel).or_default().push(subscription);
    }
    for (channel, subscriptions) in by_channel {
        if let Some(owner) = bus.router.homes.get_mut(&channel) {
            owner.restore(&subscriptions);
        }
    }
}

impl Epochs {
    /// The node was evicted.
    pub(super) fn reset(&mut self) {
        self.sealed.clear();
        self.reports.clear();
    }

    /// Handles `Mail::Held`: a sibling, or all shards of another node, have reached a barrier.
    pub(super) fn on_held(&mut self, bus: &mut Bus, peer: PeerId, step: Step, reached: Position) {
        let (own, barrier) = (position(bus), self.barriers.of(step));
        match peer {
            PeerId::Shard(shard) => barrier.shard_reached(shard, reached),
            PeerId::Node(node) => barrier.node_reached(node, reached.epoch, &bus.router.members),
        }
        if !bus.router.is_gate() {
            return;
        }
        if barrier.take_node_report(own, bus.shards()) {
            for node in bus.router.members.lives().filter(|node| *node != own.node).collect::<Vec<_>>() {
                bus.send_to(PeerId::Node(node), Mail::Held { step, life: own.node, epoch: own.epoch });
            }
        }
        if barrier.take_cluster_report(own, &bus.router.members) {
            bus.send_to_all_shards(|| Order::HeldAbroad(step, own.node, own.epoch));
        }
    }

    /// Shard 0 reports that all other nodes have reached a barrier.
    pub(super) fn on_others_held(&mut self, step: Step, reached: Position) {
        self.barriers.of(step).others_reached(reached);
    }

    /// Moves on to the second barrier if the first is passed. Returns whether the old epoch can be sealed.
    pub(super) fn pass_barriers(&mut self, bus: &mut Bus) -> bool {
        let (own, shards) = (position(bus), bus.shards());
        let mut is_passed = |step| self.barriers.of(step).is_passed(own, shards) || mutant!(SealsAtOnce);
        let (decided, sent) = (is_passed(Step::Decide), is_passed(Step::Send));
        if decided && bus.router.spent < own.epoch {
            // All assignments by live owners have arrived and were used.
            bus.router.spent = own.epoch;
            announce(bus, Step::Send);
        }
        decided && sent && bus.router.sealed < own.epoch
    }

    /// On shard 0: a shard has sealed an epoch. Once all have, the node reports.
    pub(super) fn on_sealed(&mut self, bus: &mut Bus, shard: ShardId, epoch: u64, ledger: Ledger) {
        if epoch != bus.epoch() {
            // The shard will seal the newer one too.
            return;
        }
        self.sealed.retain(|_, (of, _)| *of == epoch);
        self.sealed.insert(shard, (epoch, ledger));
        if self.sealed.len() < usize::from(bus.shards()) {
            return;
        }
        let mut all = Ledger::default();
        std::mem::take(&mut self.sealed).into_values().for_each(|(_, ledger)| append(&mut all, ledger));
        let mut parts = by_owner(all, |channel| bus.router.members.home(channel));
        for node in bus.router.members.lives().collect::<Vec<_>>() {
            let part = parts.remove(&Some(node)).unwrap_or_default();
            if node == bus.router.life {
                let reports = self.reports.entry(epoch).or_default();
                append(&mut reports.sum, part);
                reports.complete.insert(node);
            } else {
                report(bus, node, part);
            }
        }
        self.open_if_complete(bus);
    }

    /// On shard 0: handles `Mail::Reported`.
    pub(super) fn on_report(&mut self, bus: &mut Bus, peer: PeerId, epoch: u64, mut ledger: Ledger, more: bool) {
        let PeerId::Node(node) = peer else { return };
        // The other node admits no clients before its epoch opens, so these need no acknowledgement.
        for channel in std::mem::take(&mut ledger.interests) {
            interest::add_node(bus, node, channel);
        }
        if epoch >= bus.epoch() {
            let reports = self.reports.entry(epoch).or_default();
            append(&mut reports.sum, ledger);
            reports.complete.extend((!more).then_some(node));
            self.open_if_complete(bus);
        }
    }

    /// On shard 0: handles `Mail::Copies`, which precedes a report.
    pub(super) fn on_logs_reported(&mut self, bus: &Bus, epoch: u64, mut logs: Vec<CopyAt>) {
        if epoch >= bus.epoch() {
            self.reports.entry(epoch).or_default().sum.copies.append(&mut logs);
        }
    }

    fn open_if_complete(&mut self, bus: &mut Bus) {
        let epoch = bus.epoch();
        self.reports.retain(|of, _| *of >= epoch);
        let is_complete = |reports: &Reports| {
            mutant!(OpensEarly) && reports.complete.len() > 1
                || bus.router.members.lives().all(|node| reports.complete.contains(&node))
        };
        if self.reports.get(&epoch).is_some_and(is_complete)
            && let Some(Reports { sum, .. }) = self.reports.remove(&epoch)
        {
            let mut parts = by_owner(sum, |channel| home_of(channel, bus.shards()));
            for shard in (0..bus.shards()).map(ShardId) {
                bus.send_to_shard(shard, Order::Opened(epoch, Box::new(parts.remove(&shard).unwrap_or_default())));
            }
        }
    }
}

fn report(bus: &mut Bus, node: Life, mut rest: Ledger) {
    if bus.common.known_nodes.insert(node) && !mutant!(HidesInterestFromNewcomers) {
        rest.interests = interest::introduce(bus);
    }
    loop {
        let mut ledger = Box::new(take_part(&mut rest));
        let (epoch, more, copies) = (bus.epoch(), !rest.is_empty(), std::mem::take(&mut ledger.copies));
        if !copies.is_empty() {
            bus.send_to(PeerId::Node(node), Mail::Copies { epoch, copies });
        }
        bus.send_to(PeerId::Node(node), Mail::Reported { epoch, ledger, more });
        if !more {
            return;
        }
    }
}
