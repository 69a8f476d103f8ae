//! `/channels/{id}/tokens`: scoped tokens.

use ::http::StatusCode;

use super::{Management, Pending, fenced_name};
use crate::api::problem::Problem;
use crate::api::reason::Reason;
use crate::api::{CreateScopedToken, RETRY_AFTER, Response};
use crate::auth::admission::{Credentials, TokenHash};
use crate::auth::grant::Intent;
use crate::auth::tokens::{SCOPED_TOKENS_MAX, ScopedToken, ScopedTokenId};
use crate::base::id::ChannelId;
use crate::model::catalogue::{Command, Outcome};
use crate::protocol::io::Io;
use crate::protocol::request::{HttpRequest, authorize, channel, check_disk};
use crate::transport::http1::StreamId;

/// Managing tokens and settings requires the channel's own token or the API token.
pub(super) fn authorize_manager(io: &mut Io, request: &HttpRequest, id: ChannelId) -> Result<(), Problem> {
    channel(io.broker, id)?;
    let mut credentials = Credentials::of(request.query(), &request.head.headers);
    credentials.add_body(request.body);
    match &io.cx.config.auth {
        Some(auth) if credentials.open_api(&auth.token) => Ok(()),
        _ => authorize(io.broker, request.head, id, Intent::Manage).map(drop),
    }
}

impl Management {
    pub(in crate::protocol) fn create_token(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        channel: ChannelId,
    ) -> Result<(), Problem> {
        authorize_manager(io, request, channel)?;
        io.broker.check_tokens(channel)?;
        let CreateScopedToken { permissions, ttl_ms } = CreateScopedToken::parse(&request.head.headers, request.body)?;
        check_disk(io.broker)?;
        let at = io.broker.millis();
        if ttl_ms.is_some() && at == 0 {
            let detail = "This node has no wall-clock time, so it cannot create tokens that expire. Omit \"ttl\".";
            return Err(Problem::unavailable(detail, RETRY_AFTER));
        }
        let (secret, until) =
            (io.cx.env.random.hex(io.cx.config.token_length), ttl_ms.map(|ttl| at.saturating_add(ttl)));
        let token = ScopedToken {
            id: ScopedTokenId(io.cx.env.random.bits()),
            token: TokenHash::of(&secret),
            permissions,
            until,
        };
        self.propose_token(io, request.stream, channel, token, secret)
    }

    pub(super) fn propose_token(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        channel: ChannelId,
        token: ScopedToken,
        secret: String,
    ) -> Result<(), Problem> {
        let pending = Pending::CreateToken { channel, token, secret };
        if let Some(name) = fenced_name(io, channel) {
            self.await_fence(io, stream, pending, &name);
            return Ok(());
        }
        let command = Command::Admit { channel, scoped_token: token, at: io.broker.millis() };
        self.propose_keeping(io, stream, pending, (channel, command))
    }

    pub(in crate::protocol) fn list_tokens(
        io: &mut Io,
        request: &HttpRequest,
        channel: ChannelId,
    ) -> Result<Response, Problem> {
        authorize_manager(io, request, channel)?;
        Ok(Response::scoped_tokens(io.broker.catalogue().scoped_tokens().of(channel), io.broker.millis()))
    }

    pub(in crate::protocol) fn revoke_token(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        channel: ChannelId,
        id: ScopedTokenId,
    ) -> Result<(), Problem> {
        authorize_manager(io, request, channel)?;
        io.broker.catalogue().scoped_tokens().get(channel, id).ok_or_else(|| Problem::no_token(id))?;
        self.propose(io, request.stream, Pending::RevokeToken(id), Command::Revoke { channel, scoped_token: id })
    }
}

pub(super) fn created(
    io: &Io,
    channel: ChannelId,
    token: &ScopedToken,
    secret: &str,
    outcome: Outcome,
) -> Result<Response, Problem> {
    match outcome {
        Outcome::Noted => {
            let location = format!("/channels/{}/tokens/{}", channel.display(io.cx.config.id_length), token.id);
            Ok(Response::token_created(token, secret, location, io.broker.millis()))
        }
        Outcome::Absent => Err(Problem::no_channel()),
        _ => {
            let limits = format!("{SCOPED_TOKENS_MAX} per channel, and WRS_MAX_CHANNELS in total");
            Err(Problem::unavailable(
                format!("The limit for scoped tokens is reached: {limits}. Revoke unused tokens."),
                RETRY_AFTER,
            )
            .because(Reason::TooManyChannels))
        }
    }
}

pub(super) fn revoked(id: ScopedTokenId, outcome: Outcome) -> Result<Response, Problem> {
    match outcome {
        Outcome::Noted => Ok(Response::message("Success: the token was revoked.")),
        Outcome::Absent => Err(Problem::no_token(id)),
        _ => Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "The token could not be revoked. Retry later.")),
    }
}
