//! Applies the decisions of [`Intake`](super::intake::Intake) to connections: pauses, resumes and refuses them.

use super::intake::Verdict;
use super::{Shard, Wake};
use crate::action::{Action, Actions};
use crate::base::id::ConnId;
use crate::base::time::{Time, earlier};
use crate::client_memory::Exhausted;
use crate::rest::Cors;
use crate::telemetry::metrics::ExtraCounter;
use crate::transport::session::{InputState, Phase, Session};
use crate::wire::frame::CloseCode;

/// A read or a request body of at most this many bytes is accepted even while the shard is congested.
pub(super) const ALWAYS_ACCEPTED: usize = 1 << 10;

impl Shard {
    /// Charges a connection for the input that it has buffered after a read. Puts its session back unless it is dropped.
    #[inline(never)]
    pub(super) fn admit_input(&mut self, now: Time, mut session: Box<Session>, was_waiting: bool, out: &mut Actions) {
        let conn = session.conn;
        self.intake.update(now, &mut session);
        let mut verdict = self.intake.admit(conn);
        if verdict == Verdict::Wait {
            session.shrink_buffers();
            self.intake.update(now, &mut session);
            verdict = self.intake.enqueue(now, conn);
        }
        match verdict {
            Verdict::Refuse => return self.refuse_input(now, session, out),
            Verdict::Wait => {
                session.input = InputState::Waiting;
                if !was_waiting {
                    self.router.metrics.add_extra(ExtraCounter::ClientMemoryWaits, 1);
                    out.push(Action::Pause { conn });
                }
            }
            Verdict::Continue if was_waiting => self.resume(&session, out),
            Verdict::Continue => {}
        }
        self.schedule_intake(now);
        self.put_back(session);
    }

    /// Whether a read of `bytes` is parsed while messages in transit have used the budget up. HTTP publishers get a 503 later.
    pub(super) fn is_accepted_when_congested(&self, session: &Session, bytes: usize) -> bool {
        let Phase::Client(client) = &session.phase else { return true };
        // An incomplete message is charged already.
        client.reader.is_within() || bytes <= ALWAYS_ACCEPTED && !client.inflates
    }

    /// See [`Machine::buffered`](crate::host::Machine::buffered).
    pub(crate) fn host_buffered(&mut self, now: Time, conn: ConnId, bytes: usize, out: &mut Actions) {
        let Some(mut session) = self.sessions.take(conn) else { return };
        self.router.scribe.now = now;
        let verdict = self.intake.update_host(now, conn, bytes);
        self.intake.update(now, &mut session);
        if verdict == Verdict::Refuse {
            self.refuse_input(now, session, out);
            self.run_control(now, out);
            self.check_drained(now, out);
        } else {
            self.put_back(session);
        }
    }

    /// Ends a connection whose input does not fit: with 503, with close code 1013, or without a word if it is owed another response.
    pub(super) fn refuse_input(&mut self, now: Time, mut session: Box<Session>, out: &mut Actions) {
        let problem = self.memory_exhausted(now, out);
        session.held = Vec::new();
        match session.phase {
            Phase::Head { .. } | Phase::Body(_) => {
                session.cors = Cors::Silent;
                let terms = session.late_terms();
                self.answer(now, &mut session, terms, &problem.answer(), out);
            }
            Phase::Client(_) => self.close_client(now, &mut session, CloseCode::TOO_SLOW, Exhausted::REASON, out),
            // Their input is discarded as soon as the host delivers it.
            Phase::Closing(_) | Phase::Discarding(_) if session.unsent > 0 => {}
            _ => return self.drop_session(*session, true, out),
        }
        self.put_back(session);
    }

    /// Resumes waiting connections for which there is memory now.
    pub(super) fn resume_admitted(&mut self, now: Time, out: &mut Actions) {
        while let Some((conn, waited)) = self.intake.next_admitted(now) {
            if let Some(mut session) = self.sessions.take(conn) {
                session.stop_waiting(waited);
                self.resume(&session, out);
                self.put_back(session);
            }
        }
    }

    /// Refuses connections that have waited too long for memory, or that hold too much of it for too long.
    pub(super) fn intake_is_due(&mut self, now: Time, out: &mut Actions) {
        self.intake.timer = None;
        let router = &self.router;
        let mut refused = self.intake.review(now, self.config.handshake_timeout, |conn| router.is_paused(conn));
        self.resume_admitted(now, out);
        refused.extend(std::iter::from_fn(|| self.intake.next_expired(now)));
        for conn in refused {
            if let Some(session) = self.sessions.take(conn) {
                self.refuse_input(now, session, out);
            }
        }
        self.schedule_intake(now);
    }

    fn schedule_intake(&mut self, now: Time) {
        let at = earlier(self.intake.timer, self.intake.deadline(now));
        self.timers.set(&mut self.intake.timer, Wake::Intake, at);
    }
}
