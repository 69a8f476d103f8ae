//! Wildcard subscriptions, with which a connected client receives from all channels whose names match a pattern.
//! A subscription can start with a *snapshot*: the latest message of each matching channel.

use crate::auth::grant::Denied;
use crate::auth::tokens::Permissions;
use crate::base::id::{ConnId, FIRST_SHARD};
use crate::base::name::ChannelName;
use crate::broker::Broker;
use crate::broker::bus::interface::{AdapterId, Key, WildcardRefusal};
use crate::context::Cx;
use crate::peer_message::NodeCommand;
use crate::telemetry::event::Event;
use crate::users::{Principal, authorization};

impl Broker {
    /// Checks that one right covers a wildcard. Returns the backend's response, if that was needed.
    pub(crate) fn authorize_wildcard(
        &self,
        principal: &Principal,
        pattern: &ChannelName,
    ) -> Result<Option<Permissions>, Denied> {
        let current = self.shared.current();
        authorization::authorize_wildcard(&self.settings.namespaces, current, principal, pattern, |identity, name| {
            self.clients.rights.cache().get(current.now, identity, name)
        })
    }

    /// Whether a rule allows the wildcard, but each name with more segments needs [`Broker::rules_cover`].
    pub(crate) fn covers_partly(&self, principal: &Principal, pattern: &ChannelName) -> bool {
        principal
            .identity()
            .is_some_and(|identity| authorization::covers_partly(&self.settings.namespaces, identity, pattern))
    }

    /// Whether a client may receive from a channel without the backend's consent.
    pub(crate) fn rules_cover(&self, principal: &Principal, name: &ChannelName) -> bool {
        let identity = principal.identity().map(|identity| &**identity);
        principal.has_api_token() || authorization::permissions(&self.settings.namespaces, identity, name).receive
    }

    /// Tells the operator that a wildcard has not received a message because the name is too deep for its subscriber's rule.
    #[cold]
    pub(crate) fn report_withheld(&mut self, cx: &mut Cx, principal: &Principal, name: &ChannelName) {
        let namespaces = &self.settings.namespaces;
        if let Some(rule) =
            principal.identity().and_then(|identity| authorization::short_pattern(namespaces, identity, name))
        {
            self.on_withheld(cx, rule, name.clone());
        }
    }

    /// Each shard reports a rule's pattern once to shard 0, which logs it once.
    pub(in crate::broker) fn on_withheld(&mut self, cx: &mut Cx, rule: String, name: ChannelName) {
        if self.settings.withholding_rules.contains(&rule) {
            return;
        }
        self.settings.withholding_rules.push(rule.clone());
        if self.addr().1 == FIRST_SHARD {
            let remedy = format!("If the claim before the last * never contains a colon, add the pattern {rule}:*");
            cx.report(Event::WildcardWithheld { channel: name.to_string(), rule, remedy });
        } else {
            self.send_command(cx, FIRST_SHARD, NodeCommand::Withheld(Box::new((rule, name))));
        }
    }

    /// Call [`Broker::authorize_wildcard`] first. `snapshot` is the most channels in the snapshot, or `None` for no snapshot.
    /// `WildcardEvent::Open` follows.
    pub(crate) fn subscribe_wildcard(
        &mut self,
        cx: &mut Cx,
        adapter: AdapterId,
        pattern: &ChannelName,
        snapshot: Option<u64>,
    ) -> Result<Key, WildcardRefusal> {
        self.clients.wildcards.subscribe(&mut self.shared.bus(cx), &mut self.store, adapter, pattern, snapshot)
    }

    pub(crate) fn unsubscribe_wildcard(&mut self, cx: &mut Cx, key: Key) {
        self.clients.wildcards.unsubscribe(&mut self.shared.bus(cx), &mut self.store, key);
    }

    /// After `Notification::MatchedWaits`: records which connection has published the messages at this position of the backlog.
    pub(crate) fn set_matched_publisher(&mut self, position: u64, conn: ConnId) {
        self.clients.wildcards.set_publisher(position, conn);
    }

    /// The subscriber's connection has room for the next step of its snapshot.
    pub(crate) fn continue_snapshot(&mut self, cx: &mut Cx, key: Key) {
        self.clients.wildcards.continue_snapshot(&mut self.shared.bus(cx), key);
    }

    /// The adapter has dropped messages. Call [`Broker::continue_snapshot`] afterwards.
    pub(crate) fn restart_snapshot(&mut self, cx: &mut Cx, key: Key) {
        self.clients.wildcards.restart_snapshot(&mut self.shared.bus(cx), key);
    }
}
