//! `DELETE /channels/{id}`.

use ::http::StatusCode;

use super::{Management, Pending};
use crate::api::options::opt;
use crate::api::problem::{Problem, malformed};
use crate::api::{RETRY_AFTER, Response};
use crate::broker::bus::outcomes::DeleteError;
use crate::broker::channels::delete::Deletion;
use crate::model::catalogue::Outcome;
use crate::model::name::ChannelRef;
use crate::model::storage::StorageError;
use crate::protocol::io::Io;
use crate::protocol::request::{HttpRequest, change_unconfirmed, check_disk, require_api_token};
use crate::transport::http1::StreamId;

impl Management {
    pub(in crate::protocol) fn delete(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        channel: ChannelRef,
    ) -> Result<(), Problem> {
        if opt::EVERYWHERE.in_query(request.query()).switch()? == Some(false) {
            return Err(malformed(
                "The parameter \"everywhere\" cannot be false, because a deletion erases the channel on all relays. Remove the \
                 parameter to erase it. A relay drops its own entry of an unused channel by itself. Nothing was changed.",
            ));
        }
        check_disk(io.broker)?;
        let token_error = require_api_token(io.cx.config, request).err();
        let deletion = Deletion { channel, has_api_token: token_error.is_none() };
        io.broker.delete(&mut io.cx, self.wait(request.stream, Pending::Delete { token_error }), deletion);
        Ok(())
    }

    pub(super) fn on_deleted(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        token_error: Option<Problem>,
        result: Result<(), DeleteError>,
    ) {
        let problem = match result {
            Ok(()) => {
                return io.respond(stream, Ok(Response::message("Success: the channel was deleted.")));
            }
            Err(DeleteError::Cluster(Outcome::NoLeader)) => return self.refuse_change(io, stream),
            Err(DeleteError::Cluster(_)) => change_unconfirmed(),
            Err(DeleteError::Absent(denied)) => denied.into(),
            Err(DeleteError::NeedsApiToken) => token_error.unwrap_or_else(change_unconfirmed),
            Err(DeleteError::NotOpened(error)) => error.into(),
            Err(DeleteError::Engine(error)) => error.into(),
            Err(DeleteError::NotErased) => Problem::storage(StorageError::EngineUnavailable),
            Err(DeleteError::RelayRefused) => {
                Problem::unavailable("A relay could not delete the channel. It is safe to repeat.", RETRY_AFTER)
            }
            Err(DeleteError::Unconfirmed) => Problem::new(
                StatusCode::GATEWAY_TIMEOUT,
                "Not all relays have confirmed the deletion. It is safe to repeat.",
            ),
        };
        io.respond(stream, Err(problem));
    }
}
