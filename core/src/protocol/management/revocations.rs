//! `/revocations`: the users whose JWTs are refused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Management, Pending};
use crate::api::create::check_content_type;
use crate::api::operator::row_limit;
use crate::api::options::opt;
use crate::api::problem::Problem;
use crate::api::revocations::{RevocationCall, RevocationList, RevocationRow, RevokeUser, lifted_user};
use crate::api::{RETRY_AFTER, Response};
use crate::base::error_code::ErrorCode;
use crate::base::time::Time;
use crate::model::catalogue::{Command, Outcome};
use crate::model::revocations::{FOREVER, REVOCATIONS_MAX, Revocation};
use crate::protocol::io::Io;
use crate::protocol::request::HttpRequest;
use crate::transport::http1::StreamId;
use crate::users::authenticator::Current;

/// A revocation that awaits its response.
#[derive(Debug)]
pub(super) struct Revoking {
    user: Arc<str>,
    not_before: u64,
    /// When the next whole second starts. A token that is issued after the response is then valid.
    respond_at: Time,
}

impl Revoking {
    fn response(&self) -> Response {
        let row = RevocationRow { user: &self.user, not_before: self.not_before };
        Response::data("Success: the user's tokens were revoked.", &row)
    }
}

fn not_revoked() -> Problem {
    Problem::not_found("This user has no revocation.")
}

fn list(io: &Io, request: &HttpRequest) -> Result<Response, Problem> {
    let (limit, after) = (row_limit(request.query())?, opt::AFTER.in_query(request.query()).text()?);
    let Current { millis, catalogue, engine, .. } = io.broker.current();
    if engine.is_loading() {
        return Err(Problem::revocations_unknown());
    }
    let is_active = |(_, revocation): &(_, Revocation)| revocation.expires > millis / 1_000;
    let own = catalogue.revocations().range(after.as_deref()).filter(is_active).take(limit + 1);
    let mut merged = BTreeMap::<&str, u64>::new();
    for (user, revocation) in own.chain(engine.range(after.as_deref()).filter(is_active).take(limit + 1)) {
        let not_before = merged.entry(user).or_default();
        *not_before = revocation.not_before.max(*not_before);
    }
    let mut rows = merged.into_iter().map(|(user, not_before)| RevocationRow { user, not_before });
    let data: Vec<_> = rows.by_ref().take(limit).collect();
    let next = rows.next().and(data.last()).map(|row| row.user);
    Ok(Response::document(&RevocationList { message: "Success: the revocations.", data, next }))
}

impl Management {
    /// The caller has checked the API token, and that the node serves.
    pub(in crate::protocol) fn revocations(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        call: RevocationCall,
    ) -> Result<Option<Response>, Problem> {
        let (pending, command) = match call {
            RevocationCall::List => return list(io, request).map(Some),
            RevocationCall::Revoke => {
                let (revoking, revocation) = revoke(io, request)?;
                let (user, at) = (Arc::clone(&revoking.user), io.broker.millis() / 1_000);
                (Pending::Revoke(revoking), Command::RevokeUser { user, revocation, at })
            }
            RevocationCall::Lift => {
                (Pending::LiftRevocation, Command::LiftRevocation { user: lifted_user(request.query())? })
            }
        };
        self.propose(io, request.stream, pending, command)?;
        Ok(None)
    }

    pub(super) fn on_revoked(&mut self, io: &mut Io, stream: StreamId, mut revoking: Revoking, outcome: Outcome) {
        let problem = match outcome {
            Outcome::Noted => {
                let stored = io.broker.current().not_before(&revoking.user);
                revoking.not_before = stored.unwrap_or(0).max(revoking.not_before);
                return self.confirm_withdrawal(io, stream, revoking.response(), revoking.respond_at);
            }
            _ => Problem::unavailable(
                format!("The limit of {REVOCATIONS_MAX} revocations is reached. Lift some, or wait until they expire."),
                RETRY_AFTER,
            )
            .coded(ErrorCode::TooManyRevocations),
        };
        io.respond(stream, Err(problem));
    }
}

fn revoke(io: &Io, request: &HttpRequest) -> Result<(Revoking, Revocation), Problem> {
    check_content_type(&request.head.headers)?;
    let RevokeUser { user, ban } = RevokeUser::read(request.body)?;
    let millis = io.broker.millis();
    if millis == 0 {
        return Err(Problem::unavailable("This node has no wall-clock time, so it cannot revoke tokens.", RETRY_AFTER));
    }
    let at = millis / 1_000;
    let not_before = (at + 1).saturating_add(ban).min(FOREVER);
    let revocation =
        Revocation { not_before, expires: not_before.saturating_add(io.broker.authenticator().lifetime_max()) };
    let respond_at = io.cx.now + Duration::from_millis(1_000 - millis % 1_000);
    Ok((Revoking { user, not_before, respond_at }, revocation))
}

pub(super) fn lifted(outcome: Outcome) -> Result<Response, Problem> {
    match outcome {
        Outcome::Noted => Ok(Response::message("Success: the revocation was lifted.")),
        _ => Err(not_revoked()),
    }
}
