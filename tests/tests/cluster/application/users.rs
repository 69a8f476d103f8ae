//! The users. Each has one connection, and reconnects, resumes and retries as the manual says.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_tests::kit::jwt;

use super::deployment::{Endpoints, JWT_SECRET};
use super::socket::{self, RECONNECT_DELAY, Socket};
use super::truth::{self, LOBBY, Size, Truth};

/// The maximum number of users that have connected but are not yet subscribed to their room.
const CONNECTING_MAX: usize = 1_000;
/// Each poll visits all sockets, so polling without a pause would take the CPU from the servers.
const POLL_PAUSE: Duration = Duration::from_millis(30);

/// The users of a channel, as its presence events show them.
#[derive(Default)]
struct Presence {
    users: BTreeSet<usize>,
    /// The users received so far of a list that arrives in several parts.
    arriving: BTreeSet<usize>,
}

impl Presence {
    fn apply(&mut self, event: &str, frame: &Value) {
        match event {
            "join" => _ = self.users.insert(truth::user_number(&frame["user"])),
            "leave" => _ = self.users.remove(&truth::user_number(&frame["user"])),
            _ => {
                let users = frame["users"].as_array().unwrap();
                self.arriving.extend(users.iter().map(|entry| truth::user_number(&entry["user"])));
                if frame["more"] == false {
                    self.users = std::mem::take(&mut self.arriving);
                }
            }
        }
    }
}

/// The state that is reset when a user's connection ends.
#[derive(Default)]
struct Session {
    is_open: bool,
    members: Presence,
    lobby: Presence,
    /// The latest message of each room of the wildcard, since its last `open` or `gap`.
    latest: BTreeMap<usize, String>,
    is_synced: bool,
}

#[derive(Default)]
struct User {
    socket: Option<Socket>,
    session: Session,
    cursor: Option<String>,
    messages: Vec<String>,
    /// The `publish` operations without a receipt. Only the first is in flight, which keeps their order through retries.
    unconfirmed: VecDeque<Value>,
}

impl User {
    fn connect(&mut self, size: Size, number: usize, port: u16) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let token = jwt::sign(JWT_SECRET, &json!({"sub": number.to_string(), "iat": now, "exp": now + 7_200}));
        let Some(mut socket) = Socket::connect(port, &format!("/connect?token={token}")) else { return };
        let (room, since) = (truth::room_name(size.room_of(number)), self.cursor.as_deref().unwrap_or("all"));
        socket.send(&json!({"op": "subscribe", "channel": room, "since": since}));
        if truth::is_in_lobby(number) {
            socket.send(&json!({"op": "subscribe", "channel": LOBBY}));
        }
        if let Some((pattern, _)) = size.wildcard_of(number) {
            socket.send(&json!({"op": "subscribe", "channel": pattern, "since": -1}));
        }
        self.socket = Some(socket);
        self.send_next();
    }

    fn disconnect(&mut self) {
        self.socket = None;
        self.session = Session::default();
    }

    fn send_next(&mut self) {
        if let Some((socket, operation)) = self.socket.as_mut().zip(self.unconfirmed.front()) {
            socket.send(operation);
        }
    }

    /// Returns whether the connection can continue.
    fn exchange(&mut self, inflate: &mut Inflate) -> bool {
        let frames = self.socket.as_mut().map(|socket| socket.exchange(inflate)).unwrap_or_default();
        frames.iter().all(|frame| self.on_frame(frame))
            && self.socket.as_ref().is_some_and(|socket| !socket.has_ended())
    }

    fn on_frame(&mut self, frame: &Value) -> bool {
        let (channel, session) = (frame["channel"].as_str().unwrap_or_default(), &mut self.session);
        let text = |field: &str| frame[field].as_str().unwrap().to_owned();
        match frame["event"].as_str() {
            None if frame["match"].is_string() => _ = session.latest.insert(truth::room_number(channel), text("data")),
            None => {
                self.cursor = Some(text("cursor"));
                self.messages.push(text("data"));
            }
            Some("open" | "gap") if channel.ends_with('*') => {
                session.latest.clear();
                session.is_synced = false;
            }
            Some("synced") if frame["truncated"] == false => session.is_synced = true,
            Some("open") if frame["resume"] != "gap" => session.is_open |= channel != LOBBY,
            Some(event @ ("presence" | "join" | "leave")) if channel == LOBBY => session.lobby.apply(event, frame),
            Some(event @ ("presence" | "join" | "leave")) => session.members.apply(event, frame),
            Some("ok") => {
                assert_eq!(self.unconfirmed.pop_front().unwrap()["id"], frame["id"]);
                self.send_next();
            }
            Some("hello") => {}
            Some("error") if socket::is_temporary(frame["status"].as_u64().unwrap() as u16) => return false,
            Some(_) => panic!("a user got {frame}"),
        }
        true
    }

    fn difference(&self, number: usize, truth: &Truth) -> Option<String> {
        let (room, Session { is_open, members, lobby, latest, is_synced }) =
            (truth.size().room_of(number), &self.session);
        if !is_open {
            return Some("is not subscribed".to_owned());
        }
        if let Some(operation) = self.unconfirmed.front() {
            return Some(format!("has no receipt for {operation}"));
        }
        if self.messages != truth.messages(room) {
            return Some(format!("has {:?} instead of {:?}", self.messages, truth.messages(room)));
        }
        if members.users != *truth.members(room) {
            return Some(format!("sees {:?} instead of {:?}", members.users, truth.members(room)));
        }
        if truth::is_in_lobby(number) && lobby.users != *truth.lobby() {
            let wrong = lobby.users.symmetric_difference(truth.lobby()).next();
            return Some(format!("is wrong about user {wrong:?} in the lobby"));
        }
        let (pattern, mut rooms) = truth.size().wildcard_of(number)?;
        match rooms.find(|room| latest.get(room) != truth.messages(*room).last()) {
            Some(room) => Some(format!("has {:?} as the latest of room {room} in {pattern}", latest.get(&room))),
            None => (!is_synced).then(|| format!("has no complete snapshot of {pattern}")),
        }
    }
}

pub(crate) struct Users {
    size: Size,
    all: Vec<User>,
    /// The users that are waiting to connect, each with the earliest time for its attempt.
    waiting: VecDeque<(Instant, usize)>,
    endpoints: Endpoints,
    inflate: Inflate,
    connects: usize,
}

impl Users {
    pub(crate) fn new(size: Size, endpoints: Endpoints) -> Users {
        let all = (0..size.users()).map(|_| User::default()).collect();
        let waiting = (0..size.users()).map(|number| (Instant::now(), number)).collect();
        Users { size, all, waiting, endpoints, inflate: Inflate::new(), connects: 0 }
    }

    pub(crate) fn connects(&self) -> usize {
        self.connects
    }

    /// Makes a user publish a text, with an idempotency key and until it has a receipt.
    pub(crate) fn publish(&mut self, number: usize, channel: &str, text: &str) {
        let (user, id) = (&mut self.all[number], format!("{channel} {text}"));
        user.unconfirmed.push_back(json!({"op": "publish", "id": id, "channel": channel, "data": text, "key": text}));
        if user.unconfirmed.len() == 1 {
            user.send_next();
        }
    }

    pub(crate) fn disconnect_absent(&mut self, truth: &Truth) {
        self.waiting.retain(|(_, number)| truth.is_online(*number));
        for number in (0..self.size.users()).filter(|number| !truth.is_online(*number)) {
            self.all[number].disconnect();
        }
    }

    pub(crate) fn poll(&mut self) {
        thread::sleep(POLL_PAUSE);
        let connecting = self.all.iter().filter(|user| user.socket.is_some() && !user.session.is_open).count();
        for _ in connecting..CONNECTING_MAX {
            let Some((_, number)) = self.waiting.pop_front_if(|(at, _)| *at <= Instant::now()) else { break };
            self.connects += 1;
            self.all[number].connect(self.size, number, self.endpoints.next());
            if self.all[number].socket.is_none() {
                self.reconnect_later(number);
            }
        }
        let sockets = self.all.iter().enumerate().filter_map(|(number, user)| Some((number, user.socket.as_ref()?)));
        for number in socket::ready(sockets) {
            if !self.all[number].exchange(&mut self.inflate) {
                self.reconnect_later(number);
            }
        }
    }

    fn reconnect_later(&mut self, number: usize) {
        self.all[number].disconnect();
        self.waiting.push_back((Instant::now() + RECONNECT_DELAY, number));
    }

    /// Describes each online user whose state differs from the reference model.
    pub(crate) fn differences(&self, truth: &Truth) -> Vec<String> {
        let online = self.all.iter().enumerate().filter(|(number, _)| truth.is_online(*number));
        online.filter_map(|(number, user)| Some(format!("user {number} {}", user.difference(number, truth)?))).collect()
    }
}
