//! `PUT /connections/{client}/token` at the shard of the connection.

use std::collections::BTreeMap;

use super::{ID, client_not_found};
use crate::api::operator::client_number;
use crate::api::problem::Problem;
use crate::auth::grant::Denied;
use crate::auth::identity::TokenError;
use crate::broker::interface::{Key, ShardAddr, Tag};
use crate::peer_message::operator::OperatorMessage;
use crate::protocol::clients::Directory;
use crate::protocol::io::Io;

/// The most refreshes that wait for this node to load a key, or for the backend.
const WAITING_MAX: usize = 1_024;

pub(super) struct Refresh {
    pub(super) requester: ShardAddr,
    pub(super) request: u64,
    pub(super) client: u128,
    pub(super) token: String,
}

impl Refresh {
    fn fail(self, io: &mut Io, problem: Problem) {
        OperatorMessage::Failed(self.request, problem.into()).send(io, self.requester);
    }
}

/// The refreshes that wait for a key that only the requester's node has loaded, or for the rights of their new token.
#[derive(Default)]
pub(super) struct Refreshes {
    waiting: BTreeMap<Key, Refresh>,
}

impl Refreshes {
    pub(super) fn start(&mut self, io: &mut Io, clients: &mut dyn Directory, refresh: Refresh) {
        let identity = match io.broker.authorizer().verify_token(&refresh.token) {
            Err(TokenError::KeysPending) if self.waiting.len() < WAITING_MAX => {
                let tag = self.wait(io, refresh);
                return io.broker.await_keys(&mut io.cx, tag);
            }
            Err(error) => return refresh.fail(io, error.into()),
            Ok(identity) => identity,
        };
        let mut own =
            io.broker.connections_of(identity.user()).into_iter().filter_map(|conn| io.transport.client(conn));
        let Some(client) = own.find(|client| client_number(client.sender.client) == refresh.client) else {
            return refresh.fail(io, client_not_found());
        };
        match io.broker.channels_to_ask(&identity, clients.rights_in_use(io, client)) {
            Err(error) => refresh.fail(io, error.into()),
            Ok(channels) if channels.is_empty() => match clients.refresh(io, client, &identity) {
                true => OperatorMessage::Done(refresh.request).send(io, refresh.requester),
                false => refresh.fail(io, client_not_found()),
            },
            Ok(_) if self.waiting.len() >= WAITING_MAX => refresh.fail(io, Denied::Unanswered.into()),
            Ok(channels) => {
                let tag = self.wait(io, refresh);
                io.broker.ask_backend(&mut io.cx, tag, &identity, channels);
            }
        }
    }

    fn wait(&mut self, io: &mut Io, refresh: Refresh) -> Tag {
        let key = io.broker.next_key(&mut io.cx);
        self.waiting.insert(key, refresh);
        Tag { adapter: ID, key }
    }

    pub(super) fn resume(&mut self, io: &mut Io, clients: &mut dyn Directory, key: Key) {
        if let Some(refresh) = self.waiting.remove(&key) {
            self.start(io, clients, refresh);
        }
    }
}
