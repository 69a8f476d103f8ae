//! On shard 0: connects this node's storage thread with the control plane. The storage threads form the *partition*, the Raft group that
//! stores durable channels. A *founding* records the creation of that group, and a *view* is what a thread is told about the cluster.
//!
//! The coordinator tells the thread who the members are, records the thread's founding in the control log, tells all nodes and shards who
//! leads, and has the data of deleted channels removed. It does nothing until the first durable channel exists.

use std::time::Duration;

use wrs_storage::protocol::{DiskStatus, Founding, Health, Input, Leadership, Member, Status, View};

use super::CHECK_INTERVAL;
use super::erasures::Erasures;
use super::messages;
use super::monitor::{self, Monitor, STALL_AFTER};
use super::tombstones::{Step, Tombstones};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{FIRST_SHARD, NodeId, NodeSession};
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::interface::ControlRequest;
use crate::context::Phase;
use crate::model::catalogue::Command;
use crate::model::erasure::ErasureProgress;
use crate::model::storage::{Overview, StorageCommand};
use crate::peer_message::storage::StorageNotice;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Counter;

/// How long a node that the operator is removing is marked as leaving. It gets a replica again if the removal has failed.
const REMOVAL_TIME: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Coordinator {
    /// The last view that the thread was given, without its time.
    view: Option<View>,
    overview: Overview,
    monitor: Monitor,
    /// The node id under which this node no longer waits for its replica.
    ready_as: Option<u64>,
    /// A founding that the control log may not have yet.
    founded: Option<Founding>,
    /// The storage format of this node's replica, which the control log may not say yet.
    format: u32,
    is_proposing: bool,
    tombstones: Tombstones,
    erasures: Erasures,
    /// Until when each node is marked as leaving.
    removing: BoxedMap<u64, Time>,
    clock: Option<AgreedClock>,
}

/// The last time that this node's thread has announced as the leader. It arrives late, so this clock is never ahead of the thread's.
#[derive(Clone, Copy, Debug)]
struct AgreedClock {
    leadership: Leadership,
    millis: u64,
    received: Time,
}

fn own_node(bus: &Bus) -> Option<u64> {
    bus.members().node_of(bus.node_session()).map(|node| node.0)
}

fn other_nodes(bus: &Bus) -> Vec<NodeSession> {
    bus.members().live_sessions().filter(|node| *node != bus.node_session()).collect()
}

/// How many channels have data in the partition, although the catalogue does not know them.
fn count_orphans(bus: &Bus, status: &Status) -> u64 {
    let keys = bus.catalogue.storage_keys();
    // The markers of a durable feed count as a channel.
    let feeds = bus.catalogue.feeds().all().iter().filter(|(id, feed)| feed.events.message && keys.contains_key(id));
    let channels = keys.len() + bus.catalogue.converting().len() + feeds.count();
    status.channels.saturating_sub((channels + bus.catalogue.storage().tombstones.len()) as u64)
}

/// Makes every node mark a member as leaving, so that any leader takes it out of the partition.
pub(super) fn announce_removal(bus: &mut Bus, node: u64) {
    for to in other_nodes(bus).into_iter().chain([bus.node_session()]) {
        messages::send_notice(bus, (to, FIRST_SHARD), StorageNotice::Removing(node));
    }
}

impl Coordinator {
    pub(super) fn overview(&self) -> &Overview {
        &self.overview
    }

    pub(super) fn is_started(&self) -> bool {
        self.view.is_some()
    }

    /// Whether this node has started in a cluster with a partition, and still waits for its replica to become a voter.
    pub(super) fn is_starting(&self, node: u64) -> bool {
        self.ready_as != Some(node)
    }

    pub(super) fn on_ready(&mut self, node: u64) {
        self.ready_as = Some(node);
    }

    /// A node that is live before the partition exists has nothing to wait for, then or later.
    pub(super) fn check_readiness(&mut self, bus: &Bus) {
        if bus.catalogue.storage().founding.is_none() {
            self.ready_as = own_node(bus).or(self.ready_as);
        }
    }

    pub(super) fn on_disk(&mut self, bus: &mut Bus, disk: DiskStatus, bytes_max: u64) {
        self.format = disk.format;
        self.erasures.on_status(disk.erasure, disk.unused_stores);
        self.monitor.on_disk(bus, disk);
        self.check_thread(bus, bytes_max);
    }

    pub(super) fn on_clock(&mut self, now: Time, leadership: Leadership, millis: u64) {
        self.clock = Some(AgreedClock { leadership, millis, received: now });
    }

    /// The time on which the nodes agree, in milliseconds since 1970. Only the leader's node knows it.
    pub(super) fn agreed_millis(&self, now: Time) -> Option<u64> {
        let clock = self.clock.filter(|clock| self.overview.local.leadership == Some(clock.leadership))?;
        Some(clock.millis.saturating_add(now.since(clock.received).as_millis() as u64))
    }

    /// Notices when the thread stops reporting, as on a hanging disk, and when it continues.
    pub(super) fn check_thread(&mut self, bus: &mut Bus, bytes_max: u64) {
        let is_stalled = self.is_started() && self.monitor.check(bus.now, CHECK_INTERVAL, self.overview.local.health);
        if std::mem::replace(&mut self.overview.is_stalled, is_stalled) == is_stalled {
            return;
        }
        bus.out.log(if is_stalled {
            let seconds = STALL_AFTER.as_secs();
            Event::StorageWarning { message: format!("the storage has waited for its disk for {seconds} s") }
        } else {
            Event::StorageInfo { message: "the storage responds again".to_owned() }
        });
        self.publish(bus, bytes_max);
    }

    /// Gives the thread the current view, which starts it if necessary.
    pub(super) fn update_view(&mut self, bus: &mut Bus, bytes_max: u64) {
        let (now, members, session) = (bus.now, bus.members(), bus.node_session());
        let own = own_node(bus);
        // Before this node is live, its catalogue may be outdated. A node that joins another cluster gets a new id.
        let previous = self.view.as_ref().map(|view| view.node).filter(|node| members.get(NodeId(*node)).is_some());
        let Some(node) = own.or(previous) else { return };
        if bus.config.data_dir.is_none() {
            return;
        }
        self.removing.retain(|_, until| now < *until);
        let listed = members.iter().filter(|(_, member)| member.has_data_dir());
        let listed = listed.map(|(id, member)| Member {
            node: id.0,
            session: member.session.map(|node_session| node_session.0),
            is_stopping: member.session.is_some_and(|node_session| members.stopping().contains(&node_session)),
            is_leaving: self.removing.contains_key(&id.0),
        });
        let is_serving = own.is_some() && now < bus.authority().lease() && bus.env.phase == Phase::Serving;
        let founding = bus.catalogue.storage().founding;
        let (members, erasure) = (listed.collect(), self.erasures.policy(bus));
        let view = View { node, session: session.0, is_serving, members, founding, bytes_max, erasure, millis: 0 };
        if self.view.as_ref() != Some(&view) {
            messages::send_input(bus, session, Input::View(View { millis: bus.millis(), ..view.clone() }));
            self.discount_ended_sessions(&view);
            self.view = Some(view);
        }
    }

    /// The leader's last report does not cover a node that has restarted since, whose replica may be closed or gone.
    fn discount_ended_sessions(&mut self, new: &View) {
        let Some(old) = &self.view else { return };
        let session = |view: &View, node| {
            view.members.iter().find(|member| member.node == node).and_then(|member| member.session)
        };
        let Overview { local, leader, .. } = &mut self.overview;
        for status in [local, leader].into_iter().filter(|status| status.leadership.is_some()) {
            for replica in &mut status.replicas {
                replica.is_voter &=
                    session(old, replica.node).is_none_or(|old| session(new, replica.node) == Some(old));
            }
        }
    }

    pub(super) fn on_removing(&mut self, now: Time, node: u64) {
        self.removing.insert(node, now + REMOVAL_TIME);
    }

    pub(super) fn on_founded(&mut self, founding: Founding) {
        self.founded = Some(founding);
    }

    pub(super) fn on_local_status(&mut self, bus: &mut Bus, status: Status, bytes_max: u64) {
        let before = std::mem::replace(&mut self.overview.local, status.clone());
        bus.metrics().increase(Counter::StorageSyncs, status.syncs.saturating_sub(before.syncs));
        if status.leadership.is_some()
            && status.leadership != before.leadership
            && let channels @ 1.. = count_orphans(bus, &status)
        {
            bus.out.log(Event::StorageOrphans { channels });
        }
        if status.leadership.is_some() || before.leadership.is_some() {
            self.announce(bus);
            let session = status.leadership.or(before.leadership).map_or(0, |leadership| leadership.session);
            self.record_leader(bus, NodeSession(session), status);
        }
        self.publish(bus, bytes_max);
    }

    pub(super) fn on_remote_status(&mut self, bus: &mut Bus, from: NodeSession, status: Status, bytes_max: u64) {
        self.record_leader(bus, from, status);
        self.publish(bus, bytes_max);
    }

    /// A deposed leader's report can arrive after its successor's.
    fn record_leader(&mut self, bus: &mut Bus, from: NodeSession, status: Status) {
        bus.request_control(ControlRequest::StorageReported);
        let current = &mut self.overview.leader;
        let known = current.leadership.filter(|known| bus.members().node_of(NodeSession(known.session)).is_some());
        match (status.leadership, known) {
            (Some(new), Some(known)) if (new.generation, new.term) < (known.generation, known.term) => {}
            (Some(_), _) => *current = status,
            (None, Some(known)) if known.session != from.0 => {}
            (None, _) => current.leadership = None,
        }
    }

    /// Sends this node's status to all others.
    fn announce(&self, bus: &mut Bus) {
        // The health concerns only this node.
        let notice = StorageNotice::Leader(Status { health: Health::default(), ..self.overview.local.clone() });
        for node in other_nodes(bus) {
            messages::send_notice(bus, (node, FIRST_SHARD), notice.clone());
        }
    }

    /// Nodes may have joined, which do not know the leader yet.
    pub(super) fn on_epoch_opened(&mut self, bus: &mut Bus, bytes_max: u64) {
        if self.overview.local.leadership.is_some() {
            self.announce(bus);
        }
        self.publish(bus, bytes_max);
    }

    /// Sends the overview to this node's other shards, and updates the metrics.
    fn publish(&self, bus: &mut Bus, bytes_max: u64) {
        for shard in bus.membership().siblings() {
            messages::send_notice(bus, (bus.node_session(), shard), StorageNotice::Overview(self.overview.clone()));
        }
        monitor::update_gauges(bus, &self.overview, bytes_max);
    }

    /// The next requests of the leader's node about the data of deleted channels.
    pub(super) fn next_deletions(&mut self, bus: &Bus) -> Vec<Step> {
        let may_start = self.overview.local.leadership.is_some() && !self.is_proposing;
        self.tombstones.step(bus, may_start)
    }

    pub(super) fn erase(&mut self, bus: &mut Bus, id: u64) -> ErasureProgress {
        let request = self.erasures.start(bus, id);
        self.erasures.progress(bus, request, &self.overview, count_orphans(bus, self.overview.group_status()))
    }

    pub(super) fn erasures(&self) -> &Erasures {
        &self.erasures
    }

    pub(super) fn erasures_mut(&mut self) -> &mut Erasures {
        &mut self.erasures
    }

    pub(super) fn tombstones(&mut self) -> &mut Tombstones {
        &mut self.tombstones
    }

    /// Proposes what the control log lacks, one change at a time.
    pub(super) fn propose(&mut self, bus: &mut Bus, control: &mut ControlRequests) {
        let is_foreign = |founding: &Founding| bus.members().get(NodeId(founding.node)).is_none();
        let generation = bus.catalogue.storage().generation();
        self.founded.take_if(|founding| founding.generation <= generation || is_foreign(founding));
        let command = match self.founded {
            _ if self.is_proposing => return,
            Some(founding) => StorageCommand::Found(founding),
            None if self.format >= 7 && !bus.catalogue.storage().has_format_7 => {
                let message = "The storage now has format 7.".to_owned();
                bus.out.log(Event::StorageInfo { message });
                StorageCommand::Format7Used
            }
            None if self.format >= 8 && !bus.catalogue.storage().has_format_8 => {
                let message = "The storage now has format 8.".to_owned();
                bus.out.log(Event::StorageInfo { message });
                StorageCommand::Format8Used
            }
            None if self.format >= 9 && !bus.catalogue.storage().has_format_9 => {
                let message = "The storage now has format 9, which wrs 0.12 cannot read.".to_owned();
                bus.out.log(Event::StorageInfo { message });
                StorageCommand::Format9Used
            }
            None => match self.tombstones.take_purged() {
                Some(keys) => StorageCommand::Purged(keys),
                None => return,
            },
        };
        self.is_proposing = true;
        control.propose(bus, Proposer::Storage, Command::Storage(command), None);
    }

    pub(super) fn on_settled(&mut self) {
        self.is_proposing = false;
    }

    /// The node session has ended, and its pending deletions have no result.
    pub(super) fn reset(&mut self) {
        self.tombstones.reset();
    }
}
