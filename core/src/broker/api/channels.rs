//! Opens, defines and deletes channels. To *open* a name is to find its channel, or to create it on first use.
//! To *define* is to create a channel or to change a webhook on an explicit request.

use std::time::Duration;

use crate::auth::grant::Denied;
use crate::base::id::ChannelId;
use crate::broker::bus::interface::Tag;
use crate::broker::bus::outcomes::{CreateError, Unsupported, Warning};
use crate::broker::channels::conversions;
use crate::broker::channels::define::Wanted;
use crate::broker::channels::delete::Deletion;
use crate::broker::channels::open::{self, Opener};
use crate::broker::{Broker, store};
use crate::context::Cx;
use crate::model::catalogue::Command;
use crate::model::channel::Channel;
use crate::model::name::ChannelName;
use crate::model::settings::PartialSettings;
use crate::model::storage::StorageError;

impl Broker {
    /// The longest that opening can take. Only an [`Opener`] that is marked as `patient` waits this long.
    pub(crate) const OPEN_WAIT_MAX: Duration = open::PATIENT_WAIT_MAX;

    /// After `Access::Create`: finds or creates the channel of a name. `Notification::Opened` follows once every node knows it.
    pub(crate) fn open(&mut self, cx: &mut Cx, tag: Tag, name: &ChannelName, opener: Opener) {
        let bus = &mut self.shared.bus(cx);
        self.requests.openings.add(bus, tag, name, opener);
        self.requests.openings.advance(bus, &mut self.requests.control, &self.settings.namespaces);
    }

    /// Why a name has no channel, if that is known without [`Broker::open`].
    pub(crate) fn known_absence(&self, name: &ChannelName) -> Option<Denied> {
        open::known_absence(self.shared.current(), &self.settings.namespaces, name)
    }

    /// Whether a new webhook creates the channel of a name.
    pub(crate) fn is_created_by_webhook(&self, name: &ChannelName) -> bool {
        store::is_created_by_webhook(&self.settings.namespaces, name)
    }

    /// `Notification::Defined` follows.
    pub(crate) fn define(&mut self, cx: &mut Cx, tag: Tag, wanted: Wanted) {
        self.with_defines(cx, |defines, bus, parts| defines.define(bus, parts, tag, wanted));
    }

    /// `Notification::Deleted` follows.
    pub(crate) fn delete(&mut self, cx: &mut Cx, tag: Tag, deletion: Deletion) {
        self.with_deletes(cx, |deletes, bus, parts| deletes.delete(bus, parts, tag, deletion));
    }

    /// Checks a change of a channel's settings, and removes from `given` what its store ignores.
    pub(crate) fn check_update(
        &self,
        channel: &Channel,
        given: &mut PartialSettings,
        inherits: bool,
    ) -> Result<Vec<Warning>, Unsupported> {
        store::check_update(&self.settings.namespaces, channel, given, inherits)
    }

    /// The command that starts the conversion of a channel to a durable one. [`Broker::open`] then waits for its end.
    pub(crate) fn seal_command(
        &mut self,
        cx: &mut Cx,
        id: ChannelId,
        channel: &Channel,
    ) -> Result<Command, CreateError> {
        conversions::seal(&self.shared.bus(cx), id, channel)
    }

    /// Checks that a channel can have scoped tokens.
    pub(crate) fn check_tokens(&self, channel: ChannelId) -> Result<(), Unsupported> {
        store::check_tokens(self.catalogue(), channel)
    }

    /// The cause of a read's timeout, unless the read has waited for another node.
    pub(crate) fn timeout_error(&self, channel: ChannelId) -> Option<StorageError> {
        store::timeout_error(self.catalogue(), channel)
    }

    /// Whether an unconfirmed message may still be stored after this node has left its cluster.
    pub(crate) fn outlives_node(&self, channel: ChannelId) -> bool {
        store::outlives_node(self.catalogue(), channel)
    }
}
