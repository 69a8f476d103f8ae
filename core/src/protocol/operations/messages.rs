//! Sends the messages between shards that serve operator routes such as `/connections`, and converts the errors in them.
//!
//! A *relay* is a server that shares channels through Redis (the *engine*). Responses to another relay go through the engine.

use ::http::StatusCode;

use crate::api::RETRY_AFTER;
use crate::api::problem::Problem;
use crate::base::error_code::ErrorCode;
use crate::broker::bus::interface::{ShardAddr, VIA_ENGINE};
use crate::peer_message::Unicast;
use crate::peer_message::operator::{Failure, OperatorMessage};
use crate::peer_message::relay::{RelayResponse, RequestId};
use crate::protocol::io::Io;

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        let code = problem.code.map(|code| code.as_str().to_owned());
        Failure { status: problem.status.as_u16(), code, detail: problem.detail.into() }
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let problem = match failure.status {
            401 => Problem::unauthorized(""),
            429 => Problem::too_many("", RETRY_AFTER),
            503 => Problem::unavailable("", RETRY_AFTER),
            status => Problem::new(StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY), ""),
        };
        let code = failure.code.as_deref().and_then(ErrorCode::parse);
        Problem { detail: failure.detail.into(), code, ..problem }
    }
}

impl OperatorMessage {
    pub(super) fn send(self, io: &mut Io, to: ShardAddr) {
        let (number, response) = match self {
            message if to.1 != VIA_ENGINE => {
                return io.broker.unicast(&mut io.cx, None, to, Unicast::Operator(Box::new(message)));
            }
            OperatorMessage::Done(number) => (number, RelayResponse::Done),
            OperatorMessage::Failed(number, failure) => (number, RelayResponse::Failed(failure)),
            // Relays ask only about single clients, and have a fixed timeout.
            OperatorMessage::Request(..) | OperatorMessage::Progress(_) | OperatorMessage::Rows(..) => return,
        };
        io.broker.respond_to_relay(&mut io.cx, RequestId { from: to.0, number }, response);
    }
}
