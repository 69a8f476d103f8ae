//! The subscribers of the rooms, from which the expected occupancy is derived.

use serde_json::{Value, json};

use super::AUTH;
use super::consumer::Occupancy;
use crate::kit::jwt;
use crate::sim::cluster::durable::connection::{Connection, SocketEvent};
use crate::sim::cluster::durable::context::Context;
use crate::sim::cluster::plan::UNIX_START;

pub(super) const SECRET: &str = "a secret of at least thirty-two bytes";
const ROOMS: u64 = 4;
const USERS: u64 = 3;
const RANDOM_CLIENTS_MAX: usize = 8;

struct Subscriber {
    connection: Connection,
    room: String,
    /// The user and their info, or `None` for a client with the API token.
    user: Option<(String, Value)>,
    is_random: bool,
    is_open: bool,
}

/// The connected subscribers, in the order of their tokens' `iat`.
#[derive(Default)]
pub(super) struct Subscribers {
    all: Vec<Subscriber>,
    tokens: u64,
}

impl Subscribers {
    fn connect(
        &mut self,
        cx: &mut Context,
        room: &str,
        slot: Option<usize>,
        user: Option<(String, Value)>,
        is_random: bool,
    ) {
        self.tokens += 1;
        let issued = UNIX_START - 10_000 + self.tokens;
        let claims = |(user, info): &(String, Value)| json!({"sub": user, "iat": issued, "exp": UNIX_START + 86_400, "wrs": {"info": info}});
        let query = user.as_ref().map_or(AUTH.to_owned(), |user| format!("token={}", jwt::sign(SECRET, &claims(user))));
        let target = slot.map_or_else(|| cx.target(), |slot| (slot, 0));
        let connection = Connection::websocket(&mut cx.world, target, &format!("/channels/{room}/connect?{query}"), "");
        self.all.push(Subscriber { connection, room: room.to_owned(), user, is_random, is_open: false });
    }

    /// Adds a subscriber that stays until its connection fails or it is removed.
    pub(super) fn add(&mut self, cx: &mut Context, room: &str, slot: Option<usize>) {
        self.connect(cx, room, slot, Some(("ada".to_owned(), Value::Null)), false);
    }

    pub(super) fn remove(&mut self, cx: &mut Context, room: &str) {
        for mut subscriber in self.all.extract_if(.., |subscriber| subscriber.room == room) {
            subscriber.connection.close(&mut cx.world);
        }
    }

    pub(super) fn has(&self, room: &str) -> bool {
        self.all.iter().any(|subscriber| subscriber.room == room && subscriber.is_open)
    }

    pub(super) fn change_any(&mut self, cx: &mut Context) {
        let random: Vec<_> = (0..self.all.len()).filter(|at| self.all[*at].is_random).collect();
        if let Some(at) = random.get(cx.below(RANDOM_CLIENTS_MAX as u64) as usize) {
            return self.all.remove(*at).connection.close(&mut cx.world);
        }
        let room = format!("room:{}", cx.below(ROOMS));
        let info = json!({"colour": cx.below(2)});
        let user = (cx.below(4) > 0).then(|| (format!("u{}", cx.below(USERS)), info));
        self.connect(cx, &room, None, user, true);
    }

    pub(super) fn poll(&mut self, cx: &mut Context) -> Result<(), String> {
        for mut subscriber in std::mem::take(&mut self.all) {
            if !matches!(subscriber.connection.next_event(&mut cx.world)?, Some(SocketEvent::Ended(_))) {
                subscriber.is_open = subscriber.connection.can_send(&cx.world);
                self.all.push(subscriber);
            }
        }
        Ok(())
    }

    /// The expected occupancy, or `None` while a connection is opening or closing.
    pub(super) fn expected_occupancy(&self) -> Option<Occupancy> {
        let mut expected = Occupancy::new();
        for Subscriber { room, user, .. } in &self.all {
            expected.entry(room.clone()).or_default().extend(user.clone());
        }
        self.all.iter().all(|subscriber| subscriber.is_open).then_some(expected)
    }
}
