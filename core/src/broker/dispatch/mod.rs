//! Passes each message from another shard or node to the part of the broker that handles it. Every match here is exhaustive.
//! A handled message earns its sender *credit*: its *weight* in bytes is returned to the sender's flow control window.

mod addressed;
mod channels;
mod deferred;
mod definitions;
mod directory;
mod link_message;
mod multicast;
mod node_command;
mod proposals;
mod relays;
mod results;
mod rows;
mod store_events;
mod timers;

use std::collections::VecDeque;

use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};
use crate::broker::Broker;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{BrokerEvent, ShardAddr};
use crate::broker::channels::unused::{Parts, UnusedChannels};
use crate::broker::clients::bridge;
use crate::broker::parts::{Clients, Requests, SessionParts, Settings};
use crate::context::Cx;
use crate::peer_message::field::Tagged;
use crate::peer_message::{AssignedBatch, LinkMessage, Message, NodeCommand, PeerId};

/// What became of a peer message.
enum Handled {
    Done,
    /// The message was passed on to a peer whose window is now full, so its sender gets the credit later.
    Full(PeerId),
    /// The message waits until channel owners may act in its epoch, and so does its credit.
    Postponed,
}

impl From<Option<PeerId>> for Handled {
    fn from(full: Option<PeerId>) -> Self {
        full.map_or(Handled::Done, Handled::Full)
    }
}

impl Broker {
    /// Whether no event, deferred step or message to this shard is pending.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.shared.common.is_idle() && self.shared.router.inbox.is_empty()
    }

    /// Whether an event or a deferred step is pending.
    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        !self.shared.common.is_idle()
    }

    /// The shard takes all events before it calls anything else in this module.
    pub(crate) fn next_event(&mut self) -> Option<BrokerEvent> {
        self.shared.common.next_event()
    }

    /// Handles one message that this shard has sent to itself. Returns false if there is none.
    pub(crate) fn run_inbox(&mut self, cx: &mut Cx) -> bool {
        let Some(message) = self.shared.router.inbox.pop_front() else { return false };
        self.on_message(cx, self.shared.router.membership.shard(), message);
        true
    }

    #[inline]
    pub(crate) fn has_outgoing_link_messages(&self) -> bool {
        !self.shared.router.to_nodes.is_empty()
    }

    /// On shard 0: the messages for other nodes.
    #[inline]
    pub(crate) fn link_messages(&mut self) -> &mut VecDeque<(NodeSession, LinkMessage)> {
        &mut self.shared.router.to_nodes
    }

    pub(crate) fn send_command(&mut self, cx: &mut Cx, shard: ShardId, command: NodeCommand) {
        self.shared.bus(cx).send_to_shard(shard, command);
    }

    pub(crate) fn send_command_to_siblings(&mut self, cx: &mut Cx, command: impl FnMut() -> NodeCommand) {
        self.shared.bus(cx).send_to_siblings(command);
    }

    pub(crate) fn send_command_to_all(&mut self, cx: &mut Cx, command: impl FnMut() -> NodeCommand) {
        self.shared.bus(cx).send_to_all_shards(command);
    }

    /// Handles a message from a shard of this node.
    #[inline]
    pub(crate) fn on_message(&mut self, cx: &mut Cx, from: ShardId, message: Message) {
        let peer = PeerId::Shard(from);
        match message {
            Message::Link(link_message) => self.on_link_message(cx, peer, link_message),
            Message::Unicast { to, from, body } => {
                let weight = self.weight_from(peer, || body.weight());
                let handled = if self.status.is_behind(peer) {
                    Handled::Done
                } else {
                    self.route_unicast(cx, peer, to, from, body)
                };
                self.give_credit(cx, peer, weight, handled);
            }
            Message::Broadcast { channel, from, body } => {
                let weight = self.weight_from(peer, || body.weight());
                let handled = if self.status.is_behind(peer) {
                    Handled::Done
                } else {
                    self.on_broadcast(cx, channel, from, body)
                };
                self.give_credit(cx, peer, weight, handled);
            }

            Message::Command(command) if command.ends_with_session() && self.status.is_behind(peer) => {}
            Message::Command(command) => self.on_command(cx, from, command),
            Message::Directory(message) => self.on_directory_message(cx, from, message),
            Message::Bridge(message) => {
                bridge::on_message(&mut self.shared.bus(cx), &mut self.session.imports, message)
            }
            Message::Engine(message) => self.on_engine_message(cx, *message),
            Message::Storage(message) => {
                self.on_storage_message(cx, self.shared.router.membership.node_session(), message)
            }
        }
    }

    pub(in crate::broker) fn with_unused(
        &mut self,
        cx: &mut Cx,
        run: impl FnOnce(&mut UnusedChannels, &mut Bus, &mut Parts),
    ) {
        let Broker { shared, store, requests, session, clients, settings, .. } = self;
        let Requests { unused, control, statistics, .. } = requests;
        let SessionParts { fencing, .. } = session;
        let Clients { readers, .. } = clients;
        let Settings { namespaces, .. } = settings;
        run(unused, &mut shared.bus(cx), &mut Parts { control, fencing, statistics, store, readers, namespaces });
    }

    /// Returns a message's weight, unless this shard has sent it to itself.
    fn weight_from(&self, peer: PeerId, weight: impl FnOnce() -> usize) -> Option<usize> {
        (peer != PeerId::Shard(self.shared.router.membership.shard())).then(weight)
    }

    #[inline(always)]
    fn give_credit(&mut self, cx: &mut Cx, peer: PeerId, weight: Option<usize>, handled: Handled) {
        match (handled, weight) {
            (Handled::Postponed, _) | (_, None) => {}
            (Handled::Full(next), Some(bytes)) => self.shared.router.windows.withhold_credit(next, peer, bytes),
            (Handled::Done, Some(bytes)) => {
                if let Some(credit) = self.shared.router.windows.record_processed(peer, bytes) {
                    self.shared.bus(cx).give_credit([credit]);
                }
            }
        }
    }
}

fn deliver(bus: &mut Bus, channel: ChannelId, from: ClientId, to: ShardAddr, assigned: AssignedBatch) {
    bus.router.deliver((channel, from), assigned.epoch, (to, assigned.messages), &assigned.frames, bus.out);
    bus.report_refusals();
}
