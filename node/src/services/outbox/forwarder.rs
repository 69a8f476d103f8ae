//! The forwarder's loops: it connects, waits for the lease, and runs rounds while it has the lease.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use smol::future::or;
use tokio::time::{sleep, sleep_until};
use wrs_core::config::{Config, Secret};
use wrs_core::host::OutboxMetrics;
use wrs_core::unstable::batch::PAIRS_MAX;
use wrs_core::unstable::codec::message::document_bytes_max;
use wrs_core::unstable::event::Event;

use super::database::{Database, LEASE, READ_BYTES, Tables};
use super::publisher::Publisher;
use super::round::{Move, Note, Notes, Outcome, Round};
use super::row::{NEW, Position, REFUSED, Row};
use super::scan::{ActiveLanes, Floor, Sweep};
use super::url::Server;
use super::{HOLDS_LEASE, IS_STOPPING, Node};

/// The time between two reads of new rows, unless the first was full. The timer adds up to a millisecond.
const POLL: Duration = Duration::from_millis(7);
/// A read that has to pass many invisible rows, such as those of a large open transaction, takes at most a third of the time.
const POLL_FACTOR: u32 = 3;
const POLL_MAX: Duration = Duration::from_millis(250);
/// How often the lease is renewed or tried, and the node's readiness checked.
const TICK: Duration = Duration::from_secs(1);
const RECONNECT_MIN: Duration = Duration::from_millis(250);
const RECONNECT_MAX: Duration = Duration::from_secs(4);
/// After a connection has failed in use, the next must last this long to count. A statement that keeps failing is then logged once.
const TRIAL: Duration = Duration::from_secs(3);
/// A survey is followed by a pause of this many times its length, so that its cost does not depend on the backlog.
const SURVEY_FACTOR: u32 = 30;
const SURVEY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// A node that cannot reach its storage offers the lease to the others, once it has held it for this long.
const OFFER_AFTER: Duration = Duration::from_secs(10);
/// How long an offer lasts after the last such failure.
const OFFER_FOR: Duration = Duration::from_secs(4);
/// The least time between two log events of one kind.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Once it remembers this many locked rows or channels, the forwarder waits for their transactions.
const LOCKED_MAX: usize = 10_000;

type ToEvent = fn(Note) -> Event;

/// Why a node stops forwarding.
enum End {
    Database(String),
    /// The node cannot publish, or has lost the lease.
    Node(String),
}

pub(super) struct Forwarder {
    node: Node,
    token: Secret,
    /// The most rows of a round, and so the most that are in flight. A channel remembers ten times as many keys.
    rows_max: usize,
    body_bytes_max: usize,
    metrics: OutboxMetrics,
    /// Published rows. They outlast a connection, so that neither an outage of the database nor a lock repeats one, however long it is.
    undeleted: Vec<Row>,
    /// The channels with a row that another transaction locks. Reads skip them.
    blocked: BTreeSet<String>,
    /// When the current connection starts to count, if it does not yet.
    trial_end: Option<Instant>,
    notes: Notes,
    /// Until when each kind of note is not logged.
    quiet_until: [Instant; 4],
}

/// The lease as its holder knows it, and the state that is valid only while no other node forwards.
struct Lease<'a> {
    database: &'a Database,
    acquired: Instant,
    /// When the last successful renewal was sent.
    renewed: Instant,
    /// The first and the last position of the rows that may be sent.
    claim: Option<(Position, Position)>,
    offer_until: Instant,
    /// Whether another node may take it before it expires.
    is_offered: bool,
    /// False while a row may have been sent, and the table does not say so.
    is_settled: bool,
    floor: Floor,
    sweep: Sweep,
    active: ActiveLanes,
}

impl<'a> Lease<'a> {
    fn new(database: &'a Database, now: Instant) -> Self {
        let (acquired, renewed, offer_until, claim) = (now, now, now, None);
        let (is_offered, is_settled, floor, sweep) = (false, true, Floor::default(), Sweep::new(now));
        let active = ActiveLanes::default();
        Lease { database, acquired, renewed, claim, offer_until, is_offered, is_settled, floor, sweep, active }
    }

    /// It ends a little earlier here than in the database.
    fn end(&self) -> Instant {
        self.renewed + LEASE - TICK
    }

    fn check(&self) -> Result<(), End> {
        if Instant::now() < self.end() { Ok(()) } else { Err(End::Node("the lease has expired".to_owned())) }
    }

    /// Schedules the retries of the lanes that a round has changed.
    fn on_outcome(&mut self, outcome: &Outcome) {
        let now = Instant::now();
        for moved in outcome.moves.iter().filter(|moved| moved.lane != REFUSED) {
            self.sweep.on_held(&moved.lane, moved.row.id, now);
            self.active.add(&moved.lane, now);
        }
        outcome.advanced.iter().for_each(|lane| self.active.add(lane, now));
        if outcome.lacks_storage {
            self.offer_until = now + OFFER_FOR;
        }
    }

    /// `is_idle` says that no row is in flight, so the claim is reset.
    async fn renew(&mut self, is_idle: bool) -> Result<(), End> {
        let now = Instant::now();
        let is_offered = now < self.offer_until && now > self.acquired + OFFER_AFTER;
        self.is_offered |= is_offered;
        let renewal = self.database.renew(self.claim.as_ref().filter(|_| is_idle), is_offered);
        let taken = || End::Node("another node has taken the lease".to_owned());
        let (own, oldest_open) = renewal.await.map_err(End::Database)?.ok_or_else(taken)?;
        (self.renewed, self.is_offered) = (now, is_offered);
        self.floor.on_transaction(own, oldest_open);
        Ok(())
    }

    /// Makes sure that the next holder would mark these rows as sent. A claim of new rows reaches ahead, so most rounds write none.
    async fn claim(&mut self, first: Position, last: Position) -> Result<(), End> {
        let is_claimed = self.claim.as_ref().is_some_and(|(from, to)| *from <= first && last <= *to);
        if is_claimed && !self.is_offered && self.renewed.elapsed() < 2 * TICK {
            return Ok(());
        }
        let ahead = if last.0 == NEW { first.1.saturating_add(PAIRS_MAX as i64) } else { 0 };
        self.claim = Some((first, (last.0, last.1.max(ahead))));
        self.renew(true).await
    }

    /// Renews the lease during a request. Without the database, the request may continue while the lease lasts.
    async fn keep(&mut self) -> Result<Infallible, End> {
        loop {
            self.check()?;
            sleep_until((self.renewed + TICK).into()).await;
            self.check()?;
            let end = self.end();
            match tokio::time::timeout_at(end.into(), self.renew(false)).await {
                Ok(Err(End::Database(why))) => {
                    sleep_until(end.into()).await;
                    return Err(End::Database(why));
                }
                Ok(renewed) => renewed?,
                Err(_) => {}
            }
        }
    }

    /// Runs requests to the node, unless the lease ends first. The lease is polled first, so a node that thaws sends nothing more.
    async fn during<T>(&mut self, request: impl Future<Output = Result<T, String>>) -> Result<T, End> {
        or(async { match self.keep().await? {} }, async { request.await.map_err(End::Node) }).await
    }
}

impl Forwarder {
    pub(super) fn new(config: &Config, node: Node) -> Self {
        let token = config.auth.as_ref().map(|auth| &auth.token).or(config.api_token.as_ref());
        // The node delays a batch that exceeds its rate limit, so a round has at most a second's worth.
        let rate = usize::try_from(config.message_rate_max).ok().filter(|rate| *rate > 0);
        Forwarder {
            node,
            token: token.cloned().unwrap_or_else(|| Secret::new("")),
            rows_max: rate.map_or(PAIRS_MAX, |rate| rate.min(PAIRS_MAX)),
            body_bytes_max: document_bytes_max(config.message_bytes_max),
            metrics: OutboxMetrics::default(),
            undeleted: Vec::new(),
            blocked: BTreeSet::new(),
            trial_end: None,
            notes: Notes::default(),
            quiet_until: [Instant::now(); 4],
        }
    }

    /// Runs until the process ends.
    pub(super) async fn run(mut self, server: &Server, tables: &Tables, holder: &str) {
        let (mut logged, mut pause, mut trial) = (None, RECONNECT_MIN, Duration::ZERO);
        loop {
            let connected = Database::connect(server, tables, holder).await;
            self.trial_end = Some(Instant::now() + trial);
            trial = if connected.is_ok() { TRIAL } else { Duration::ZERO };
            let Err(reason) = async { self.stand_by(&connected?).await }.await;
            if self.metrics.is_connected {
                (logged, pause) = (None, RECONNECT_MIN);
            }
            (self.trial_end, self.metrics.is_connected) = (None, false);
            self.report();
            if logged.replace(reason.clone()).as_ref() != Some(&reason) {
                self.node.log.write(Event::OutboxUnavailable { reason });
            }
            sleep(pause).await;
            pause = (2 * pause).min(RECONNECT_MAX);
        }
    }

    /// Takes the lease whenever it is free and the node is ready. Returns when the database fails.
    async fn stand_by(&mut self, database: &Database) -> Result<Infallible, String> {
        loop {
            self.retry_undeleted(database).await?;
            let is_free = database.watch_lease(&mut self.metrics).await?;
            self.report();
            if is_free && !IS_STOPPING.load(Ordering::SeqCst) {
                let publisher = Publisher::connect(&self.node.adopt, self.token.clone());
                let mut publisher = publisher.map_err(|error| format!("cannot connect to the node itself: {error}"))?;
                let (is_ready, now) = (publisher.check_ready().await.is_ok(), Instant::now());
                if is_ready && database.acquire().await? {
                    self.hold(Lease::new(database, now), publisher).await?;
                    // The other nodes get the first chance.
                    sleep(TICK / 2).await;
                }
            }
            sleep(TICK).await;
        }
    }

    /// Forwards until the lease ends. Returns an error if that is because of the database.
    async fn hold(&mut self, mut lease: Lease<'_>, mut publisher: Publisher) -> Result<(), String> {
        HOLDS_LEASE.store(true, Ordering::SeqCst);
        self.metrics.is_forwarding = true;
        self.node.log.write(Event::OutboxLeaseAcquired);
        let Err(end) = self.forward(&mut lease, &mut publisher).await;
        // This cancels a request in flight, before anything else is awaited.
        drop(publisher);
        let (reason, result) = match end {
            End::Database(why) => ("the database is unavailable".to_owned(), Err(why)),
            End::Node(why) => {
                let settled = self.retry_undeleted(lease.database).await;
                (why, if settled.is_ok() { lease.database.release(lease.is_settled).await } else { settled })
            }
        };
        self.metrics.is_forwarding = false;
        self.report();
        self.node.log.write(Event::OutboxLeaseEnded { reason });
        HOLDS_LEASE.store(false, Ordering::SeqCst);
        result
    }

    async fn forward(&mut self, lease: &mut Lease<'_>, publisher: &mut Publisher) -> Result<Infallible, End> {
        let (database, mut is_idle) = (lease.database, false);
        let (mut tick, mut survey, mut poll) = (lease.acquired, lease.acquired + TICK, lease.acquired);
        while !IS_STOPPING.load(Ordering::SeqCst) {
            let start = Instant::now();
            if start >= tick {
                lease.renew(true).await?;
                lease.during(publisher.check_ready()).await?;
                if !self.blocked.is_empty() {
                    self.retry_undeleted(database).await.map_err(End::Database)?;
                    lease.sweep.wake(start);
                }
                if start >= survey {
                    let counting = Instant::now();
                    let lowest = database.survey(&mut self.metrics).await.map_err(End::Database)?;
                    lease.floor.on_lowest(lowest.unwrap_or(i64::MAX));
                    survey = start + (counting.elapsed() * SURVEY_FACTOR).min(SURVEY_PAUSE_MAX);
                }
                self.report();
                tick = Instant::now() + TICK;
            }
            if self.undeleted.len().max(self.blocked.len()) >= LOCKED_MAX {
                sleep_until(tick.into()).await;
                continue;
            }
            if start >= poll {
                let (start, floor) = (Instant::now(), lease.floor.get());
                let mut rows = Vec::new();
                if !is_idle || database.has_new_rows(floor).await.map_err(End::Database)? {
                    rows = self.read(database, ((NEW.to_owned(), floor), self.rows_max)).await?;
                }
                let bytes: usize = rows.iter().map(|row| row.data.as_ref().map_or(READ_BYTES, String::len)).sum();
                let is_full = rows.len() == self.rows_max || bytes >= READ_BYTES;
                let pause = (start.elapsed() * POLL_FACTOR).clamp(POLL, POLL_MAX);
                (is_idle, poll) = (rows.is_empty(), if is_full { start } else { start + pause });
                // The floor must not pass the rows that a read has skipped, or that a round has had to leave.
                let ids = Vec::from_iter(rows.iter().map(|row| row.id));
                if self.blocked.is_empty() {
                    lease.floor.on_read(ids.first().copied().zip(ids.last().copied()));
                }
                let outcome = self.run_round(lease, publisher, rows).await?;
                lease.on_outcome(&outcome);
                if self.blocked.is_empty() {
                    lease.floor.on_removed(&ids);
                }
            }
            let start = Instant::now();
            if let Some(next) = lease.sweep.next_read(start) {
                let rows = self.read(database, next).await?;
                if let Some((last, count)) = rows.last().map(|last| (last.position(), rows.len())) {
                    let blocked = self.blocked.len();
                    let outcome = self.run_round(lease, publisher, rows).await?;
                    // A lock may have kept rows in the lane, so the sweep must not continue behind them.
                    lease.sweep.on_round(last, count, outcome.stuck.max(usize::from(self.blocked.len() > blocked)));
                    lease.on_outcome(&outcome);
                    if outcome.is_slow {
                        lease.sweep.shorten();
                    }
                    lease.sweep.pace(!outcome.advanced.is_empty(), start, Instant::now());
                } else {
                    lease.sweep.on_end(Instant::now());
                }
            }
            if let Some((from, count)) = lease.active.next_read(Instant::now()) {
                let mut rows = self.read(database, (from.clone(), count)).await?;
                rows.retain(|row| row.lane == from.0);
                let outcome = self.run_round(lease, publisher, rows).await?;
                lease.on_outcome(&outcome);
            }
            if lease.sweep.next_read(Instant::now()).is_none() && Instant::now() < poll {
                sleep_until(poll.into()).await;
            }
        }
        Err(End::Node("the node is stopping".to_owned()))
    }

    async fn read(&self, database: &Database, (from, count): (Position, usize)) -> Result<Vec<Row>, End> {
        database.read((from, count.min(self.rows_max)), self.body_bytes_max, &self.blocked).await.map_err(End::Database)
    }

    /// Deletes the published rows from the index `first` on, and moves others. Blocks the channels of those that are locked.
    async fn settle(&mut self, database: &Database, first: usize, moves: &[Move]) -> Result<(), String> {
        let published = self.undeleted.get(first..).unwrap_or_default();
        let locked = database.settle(published, moves).await?;
        for row in published.iter().chain(moves.iter().map(|moved| &moved.row)).filter(|row| locked.contains(&row.id)) {
            if self.metrics.is_forwarding {
                self.notes.waiting.add(row, "Another transaction locks the row.");
            }
            self.blocked.insert(row.channel.clone());
        }
        self.undeleted.extract_if(first.., |row| !locked.contains(&row.id)).for_each(drop);
        Ok(())
    }

    /// Afterwards, only the channels of the published rows that are still locked are blocked.
    async fn retry_undeleted(&mut self, database: &Database) -> Result<(), String> {
        self.blocked.clear();
        self.settle(database, 0, &[]).await
    }

    /// Publishes rows and stores the outcome.
    async fn run_round(&mut self, lease: &mut Lease<'_>, node: &mut Publisher, rows: Vec<Row>) -> Result<Outcome, End> {
        let Some((first, last)) = rows.first().map(Row::position).zip(rows.last().map(Row::position)) else {
            return Ok(Outcome::default());
        };
        let (database, read) = (lease.database, Instant::now());
        let mut round = Round::new(rows, &mut self.notes);
        if lease.sweep.may_have_rows() {
            round.set_occupied(database.occupied(&round.lanes_ahead()).await.map_err(End::Database)?);
        }
        lease.claim(first, last).await?;
        lease.is_settled = false;
        let sent = async {
            while let Some(body) = round.next_request(self.body_bytes_max, read.elapsed(), &mut self.notes) {
                let (status, response) = node.request("POST /messages", &body).await?;
                round.on_response(status, &response, &mut self.notes)?;
            }
            Ok(())
        };
        let sent = lease.during(sent).await;
        let mut outcome = round.finish();
        self.metrics.published += outcome.published.len() as u64;
        let earlier = self.undeleted.len();
        self.undeleted.append(&mut outcome.published);
        sent?;
        self.settle(database, earlier, &outcome.moves).await.map_err(End::Database)?;
        lease.is_settled = true;
        Ok(outcome)
    }

    /// Passes the metrics to the node, and logs the notes.
    fn report(&mut self) {
        if self.trial_end.take_if(|end| *end <= Instant::now()).is_some() {
            self.metrics.is_connected = true;
            self.node.log.write(Event::OutboxConnected);
        }
        (self.node.report)(self.metrics);
        let Notes { refused, waiting, unknown, warning } = &mut self.notes;
        let kinds: [(_, ToEvent); 4] = [
            (refused, |Note { count, channel, reason }| Event::OutboxRowsRefused { count, channel, reason }),
            (waiting, |Note { count, channel, reason }| Event::OutboxRowsWaiting { count, channel, reason }),
            (unknown, |Note { count, channel, reason }| Event::OutboxOutcomeUnknown { count, channel, reason }),
            (warning, |Note { reason, .. }| Event::OutboxOptionsIgnored { reason }),
        ];
        let now = Instant::now();
        for ((note, event), quiet_until) in kinds.into_iter().zip(&mut self.quiet_until) {
            if note.count > 0 && (now >= *quiet_until || !self.metrics.is_forwarding) {
                self.node.log.write(event(std::mem::take(note)));
                *quiet_until = now + LOG_INTERVAL;
            }
        }
    }
}
