//! Requests between *relays*: stateless servers that share channels through one Redis store, the *engine*.

use crate::auth::account::Account;
use crate::base::id::NodeSession;
use crate::broker::Broker;
use crate::broker::bus::interface::Tag;
use crate::context::Cx;
use crate::model::leases::Leases;
use crate::peer_message::relay::{RelayRequest, RelayResponse, RequestId};
use crate::redis::Content;

impl Broker {
    pub(crate) fn leases(&self) -> &Leases {
        &self.shared.common.leases
    }

    /// Sends a request about one of another relay's clients. `account` is `None` for the operator. `Notification::Relayed` follows.
    pub(crate) fn ask_relay(
        &mut self,
        cx: &mut Cx,
        tag: Tag,
        account: Option<Account>,
        to: NodeSession,
        request: RelayRequest,
    ) {
        self.requests.relays.ask_for(&mut self.shared.bus(cx), tag, account, to, request);
    }

    pub(crate) fn respond_to_relay(&mut self, cx: &mut Cx, id: RequestId, response: RelayResponse) {
        self.shared.bus(cx).send_to_engine(Content::Respond(id, response));
    }
}
