//! Who connects when the process is nearly out of files: visitors, who are answered and cannot stay.
//!
//! A node that accepted nobody then would not answer its health checks either, and would be killed for it, with all the clients
//! that it serves. So health and figures are told as ever, and everybody else is told at once that there is no room. A
//! visitor that says nothing holds up nobody: it goes when the next ones come.

use std::collections::VecDeque;
use std::net::IpAddr;

use ::http::StatusCode;

use super::{Shard, Wake};
use crate::action::Actions;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::config::OPEN_FILES_FOR_VISITORS;
use crate::rest::{Call, Problem, RETRY_AFTER};
use crate::telemetry::event::{Event, LIMIT_SILENCE};
use crate::telemetry::metrics::Limit;
use crate::transport::session::{Phase, Session};

/// Visitors at a time. The other files of theirs are for those who come meanwhile, and for what the node opens itself.
const VISITORS_MAX: usize = OPEN_FILES_FOR_VISITORS as usize / 2;

/// The visitors of a shard.
#[derive(Debug, Default)]
pub(super) struct Visitors {
    /// Who is there, the longest first. Some may have gone.
    conns: VecDeque<ConnId>,
    /// When it will have been calm for long enough to say so.
    calm: Option<Time>,
}

impl Shard {
    /// A connection was accepted with one of the last files.
    pub(super) fn opened_last(&mut self, now: Time, conn: ConnId, from: IpAddr, out: &mut Actions) {
        self.opened(now, conn, from, out);
        let Some(session) = self.sessions.get_mut(conn) else { return };
        session.is_visitor = true;
        let sessions = &mut self.sessions;
        self.visitors.conns.retain(|conn| sessions.get_mut(*conn).is_some());
        self.visitors.conns.push_back(conn);
        if self.visitors.conns.len() <= VISITORS_MAX {
            return;
        }
        if let Some(session) = self.visitors.conns.pop_front().and_then(|longest| self.sessions.take(longest)) {
            if matches!(session.phase, Phase::Head { .. } | Phase::Body(_)) {
                self.lacks_files(now, out);
            }
            self.drop_session(*session, true, out);
        }
    }

    /// What a visitor may ask for.
    pub(super) fn check_visitor(
        &mut self,
        now: Time,
        session: &Session,
        call: &Call,
        out: &mut Actions,
    ) -> Result<(), Problem> {
        if matches!(call, Call::Healthz | Call::Readyz | Call::Metrics) {
            return Ok(());
        }
        self.lacks_files(now, out);
        if matches!(call, Call::Connect(_)) {
            self.count_refusal(session, StatusCode::SERVICE_UNAVAILABLE, out);
        }
        Err(Problem::unavailable(
            "The node has reached its open file limit (ulimit -n). Retry later or on another node.",
            RETRY_AFTER,
        ))
    }

    /// The system gives no further connection.
    pub(super) fn accept_paused(&mut self, now: Time, why: String, out: &mut Actions) {
        self.router.metrics.limited(Limit::OpenFiles);
        self.timers.set(&mut self.visitors.calm, Wake::Room, None);
        if self.limit_log.hit(now, Limit::OpenFiles).is_some() {
            self.report(Event::AcceptPaused { why }, out);
        }
    }

    fn lacks_files(&mut self, now: Time, out: &mut Actions) {
        self.limit_reached(now, Limit::OpenFiles, out);
        self.expect_room(now);
    }

    /// There may be room again; it is said once that has lasted.
    pub(super) fn expect_room(&mut self, now: Time) {
        self.timers.set(&mut self.visitors.calm, Wake::Room, Some(now + LIMIT_SILENCE));
    }

    /// There was room for a while.
    pub(super) fn has_room(&mut self, out: &mut Actions) {
        self.visitors.calm = None;
        self.report(Event::AcceptResumed, out);
    }
}
