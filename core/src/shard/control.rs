//! Connects the control plane and the links to other nodes with the broker of shard 0. It contains no rules of its own.
//!
//! The control plane returns `Directive`s, which this module executes. *Siblings* are the node's other shards, and the *probe* is the
//! request to `WRS_DOMAIN` that looks for other clusters.

use std::sync::Arc;

use super::loading::Loading;
use super::operator;
use super::operator::{Operators, Requester};
use super::stalls::StallWatch;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{DialId, FIRST_SHARD};
use crate::base::random::Random;
use crate::base::time::{Time, earlier};
use crate::boot::Boot;
use crate::broker::bus::interface::ControlRequest;
use crate::broker::{Broker, Restoration};
use crate::control_plane::probe::Probe;
use crate::control_plane::{Cluster, Directive, Start};
use crate::effect::{Effect, Over};
use crate::input::Input;
use crate::link::{LinkEvent, PeerLinks};
use crate::model::catalogue::Command;
use crate::peer_message::{LinkMessage, NodeCommand, PeerId};
use crate::protocol::io::Io;
use crate::settings::{Config, NodeAddress};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Counter, Gauge};

/// The random number stream of the control plane. All streams are derived from the node's key.
pub(super) const CONTROL_STREAM: u64 = u64::MAX;
/// The random number stream of the links.
const LINKS_STREAM: u64 = u64::MAX - 1;
/// The random number stream for the key of the hash maps.
pub(super) const HASH_STREAM: u64 = u64::MAX - 2;
/// The most messages to other nodes that wait for the end of an iteration.
const BATCH_MAX: usize = 256;

/// The control plane and the links to other nodes, which run only on shard 0.
pub(super) struct Control {
    cluster: Cluster,
    links: PeerLinks,
    operators: Operators,
    stalls: StallWatch,
    loading: Loading,
    /// The number of the last change that each sibling has applied.
    applied: Vec<u64>,
    /// The number of the last change that this shard has applied.
    applied_here: u64,
    /// Maps the id that `links` gave a dial to the id under which the control plane requested it.
    dials: BoxedMap<DialId, DialId>,
    /// The pending request to `WRS_DOMAIN`.
    probe: Option<Probe>,
    public_port: u16,
    /// The number of siblings that have drained.
    drained: usize,
    /// Whether the control plane was asked to leave the cluster.
    is_leaving: bool,
    /// Whether the control plane's messages to other nodes are dropped. See [`Control::stop`].
    is_silent: bool,
    /// Whether the control plane or the links may have something to do.
    has_work: bool,
    /// Whether the control plane has had an input since it last ran. Most iterations only relay messages, and must not pay for Raft.
    has_cluster_work: bool,
    /// Whether output may wait for the end of the iteration, so that all its inputs share one message per node and one disk write.
    wants_batching: bool,
    /// Whether any output is waiting for the end of the iteration.
    has_batch: bool,
    /// The next deadline of the control plane and the links. It is cached because hosts ask for it in every iteration.
    due: Option<Time>,
    /// The next deadline of the control plane alone.
    cluster_due: Option<Time>,
}

/// Makes the process end with an error once all shards have drained.
pub(super) fn fail(io: &mut Io, why: String) {
    io.cx.out.emit(Effect::Fail { why });
    io.broker.send_command_to_all(&mut io.cx, || NodeCommand::Fail);
}

impl Control {
    pub(super) fn new(config: &Arc<Config>, boot: &Boot) -> Result<Self, String> {
        let siblings = usize::from(config.shards.max(1)) - 1;
        let start = Start {
            random: Random::stream(boot.key, CONTROL_STREAM),
            address: config.node_address.clone(),
            port: boot.node_port,
            stored: boot.stored.clone(),
            founders: boot.founders.clone(),
        };
        let mut cluster = Cluster::new(config, start, Time::ZERO).map_err(|error| error.to_string())?;
        cluster.replicated(0);
        cluster.replay_log();
        Ok(Control {
            links: PeerLinks::new(
                config.clone(),
                cluster.introduction().clone(),
                Random::stream(boot.key, LINKS_STREAM),
            ),
            cluster,
            operators: Operators::default(),
            stalls: StallWatch::new(siblings),
            loading: Loading::default(),
            applied: vec![0; siblings],
            applied_here: 0,
            dials: BoxedMap::new(),
            probe: None,
            public_port: boot.public_port,
            drained: 0,
            is_leaving: false,
            is_silent: false,
            has_work: true,
            has_cluster_work: true,
            wants_batching: false,
            has_batch: false,
            due: None,
            cluster_due: None,
        })
    }

    pub(super) fn configure(&mut self, config: &Arc<Config>) {
        self.cluster.configure(Arc::clone(config));
        self.links.configure(Arc::clone(config));
    }

    pub(super) fn last_change(&self) -> u64 {
        self.applied_here
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        self.has_work
    }

    #[inline]
    pub(super) fn needs_settling(&self, broker: &Broker) -> bool {
        self.has_work || broker.has_outgoing_link_messages() || self.operators.has_joins()
    }

    #[inline]
    pub(super) fn set_batching(&mut self, is_wanted: bool) {
        self.wants_batching = is_wanted;
    }

    /// A node that is alone has nobody to batch for, and responds at once.
    fn is_batching(&self) -> bool {
        self.wants_batching && !self.cluster.is_alone()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        if self.has_work || self.has_batch { Some(Time::ZERO) } else { self.due }
    }

    fn update_deadline(&mut self) {
        self.due = earlier(self.cluster_due, self.links.deadline());
    }

    fn update_cluster_deadline(&mut self) {
        let probe = self.probe.as_ref().map(Probe::deadline);
        self.cluster_due = earlier(self.cluster.deadline(), earlier(probe, self.operators.deadline()));
    }

    fn wake_cluster(&mut self) {
        self.has_work = true;
        self.has_cluster_work = true;
    }

    /// Handles an input about a link, the probe or the disk.
    pub(super) fn handle(&mut self, io: &mut Io, input: Input<'_>) {
        let (now, out) = (io.cx.now, &mut *io.cx.out);
        match input {
            Input::Flushed { conn, unsent } => return self.has_work |= self.links.flushed(conn, unsent),
            Input::Received { conn, bytes } if self.links.has(conn) => {
                self.has_work = true;
                self.links.received(now, conn, bytes, out);
                if let Some(frame) = self.links.take_undecodable() {
                    io.cx.drop_undecodable(io.broker.metrics_mut(), frame);
                }
                return;
            }
            _ => self.wake_cluster(),
        }
        let (probe_dial, probe_conn) =
            (self.probe.as_ref().map(Probe::dial), self.probe.as_ref().and_then(Probe::conn));
        match (input, &mut self.probe) {
            (Input::Linked { conn, dial, .. }, Some(probe)) if dial == probe_dial => {
                out.emit(Effect::Send { conn, bytes: probe.ask(conn, &io.cx.config.domain) });
            }
            (Input::Linked { conn, from, dial }, _) => self.links.linked(now, conn, from, dial, out),
            (Input::DialFailed { dial, .. }, _) if Some(dial) == probe_dial => self.end_probe(now),
            (Input::DialFailed { dial, why }, _) => _ = self.links.dial_failed(now, dial, why),
            (Input::Ended { conn }, _) if self.links.has(conn) => self.links.ended(now, conn, out),
            (Input::Closed { conn }, _) if self.links.has(conn) => self.links.closed(now, conn, out),
            (Input::Broken { conn, why }, _) if self.links.has(conn) => self.links.broken(now, conn, why, out),
            (Input::Received { conn, bytes }, Some(probe)) if Some(conn) == probe_conn => {
                if let Some(response) = probe.received(bytes) {
                    self.probe = None;
                    self.cluster.probed(now, response);
                    out.emit(Effect::Close { conn });
                }
            }
            (Input::Ended { conn }, _) if Some(conn) == probe_conn => {
                self.end_probe(now);
                out.emit(Effect::Close { conn });
            }
            (Input::Closed { conn } | Input::Broken { conn, .. }, _) if Some(conn) == probe_conn => self.end_probe(now),
            (Input::Resolved { host, addresses }, _) => self.cluster.resolved(now, &host, addresses),
            (Input::Persisted { record }, _) => {
                io.broker.metrics_mut().increase(Counter::LogWrites, 1);
                self.cluster.persisted(now, record);
            }
            (Input::PersistFailed { why }, _) => self.cluster.persist_failed(now, &why),
            (Input::StorePaused { full, why }, _) => self.cluster.store_paused(now, full, why),
            (Input::Storing, _) => self.cluster.storing(now),
            // The connection has already been closed.
            _ => {}
        }
    }

    /// The probe has ended without a response.
    fn end_probe(&mut self, now: Time) {
        self.probe = None;
        self.cluster.probed(now, None);
    }

    pub(super) fn on_timeout(&mut self, io: &mut Io) {
        let now = io.cx.now;
        let out = &mut *io.cx.out;
        self.has_work = true;
        self.loading.start_step();
        if self.has_batch && !self.has_cluster_work && self.due.is_none_or(|at| now < at) {
            // Only messages for other nodes have waited for the end of the iteration.
            return;
        }
        self.wake_cluster();
        if self.links.deadline().is_some_and(|at| at <= now) {
            self.links.timeout(now, out);
        }
        if self.loading.is_paused() {
            return self.cluster.advance(now);
        }
        if self.cluster.deadline().is_some_and(|at| at <= now) {
            self.cluster.timeout(now);
        }
        if let Some(stall) = self.cluster.take_stall() {
            out.log(Event::node_stalled(stall));
        }
        if let Some(probe) = self.probe.take_if(|probe| probe.deadline() <= now) {
            self.end_probe(now);
            if let Some(conn) = probe.conn() {
                out.emit(Effect::Close { conn });
            }
        }
    }

    pub(super) fn on_request(&mut self, io: &mut Io, request: ControlRequest) {
        let now = io.cx.now;
        let Some(request) = self.loading.hold(request) else { return };
        match request {
            ControlRequest::Propose { from, ticket, command } => self.cluster.submit(now, from, ticket, *command),
            ControlRequest::Applied(FIRST_SHARD, number) => {
                self.applied_here = number.max(self.applied_here);
                self.report_applied(now);
            }
            ControlRequest::Applied(shard, number) => {
                if let Some(applied) =
                    usize::from(shard.0).checked_sub(1).and_then(|sibling| self.applied.get_mut(sibling))
                {
                    *applied = number.max(*applied);
                }
                self.report_applied(now);
            }
            ControlRequest::Operate { from, ticket, operation } => {
                if !self.operators.start(
                    io,
                    &mut self.cluster,
                    &self.links,
                    Requester { shard: from, ticket },
                    operation,
                ) {
                    return;
                }
            }
            ControlRequest::Measure { from, ticket } => {
                operator::update_gauges(io, &self.cluster);
                return operator::send_metrics(io, from, ticket);
            }
            ControlRequest::Replicated(epoch) => {
                // `replicated` schedules a periodic check by the control plane's clock, which is out of date on an idle node.
                self.cluster.advance(now);
                self.cluster.replicated(epoch);
            }
            ControlRequest::EvictionsHandled(count) => self.cluster.on_clients_closed(now, count),
            ControlRequest::SiblingDrained => self.drained += 1,
            ControlRequest::SiblingResponded(shard) => {
                self.stalls.on_acknowledged(shard);
                return self.report_stall(io);
            }
            ControlRequest::DropLink(node) => self.links.forget(now, node, io.cx.out),
            ControlRequest::SendUrgently(node, link_message) => {
                self.has_work = true;
                return self.links.send_urgently(now, node, &link_message);
            }
            ControlRequest::Erase(request) => self.cluster.erase(now, request),
            ControlRequest::StorageReported => return self.update_stored_data(io),
            ControlRequest::StorageFailed(why) => fail(io, why),
            ControlRequest::Fail | ControlRequest::SiblingAtLastBatch => {
                debug_assert!(false, "every shard handles this itself")
            }
        }
        self.wake_cluster();
    }

    fn report_applied(&mut self, now: Time) {
        self.cluster.applied(now, self.applied.iter().copied().fold(self.applied_here, u64::min));
    }

    /// Tells the control plane whether a sibling has stalled, and logs a new stall. The control plane reacts with its next heartbeat.
    fn report_stall(&mut self, io: &mut Io) {
        let stall = self.stalls.stall(io.cx.config.self_eviction_delay());
        let has_changed = self.cluster.set_has_stalled_shard(stall.is_some());
        if has_changed && let Some(stall) = stall {
            io.cx.out.log(Event::node_stalled(stall));
        }
    }

    /// Does one thing that the links or the control plane have ready. Returns false if neither has anything.
    pub(super) fn step(&mut self, io: &mut Io) -> bool {
        if !self.has_work {
            return false;
        }
        if self.loading.is_paused() {
            return self.continue_loading(io);
        }
        if let Some(event) = self.links.next_event() {
            self.on_link_event(io, event);
            return true;
        }
        self.has_batch = self.has_cluster_work && self.is_batching();
        if self.has_cluster_work && !self.has_batch {
            if let Some(directive) = self.cluster.next_directive() {
                self.perform(io, directive);
                return true;
            }
            self.has_cluster_work = false;
            self.update_cluster_deadline();
        }
        self.end_work(io);
        false
    }

    #[inline(always)]
    fn end_work(&mut self, io: &mut Io) {
        self.has_work = false;
        self.links.flush(io.cx.now, io.cx.out);
        self.links.count(io.broker.metrics_mut());
        self.update_deadline();
    }

    /// Like [`Control::step`], while the control plane pauses. The pause ends when its queued directives are performed.
    #[cold]
    fn continue_loading(&mut self, io: &mut Io) -> bool {
        if self.loading.budget(io) == 0 {
            self.has_batch = false;
            self.cluster_due = Some(self.loading.next_step());
            self.end_work(io);
            return false;
        }
        if self.loading.is_restoring() {
            self.continue_restoring(io);
        } else if let Some(directive) = self.cluster.next_queued_directive() {
            self.perform(io, directive);
        } else if let Some(pause) = self.loading.end_pause() {
            self.cluster.resume(io.cx.now, pause.since);
            self.wake_cluster();
            for request in pause.requests {
                self.on_request(io, request);
            }
        }
        true
    }

    /// Writes the broker's messages for other nodes to the links, unless they wait for the end of the iteration. Returns
    /// whether one could not be written, in which case the broker may have new events.
    pub(super) fn send_link_messages(&mut self, io: &mut Io) -> bool {
        let count = io.broker.link_messages().len();
        if count == 0 || count < BATCH_MAX && self.is_batching() {
            self.has_batch |= count > 0;
            return false;
        }
        let mut unsent = None;
        while let Some((node, link_message)) = io.broker.link_messages().pop_front() {
            if !self.links.send_message(io.cx.now, node, &link_message) && io.broker.members().node_of(node).is_some() {
                io.broker.metrics_mut().increase(Counter::MessageUnsendable, 1);
                unsent = Some(node);
                // The peer will never return credit for this message, so the flow control window would shrink permanently.
                if let Some(bytes) = link_message.data() {
                    io.broker.on_link_message(&mut io.cx, PeerId::Node(node), LinkMessage::Credit { bytes });
                }
            }
        }
        if let Some(node_session) = unsent {
            io.cx.report(Event::MessageUnsendable { session: node_session });
        }
        self.links.flush(io.cx.now, io.cx.out);
        self.update_deadline();
        unsent.is_some()
    }

    /// Responds to requests to join a cluster that are complete or have timed out. Returns whether there were any.
    pub(super) fn respond_to_joins(&mut self, io: &mut Io) -> bool {
        self.operators.has_joins() && self.operators.respond_to_joins(io, &self.cluster, &self.links)
    }

    fn on_link_event(&mut self, io: &mut Io, event: LinkEvent) {
        self.has_cluster_work |= !matches!(event, LinkEvent::Message(..));
        let now = io.cx.now;
        let cluster = &mut self.cluster;
        match event {
            LinkEvent::Up { session: node_session, introduction, from, version } => {
                io.broker.on_link_changed(&mut io.cx, node_session, true);
                cluster.link_up(now, node_session, &introduction, from, version)
            }
            LinkEvent::Succeeded { session: node_session, introduction, .. } => {
                cluster.on_address_taken_over(now, node_session, &introduction)
            }
            LinkEvent::Reintroduced { session: node_session, introduction } => {
                cluster.link_reintroduced(now, node_session, &introduction)
            }
            LinkEvent::Down { session: node_session } => {
                io.broker.on_link_changed(&mut io.cx, node_session, false);
                cluster.link_down(now, node_session)
            }
            LinkEvent::Post(node_session, bytes) => cluster.on_message(now, node_session, &bytes),
            LinkEvent::Message(node_session, link_message) => {
                io.broker.on_link_message(&mut io.cx, PeerId::Node(node_session), link_message)
            }
            LinkEvent::Met { dial, introduction, from, .. } => {
                if let Some(dial) = self.dials.remove(&dial) {
                    cluster.met(now, dial, &introduction, from);
                }
            }
            LinkEvent::Unmet { dial, why } => {
                if let Some(dial) = self.dials.remove(&dial) {
                    cluster.unmet(now, dial, &why);
                }
            }
        }
    }

    /// Applies a change and those that directly follow it, and sends the siblings one version of the catalogue.
    fn change_catalogue(&mut self, io: &mut Io, first: Directive) {
        let mut next = Some(first);
        let (mut last, mut count, budget) = (0, 0, self.loading.budget(io));
        while let Some(Directive::Apply { number, command }) = next {
            let outcome = io.broker.change_catalogue(&mut io.cx, number, command);
            self.cluster.outcome(number, outcome);
            count += 1;
            next = if count < budget { self.cluster.next_catalogue_change() } else { None };
            last = number;
        }
        self.loading.spend(io, count);
        io.broker.share_catalogue(&mut io.cx, last);
        self.on_applied(io, last);
    }

    fn continue_restoring(&mut self, io: &mut Io) {
        if let Some(number) = self.loading.continue_restoring(io) {
            self.on_applied(io, number);
        }
    }

    fn update_stored_data(&mut self, io: &Io) {
        let storage = io.broker.catalogue().storage();
        self.cluster.set_has_stored_data(io.broker.storage_overview().may_outlive_channels(storage));
    }

    fn on_applied(&mut self, io: &mut Io, number: u64) {
        self.cluster.set_has_revocations(io.broker.catalogue().revocations().any_active(io.broker.millis() / 1_000));
        self.cluster.set_has_storage(io.broker.has_storage());
        self.update_stored_data(io);
        if !io.broker.hold_acknowledgement(number) {
            self.applied_here = number;
            self.report_applied(io.cx.now);
        }
    }

    fn perform(&mut self, io: &mut Io, directive: Directive) {
        let (now, Io { cx, broker, .. }) = (io.cx.now, &mut *io);
        match directive {
            // Each shard has its own membership table.
            Directive::Apply { number, command: Command::Node(change) } => {
                broker.change_members(cx, &change);
                broker.send_command_to_siblings(cx, || NodeCommand::Apply(number, change.clone()));
                self.on_applied(io, number);
            }
            Directive::Apply { .. } => self.change_catalogue(io, directive),
            Directive::Restore(state) => {
                self.loading.start_restoring(Restoration::new(*state));
                self.continue_restoring(io);
            }
            Directive::Confirmed(number) => broker.confirm_everywhere(cx, number),
            Directive::Settle(outcomes) => {
                for (shard, ticket, outcome) in outcomes {
                    broker.settle(cx, shard, ticket, outcome);
                }
            }
            Directive::Post { .. } if self.is_silent => {}
            Directive::Post { session: node_session, bytes } => {
                if !self.links.post(node_session, &bytes) {
                    self.cluster.on_post_dropped(node_session);
                }
            }
            Directive::Expect(peers) => self.links.expect(now, peers),
            Directive::HangUp(node_session) => self.links.hang_up(now, node_session, cx.out),
            Directive::Meet { dial, address } => _ = self.dials.insert(self.links.meet(address), dial),
            Directive::Resolve(host) => cx.out.emit(Effect::Resolve { host }),
            Directive::Probe => {
                let dial = self.links.next_dial();
                self.probe = Some(Probe::new(dial, now + cx.config.dial_timeout + cx.config.handshake_timeout));
                let address = NodeAddress { host: cx.config.domain.clone(), port: Some(self.public_port) };
                cx.out.emit(Effect::Dial { dial, address, over: Over::Api });
            }
            Directive::Lease(until) => {
                broker.send_command_to_all(cx, || NodeCommand::Lease(until));
                broker.set_round_trip(cx, self.links.longest_round_trip());
                self.stalls.on_renewal(now, cx.config.self_eviction_delay());
                self.report_stall(io);
            }
            // This node's session has ended. The siblings are notified once this shard has handled that.
            Directive::Out => broker.send_command(cx, FIRST_SHARD, NodeCommand::Out(broker.evictions() + 1)),
            Directive::NodeSession(node_session) => {
                broker.send_command_to_all(cx, || NodeCommand::Session(node_session))
            }
            Directive::Introduce(introduction) => {
                broker.set_cluster(cx, introduction.cluster);
                self.links.set_introduction(now, introduction, cx.out)
            }
            Directive::Response { ticket, result: response } => {
                self.operators.on_result(io, &self.cluster, &self.links, ticket, response)
            }
            Directive::Slice => self.cluster.write_slice(broker.catalogue()),
            Directive::Erased(request) => broker.on_catalogue_erased(request),
            Directive::Store(store) => cx.out.emit(Effect::Store(store)),
            Directive::Disk(trouble) => {
                broker.metrics_mut().set_gauge(Gauge::DiskPaused, trouble.is_some().into());
                broker.send_command_to_all(cx, || NodeCommand::Disk(trouble));
            }
            Directive::Fail(why) => fail(io, why),
            Directive::Log(event) => cx.report(event),
            Directive::Undecodable(message) => cx.drop_undecodable(broker.metrics_mut(), message),
            Directive::Left => broker.leave(),
        }
    }

    /// The node is stopping, and hands its channels over.
    pub(super) fn begin_handover(&mut self, now: Time) {
        self.wake_cluster();
        self.cluster.begin_handover(now);
    }

    /// Whether the siblings have drained, and no other node needs this node's histories.
    pub(super) fn is_ready_to_leave(&self) -> bool {
        self.drained >= self.applied.len() && !self.is_leaving && self.cluster.has_handed_over()
    }

    /// Called when this shard has drained. Starts leaving the cluster once the siblings have drained too, and either the other nodes
    /// have this node's histories or the time for that has run out (`is_up`). Returns whether this call started the departure.
    pub(super) fn leave_if_ready(&mut self, io: &mut Io, is_up: bool) -> bool {
        self.wants_batching = false;
        let has_handed_over = self.cluster.has_handed_over();
        let leaves = self.drained >= self.applied.len() && !self.is_leaving && (is_up || has_handed_over);
        if leaves {
            if !has_handed_over {
                io.cx.out.log(Event::HistoryHandoverIncomplete);
            }
            self.is_leaving = true;
            self.wake_cluster();
            self.cluster.drain(io.cx.now);
        }
        leaves
    }

    /// Called when this shard stops. A stalled sibling can keep the process running, and the node would then keep its lease and block
    /// the cluster. So the control plane sends no more messages, unless the other nodes need its vote.
    pub(super) fn stop(&mut self, io: &mut Io) {
        self.is_silent = self.cluster.do_others_form_majority();
        if !self.is_leaving && !self.cluster.has_handed_over() {
            io.cx.out.log(Event::HistoryHandoverIncomplete);
        }
    }
}
