//! Handles the commands between the shards of a node.

use crate::base::id::ShardId;
use crate::broker::Broker;
use crate::broker::access::quotas;
use crate::broker::bus::control::Proposal;
use crate::broker::bus::entrance::Arrival;
use crate::broker::bus::interface::{BrokerEvent, ControlRequest, Key};
use crate::broker::clients::subscriptions::{CountRequest, Subscriptions};
use crate::broker::cluster::barrier::Position;
use crate::broker::directory::{interest, wake_ups};
use crate::context::Cx;
use crate::peer_message::{CrowdWork, NodeCommand, Ticket};
use crate::telemetry::metrics::Metrics;

impl Broker {
    /// A shard or the host has reported metrics.
    pub(crate) fn on_measured(&mut self, cx: &mut Cx, ticket: Ticket, metrics: &Metrics) {
        self.requests.control.on_measured(&mut self.shared.bus(cx), ticket, metrics);
    }

    /// On shard 0: applies a limited number of *releases*, the batched commands that stop counting departed clients towards the limits.
    pub(super) fn apply_releases(&mut self, cx: &mut Cx) {
        while let Some((from, commands)) = self.clients.releases.next_in_step(&mut self.shared.bus(cx)) {
            commands.into_iter().for_each(|command| self.on_command(cx, from, command));
        }
    }

    /// Applies queued releases until a new client fits. A departed client can then cause a refusal only if its shard has not sent its
    /// release yet.
    #[cold]
    fn make_room_for(&mut self, cx: &mut Cx, command: &NodeCommand) {
        loop {
            let fits = match command {
                NodeCommand::Count { from, .. } => self.clients.subscriptions.has_room_for(*from),
                NodeCommand::UserJoined(user, _) => {
                    self.shared.common.quotas.has_room_for(user, cx.config.clients_per_user_max)
                }
                _ => true,
            };
            let Some((from, commands)) = (!fits).then(|| self.clients.releases.pop()).flatten() else { return };
            commands.into_iter().for_each(|command| self.on_command(cx, from, command));
        }
    }

    pub(super) fn on_command(&mut self, cx: &mut Cx, from: ShardId, node_command: NodeCommand) {
        if !self.clients.releases.is_empty() {
            self.make_room_for(cx, &node_command);
        }
        let bus = &mut self.shared.bus(cx);
        match node_command {
            NodeCommand::Propose(proposals) => {
                for (ticket, command, address) in proposals {
                    self.submit(cx, Proposal { from, ticket, command, address });
                }
            }
            NodeCommand::Apply(number, change) => {
                self.change_members(cx, &change);
                self.acknowledge(cx, number);
            }
            NodeCommand::Catalogue(number, update) => {
                self.on_update(cx, &update);
                self.acknowledge(cx, number);
            }
            NodeCommand::Confirmed(number) => self.confirm(cx, number),
            NodeCommand::Members(number, members) => {
                self.set_members(cx, *members, false);
                self.acknowledge(cx, number);
            }
            NodeCommand::Applied(number) => bus.request_control(ControlRequest::Applied(from, number)),
            NodeCommand::Settled(outcomes) => self.on_settled(cx, outcomes),
            NodeCommand::Expire(channels) => self.on_expire(cx, from, channels),
            NodeCommand::ExpiriesEnded(channels) => self.requests.expiries.on_ended(bus, channels),
            NodeCommand::Count { client, channel, from, pull, is_subscriber, epoch } => {
                self.clients
                    .subscriptions
                    .count(bus, CountRequest { client, channel, from, pull, is_subscriber, epoch });
            }
            NodeCommand::UserJoined(user, conn) => quotas::on_user_joined(bus, from, user, conn),
            NodeCommand::UserLeft(user, conn) => bus.common.quotas.leave(&user, (from, conn)),
            NodeCommand::UserRefused(user, conn) => quotas::on_user_refused(bus, &user, conn),
            NodeCommand::MakeRoom(room_for) => bus.emit(BrokerEvent::MakeRoom(room_for)),
            NodeCommand::RateUsed(used) => quotas::on_rate_used(bus, &used),
            NodeCommand::Rights(message) => {
                if let Some(scope) = self.clients.rights.on_message(
                    bus,
                    (&self.settings.namespaces, &self.clients.users),
                    from,
                    *message,
                ) {
                    self.clients.subscriptions.reject_rechecked(bus, &scope);
                }
            }
            NodeCommand::Wildcards(node_command) => self.clients.wildcards.on_command(bus, from, node_command),
            NodeCommand::Withheld(report) => {
                let (rule, name) = *report;
                self.on_withheld(cx, rule, name);
            }
            NodeCommand::Keys(command) => {
                let sent = self.requests.publishes.on_key_command(bus, from, command);
                self.send_receipts(cx, sent);
            }
            NodeCommand::Multicast(parts) => self.on_multicast(cx, from, *parts),
            NodeCommand::MulticastResults(key, results) => self.requests.multicasts.on_results(bus, Key(key), results),
            NodeCommand::Uncount(address) => self.clients.subscriptions.uncount(address),
            NodeCommand::Releases(commands) => {
                self.clients.releases.push(from, commands);
                self.apply_releases(cx);
            }
            NodeCommand::BatchSent(kind) => bus.send_to_shard(from, NodeCommand::BatchHandled(kind)),
            NodeCommand::BatchHandled(CrowdWork::Arrivals) => {
                bus.common.entrance.on_batch_handled();
                while let Some(arrival) = bus.common.entrance.pop() {
                    match arrival {
                        Arrival::Subscription(key) => {
                            self.clients.subscriptions.on_turn(bus, &mut self.clients.readers, key)
                        }
                        Arrival::Ephemeral(channel, key) => self.session.ephemeral.enter(bus, channel, key),
                    }
                }
            }
            NodeCommand::BatchHandled(CrowdWork::Departures) => {
                bus.common.departure_window.on_handled();
                Subscriptions::continue_withdrawing(bus, &mut self.clients.readers);
            }
            NodeCommand::RemoteInterest(channel, is_interested) => {
                interest::on_remote_interest(bus, channel, is_interested)
            }
            NodeCommand::RemoteInterestAcknowledged(channel) => interest::on_remote_interest_acknowledged(bus, channel),
            NodeCommand::Lease(until) => {
                if !bus.is_first_shard() {
                    bus.send_to_shard(from, NodeCommand::LeaseAcknowledged);
                }
                self.on_lease(cx, until);
            }
            NodeCommand::Distance(distance) => bus.common.distance = distance,
            NodeCommand::LeaseAcknowledged => bus.request_control(ControlRequest::SiblingResponded(from)),
            NodeCommand::Out(evictions) => self.on_evicted(cx, from, evictions),
            NodeCommand::Session(node_session) => bus.router.membership.start_session(node_session),
            NodeCommand::Disk(trouble) => self.status.set_disk_trouble(trouble),
            NodeCommand::Serves => _ = self.status.set_serving(from),
            NodeCommand::AtLastBatch => bus.request_control(ControlRequest::SiblingAtLastBatch),
            NodeCommand::Drained => bus.request_control(ControlRequest::SiblingDrained),
            NodeCommand::Fail => bus.request_control(ControlRequest::Fail),
            NodeCommand::Operate(ticket, operation) => {
                bus.request_control(ControlRequest::Operate { from, ticket, operation })
            }
            NodeCommand::Operated(ticket, result) => self.requests.control.on_operated(bus, ticket, result),
            NodeCommand::RemoteStepStopped(step, node, epoch) => {
                self.session.epochs.on_others_held(step, Position { node, epoch });
                self.seal_if_ready(cx);
            }
            NodeCommand::Sealed(epoch, ledger) => {
                self.session.epochs.on_sealed(bus, from, epoch, *ledger);
                self.schedule_steps(cx);
            }
            NodeCommand::Opened(epoch, ledger) => self.open_epoch(cx, epoch, *ledger),
            NodeCommand::RoutesKnown => self.on_routes_known(cx),
            NodeCommand::FirstBatch(channel) => wake_ups::wake_cluster(bus, channel),
            NodeCommand::WakeGroup(channel) => self.clients.readers.wake_group(bus, channel),
            NodeCommand::StoreRequests => self.store.run_requests(bus),
            NodeCommand::DefinitionsApplied => bus.common.lacks_definitions = false,
            NodeCommand::DeliverToAdapter(serial, frames) => bus.deliver(Key(serial), frames),
            NodeCommand::Measure(ticket) => bus.request_control(ControlRequest::Measure { from, ticket }),
            NodeCommand::Measured(ticket, metrics) => self.requests.control.on_measured(bus, ticket, &metrics),
        }
    }
}
