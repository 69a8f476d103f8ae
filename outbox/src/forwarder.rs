//! The state machine: it connects, waits for the lease, lets a `Tenure` forward while it has the lease, and releases it.

use std::time::Duration;

use crate::deletions::{Deletions, Source};
use crate::interface::{Action, Event, Input, LEASE, Metrics, PATIENCE, Stream, TICK, Time};
use crate::notes::Notes;
use crate::ownership::{Holder, Standing};
use crate::settings::Settings;
use crate::statement::{Failure, Lease, Reply, Statement};
use crate::tenure::{Context, Tenure};

const RECONNECT_MIN: Duration = Duration::from_millis(250);
const RECONNECT_MAX: Duration = Duration::from_secs(4);
/// After a connection has failed in use, the next must last this long to count. A statement that keeps failing is then logged once.
const TRIAL: Duration = Duration::from_secs(3);
/// How often a node is probed until it is ready, and the lease is watched while its holder has been asked to release it.
const SOON: Duration = Duration::from_millis(100);
/// After a node has given up the lease, the others get the first chance for this long.
const DEFERENCE: Duration = Duration::from_millis(1_500);

#[derive(Debug)]
enum Role {
    /// With the statement for the lease that is due next, and from when.
    Standby(Option<(Time, Statement)>),
    Holder(Box<Tenure>),
    /// It sends nothing more, and waits until this time for the responses in flight.
    Leaving(Box<Tenure>, Time),
}

/// Forwards the rows of one table to one node. See the [crate](crate).
#[derive(Debug)]
pub struct Forwarder {
    cx: Context,
    role: Role,
    /// The statement in flight, and when it was sent.
    executing: Option<(Time, Source, Statement)>,
    /// When to connect, if there is no connection.
    reconnect: Option<Time>,
    reconnect_pause: Duration,
    /// How long the next connection must last to count, and when the current one does.
    trial: Duration,
    trial_end: Option<Time>,
    /// The last reasons in the log.
    logged_outage: Option<String>,
    logged_objection: Option<String>,
    /// `None` unless the node is ready.
    standing: Option<Standing>,
    /// When the next probe is due. It is `None` while one is in flight.
    probe: Option<Time>,
    /// When the lease was last read.
    watched: Time,
    /// The lease may name this process, and has to be released. With whether the claim can go.
    release: Option<bool>,
    /// The name under which this process has last had the lease, and when that ended.
    last_held: Option<(Holder, Time)>,
    /// The lease is not taken before this time.
    deferring_until: Time,
    is_stopping: bool,
}

impl Forwarder {
    /// The first input should be [`Input::Wake`].
    pub fn new(settings: Settings) -> Self {
        Forwarder {
            cx: Context {
                settings,
                deletions: Deletions::default(),
                notes: Notes::default(),
                metrics: Metrics::default(),
            },
            role: Role::Standby(None),
            executing: None,
            reconnect: Some(Time::ZERO),
            reconnect_pause: RECONNECT_MIN,
            trial: Duration::ZERO,
            trial_end: None,
            logged_outage: None,
            logged_objection: None,
            standing: None,
            probe: Some(Time::ZERO),
            watched: Time::ZERO,
            release: None,
            last_held: None,
            deferring_until: Time::ZERO,
            is_stopping: false,
        }
    }

    /// Whether it has the lease, or can still release it.
    pub fn has_lease(&self) -> bool {
        !matches!(self.role, Role::Standby(_)) || self.release.is_some() && self.reconnect.is_none()
    }

    /// When it needs [`Input::Wake`], unless another input comes first.
    pub fn next_wake(&self) -> Option<Time> {
        let (end, statement) = match &self.role {
            Role::Standby(next) => (None, next.as_ref().map(|(due, _)| *due)),
            Role::Holder(tenure) => (Some(tenure.end()), Some(tenure.next_wake(&self.cx))),
            Role::Leaving(_, until) => (Some(*until), None),
        };
        let statement = self.reconnect.or(statement).filter(|_| self.executing.is_none());
        [self.probe, end, statement].into_iter().flatten().min()
    }

    /// Handles an input, and appends what the driver must do.
    pub fn handle(&mut self, now: Time, input: Input, actions: &mut Vec<Action>) {
        // This comes first, so that a node that thaws sends nothing more.
        if matches!(&self.role, Role::Holder(tenure) if now >= tenure.end()) {
            self.leave(now, "the lease has expired".to_owned(), actions);
        }
        match input {
            Input::Wake => {}
            Input::Executed(result) => self.on_result(now, result, actions),
            Input::Probed(standing) => self.on_probed(now, standing, actions),
            Input::Responded(stream, response) => {
                if let Role::Holder(tenure) | Role::Leaving(tenure, _) = &mut self.role
                    && let Err(why) = tenure.on_response(now, stream, response, &mut self.cx)
                {
                    self.leave(now, why, actions);
                }
            }
            Input::Stop => {
                self.is_stopping = true;
                self.leave(now, "the node is stopping".to_owned(), actions);
            }
        }
        if self.probe.take_if(|due| *due <= now).is_some() {
            actions.push(Action::Probe);
        }
        self.role = match std::mem::replace(&mut self.role, Role::Standby(None)) {
            Role::Holder(mut tenure) => {
                tenure.advance(now, &mut self.cx, actions);
                Role::Holder(tenure)
            }
            // All rows wait meanwhile, so a slow request is not worth waiting for.
            Role::Leaving(tenure, until)
                if now >= until || self.is_stopping || tenure.in_flight().all(|stream| stream == Stream::Slow) =>
            {
                self.release = Some(tenure.is_settled());
                tenure.abandon(&mut self.cx, actions);
                self.cx.metrics.is_forwarding = false;
                self.cx.notes.end_quiet();
                self.report(now, actions);
                Role::Standby(Some((now, Statement::Watch)))
            }
            other => other,
        };
        if self.executing.is_none()
            && let Some((source, statement)) = self.next_statement(now)
        {
            actions.push(Action::Execute(statement.clone()));
            self.executing = Some((now, source, statement));
        }
    }

    fn leave(&mut self, now: Time, reason: String, actions: &mut Vec<Action>) {
        self.role = match std::mem::replace(&mut self.role, Role::Standby(None)) {
            Role::Holder(tenure) => {
                actions.push(Action::Log(Event::LeaseEnded(reason)));
                self.last_held.iter_mut().for_each(|(_, ended)| *ended = now);
                self.deferring_until = if self.reconnect.is_some() { now } else { now + DEFERENCE };
                Role::Leaving(tenure, now + PATIENCE + SOON)
            }
            other => other,
        };
    }

    fn next_statement(&mut self, now: Time) -> Option<(Source, Statement)> {
        if let Some(due) = self.reconnect {
            return (due <= now).then_some((None, Statement::Connect));
        }
        let next = match &mut self.role {
            Role::Holder(tenure) => return tenure.next_statement(now, &mut self.cx),
            Role::Leaving(..) => return None,
            Role::Standby(next) => next,
        };
        // The next holder would send these rows again, even if it is this process.
        let mut sources = Stream::ALL.map(Some).into_iter().chain([None]);
        if let Some(deletion) = sources.find_map(|source| Some((source, self.cx.deletions.next(now, source)?))) {
            return Some(deletion);
        }
        if let Some(is_settled) = self.release {
            let (process, is_settled) = (self.cx.settings.process.clone(), is_settled && self.cx.deletions.is_empty());
            return Some((None, Statement::Release { process, is_settled }));
        }
        let (_, statement) = next.take_if(|(due, _)| *due <= now).filter(|_| !self.is_stopping)?;
        if matches!(statement, Statement::Acquire { .. }) {
            // Its result may be lost.
            self.release = Some(false);
        }
        Some((None, statement))
    }

    fn on_probed(&mut self, now: Time, standing: Option<Standing>, actions: &mut Vec<Action>) {
        if standing != self.standing {
            let why = if standing.is_some() { "the node's installation has changed" } else { "the node is not ready" };
            self.leave(now, why.to_owned(), actions);
        }
        // A node that is not ready is probed more often than the database should be asked.
        let is_tick = standing.is_some() || now >= self.watched + TICK;
        self.probe = (!self.is_stopping).then_some(now + if standing.is_some() { TICK } else { SOON });
        self.standing = standing;
        if let Role::Standby(next) = &mut self.role
            && is_tick
        {
            *next = Some((now, Statement::Watch));
        }
        self.report(now, actions);
    }

    fn on_result(&mut self, now: Time, result: Result<Reply, Failure>, actions: &mut Vec<Action>) {
        let Some((start, source, statement)) = self.executing.take() else {
            return debug_assert!(false, "{result:?} has no statement");
        };
        let changes_rows = matches!(statement, Statement::Delete(_) | Statement::Move { .. } | Statement::Purge(_));
        match (statement, result) {
            (statement, Err(failure)) if !changes_rows || matches!(failure, Failure::Outage(_)) => {
                self.trial = if matches!(statement, Statement::Connect) { Duration::ZERO } else { TRIAL };
                self.on_outage(now, failure.into(), actions);
            }
            (Statement::Delete(_), result) => self.cx.deletions.on_result(now, source, result, &mut self.cx.notes),
            (Statement::Connect, _) => {
                (self.reconnect, self.trial_end) = (None, Some(now + self.trial));
                if let Role::Standby(next) = &mut self.role {
                    *next = Some((now, Statement::Watch));
                }
                self.report(now, actions);
            }
            (_, Ok(Reply::Lease(lease))) => self.on_watched(now, lease, actions),
            (Statement::Acquire { holder, .. }, Ok(Reply::Acquired(claim_age))) => {
                (self.release, self.last_held) = (None, Some((holder.clone(), now)));
                let is_current = self.standing.as_ref().is_some_and(|standing| standing.id() == holder.owner());
                self.role = Role::Holder(Box::new(Tenure::new(start, holder, claim_age, &self.cx.settings)));
                (self.cx.metrics.is_forwarding, self.cx.metrics.is_stranded) = (true, false);
                actions.push(Action::Log(Event::LeaseAcquired));
                self.report(now, actions);
                if !is_current || self.is_stopping {
                    self.leave(now, "the node is not ready".to_owned(), actions);
                }
            }
            (Statement::Acquire { .. } | Statement::Release { .. }, _) => self.release = None,
            (Statement::Ask { .. }, _) => self.role = Role::Standby(Some((now + SOON, Statement::Watch))),
            (statement, result) => {
                if let Role::Holder(tenure) = &mut self.role
                    && let Err(why) = tenure.on_result((start, now), (source, statement), result, &mut self.cx)
                {
                    self.leave(now, why, actions);
                }
            }
        }
    }

    fn on_outage(&mut self, now: Time, reason: String, actions: &mut Vec<Action>) {
        if self.cx.metrics.is_connected {
            (self.logged_outage, self.reconnect_pause) = (None, RECONNECT_MIN);
        }
        (self.reconnect, self.trial_end) = (Some(now + self.reconnect_pause), None);
        self.reconnect_pause = (2 * self.reconnect_pause).min(RECONNECT_MAX);
        (self.cx.metrics.is_connected, self.cx.metrics.is_stranded) = (false, false);
        self.leave(now, "the database is unavailable".to_owned(), actions);
        if self.logged_outage.replace(reason.clone()).as_ref() != Some(&reason) {
            actions.push(Action::Log(Event::Unavailable(reason)));
        }
        self.report(now, actions);
    }

    fn on_watched(&mut self, now: Time, lease: Lease, actions: &mut Vec<Action>) {
        self.watched = now;
        (self.cx.metrics.counts, self.cx.metrics.is_stranded) = (lease.counts, lease.is_stranded);
        if let Some(standing) = self.standing.clone() {
            let (seen, own) = (lease.holder, Holder::new(&standing, &self.cx.settings.process));
            // When clusters merge, the old id is gone. Its last holder then takes the table along, once no other node has.
            let left =
                self.last_held.as_ref().filter(|(last, _)| *last == seen && matches!(standing, Standing::Member(_)));
            let (objection, moves_at) = (standing.objection(&seen), left.map(|(_, ended)| *ended + LEASE));
            let allowed_at = if objection.is_none() { Some(self.deferring_until) } else { moves_at };
            let objection = objection.filter(|_| allowed_at.is_none());
            self.cx.metrics.is_foreign = objection.is_some();
            if self.logged_objection != objection {
                actions.extend(objection.clone().map(|why| Action::Log(Event::Foreign(why))));
                self.logged_objection = objection;
            }
            // A node of 0.12 would not release the lease, and everybody would wait for it to expire.
            let may_ask = !seen.process().is_empty() && (lease.is_offered || seen.owner() != standing.id());
            self.role = Role::Standby(match allowed_at {
                None => None,
                Some(time) if now < time => Some((time, Statement::Watch)),
                Some(_) if lease.is_free => Some((now, Statement::Acquire { seen, holder: own })),
                Some(_) if seen.is_asked() => Some((now + SOON, Statement::Watch)),
                Some(_) => may_ask.then(|| (now, Statement::Ask { holder: seen.asked_by(&standing), seen })),
            });
        }
        self.report(now, actions);
    }

    /// Passes the metrics to the node, and logs the notes.
    fn report(&mut self, now: Time, actions: &mut Vec<Action>) {
        if self.trial_end.take_if(|end| *end <= now).is_some() {
            self.cx.metrics.is_connected = true;
            actions.push(Action::Log(Event::Connected));
        }
        actions.push(Action::Report(self.cx.metrics));
        self.cx.notes.log(now, actions);
    }
}
