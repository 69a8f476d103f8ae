//! The users. Like `wrs.js` on a WebSocket, they reconnect with a random backoff, and resume at their cursors.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::ledger::Ledger;
use super::random::Random;
use crate::load::conn::head_end;
use crate::load::frame;
use crate::load::tokens::jwt_between;
use crate::micro::node::upgrade_request;
use crate::million::Plan;
use crate::million::queue::Queue;
use crate::million::servers::{Arrival, Client, Endpoint, Event, Servers};
use crate::million::time::{Nanos, SECOND, wall_clock};

const SUBSCRIPTIONS: usize = 3;
/// A user's address is this one plus their index.
const FIRST_ADDRESS: u32 = u32::from_be_bytes([11, 0, 0, 0]);
const TOKEN_LIFETIME: Nanos = 7_200 * SECOND;
// These three are those of `clients/js/src/link.js`.
const CONNECT_TIMEOUT: Nanos = 10 * SECOND;
const BACKOFF_MAX: Nanos = 20 * SECOND;
const STABLE_AFTER: Nanos = 5 * SECOND;

#[derive(Clone, Default)]
struct Subscription {
    is_open: bool,
    failures: u8,
    /// The last cursor, padded with zeros. It is stored inline, so that it does not count as the servers' memory.
    cursor: [u8; 24],
}

#[derive(Clone, Default)]
struct User {
    /// Changes whenever a connection ends, which cancels its timers and events.
    attempt: u32,
    failures: u8,
    endpoint: Option<Endpoint>,
    /// When the connection received its `hello`.
    greeted_at: Option<Nanos>,
    subscriptions: [Subscription; SUBSCRIPTIONS],
}

impl User {
    fn is_online(&self) -> bool {
        self.subscriptions.iter().all(|subscription| subscription.is_open)
    }
}

enum Timer {
    Connect,
    GiveUp,
    Subscribe(u8),
    Refresh,
}

/// What the users need to act.
pub(crate) struct Context<'a> {
    pub now: Nanos,
    pub servers: &'a mut Servers,
    pub ledger: &'a mut Ledger,
    /// The nodes to which the load balancer sends new connections.
    pub ready: &'a [usize],
}

pub(crate) struct Users {
    users: Vec<User>,
    /// Each timer with its user and attempt.
    timers: Queue<(u32, u32, Timer)>,
    random: Random,
    room_size: u32,
    backoff: Nanos,
    online: usize,
    /// When all tokens expire, if that was requested. Users then stay away when they lose their connection.
    common_expiry: Option<Nanos>,
    /// How often each refusal, close code or gap has occurred.
    incidents: BTreeMap<String, u64>,
}

impl Users {
    pub(crate) fn new(plan: &Plan) -> Self {
        Users {
            users: vec![User::default(); plan.users],
            timers: Queue::default(),
            random: Random::new(1),
            room_size: plan.room_size,
            backoff: plan.backoff.as_nanos() as Nanos,
            online: 0,
            common_expiry: None,
            incidents: BTreeMap::new(),
        }
    }

    /// The name of a user's channel. Subscription 0 is the one to which the backend publishes.
    pub(crate) fn channel(&self, user: u32, subscription: usize) -> String {
        match subscription {
            0 => format!("user:u{user}"),
            1 => format!("room:r{}", user / self.room_size),
            _ => "news:all".to_owned(),
        }
    }

    /// The number of users whose subscriptions are all open.
    pub(crate) fn online(&self) -> usize {
        self.online
    }

    /// The attempt of a user's connection, if the user is online.
    pub(crate) fn connection(&self, user: u32) -> Option<u32> {
        Some(&self.users[user as usize]).filter(|user| user.is_online()).map(|user| user.attempt)
    }

    pub(crate) fn endpoints(&self) -> impl Iterator<Item = Endpoint> {
        self.users.iter().filter_map(|user| user.endpoint)
    }

    pub(crate) fn take_incidents(&mut self) -> BTreeMap<String, u64> {
        std::mem::take(&mut self.incidents)
    }

    /// Lets every user connect without cursors, at a random time in the next `period`.
    pub(crate) fn log_in(&mut self, now: Nanos, period: Nanos) {
        self.common_expiry = None;
        self.users.iter_mut().for_each(|user| *user = User { attempt: user.attempt + 1, ..User::default() });
        self.schedule_all(now, period, || Timer::Connect);
    }

    /// Lets every user send their last token, at a random time in the next `period`.
    pub(crate) fn refresh(&mut self, now: Nanos, period: Nanos, expiry: Nanos) {
        self.common_expiry = Some(expiry);
        self.schedule_all(now, period, || Timer::Refresh);
    }

    fn schedule_all(&mut self, now: Nanos, period: Nanos, timer: fn() -> Timer) {
        for index in 0..self.users.len() as u32 {
            let at = now + self.random.below(period);
            self.schedule(at, index, timer());
        }
    }

    fn schedule(&mut self, at: Nanos, index: u32, timer: Timer) {
        self.timers.push(at, (index, self.users[index as usize].attempt, timer));
    }

    pub(crate) fn next_timer(&self) -> Nanos {
        self.timers.next_at()
    }

    pub(crate) fn run_timer(&mut self, cx: &mut Context) {
        let Some((index, attempt, timer)) = self.timers.pop(cx.now) else { return };
        let user = &self.users[index as usize];
        match timer {
            _ if user.attempt != attempt => {}
            Timer::Connect => {
                let Some(node) = self.random.choose(cx.ready) else { return self.on_lost(cx.now, index) };
                let address = IpAddr::from((FIRST_ADDRESS + index).to_be_bytes());
                cx.servers.connect(cx.now, node, Client::User { index, attempt }, address);
                self.schedule(cx.now + CONNECT_TIMEOUT, index, Timer::GiveUp);
            }
            Timer::GiveUp if user.greeted_at.is_some() => {}
            Timer::GiveUp => self.abort(cx, index, "connect timed out".to_owned()),
            Timer::Subscribe(subscription) => self.subscribe(cx, index, [usize::from(subscription)]),
            Timer::Refresh => {
                let operation = format!(r#"{{"op":"token","token":"{}"}}"#, self.token(cx.now, index));
                self.send(cx, index, |out| frame::text(operation.as_bytes(), out));
            }
        }
    }

    pub(crate) fn on_event(&mut self, cx: &mut Context, index: u32, attempt: u32, event: Event) {
        let user = &mut self.users[index as usize];
        match event {
            Event::Connected(endpoint) if user.attempt != attempt => cx.servers.send(cx.now, endpoint, Arrival::Reset),
            _ if user.attempt != attempt => {}
            Event::Connected(endpoint) => {
                user.endpoint = Some(endpoint);
                let header = format!("Authorization: Bearer {}\r\n", self.token(cx.now, index));
                cx.servers.send(cx.now, endpoint, Arrival::Bytes(upgrade_request("/connect", &header)));
            }
            Event::Bytes(bytes) => self.on_bytes(cx, index, attempt, &bytes),
            Event::Closed => self.on_lost(cx.now, index),
        }
    }

    fn on_bytes(&mut self, cx: &mut Context, index: u32, attempt: u32, mut bytes: &[u8]) {
        if let Some(response) = bytes.strip_prefix(b"HTTP/1.1 ") {
            let status = String::from_utf8_lossy(response.get(..3).unwrap_or_default());
            match head_end(bytes) {
                Some(end) if status == "101" => bytes = &bytes[end..],
                _ => return self.abort(cx, index, format!("handshake {status}")),
            }
        }
        let scanned = frame::scan(bytes, |opcode, payload| match opcode {
            _ if self.users[index as usize].attempt != attempt => {}
            frame::PING => self.send(cx, index, |out| frame::control(frame::PONG, payload, out)),
            frame::CLOSE => {
                let code = payload.first_chunk().copied().unwrap_or_default();
                self.send(cx, index, |out| frame::control(frame::CLOSE, &code, out));
                self.note(format!("close {}", u16::from_be_bytes(code)));
                self.on_lost(cx.now, index);
            }
            _ => self.on_text(cx, index, str::from_utf8(payload).unwrap_or_default()),
        });
        if scanned.ok() != Some(bytes.len()) {
            self.abort(cx, index, "incomplete frame".to_owned());
        }
    }

    fn on_text(&mut self, cx: &mut Context, index: u32, text: &str) {
        let event = text.strip_prefix(r#"{"event":""#).and_then(|rest| Some(rest.split_once('"')?.0));
        match event {
            Some("hello") => {
                self.users[index as usize].greeted_at = Some(cx.now);
                self.subscribe(cx, index, 0..SUBSCRIPTIONS);
            }
            None | Some("open" | "gap" | "error" | "unsubscribed") => self.on_channel_text(cx, index, event, text),
            Some(_) => {}
        }
    }

    /// Handles a message, or an event of a subscription.
    fn on_channel_text(&mut self, cx: &mut Context, index: u32, event: Option<&str>, text: &str) {
        if event == Some("gap") || field(text, r#""resume":"#) == Some("gap") {
            self.note("gap".to_owned());
        } else if let Some(event @ ("error" | "unsubscribed")) = event {
            self.note(format!("{event} {}", field(text, r#""code":"#).unwrap_or_default()));
        }
        let name = field(text, r#""channel":"#);
        let Some(number) = (0..SUBSCRIPTIONS).find(|number| name == Some(&self.channel(index, *number))) else {
            return;
        };
        let user = &mut self.users[index as usize];
        self.online -= usize::from(user.is_online());
        let subscription = &mut user.subscriptions[number];
        if let Some(cursor) = field(text, r#""cursor":"#) {
            subscription.cursor = std::array::from_fn(|at| cursor.as_bytes().get(at).copied().unwrap_or(0));
        }
        let mut failures = None;
        match event {
            Some("open") => (subscription.is_open, subscription.failures) = (true, 0),
            Some("error" | "unsubscribed") => {
                failures = Some(subscription.failures);
                (subscription.is_open, subscription.failures) = (false, subscription.failures.saturating_add(1));
            }
            Some(_) => {}
            None => {
                if let Some(post) = field(text, r#""data":"#).and_then(super::post_number) {
                    cx.ledger.on_delivered(cx.now, post, user.attempt);
                }
            }
        }
        self.online += usize::from(user.is_online());
        if let Some(failures) = failures {
            self.retry(cx.now, index, failures, Timer::Subscribe(number as u8));
        }
    }

    fn subscribe(&self, cx: &mut Context, index: u32, numbers: impl IntoIterator<Item = usize>) {
        self.send(cx, index, |out| {
            for number in numbers {
                let cursor = String::from_utf8_lossy(&self.users[index as usize].subscriptions[number].cursor);
                let since = Some(cursor.trim_end_matches('\0')).filter(|cursor| !cursor.is_empty()).unwrap_or("now");
                let channel = self.channel(index, number);
                let operation =
                    format!(r#"{{"op":"subscribe","channel":"{channel}","since":"{since}","id":{number}}}"#);
                frame::text(operation.as_bytes(), out);
            }
        });
    }

    fn send(&self, cx: &mut Context, index: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let Some(endpoint) = self.users[index as usize].endpoint else { return };
        let mut bytes = Vec::new();
        write(&mut bytes);
        cx.servers.send(cx.now, endpoint, Arrival::Bytes(bytes));
    }

    fn token(&self, now: Nanos, index: u32) -> String {
        let [issued, expires] = [now, self.common_expiry.unwrap_or(now + TOKEN_LIFETIME)].map(wall_clock);
        jwt_between(&format!("u{index}"), issued.as_secs(), expires.as_secs())
    }

    fn abort(&mut self, cx: &mut Context, index: u32, reason: String) {
        if let Some(endpoint) = self.users[index as usize].endpoint {
            cx.servers.send(cx.now, endpoint, Arrival::Reset);
        }
        self.note(reason);
        self.on_lost(cx.now, index);
    }

    fn on_lost(&mut self, now: Nanos, index: u32) {
        let user = &mut self.users[index as usize];
        self.online -= usize::from(user.is_online());
        user.subscriptions.iter_mut().for_each(|subscription| subscription.is_open = false);
        let was_stable = user.greeted_at.take().is_some_and(|at| now > at + STABLE_AFTER);
        let failures = if was_stable { 0 } else { user.failures };
        (user.attempt, user.failures, user.endpoint) = (user.attempt + 1, failures.saturating_add(1), None);
        if self.common_expiry.is_none() {
            self.retry(now, index, failures, Timer::Connect);
        }
    }

    fn retry(&mut self, now: Nanos, index: u32, failures: u8, timer: Timer) {
        let longest = self.backoff.saturating_mul(2_u64.saturating_pow(failures.into())).min(BACKOFF_MAX);
        let at = now + self.random.below(longest);
        self.schedule(at, index, timer);
    }

    fn note(&mut self, incident: String) {
        *self.incidents.entry(incident).or_default() += 1;
    }
}

/// The string or number after `key` in flat JSON, without escapes. Parsing every frame would take longer than the servers do.
fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let (_, value) = text.split_once(key)?;
    match value.strip_prefix('"') {
        Some(string) => string.split('"').next(),
        None => value.split([',', '}']).next(),
    }
}
