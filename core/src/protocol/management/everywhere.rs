//! `DELETE /channels/{name}?everywhere=true` of a shared channel: erases its history, and then deletes it on every relay.
//!
//! In this order, a client that reconnects after its 4404 cannot read the old messages.

use ::http::StatusCode;

use super::{Management, Pending};
use crate::api::problem::Problem;
use crate::api::{self, Answer, RETRY_AFTER};
use crate::auth::grant::Denied;
use crate::model::name::{ChannelName, ChannelRef};
use crate::model::storage::StorageError;
use crate::peer_message::relay::{Recipients, RelayRequest, RelayResponse, Responses};
use crate::protocol::io::Io;
use crate::protocol::request::{HttpRequest, require_api_token};
use crate::transport::http1::StreamId;

const ONLY_HERE: &str = "The channel is shared, so its history and its subscribers on other relays remain. Add \
                         ?everywhere=true to delete those too.";

#[derive(Debug)]
pub(super) enum Deletion {
    Erasing(ChannelName),
    Closing { had_history: bool },
}

/// The name of a shared channel, which this relay need not have used. A feed is deleted through its definition.
fn shared_name(io: &Io, channel: &ChannelRef) -> Option<ChannelName> {
    let catalogue = io.broker.catalogue();
    let (id, name) = match channel {
        ChannelRef::Id(id) => (Some(*id), catalogue.name_of(*id)?),
        ChannelRef::Name(name) => (catalogue.find(name.as_str()), name),
    };
    let is_shared = match id.and_then(|id| catalogue.channel(id)) {
        Some(channel) => channel.shared && channel.feed.is_none(),
        None => io.broker.namespaces().get(name.namespace()).is_some_and(|namespace| namespace.settings.shared),
    };
    (is_shared && io.cx.config.engine.is_some()).then(|| name.clone())
}

fn unconfirmed() -> Problem {
    Problem::new(StatusCode::GATEWAY_TIMEOUT, "Not all relays have confirmed the deletion. It is safe to repeat.")
}

impl Management {
    /// Returns false if the deletion concerns only this node's catalogue.
    pub(in crate::protocol) fn delete_everywhere(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        channel: &ChannelRef,
    ) -> Result<bool, Problem> {
        let is_everywhere = api::filters::deletes_everywhere(request.query())?;
        let Some(name) = shared_name(io, channel) else { return Ok(false) };
        if is_everywhere {
            require_api_token(io.cx.config, request)?;
            let catalogue = io.broker.catalogue();
            // The relays would create a channel with webhooks again.
            if catalogue.find(name.as_str()).is_some_and(|id| catalogue.hooks().of(id).next().is_some()) {
                let tag = self.wait(request.stream, Pending::DeleteHooks(name.clone()));
                io.broker.delete_shared_webhooks(&mut io.cx, tag, name);
            } else {
                self.erase(io, request.stream, name);
            }
        } else {
            io.transport.response_options().add_warning(request.conn(), ONLY_HERE.to_owned());
        }
        Ok(is_everywhere)
    }

    pub(super) fn erase(&mut self, io: &mut Io, stream: StreamId, name: ChannelName) {
        let tag = self.wait(stream, Pending::DeleteEverywhere(Deletion::Erasing(name.clone())));
        io.broker.erase_history(&mut io.cx, tag, name);
    }

    pub(super) fn continue_deletion(&mut self, io: &mut Io, stream: StreamId, step: Deletion, responses: Responses) {
        let Some(responses) = responses else { return io.respond(stream, Err(unconfirmed())) };
        let is_refused = responses.iter().any(|response| matches!(response, RelayResponse::Refused));
        let is_found = responses.iter().any(|response| matches!(response, RelayResponse::Done));
        let response = match step {
            Deletion::Erasing(_) if is_refused => Err(Problem::storage(StorageError::EngineUnavailable)),
            Deletion::Erasing(name) => {
                let tag = self.wait(stream, Pending::DeleteEverywhere(Deletion::Closing { had_history: is_found }));
                let request = RelayRequest::Delete { channel: name.as_str().to_owned() };
                return io.broker.ask_relays(&mut io.cx, tag, Recipients::AllExcept(Vec::new()), request);
            }
            Deletion::Closing { .. } if is_refused => {
                Err(Problem::unavailable("A relay could not delete the channel. It is safe to repeat.", RETRY_AFTER))
            }
            Deletion::Closing { had_history } if had_history || is_found => {
                io.warn_about_old_relays(stream.conn());
                Ok(Answer::message("Success: the channel was deleted."))
            }
            Deletion::Closing { .. } => Err(Denied::NoNamedChannel.into()),
        };
        io.respond(stream, response);
    }
}
