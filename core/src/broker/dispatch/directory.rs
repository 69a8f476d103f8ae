//! Handles the messages to and from a channel's *directory*: the one shard of each node that knows where the channel has subscribers.

use crate::base::id::{ChannelId, ShardId};
use crate::broker::Broker;
use crate::broker::bus::interface::{AdapterId, Key, Notification, Tag};
use crate::broker::directory::{self, counts, indirect, usage};
use crate::context::Cx;
use crate::peer_message::PeerId;
use crate::peer_message::directory::DirectoryMessage;

impl Broker {
    pub(super) fn on_directory_message(&mut self, cx: &mut Cx, from: ShardId, message: DirectoryMessage) {
        let is_stale = message.ends_with_session() && self.status.is_behind(PeerId::Shard(from));
        let bus = &mut self.shared.bus(cx);
        match message {
            DirectoryMessage::Publish(message) => {
                let (channel, weight) = (message.channel, message.weight());
                let full = if is_stale { None } else { indirect::forward(bus, from, message) };
                indirect::credit(bus, from, weight, full);
                usage::on_use(bus, channel, bus.now);
            }
            _ if is_stale => {}
            DirectoryMessage::Credit(bytes) => bus.take_credit(bus.router.windows.indirect_peer(from), bytes),

            DirectoryMessage::Registered(channel, route) => {
                directory::on_registered(bus, channel, route);
                self.on_interest_acknowledged(cx, channel);
            }
            DirectoryMessage::Changed(channel, change) => directory::on_changed(bus, channel, change),
            DirectoryMessage::ChangeApplied(channel) => directory::on_change_applied(bus, channel),
            DirectoryMessage::Lookup(channel, adapter, key) => directory::on_lookup(bus, from, channel, adapter, key),
            DirectoryMessage::Found(channel, adapter, key, route) => {
                let tag = Tag { adapter: AdapterId(adapter), key: Key(key) };
                if !self.session.presence.on_route_found(bus, tag, channel, &route) {
                    bus.notify(tag, Notification::Located(!route.is_empty() || bus.subscriber_count(channel) > 0));
                }
            }
            DirectoryMessage::Sync => bus.send_to_shard(from, DirectoryMessage::Synced),
            DirectoryMessage::Synced => self.session.epochs.introductions().on_synced(bus),

            DirectoryMessage::Subscribers(channel, count) => counts::on_shard_count(bus, from, channel, count),
            DirectoryMessage::RemoteSubscribers(channel, count) => counts::on_remote_count(bus, channel, count),
            DirectoryMessage::Used(channel, at, receipt) => {
                usage::on_use(bus, channel, at);
                if let Some(key) = receipt {
                    bus.send_to_shard(from, DirectoryMessage::Counted(key, counts::total(bus, channel)));
                }
                if bus.has_many_entries() {
                    bus.remove_if_idle(channel);
                }
            }
            DirectoryMessage::Counted(key, clients) => {
                let sent = self.requests.publishes.on_counted(Key(key), clients);
                self.send_receipts(cx, sent);
            }
            DirectoryMessage::ReportAgain(channels) => counts::report_again(bus, &channels),
            DirectoryMessage::Usage(list) => counts::on_directory_report(bus, list),
        }
    }

    /// A shard of this node has acknowledged that this shard has subscribers on the channel, so pending subscriptions may continue.
    pub(super) fn on_interest_acknowledged(&mut self, cx: &mut Cx, channel: ChannelId) {
        let bus = &mut self.shared.bus(cx);
        for key in bus.router.table.on_interest_acknowledged(channel).into_iter().map(Key) {
            if !self.session.ephemeral.on_interest_known(bus, channel, key) {
                self.clients.subscriptions.request_admission(bus, key);
            }
        }
    }
}
