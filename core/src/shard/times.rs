//! What happens when nothing happens: deadlines, countdowns, the drain.

use std::time::Duration;

use super::surveys::Purpose;
use super::tasks::Task;
use super::{Drain, Shard, Wake};
use crate::action::{Action, Actions};
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::{Time, earlier};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Gauge, Limit};
use crate::transport::session::Phase;
use crate::wire::frame::CloseCode;

/// How long after a deletion that the cluster did not make a channel's countdown is looked at again.
const EXPIRE_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// A deadline that is looked at so late was missed because the node was held up: its process was stopped, or its machine
/// asleep. Who is at the other end may have been, too.
pub(super) const HELD_UP: Duration = Duration::from_millis(250);
/// Timers that one `Input::Timeout` handles. If more are due, the shard's deadline stays in the past.
const TIMERS_PER_ITERATION: usize = 2_048;

impl Shard {
    /// Every waiter whose time has come, and those that it makes wait until no later than now.
    pub(super) fn time_is_up(&mut self, now: Time, out: &mut Actions) {
        self.control_timeout(now, out);
        for _ in 0..TIMERS_PER_ITERATION {
            let Some(at) = earlier(self.session_timers.first(), self.timers.first()).filter(|at| *at <= now) else {
                return;
            };
            if let Some(conn) = self.session_timers.pop_due(at) {
                self.session_is_due(now, conn, out);
            } else if let Some(wake) = self.timers.pop_due(at) {
                self.wake(now, wake, out);
            }
        }
    }

    fn wake(&mut self, now: Time, wake: Wake, out: &mut Actions) {
        match wake {
            Wake::Channel(channel) => {
                if let Some(home) = self.router.homes.get_mut(&channel) {
                    home.timer = None;
                }
                let active = self.tally(channel).active;
                if self.count_down(now, channel, active) {
                    self.survey(Purpose::Expire(now), vec![channel], out);
                }
            }
            Wake::Seat(serial) => self.wait_is_due(now, serial, out),
            Wake::Errand(serial) => self.errand_is_due(now, serial, out),
            Wake::Pass(channel, pass) => self.pass_is_due(now, channel, pass, out),
            Wake::History(channel) => self.expire_messages(now, channel),
            Wake::Rebalance => self.rebalance_is_due(now, out),
            Wake::Hook(channel, hook) => self.hook_is_due(now, channel, hook, out),
            Wake::Backend => self.report_is_due(out),
            Wake::Moved => self.forget_moved(),
            Wake::Speaker(serial) => self.speaker_is_due(now, serial, out),
            Wake::PusherStep => self.run_pusher_step(now, out),
            Wake::Room => self.has_room(out),
            Wake::Intake => self.intake_is_due(now, out),
            Wake::Tasks => self.tasks_are_due(now, out),
            Wake::PageRequests => self.page_requests_are_due(now, out),
            Wake::PageCache => self.page_cache_is_due(now),
            Wake::Drain => {
                self.drain_timer = None;
                self.drain_is_due(now, out);
            }
        }
    }

    /// The sockets whose time is up: see [`Machine::due`](crate::host::Machine::due).
    pub fn due(&self, now: Time, sockets: &mut Vec<ConnId>) {
        let is_due = |conn: &ConnId| {
            let session = self.sessions.get(*conn);
            session.and_then(|session| session.deadline(&self.config)).is_some_and(|at| at <= now)
        };
        sockets.extend(self.session_timers.due(now).take(TIMERS_PER_ITERATION).filter(is_due));
    }

    fn session_is_due(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        let Some(mut session) = self.sessions.take(conn) else { return };
        session.timer = None;
        let Some(at) = session.deadline(&self.config).filter(|at| *at <= now) else {
            return self.put_back(session);
        };
        let held_up = now.since(at) >= HELD_UP;
        if held_up && session.client().is_none() && session.spare(now, &self.config) {
            return self.put_back(session);
        }
        if session.is_too_slow(now, &self.config) {
            self.limit_reached(now, Limit::KeepaliveTimeout, out);
            return self.drop_session(*session, true, out);
        }
        match &session.phase {
            Phase::Head { idle: false, .. } | Phase::Body(_) => {
                self.limit_reached(now, Limit::HandshakeTimeout, out);
                self.answer_late(now, &mut session, out);
                // The answer may never be written: a TLS handshake that has not ended takes none.
                if let Phase::Discarding(until) = &mut session.phase {
                    *until = Some(now + self.config.discard_timeout);
                }
            }
            Phase::Client(client) => {
                if client.resume.is_some_and(|at| at <= now) {
                    self.resume_rate(now, &mut session, out);
                }
                self.check_pulse(now, held_up, &mut session, out);
            }
            Phase::Stream(_) => self.check_stream(now, held_up, &mut session, out),
            Phase::Asked => {}
            Phase::Head { idle: true, .. } | Phase::Listing(..) | Phase::Discarding(_) | Phase::Closing(_) => {
                return self.drop_session(*session, true, out);
            }
        }
        self.put_back(session);
    }

    /// Arms the countdown of a channel that has its home here now, from what this shard knows of its use.
    pub(super) fn start_countdown(&mut self, now: Time, channel: ChannelId) {
        let active = self.tally(channel).active;
        if self.count_down(now, channel, active)
            && let Some(home) = self.router.homes.get_mut(&channel)
        {
            self.timers.set(&mut home.timer, Wake::Channel(channel), Some(now));
        }
    }

    /// Whether a channel's countdown is at zero, if `active` is when it was last used; arms it anew if not.
    fn count_down(&mut self, now: Time, channel: ChannelId, active: Time) -> bool {
        let timeout = self.catalogue.get(channel).and_then(|entry| entry.channel.timeout_ms);
        let Some(timeout) = timeout else { return false };
        let at = active + Duration::from_millis(timeout);
        if at <= now {
            return true;
        }
        if let Some(home) = self.router.homes.get_mut(&channel) {
            self.timers.set(&mut home.timer, Wake::Channel(channel), Some(at).filter(|at| *at < Time::MAX));
        }
        false
    }

    /// All shards have said when a channel was last used, as of when they were `asked`. If its time was not over then, but is when
    /// the last answer comes, they are asked again: it may have been used in between.
    pub(super) fn expire(&mut self, asked: Time, channel: ChannelId, active: Time, out: &mut Actions) {
        if self.count_down(asked, channel, active) {
            self.propose_expiry(channel, out);
        }
    }

    /// The cluster could not delete a channel whose time is over: it is looked at again soon, if this is still its home.
    pub(super) fn expire_later(&mut self, now: Time, channel: ChannelId) {
        if let Some(home) = self.router.homes.get_mut(&channel)
            && !mutant!(ExpiresOnceOnly)
        {
            self.timers.set(&mut home.timer, Wake::Channel(channel), Some(now + EXPIRE_AGAIN_AFTER));
        }
    }

    /// The node is to stop. A second word changes nothing.
    pub(super) fn start_drain(&mut self, now: Time, out: &mut Actions) {
        if self.drain != Drain::No {
            return;
        }
        if self.here.0 == 0 {
            self.report(Event::Draining, out);
            self.router.metrics.set(Gauge::Draining, 1);
        }
        if let Some(control) = &mut self.control {
            control.stirred = true;
            control.cluster.begin_handover(now);
        }
        let until = now + self.config.drain_delay;
        self.drain = Drain::Announced(until);
        self.drain_is_due(now, out);
    }

    pub(super) fn drain_is_due(&mut self, now: Time, out: &mut Actions) {
        match self.drain {
            Drain::Announced(until) if until > now => {
                self.timers.set(&mut self.drain_timer, Wake::Drain, Some(until));
            }
            Drain::Announced(_) => {
                let until = now + self.config.drain_timeout;
                self.drain = Drain::Until(until);
                let last = self.last_call(until);
                self.timers.set(&mut self.drain_timer, Wake::Drain, Some(last));
                out.push(Action::StopListening);
                self.let_go(now, out);
            }
            Drain::Until(until) if until <= now => {
                if !self.sessions.is_empty() {
                    self.report(Event::DrainTimedOut, out);
                }
                self.left = true;
                for conn in self.sessions.conns() {
                    if let Some(session) = self.sessions.take(conn) {
                        self.drop_session(*session, true, out);
                    }
                }
            }
            Drain::Until(until) => {
                // Who still waits for other nodes is answered while there is time to take the answer.
                self.wait_for_nobody(now, out);
                self.timers.set(&mut self.drain_timer, Wake::Drain, Some(until));
            }
            Drain::No | Drain::Done => {}
        }
    }

    /// Idle connections end at once, clients with a word; requests that run are answered and then end. Who waits for a seat is
    /// told to come again, elsewhere: it may be waiting for somebody who cannot be reached.
    fn let_go(&mut self, now: Time, out: &mut Actions) {
        let applicants: Vec<u64> = self.applicants.keys().copied().collect();
        for serial in applicants {
            self.wait_is_over(now, serial, out);
        }
        self.let_polls_go(now, out);
        self.drain_fallback(now, out);
        for conn in self.sessions.conns() {
            self.spawn(now, Task::Drain(conn), out);
        }
    }

    /// Closes a connection that is idle or has a client, because the node is draining.
    pub(super) fn drain_connection(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        if let Some(mut session) = self.sessions.take(conn) {
            if session.is_idle() {
                return self.drop_session(*session, true, out);
            }
            self.close_client(now, &mut session, CloseCode::GOING_AWAY, "the node is shutting down", out);
            self.put_back(session);
        }
    }

    /// When a drain that ends at `until` stops waiting for other nodes, so that there is time left to answer clients and to leave.
    pub(super) fn last_call(&self, until: Time) -> Time {
        until - self.config.discard_timeout.min(self.config.drain_timeout / 4)
    }

    /// Whether nothing new is taken any more.
    pub(super) fn is_draining(&self) -> bool {
        matches!(self.drain, Drain::Until(_) | Drain::Done)
    }

    /// The last connection has gone: this shard is done.
    pub(super) fn check_drained(&mut self, now: Time, out: &mut Actions) {
        if matches!(self.drain, Drain::Until(_)) && self.sessions.is_empty() && self.may_stop(now, out) {
            self.drain = Drain::Done;
            self.drop_pending_webhooks(now, out);
            self.timers.set(&mut self.drain_timer, Wake::Drain, None);
            self.timers.set(&mut self.intake.timer, Wake::Intake, None);
            if self.here.0 == 0 {
                self.report(Event::Drained, out);
            }
            out.push(Action::Stop);
        }
    }
}
