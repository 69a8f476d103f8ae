//! The front door: one shard of a node as a pure state machine.
//!
//! [`Shard::handle`] takes what happened and leaves what is to be done in a list that the caller owns. It cannot fail, it
//! never waits, and it knows no socket, clock or thread: equal keys and equal inputs give equal actions, to the byte.
//!
//! The rooms behind it: `requests` (HTTP), `clients` (from the handshake to the last message), `carrier` (what takes messages to
//! them and back), `refusals` (what a sender is told), `passes` (which token allows what), `pusher` (clients of another protocol), `peers` (mail from other shards and nodes), `orders` (what the shards of a
//! node bid one another), `changes` (of the catalogue), `surveys` (questions that other shards answer), `list` (of the channels),
//! `tickets` (what waits for an answer of others), `times` (what happens when nothing happens), `debts` (who goes when too much is
//! unsent) and `visitors` (who connects when the process is nearly out of files).

mod abroad;
mod allowance;
mod backpressure;
mod barrier;
mod carrier;
mod changes;
mod clients;
mod control;
mod debts;
mod epochs;
mod errands;
mod history;
mod history_memory;
mod hook_requests;
mod hooks;
mod intake;
mod list;
mod operate;
mod orders;
mod page_cache;
mod page_requests;
mod passes;
mod peers;
mod polls;
mod posts;
mod pusher;
mod readers;
mod rebalance;
mod refusals;
mod requests;
mod sessions;
mod streams;
mod surveys;
mod tasks;
mod tickets;
mod times;
mod visitors;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::action::{Action, Actions};
use crate::auth::admission::CreateRates;
use crate::auth::tokens::PassId;
use crate::base::id::{ChannelId, ConnId, GATE, ShardId};
use crate::base::random::Random;
use crate::base::time::{Time, earlier};
use crate::base::timers::Timers;
use crate::boot::Boot;
use crate::broker::history::{Budget, Histories};
use crate::broker::router::Router;
use crate::broker::table::{Local, SlotIndex};
use crate::client_memory::{ClientMemory, Exhausted};
use crate::cluster::{Founders, VERSION, first_names};
use crate::config::{Config, NodeAddress};
use crate::hooks::HookId;
use crate::input::Input;
use crate::model::catalogue::Catalogue;
use crate::model::members::{Member, NodeChange};
use crate::model::operator::DiskTrouble;
use crate::pages::Pages;
use crate::peer::{Mail, Order, PeerId, PeerMessage};
use crate::rest::{Problem, Resources};
use crate::telemetry::event::{Event, LimitLog};
use crate::telemetry::metrics::{AnyLimit, Counter, ExtraGauge, ExtraLimit, Gauge, Metrics};
use crate::transport::session::{InputState, Phase, Session};
use crate::wire::deflate::Inflate;
use crate::wire::http::{self, Date};

use barrier::Barriers;
use clients::Applicant;
use control::{CONTROL_STREAM, Control};
use epochs::{Epochs, Falls};
use errands::Errands;
use hooks::HookDesk;
use intake::Intake;
use page_cache::PageCache;
use page_requests::PageRequests;
use passes::Holders;
use pusher::PusherDesk;
use rebalance::Rebalance;
use sessions::Sessions;
use tasks::Tasks;
use tickets::Tickets;
use visitors::Visitors;

/// Who wakes when a time is reached.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Wake {
    Channel(ChannelId),
    /// A client that waits for its seat, by its serial number.
    Seat(u64),
    /// A request over HTTP that waits for messages, by its serial number.
    Errand(u64),
    /// A token that somebody is there by, and that ends.
    Pass(ChannelId, PassId),
    /// The oldest message of a channel's history.
    History(ChannelId),
    /// The next step after a membership change, or a report about histories.
    Rebalance,
    /// A hook of a channel.
    Hook(ChannelId, HookId),
    Drain,
    /// A client of Pusher's without a WebSocket, by its serial number.
    Speaker(u64),
    /// What a backend of Pusher's is told.
    Backend,
    /// Channels of Pusher's clients whose home was here.
    Moved,
    /// The next step of the deferred work for Pusher's clients.
    PusherStep,
    /// Nobody was turned away for want of files for a while.
    Room,
    /// Connections wait for memory, or have buffered input.
    Intake,
    /// Tasks are queued.
    Tasks,
    /// Requests for pages of a history are queued.
    PageRequests,
    /// Encoded pages are cached.
    PageCache,
}

/// How far the shard has come in stopping.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Drain {
    /// It serves.
    No,
    /// It serves, and says that it is not ready (`WRS_DRAIN_DELAY`).
    Announced(Time),
    /// It takes nothing new and lets everything end by then.
    Until(Time),
    /// It has stopped.
    Done,
}

/// One shard of a node.
pub struct Shard {
    config: Arc<Config>,
    pages: Arc<Pages>,
    http_limits: http::Limits,
    here: ShardId,
    public_port: u16,
    random: Random,
    catalogue: Catalogue,
    router: Router,
    /// On shard 0.
    control: Option<Box<Control>>,
    /// On shard 0: why the node could not start.
    failed_start: Option<String>,
    /// Whether the cluster can do without this node, if it drains.
    left: bool,
    /// Why the node can keep no change now, if it cannot.
    disk_trouble: Option<DiskTrouble>,
    /// On shard 0: channels that each address may create.
    create_rates: CreateRates,
    resources: Resources,
    /// The node's budget for memory that is held for clients.
    memory: ClientMemory,
    intake: Intake,
    tasks: Tasks,
    page_requests: PageRequests,
    page_cache: PageCache,
    sessions: Sessions,
    /// The deadlines of sessions. They stand apart from all others, because an entry here takes a third of the room.
    session_timers: Timers<ConnId>,
    timers: Timers<Wake>,
    applicants: BTreeMap<u64, Applicant>,
    tickets: Tickets,
    /// The histories that have their home or their heir here.
    histories: Histories,
    /// This shard's part in the node's budget for them.
    history_budget: Budget,
    /// How far channels and histories have moved since the last membership change.
    rebalance: Rebalance,
    /// The hooks of channels that have their home here, and requests about hooks.
    hooks: HookDesk,
    /// Requests over HTTP that wait for messages.
    errands: Errands,
    /// Who is there by tokens that may end before their channels do.
    holders: Holders,
    /// Pusher's clients, and the channels that they know by name.
    pusher: PusherDesk,
    last_serial: u64,
    /// What waits until this shard may decide.
    waiting: VecDeque<(PeerId, Mail)>,
    /// Who has stopped deciding, when the live nodes change.
    barriers: Barriers,
    /// On the gate: the way from one set of live nodes to the next.
    epochs: Epochs,
    /// How often the node was counted out, as far as this shard and its siblings know.
    falls: Falls,
    inflate: Inflate,
    limit_log: LimitLog,
    /// For how many turns in a row unsent bytes have taken more memory than they may.
    crowded_turns: u32,
    /// When the answers of this second are made.
    date: Date,
    /// On shard 0.
    visitors: Visitors,
    /// Whether the host says what the process uses when it is asked.
    measures: bool,
    drain: Drain,
    drain_timer: Option<Time>,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("here", &self.here).field("drain", &self.drain).finish_non_exhaustive()
    }
}

impl Shard {
    /// Shard `here` of the node that `boot` describes; there are `boot.config.shards` of them, counted from 0.
    pub fn new(here: ShardId, boot: Boot) -> Self {
        let (control, failed_start) = match (here == GATE).then(|| Control::new(&boot)) {
            Some(Ok(control)) => (Some(Box::new(control)), None),
            Some(Err(why)) => (None, Some(why)),
            None => (None, None),
        };
        let Boot { config, pages, key, public_port, founders, .. } = boot;
        let mut router = first_life(here, key, &config, founders);
        if here == GATE {
            router.metrics.set_extra(ExtraGauge::HistoryLimitBytes, config.history_bytes_max as u64);
        }
        let history_budget = Budget::new(config.history_bytes_max, config.shards);
        let memory = ClientMemory::for_one_shard(&config);
        Shard {
            http_limits: http::Limits {
                header_bytes_max: config.header_bytes_max,
                body_bytes_max: config.body_bytes_max,
            },
            here,
            public_port,
            random: Random::stream(key, u64::from(here.0)),
            catalogue: Catalogue::new(),
            epochs: Epochs::at_start(router.opened > 0, config.shards),
            rebalance: Rebalance::at_start(router.opened > 0),
            router,
            control,
            failed_start,
            left: false,
            disk_trouble: None,
            create_rates: CreateRates::new(config.create_rate_max, config.addresses_max),
            resources: Resources::of(&config),
            intake: Intake::new(memory.clone(), config.message_bytes_max),
            tasks: Tasks::default(),
            page_requests: PageRequests::default(),
            page_cache: PageCache::new(&memory, config.shards),
            memory,
            sessions: Sessions::new(),
            session_timers: Timers::new(),
            timers: Timers::new(),
            applicants: BTreeMap::new(),
            tickets: Tickets::default(),
            histories: Histories::new(history_budget.limit()),
            history_budget,
            hooks: HookDesk::default(),
            errands: Errands::default(),
            holders: Holders::default(),
            pusher: PusherDesk::default(),
            last_serial: 0,
            waiting: VecDeque::new(),
            barriers: Barriers::default(),
            falls: Falls::default(),
            inflate: Inflate::new(),
            limit_log: LimitLog::default(),
            crowded_turns: 0,
            date: Date::UNKNOWN,
            visitors: Visitors::default(),
            measures: false,
            drain: Drain::No,
            drain_timer: None,
            pages,
            config,
        }
    }

    /// The same shard with a host that performs [`Action::Measure`], so that `GET /metrics` tells what the process uses too.
    pub fn with_usage(mut self) -> Self {
        self.measures = true;
        self
    }

    /// Charges the shard's clients to `memory`, which all shards of the node should share. Call it before the first input.
    ///
    /// Without it, each shard has an even part of the default limit.
    pub fn with_client_memory(mut self, memory: ClientMemory) -> Self {
        self.intake = Intake::new(memory.clone(), self.config.message_bytes_max);
        self.page_cache = PageCache::new(&memory, self.config.shards);
        self.memory = memory;
        self
    }

    /// Takes one fact and adds what is to be done to `out`. `now` must not go backwards.
    #[inline]
    pub fn handle(&mut self, now: Time, input: Input<'_>, out: &mut Actions) {
        // Every receiver of every message comes by here: nothing follows from a client that keeps up.
        if let Input::Flushed { conn, unsent } = input
            && let Some(session) = self.sessions.get_mut(conn)
            && session.is_steady
            && unsent <= self.config.send_buffer_bytes_max
        {
            session.unsent = unsent;
        } else {
            self.decide(now, input, out);
        }
    }

    fn decide(&mut self, now: Time, input: Input<'_>, out: &mut Actions) {
        self.router.scribe.now = now;
        if self.control.as_ref().is_some_and(|control| control.stirred) {
            // A node that has just started.
            self.run_control(now, out);
        }
        self.gather(&input);
        self.check_out(now, out);
        match input {
            Input::Opened { conn, from } => self.opened(now, conn, from, out),
            Input::Received { conn, bytes } => self.received(now, conn, bytes, out),
            Input::Flushed { conn, unsent } => self.flushed(now, conn, unsent, out),
            Input::Taken { conn, bytes } => self.taken(now, conn, bytes),
            Input::Backlog { shard, most, node } => self.backlog(now, shard, node, shard >= most, out),
            Input::Ended { conn } => self.ended(now, conn, out),
            Input::Closed { conn } => self.closed(now, conn, out),
            Input::Broken { conn, why } => self.broken(now, conn, why, out),
            Input::OpenedLast { conn, from } => self.opened_last(now, conn, from, out),
            Input::AcceptPaused { why } => self.accept_paused(now, why, out),
            Input::AcceptResumed => self.expect_room(now),
            Input::Measured { ticket, usage } => self.measured(now, ticket, &usage.into(), out),
            Input::Peer { peer, message } => self.heard(now, peer, message, out),
            Input::Linked { conn, from, dial } => self.linked(now, conn, from, dial, out),
            Input::DialFailed { dial, why } => self.dial_failed(now, dial, why),
            Input::Resolved { host, addresses } => self.resolved(now, &host, addresses),
            Input::UrlAnswered { call, answer } => self.url_answered(now, call, answer, out),
            Input::Persisted { record } => self.persisted(now, record),
            Input::PersistFailed { why } => self.persist_failed(now, &why),
            Input::Clock { since_epoch } => {
                self.date = Date::at(since_epoch);
                self.router.scribe.set_clock(since_epoch);
            }
            Input::StorePaused { full, why } => self.store_paused(now, full, why),
            Input::Storing => self.storing(now),
            Input::Drain => self.start_drain(now, out),
            Input::Timeout => self.time_is_up(now, out),
        }
        if let Some(why) = self.failed_start.take() {
            out.push(Action::Fail { why });
            self.say_to_all(|| Order::Fail, out);
        }
        self.run_control(now, out);
        self.intake.set_transit(self.router.bytes_in_transit());
        if self.intake.has_waiting() {
            self.resume_admitted(now, out);
        }
        self.check_drained(now, out);
        debug_assert!(self.router.refused.is_empty(), "somebody was not told");
    }

    /// When [`Input::Timeout`] is due; `None` while nothing waits for a time.
    pub fn deadline(&self) -> Option<Time> {
        // Once the node has left its cluster and stopped, nothing is due any more.
        let control = self.control.as_ref().filter(|_| self.drain != Drain::Done);
        let control = control.and_then(|control| control.deadline());
        earlier(earlier(self.session_timers.first(), self.timers.first()), control)
    }

    /// What this shard has counted.
    pub fn metrics(&self) -> &Metrics {
        &self.router.metrics
    }

    /// Says something to a shard, which may be this one.
    fn say(&mut self, shard: ShardId, message: impl Into<PeerMessage>, out: &mut Actions) {
        match message.into() {
            PeerMessage::Mail(mail) => self.router.forward(PeerId::Shard(shard), mail, None, out),
            PeerMessage::Order(order) => self.router.order(shard, order, out),
        }
    }

    /// Says something to every other shard.
    fn say_to_others<M: Into<PeerMessage>>(&mut self, mut message: impl FnMut() -> M, out: &mut Actions) {
        for shard in self.router.others() {
            self.say(shard, message(), out);
        }
    }

    /// The place of a channel in the roster, made if it has none; `None` if there is no such channel.
    fn place(&mut self, channel: ChannelId) -> Option<SlotIndex> {
        match self.catalogue.get(channel) {
            Some(entry) => Some(self.router.roster.place(channel, &entry.channel, entry.since)),
            None => self.has_named(channel).then(|| self.router.roster.place_named(channel)),
        }
    }

    /// Whether a channel that stands in no catalogue may be used here.
    fn has_named(&self, channel: ChannelId) -> bool {
        channel.is_named() && !self.config.pusher.is_empty()
    }

    /// A channel that is known by a name goes when nobody has anything to do with it any more.
    fn forget_if_idle(&mut self, channel: ChannelId) {
        if self.has_named(channel)
            && self.catalogue.get(channel).is_none()
            && self.router.roster.get(channel).is_some_and(Local::is_idle)
        {
            self.router.roster.remove(channel);
        }
    }

    fn opened(&mut self, now: Time, conn: ConnId, from: IpAddr, out: &mut Actions) {
        self.router.metrics.add(Counter::ConnectionsAccepted, 1);
        if matches!(self.drain, Drain::Until(_) | Drain::Done) {
            out.push(Action::Close { conn });
            return;
        }
        let session = Box::new(Session::new(now, conn, from));
        self.put_back(session);
    }

    fn received(&mut self, now: Time, conn: ConnId, bytes: &mut [u8], out: &mut Actions) {
        let Some(mut session) = self.sessions.take(conn) else {
            return self.link_received(now, conn, bytes, out);
        };
        self.router.metrics.add(Counter::BytesIn, bytes.len() as u64);
        if self.intake.is_congested() && !self.is_accepted_when_congested(&session, bytes.len()) {
            return self.refuse_input(now, session, out);
        }
        let was_waiting = session.is_waiting();
        if session.held.is_empty() {
            self.read(now, &mut session, bytes, out);
        } else {
            let mut held = std::mem::take(&mut session.held);
            held.extend_from_slice(bytes);
            self.read_held(now, &mut session, held, out);
        }
        if session.has_input() {
            return self.admit_input(now, session, was_waiting, out);
        }
        self.put_back(session);
    }

    /// Reads bytes that were kept; what is not used up is kept on, in the same memory if none was used.
    fn read_held(&mut self, now: Time, session: &mut Session, mut held: Vec<u8>, out: &mut Actions) {
        if session.pauses.any() {
            session.held = held;
            return;
        }
        let all = held.len();
        let used = self.read_some(now, session, &mut held, out);
        if used < all {
            held.drain(..used);
            session.held = held;
        }
    }

    fn read(&mut self, now: Time, session: &mut Session, bytes: &mut [u8], out: &mut Actions) {
        let used = self.read_some(now, session, bytes, out);
        session.held.extend_from_slice(bytes.get(used..).unwrap_or_default());
    }

    /// Reads requests or messages, whichever the phase wants: how many bytes were used up.
    fn read_some(&mut self, now: Time, session: &mut Session, bytes: &mut [u8], out: &mut Actions) -> usize {
        let mut used = 0;
        loop {
            let rest = bytes.get_mut(used..).unwrap_or_default();
            if rest.is_empty() {
                return used;
            }
            let more = match session.phase {
                Phase::Client(_) => return used + self.read_messages(now, session, rest, out),
                // Nobody who only listens has anything to say.
                Phase::Discarding(_) | Phase::Stream(_) => return bytes.len(),
                Phase::Closing(_) => return used + self.read_closing(session, rest),
                Phase::Asked | Phase::Listing(..) => {
                    // What comes while an answer is made waits, and nothing more is read.
                    self.pause_for_request(session, out);
                    return used;
                }
                Phase::Head { .. } | Phase::Body(_) if self.owes_too_much(session) => {
                    self.pause_for_request(session, out);
                    return used;
                }
                Phase::Head { .. } | Phase::Body(_) => self.read_request(now, session, rest, out),
            };
            match more {
                0 => return used,
                count => used += count,
            }
        }
    }

    /// Whether a connection has more answers under way than it takes.
    fn owes_too_much(&self, session: &Session) -> bool {
        session.unsent > self.config.send_buffer_bytes_max
    }

    fn pause_for_request(&mut self, session: &mut Session, out: &mut Actions) {
        if !session.pauses.any() {
            out.push(Action::Pause { conn: session.conn });
        }
        session.pauses.request = true;
    }

    /// Goes on reading once no reason against it is left.
    fn resume(&mut self, session: &Session, out: &mut Actions) {
        if !session.pauses.any() && !session.is_waiting() && !self.router.is_paused(session.conn) {
            out.push(Action::Resume { conn: session.conn });
        }
    }

    /// The answer is given: what waited behind the request has its turn.
    fn go_on(&mut self, now: Time, session: &mut Session, out: &mut Actions) {
        let was_paused = std::mem::take(&mut session.pauses.request);
        if !session.held.is_empty() {
            let held = std::mem::take(&mut session.held);
            self.read_held(now, session, held, out);
        }
        if was_paused && !session.pauses.any() {
            self.resume(session, out);
        }
        if session.ended && matches!(session.phase, Phase::Head { .. } | Phase::Body(_)) {
            self.finish(now, session, out);
        }
    }

    fn flushed(&mut self, now: Time, conn: ConnId, unsent: usize, out: &mut Actions) {
        let Some(mut session) = self.sessions.take(conn) else {
            return self.link_flushed(conn, unsent);
        };
        session.flushed(now, unsent, &self.config);
        // Or its last answer was under way when the drain began.
        if session.is_over() || self.is_draining() && session.is_idle() {
            return self.drop_session(*session, true, out);
        }
        match &mut session.phase {
            Phase::Client(_) | Phase::Stream(_) => self.client_flushed(now, &mut session, out),
            Phase::Listing(..) => self.list_on(now, &mut session, out),
            Phase::Head { .. } | Phase::Body(_) if session.pauses.request && unsent == 0 => {
                self.go_on(now, &mut session, out);
            }
            Phase::Discarding(until) if unsent == 0 => {
                until.get_or_insert(now + self.config.discard_timeout);
            }
            _ => {}
        }
        self.put_back(session);
    }

    fn taken(&mut self, now: Time, conn: ConnId, bytes: u64) {
        if let Some(Session { phase: Phase::Client(client) | Phase::Stream(client), .. }) = self.sessions.get_mut(conn)
        {
            client.took(now, bytes);
        }
    }

    fn ended(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        let Some(mut session) = self.sessions.take(conn) else {
            return self.link_ended(now, conn, false, out);
        };
        session.ended = true;
        match session.phase {
            // A message that comes later would be lost on who has gone meanwhile.
            Phase::Asked if self.errands.has(conn) => self.drop_session(*session, true, out),
            // The answer is still owed to a client that ends its side first.
            Phase::Asked | Phase::Listing(..) => self.put_back(session),
            Phase::Head { .. } | Phase::Body(_) if session.unsent > 0 => {
                self.finish(now, &mut session, out);
                self.put_back(session);
            }
            // The last answer, or the close frame, is still owed.
            Phase::Discarding(_) | Phase::Closing(_) if session.unsent > 0 => self.put_back(session),
            _ => self.drop_session(*session, true, out),
        }
    }

    fn closed(&mut self, now: Time, conn: ConnId, out: &mut Actions) {
        match self.sessions.take(conn) {
            Some(session) => self.drop_session(*session, false, out),
            None => self.link_ended(now, conn, true, out),
        }
    }

    fn broken(&mut self, now: Time, conn: ConnId, why: String, out: &mut Actions) {
        if let Some(session) = self.sessions.take(conn) {
            self.router.metrics.add(Counter::TlsFaults, 1);
            self.report(Event::TlsFault { from: session.from, why }, out);
            self.drop_session(*session, false, out);
        } else {
            self.link_broken(now, conn, why, out);
        }
    }

    /// Forgets a connection; `close` if its socket is still there.
    fn drop_session(&mut self, mut session: Session, close: bool, out: &mut Actions) {
        self.abandon_errand(session.conn, out);
        if session.input != InputState::Untracked {
            self.intake.remove(session.conn);
        }
        if let Some(client) = session.client() {
            let sender = client.sender;
            if clients::is_counted(&sender) {
                self.router.metrics.closed(1006);
            }
            self.depart(&sender, session.from, out);
        }
        self.session_timers.set(&mut session.timer, session.conn, None);
        self.router.forget(session.conn);
        self.router.metrics.set(Gauge::Connections, self.sessions.len() as u64);
        if close {
            out.push(Action::Close { conn: session.conn });
        }
    }

    /// No more is sent after what is queued; what still comes is discarded until that is written and for a while after, so
    /// that the answer arrives.
    fn finish(&mut self, now: Time, session: &mut Session, out: &mut Actions) {
        out.push(Action::Finish { conn: session.conn });
        session.phase = Phase::Discarding((session.unsent == 0).then(|| now + self.config.discard_timeout));
        session.held = Vec::new();
        let was_waiting = session.is_waiting();
        session.input.complete();
        if std::mem::take(&mut session.pauses) != Default::default() || was_waiting {
            self.resume(session, out);
        }
    }

    /// Queues bytes on a connection.
    fn send(&mut self, session: &mut Session, bytes: Bytes, out: &mut Actions) {
        self.flush(out);
        session.unsent += bytes.len();
        self.router.metrics.add(Counter::BytesOut, bytes.len() as u64);
        out.push(Action::Send { conn: session.conn, bytes });
    }

    /// Writes bytes with `write` and queues them.
    fn send_with(&mut self, session: &mut Session, out: &mut Actions, write: impl FnOnce(&mut BytesMut)) {
        let mut bytes = BytesMut::new();
        write(&mut bytes);
        self.send(session, bytes.freeze(), out);
    }

    /// Puts a session back where it was taken from, and arms its deadline if that has come nearer. A deadline that has
    /// moved away is looked at when the armed one is reached: so what happens often moves nothing.
    fn put_back(&mut self, mut session: Box<Session>) {
        if session.input != InputState::Untracked {
            self.intake.update(self.router.scribe.now, &mut session);
        }
        if let Some(at) = session.deadline(&self.config)
            && session.timer.is_none_or(|armed| at < armed)
        {
            let conn = session.conn;
            self.session_timers.set(&mut session.timer, conn, Some(at));
        }
        self.sessions.put(session);
        self.router.metrics.set(Gauge::Connections, self.sessions.len() as u64);
    }

    /// A limit turned somebody away: it is counted each time, and told now and then.
    fn limit_reached(&mut self, now: Time, limit: impl Into<AnyLimit>, out: &mut Actions) {
        let limit = limit.into();
        self.router.metrics.count_limit(limit);
        match limit {
            AnyLimit::Public(limit) => {
                if let Some(event) = self.limit_log.hit(now, limit) {
                    self.report(event, out);
                }
            }
            AnyLimit::Extra(limit) => {
                if let Some(event) = self.limit_log.hit_extra(now, limit) {
                    out.log(event);
                }
            }
        }
    }

    /// Counts and logs a refusal by `WRS_CLIENT_MEMORY`, and returns the 503 for it.
    fn memory_exhausted(&mut self, now: Time, out: &mut Actions) -> Problem {
        self.limit_reached(now, ExtraLimit::ClientMemory, out);
        Exhausted.into()
    }

    fn report(&self, event: Event, out: &mut Actions) {
        out.push(Action::Report(event));
    }
}

/// The data plane of a node that has just started. One that founds its cluster at once is live from the start.
fn first_life(here: ShardId, key: [u8; 32], config: &Config, founders: Option<Founders>) -> Router {
    let (node, life) = first_names(&mut Random::stream(key, CONTROL_STREAM));
    let mut router = Router::new(here, life, config);
    if let Some(founders) = founders {
        router.members = founders.table();
        return router;
    }
    if !config.seeds.is_empty() || config.data_dir.is_some() {
        return router;
    }
    let address = NodeAddress { host: "127.0.0.1".to_owned(), port: Some(config.node_port) };
    let member = Member { incarnation: 0, address, shards: config.shards, version: VERSION, life: None };
    router.members.apply(&NodeChange::Join { node, member });
    router.members.apply(&NodeChange::Live { node, life });
    router.opened = router.members.epoch();
    router.lease = Time::MAX;
    router
}
