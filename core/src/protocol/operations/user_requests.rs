//! Replaces a connection's JWT (`PUT /connections/{client}/token`) or sets its presence state (`…/state`), on the connection's shard.
//!
//! Both requests carry a JWT of the connection's user. The *backend* is the application's authorization endpoint.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ID, client_not_found};
use crate::api::operator::client_number;
use crate::api::problem::Problem;
use crate::auth::grant::Denied;
use crate::auth::identity::{Identity, TokenError};
use crate::base::boxed_map::BoxedMap;
use crate::broker::bus::interface::{Key, ShardAddr, Tag};
use crate::model::name::{ChannelName, ChannelRef};
use crate::model::presence_state::{StateError, StateValue};
use crate::peer_message::operator::OperatorMessage;
use crate::protocol::clients::Directory;
use crate::protocol::io::Io;
use crate::transport::ClientInfo;

/// The most requests that wait for this node to load a key, or for the backend.
const WAITING_MAX: usize = 1_024;

pub(super) enum Change {
    /// The connection continues with the request's JWT.
    Token,
    State {
        channel: String,
        value: StateValue,
    },
}

pub(super) struct UserRequest {
    pub(super) requester: ShardAddr,
    pub(super) request: u64,
    pub(super) client: u128,
    pub(super) token: String,
    pub(super) change: Change,
}

impl UserRequest {
    fn fail(self, io: &mut Io, problem: Problem) {
        OperatorMessage::Failed(self.request, problem.into()).send(io, self.requester);
    }
}

/// What has become of a change that did not fail.
enum Outcome {
    Done,
    /// The backend must respond for these channels first.
    Ask(BTreeSet<ChannelName>),
}

impl Change {
    fn apply(
        &self,
        io: &mut Io,
        clients: &mut dyn Directory,
        client: ClientInfo,
        identity: &Arc<Identity>,
    ) -> Result<Outcome, Problem> {
        let Change::State { channel, value } = self else {
            return match io.broker.channels_to_ask(identity, clients.rights_in_use(io, client))? {
                channels if !channels.is_empty() => Ok(Outcome::Ask(channels)),
                _ => clients.refresh(io, client, identity).then_some(Outcome::Done).ok_or_else(client_not_found),
            };
        };
        let (channel, catalogue) = (ChannelRef::parse(channel, io.cx.config.id_length)?, io.broker.catalogue());
        let (id, name) = match &channel {
            ChannelRef::Id(id) => (Some(*id), catalogue.name_of(*id).cloned()),
            ChannelRef::Name(name) => (catalogue.find(name.as_str()), Some(name.clone())),
        };
        let subscription = id.and_then(|id| clients.subscription_to(client, id));
        match io.broker.set_presence_state(&mut io.cx, identity, &channel, subscription, value.clone(), None) {
            Ok(()) => Ok(Outcome::Done),
            Err(StateError::Denied(Denied::Unanswered)) => Ok(Outcome::Ask(name.into_iter().collect())),
            Err(error) => Err(error.into()),
        }
    }
}

/// The requests that wait for a JWT key that only the requester's node has loaded so far, or for the backend.
#[derive(Default)]
pub(super) struct UserRequests {
    waiting: BoxedMap<Key, UserRequest>,
}

impl UserRequests {
    pub(super) fn start(&mut self, io: &mut Io, clients: &mut dyn Directory, request: UserRequest) {
        let identity = match io.broker.authorizer().verify_token(&request.token) {
            Err(TokenError::KeysPending) if self.waiting.len() < WAITING_MAX => {
                let tag = self.wait(io, request);
                return io.broker.await_keys(&mut io.cx, tag);
            }
            Err(error) => return request.fail(io, error.into()),
            Ok(identity) => identity,
        };
        let mut own =
            io.broker.connections_of(identity.user()).into_iter().filter_map(|conn| io.transport.client(conn));
        let Some(client) = own.find(|client| client_number(client.sender.client) == request.client) else {
            return request.fail(io, client_not_found());
        };
        match request.change.apply(io, clients, client, &identity) {
            Err(problem) => request.fail(io, problem),
            Ok(Outcome::Done) => OperatorMessage::Done(request.request).send(io, request.requester),
            Ok(Outcome::Ask(_)) if self.waiting.len() >= WAITING_MAX => request.fail(io, Denied::Unanswered.into()),
            Ok(Outcome::Ask(channels)) => {
                let tag = self.wait(io, request);
                io.broker.ask_backend(&mut io.cx, tag, &identity, channels);
            }
        }
    }

    fn wait(&mut self, io: &mut Io, request: UserRequest) -> Tag {
        let key = io.broker.next_key(&mut io.cx);
        self.waiting.insert(key, request);
        Tag { adapter: ID, key }
    }

    pub(super) fn resume(&mut self, io: &mut Io, clients: &mut dyn Directory, key: Key) {
        if let Some(request) = self.waiting.remove(&key) {
            self.start(io, clients, request);
        }
    }
}
