//! Catalogue changes, statistics, operator requests and outgoing HTTP requests.

use std::net::IpAddr;

use crate::auth::account::Account;
use crate::base::id::ChannelId;
use crate::broker::Broker;
use crate::broker::bus::calls::Caller;
use crate::broker::bus::control::Proposer;
use crate::broker::bus::interface::{Key, Tag};
use crate::broker::channels::statistics::Purpose;
use crate::broker::store;
use crate::context::Cx;
use crate::model::catalogue::Command;
use crate::model::operator::Operation;
use crate::peer_message::Activity;
use crate::webhook::{CallId, UrlRequest};

impl Broker {
    /// Proposes a change of the catalogue. `Notification::Changed`, `Notification::NotDefined` or `Notification::EngineUnconfirmed`
    /// follows. `from` is the address that a new channel counts towards.
    pub(crate) fn propose(&mut self, cx: &mut Cx, tag: Tag, command: Command, from: Option<IpAddr>) {
        store::propose(&mut self.shared.bus(cx), &mut self.requests.control, Proposer::Adapter(tag), command, from);
    }

    /// Collects the statistics of channels. `Notification::Described` follows.
    pub(crate) fn describe(&mut self, cx: &mut Cx, tag: Tag, channels: Vec<ChannelId>) {
        self.requests.statistics.query(
            &mut self.shared.bus(cx),
            &mut self.clients.readers,
            Purpose::Describe(tag),
            channels,
        );
    }

    /// Like [`Broker::describe`], for a client. Its reads from Redis are scheduled fairly with those of other accounts.
    pub(crate) fn describe_for(&mut self, cx: &mut Cx, tag: Tag, account: Option<Account>, channel: ChannelId) {
        self.record_query(cx, channel);
        let bus = &mut self.shared.bus(cx);
        self.requests.statistics.query_for(
            bus,
            &mut self.clients.readers,
            account,
            Purpose::Describe(tag),
            vec![channel],
        );
    }

    /// Like [`Broker::describe`], for a channel that was just created and has no subscribers.
    pub(crate) fn describe_new(&mut self, cx: &mut Cx, tag: Tag, channel: ChannelId) {
        let count = Activity { clients: 0, active: cx.now };
        self.requests.statistics.add_history_ends(
            &mut self.shared.bus(cx),
            &mut self.clients.readers,
            None,
            Purpose::Describe(tag),
            vec![channel],
            vec![count],
        );
    }

    /// Passes an operator's request to the control plane. `Notification::Operated` follows.
    pub(crate) fn operate(&mut self, cx: &mut Cx, tag: Tag, operation: Operation) {
        self.requests.control.operate(&mut self.shared.bus(cx), tag, operation);
    }

    /// Collects the node's metrics. `Notification::Metrics` follows. Set `asks_host` if the host responds to `Effect::Measure`.
    pub(crate) fn measure(&mut self, cx: &mut Cx, tag: Tag, asks_host: bool) {
        self.requests.control.measure(&mut self.shared.bus(cx), tag, asks_host);
    }

    /// `Notification::Webhooks` follows.
    pub(crate) fn query_webhooks(&mut self, cx: &mut Cx, tag: Tag, channel: ChannelId) {
        self.webhooks.query(&mut self.shared.bus(cx), tag, channel);
    }

    pub(crate) fn cancel_webhook_query(&mut self, tag: Tag) {
        self.webhooks.cancel_query(tag);
    }

    /// Makes the channel's removal produce a `BrokerEvent::ChannelRemoved` even if it has no clients on this shard.
    pub(crate) fn watch_channel(&mut self, cx: &mut Cx, channel: ChannelId) {
        self.record_query(cx, channel);
        self.shared.bus(cx).begin_request(channel, Key(0));
    }

    /// Whether the limit for outgoing HTTP requests allows another one.
    pub(crate) fn can_call_url(&mut self) -> bool {
        self.webhooks.calls().has_room(false)
    }

    /// `Notification::UrlResponse` follows.
    pub(crate) fn call_url(&mut self, cx: &mut Cx, tag: Tag, request: UrlRequest) -> CallId {
        self.webhooks.calls().start(cx.out, Caller::Adapter(tag), request)
    }

    /// Like [`Broker::call_url`], for a URL from the node's settings, which may have a private address.
    pub(crate) fn call_configured_url(&mut self, cx: &mut Cx, tag: Tag, request: UrlRequest) {
        self.webhooks.calls().start(cx.out, Caller::Configured(tag), request);
    }

    pub(crate) fn cancel_call(&mut self, cx: &mut Cx, call: CallId) {
        self.webhooks.calls().cancel(cx.out, call);
    }
}
