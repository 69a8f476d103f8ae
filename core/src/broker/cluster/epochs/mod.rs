//! The handover of channel ownership when the set of live nodes changes.
//!
//! A channel's *owner* is the shard that admits its clients and assigns its round-robin messages. A `Ledger` lists the subscriptions,
//! in-memory histories (*logs*) and channels with subscribers (*interests*) that are handed over. Each change starts an *epoch*, in four
//! steps:
//! 1. Every shard *holds*: its owners stop deciding, and messages that need an assignment wait.
//! 2. After two [barriers](super::barrier) every message of the old epoch has arrived. Each shard *seals* it by sending its
//!    subscribers, their queue positions and its logs to shard 0.
//! 3. Each node *reports* to every other what concerns the channels that the other now owns.
//! 4. A node that has all reports *opens* the epoch: owners start from the reports, and pending requests are repeated.
//!
//! Echo and pub-sub without a history continue throughout. Steps 2 to 4 are each spread over iterations of the event loop.
//! Everything else waits for them, so work that no owner needs runs afterwards (`lifecycle/steps`).

mod opening;
mod reporting;
mod sealing;

use std::collections::BTreeSet;

use super::barrier::{Barriers, Position};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, FIRST_SHARD, NodeSession, ShardId};
use crate::broker::bus::Bus;
use crate::broker::directory::introductions::Introductions;
use crate::broker::history::ReportedLogs;
use crate::broker::router::owner::owner_shard;
use crate::broker::store::HistoryStore;
use crate::peer_message::{Ledger, LinkMessage, LogReport, NodeCommand, PeerId, Step};
use opening::Opening;
use reporting::Reporting;
use sealing::Sealing;

/// The most items of each kind in one report message.
const REPORT_ITEMS: usize = 1024;

#[derive(Debug, Default)]
struct Reports {
    by_shard: BoxedMap<ShardId, Ledger>,
    complete: BTreeSet<NodeSession>,
}

impl Reports {
    fn add(&mut self, bus: &Bus, ledger: Ledger) {
        for (shard, part) in by_owner(ledger, |channel| owner_shard(channel, bus.shards())) {
            append(self.by_shard.entry(shard).or_default(), part);
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Epochs {
    barriers: Barriers,
    /// On shard 0: the ledger that each shard has sealed, with its epoch.
    sealed: BoxedMap<ShardId, (u64, Ledger)>,
    /// On shard 0: the reports by epoch. Other nodes may be ahead of this one.
    reports: BoxedMap<u64, Reports>,
    /// On shard 0: the nodes that do not have all interests of this node yet. The next epoch continues an unfinished introduction.
    newcomers: BTreeSet<NodeSession>,
    introductions: Introductions,
    sealing: Option<Sealing>,
    reporting: Option<Reporting>,
    opening: Option<Opening>,
}

fn append(ledger: &mut Ledger, mut other: Ledger) {
    ledger.subscriptions.append(&mut other.subscriptions);
    ledger.interests.append(&mut other.interests);
    ledger.logs.append(&mut other.logs);
}

/// Removes and returns as much of a ledger as fits into one report message.
fn take_part(ledger: &mut Ledger) -> Ledger {
    fn some<T>(from: &mut Vec<T>) -> Vec<T> {
        from.split_off(from.len().saturating_sub(REPORT_ITEMS))
    }
    Ledger {
        subscriptions: some(&mut ledger.subscriptions),
        interests: some(&mut ledger.interests),
        logs: some(&mut ledger.logs),
    }
}

/// Splits subscriptions and logs by the owner of their channel.
fn by_owner<K: Ord>(ledger: Ledger, owner: impl Fn(ChannelId) -> K) -> BoxedMap<K, Ledger> {
    let mut parts: BoxedMap<K, Ledger> = BoxedMap::new();
    for subscription in ledger.subscriptions {
        parts.entry(owner(subscription.channel)).or_default().subscriptions.push(subscription);
    }
    for log in ledger.logs {
        parts.entry(owner(log.channel)).or_default().logs.push(log);
    }
    parts
}

fn position(bus: &Bus) -> Position {
    Position { node: bus.node_session(), epoch: bus.epoch() }
}

/// Announces that this shard has reached a barrier.
pub(in crate::broker) fn announce(bus: &mut Bus, step: Step) {
    let Position { node: node_session, epoch } = position(bus);
    bus.send_to_all_shards(|| LinkMessage::Held { step, session: node_session, epoch });
}

impl Epochs {
    /// Abandons the handover in progress, because a newer epoch has begun and starts from its own reports.
    pub(in crate::broker) fn on_epoch_ended(&mut self) {
        self.sealing = None;
        self.reporting = None;
        self.opening = None;
    }

    pub(in crate::broker) fn introductions(&mut self) -> &mut Introductions {
        &mut self.introductions
    }

    pub(in crate::broker) fn has_introductions(&self) -> bool {
        self.introductions.is_busy()
    }

    pub(in crate::broker) fn is_busy(&self) -> bool {
        self.sealing.is_some() || self.reporting.is_some() || self.opening.is_some()
    }

    /// Starts to collect this shard's subscriptions and logs for shard 0.
    pub(in crate::broker) fn seal(&mut self, bus: &mut Bus, store: &HistoryStore) {
        bus.router.authority.seal(bus.epoch());
        self.sealing = Some(Sealing::default());
        self.continue_sealing(bus, store);
    }

    pub(in crate::broker) fn continue_sealing(&mut self, bus: &mut Bus, store: &HistoryStore) {
        if let Some(ledger) = self.sealing.as_mut().and_then(|sealing| sealing.step(bus, store)) {
            self.sealing = None;
            bus.send_to_shard(FIRST_SHARD, NodeCommand::Sealed(bus.epoch(), Box::new(ledger)));
        }
    }

    /// Handles `NodeCommand::Opened` for the current epoch.
    pub(in crate::broker) fn start_opening(&mut self, reported: Ledger) {
        self.opening = Some(Opening::new(reported));
    }

    /// Returns the reported logs once the epoch can open on this shard.
    pub(in crate::broker) fn continue_opening(&mut self, bus: &mut Bus) -> Option<ReportedLogs> {
        let logs = self.opening.as_mut()?.step(bus)?;
        self.opening = None;
        Some(logs)
    }

    /// Handles `LinkMessage::Held`: a sibling, or all shards of another node, have reached a barrier.
    pub(in crate::broker) fn on_held(&mut self, bus: &mut Bus, peer: PeerId, step: Step, reached: Position) {
        let (own, barrier) = (position(bus), self.barriers.of(step));
        match peer {
            PeerId::Shard(shard) => barrier.shard_reached(shard, reached),
            PeerId::Node(node) => barrier.node_reached(node, reached.epoch, bus.members()),
        }
        if !bus.is_first_shard() {
            return;
        }
        if barrier.take_node_report(own, bus.shards()) {
            for node in bus.members().live_sessions().filter(|node| *node != own.node).collect::<Vec<_>>() {
                bus.send_to(PeerId::Node(node), LinkMessage::Held { step, session: own.node, epoch: own.epoch });
            }
        }
        if barrier.take_cluster_report(own, bus.members()) {
            bus.send_to_all_shards(|| NodeCommand::RemoteHeld(step, own.node, own.epoch));
        }
    }

    /// Shard 0 reports that all other nodes have reached a barrier.
    pub(in crate::broker) fn on_others_held(&mut self, step: Step, reached: Position) {
        self.barriers.of(step).others_reached(reached);
    }

    /// Moves on to the second barrier if the first is passed. Returns whether the old epoch can be sealed.
    pub(in crate::broker) fn pass_barriers(&mut self, bus: &mut Bus) -> bool {
        let own = position(bus);
        let shards = bus.shards();
        // Until both barriers are passed, other shards may still decide or send in the old epoch.
        let decided = self.barriers.of(Step::Decide).is_passed(own, shards);
        let sent = self.barriers.of(Step::Send).is_passed(own, shards);
        if decided && bus.authority().spent() < own.epoch {
            bus.router.authority.spend(own.epoch);
            announce(bus, Step::Send);
        }
        decided && sent && bus.authority().sealed() < own.epoch
    }

    /// On shard 0: a shard has sealed an epoch. Once all have, the node reports.
    pub(in crate::broker) fn on_sealed(&mut self, bus: &mut Bus, shard: ShardId, epoch: u64, ledger: Ledger) {
        if epoch != bus.epoch() {
            // The shard will seal the newer one too.
            return;
        }
        self.sealed.retain(|_, (of, _)| *of == epoch);
        self.sealed.insert(shard, (epoch, ledger));
        if self.sealed.len() < usize::from(bus.shards()) {
            return;
        }

        self.newcomers.retain(|node| bus.members().node_of(*node).is_some());
        let membership = &bus.router.membership;
        for node in membership.members().live_sessions().filter(|node| *node != membership.node_session()) {
            if bus.common.known_nodes.insert(node) {
                self.newcomers.insert(node);
            }
        }

        self.reporting = Some(Reporting::new(std::mem::take(&mut self.sealed).into_values().map(|(_, ledger)| ledger)));
        self.continue_reporting(bus);
    }

    /// On shard 0: sends each node the next part of its report.
    pub(in crate::broker) fn continue_reporting(&mut self, bus: &mut Bus) {
        let Some(reporting) = &mut self.reporting else { return };
        let (mut all, more) = reporting.next_part(bus, !self.newcomers.is_empty());
        let interests = std::mem::take(&mut all.interests);
        let mut parts = by_owner(all, |channel| bus.members().owner_node(channel));
        for node in bus.members().live_sessions().collect::<Vec<_>>() {
            let mut part = parts.remove(&Some(node)).unwrap_or_default();
            if self.newcomers.contains(&node) {
                part.interests.clone_from(&interests);
            }
            if node == bus.node_session() {
                let reports = self.reports.entry(bus.epoch()).or_default();
                reports.add(bus, part);
                reports.complete.extend((!more).then_some(node));
            } else if !more || !part.is_empty() {
                report(bus, node, part, more);
            }
        }
        if !more {
            self.reporting = None;
            self.newcomers.clear();
            self.open_if_complete(bus);
        }
    }

    /// On shard 0: handles `LinkMessage::Reported`.
    pub(in crate::broker) fn on_report(
        &mut self,
        bus: &mut Bus,
        peer: PeerId,
        epoch: u64,
        mut ledger: Ledger,
        more: bool,
    ) {
        let PeerId::Node(node) = peer else { return };
        self.introductions.add(node, std::mem::take(&mut ledger.interests));
        if epoch >= bus.epoch() {
            let reports = self.reports.entry(epoch).or_default();
            reports.add(bus, ledger);
            reports.complete.extend((!more).then_some(node));
            self.open_if_complete(bus);
        }
    }

    /// On shard 0: handles `LinkMessage::Logs`, which precedes a report.
    pub(in crate::broker) fn on_logs_reported(&mut self, bus: &Bus, epoch: u64, logs: Vec<LogReport>) {
        if epoch >= bus.epoch() {
            self.reports.entry(epoch).or_default().add(bus, Ledger { logs, ..Ledger::default() });
        }
    }

    fn open_if_complete(&mut self, bus: &mut Bus) {
        let epoch = bus.epoch();
        self.reports.retain(|of, _| *of >= epoch);
        let is_complete =
            |reports: &Reports| bus.members().live_sessions().all(|node| reports.complete.contains(&node));
        if self.reports.get(&epoch).is_some_and(is_complete)
            && let Some(Reports { by_shard: mut parts, .. }) = self.reports.remove(&epoch)
        {
            self.introductions.on_reports_complete(bus);
            for shard in (0..bus.shards()).map(ShardId) {
                bus.send_to_shard(
                    shard,
                    NodeCommand::Opened(epoch, Box::new(parts.remove(&shard).unwrap_or_default())),
                );
            }
        }
    }
}

/// Sends one part of a report. `more`: another part follows.
fn report(bus: &mut Bus, node: NodeSession, mut rest: Ledger, more: bool) {
    loop {
        let mut ledger = Box::new(take_part(&mut rest));
        let (epoch, log_reports) = (bus.epoch(), std::mem::take(&mut ledger.logs));
        if !log_reports.is_empty() {
            bus.send_to(PeerId::Node(node), LinkMessage::Logs { epoch, logs: log_reports });
        }
        bus.send_to(PeerId::Node(node), LinkMessage::Reported { epoch, ledger, more: more || !rest.is_empty() });
        if rest.is_empty() {
            return;
        }
    }
}
