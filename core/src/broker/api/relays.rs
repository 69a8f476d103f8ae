//! Requests to the other relays of an engine.

use crate::broker::Broker;
use crate::broker::bus::control::Proposer;
use crate::broker::bus::interface::Tag;
use crate::broker::bus::relays::Asker;
use crate::context::Cx;
use crate::model::definition::Edit;
use crate::model::leases::Leases;
use crate::model::name::ChannelName;
use crate::peer_message::relay::{Recipients, RelayRequest, RelayResponse, RequestId};
use crate::redis::Content;

impl Broker {
    /// Deletes the webhooks of a shared channel on all relays. `Notification::Changed` or `Notification::NotDefined` follows.
    pub(crate) fn delete_shared_webhooks(&mut self, cx: &mut Cx, tag: Tag, name: ChannelName) {
        self.control.edit(&mut self.shared.bus(cx), Proposer::Adapter(tag), name, Edit::DeleteHooks);
    }

    pub(crate) fn leases(&self) -> &Leases {
        &self.shared.common.leases
    }

    /// The node must have an engine. The result is a `Notification::Relayed`.
    pub(crate) fn ask_relays(&mut self, cx: &mut Cx, tag: Tag, to: Recipients, request: RelayRequest) {
        self.relays.ask(&mut self.shared.bus(cx), Asker::Adapter(tag), to, request);
    }

    pub(crate) fn respond_to_relay(&mut self, cx: &mut Cx, id: RequestId, response: RelayResponse) {
        self.shared.bus(cx).send_to_engine(Content::Respond(id, response));
    }

    /// Erases the history of a shared channel. The result is a `Notification::Relayed` with the engine's response.
    pub(crate) fn erase_history(&mut self, cx: &mut Cx, tag: Tag, name: ChannelName) {
        self.relays.erase(&mut self.shared.bus(cx), Asker::Adapter(tag), name);
    }
}
