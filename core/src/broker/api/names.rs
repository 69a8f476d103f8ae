//! Authorizes channel names, and creates their channels on first use.

use std::net::IpAddr;

use crate::auth::account::Account;
use crate::broker::creations::Waiter;
use crate::broker::interface::Tag;
use crate::broker::{Broker, creations};
use crate::context::Cx;
use crate::model::name::ChannelName;

impl Broker {
    /// After [`Access::Create`]: creates the channel if it is absent. [`Notification::Created`] follows once every node knows it.
    /// `from` is the address that the creation counts towards, and `account` the user, if limits per user apply.
    pub(crate) fn create_on_use(
        &mut self,
        cx: &mut Cx,
        tag: Tag,
        name: &ChannelName,
        from: IpAddr,
        account: Option<Account>,
    ) {
        let bus = &mut self.shared.bus(cx);
        self.creations.add(bus, name, Waiter { tag, from, account });
        self.creations.advance(bus, &mut self.control, &self.namespaces);
    }

    /// After [`Access::Create`]: whether a publish succeeds without creating the channel, because nobody in this cluster could
    /// receive it. Then call [`Broker::publish_absent`].
    pub(crate) fn is_publish_dropped(&self, name: &ChannelName) -> bool {
        // A message rate is counted where a channel is published to, which includes the way to the bridge.
        let has_rate = || self.namespaces.get(name.namespace()).is_some_and(|it| it.limits.message_rate.is_some());
        creations::is_publish_dropped(self.catalogue(), &self.namespaces, name)
            && self.supports_apps()
            && !(self.is_exported(name) && has_rate())
    }
}
