//! Delays the response to a revocation of access (a *withdrawal*) until it is in effect on every node.
//!
//! A change is confirmed once the live nodes have applied it. But a node that was evicted from the cluster may only be partitioned, and
//! serves its clients until it notices the eviction. Until then it is *lingering*.

use std::time::Duration;

use ::http::StatusCode;

use super::{ID, Management, Pending};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::base::id::NodeSession;
use crate::base::time::Time;
use crate::protocol::io::{AdapterTimer, Io};
use crate::transport::http1::StreamId;

/// How often a revocation that waits for evicted nodes looks at them.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A revocation that the live nodes have applied.
#[derive(Debug)]
pub(super) struct Withdrawal {
    response: Response,
    /// The evicted nodes that have missed it.
    evicted: Vec<NodeSession>,
    deadline: Time,
}

impl Withdrawal {
    fn is_in_effect(&self, io: &Io) -> bool {
        !self.evicted.iter().any(|node| io.broker.members().is_lingering(*node))
    }

    /// The response if it cannot wait any longer.
    pub(super) fn into_response(self, io: &Io) -> Result<Response, Problem> {
        let detail =
            "The revocation is stored, but a node that has lost contact with the cluster may still serve its clients.";
        if self.is_in_effect(io) { Ok(self.response) } else { Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, detail)) }
    }
}

impl Management {
    /// Sends `response` once no evicted node has clients left, and not before `earliest`.
    pub(super) fn confirm_withdrawal(&mut self, io: &mut Io, stream: StreamId, response: Response, earliest: Time) {
        // The cluster waits a tenth longer than a node takes to notice its eviction, and then has to agree on that.
        let deadline = io.cx.now + io.cx.config.out_after() * 13 / 10;
        let withdrawal = Withdrawal { response, evicted: io.broker.members().lingering().collect(), deadline };
        match earliest > io.cx.now {
            true => self.check_withdrawal_at(io, stream, withdrawal, earliest),
            false => self.check_withdrawal(io, stream, withdrawal),
        }
    }

    pub(super) fn check_withdrawal(&mut self, io: &mut Io, stream: StreamId, withdrawal: Withdrawal) {
        if withdrawal.is_in_effect(io) || io.cx.now >= withdrawal.deadline {
            let response = withdrawal.into_response(io);
            return io.respond(stream, response);
        }
        self.check_withdrawal_at(io, stream, withdrawal, io.cx.now + CHECK_INTERVAL);
    }

    fn check_withdrawal_at(&mut self, io: &mut Io, stream: StreamId, withdrawal: Withdrawal, at: Time) {
        let key = self.wait(stream, Pending::Withdrawn(withdrawal)).key;
        io.set_timer(&mut None, ID, AdapterTimer::Client(key), Some(at));
    }
}
