//! Users who enter and leave rooms, set states, and follow the presence of their room.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::names;
use super::presence::{ANYBODY, ExpectedPresence, LINGER, USERS, Users, Visit, parse_user, user_name};
use super::stage::{Check, LAG, Stage, ensure};
use crate::sim::shared::connection::Connection;

/// Some users have two.
const MEMBERS: usize = USERS + 3;
/// A list with members of a relay without a lease waits for the next renewal of the leases.
const RENEWAL: u64 = 1_000;

/// What a subscriber has received.
#[derive(Default)]
struct View {
    /// `None` until the first list is complete.
    users: Option<Users>,
    next_list: Users,
    /// The visit and the number of each `member`'s state.
    states: BTreeMap<String, (u64, u64)>,
    /// The highest number of each visit's states.
    newest: BTreeMap<u64, u64>,
}

struct Session {
    connection: Connection,
    visit: u64,
    started: u64,
    view: View,
}

struct Member {
    user: usize,
    room: usize,
    session: Option<Session>,
    reconnects_at: Option<u64>,
}

pub(crate) struct Members {
    members: Vec<Member>,
    /// The last number of a visit or a state.
    serial: u64,
}

impl Members {
    pub(crate) fn new() -> Self {
        let room = |index| [0, 0, 0, 0, 0, 1, 2, 0, 1, 0][index];
        let member = |index| Member { user: index % USERS, room: room(index), session: None, reconnects_at: Some(0) };
        Members { members: (0..MEMBERS).map(member).collect(), serial: 0 }
    }

    /// Lets one member arrive, leave, reload the page or set a state.
    pub(crate) fn act(&mut self, stage: &mut Stage, presence: &mut ExpectedPresence) {
        let (now, member) = (stage.now(), &mut self.members[stage.random.below(MEMBERS as u64) as usize]);
        match &member.session {
            None => _ = member.reconnects_at.get_or_insert(now),
            Some(session) if stage.is_isolated(session.connection.relay) => {}
            Some(session) if stage.random.coin() => {
                self.serial += 1;
                let state = [session.visit, self.serial];
                let operation = json!({"op": "state", "channel": names::room(member.room), "state": state});
                session.connection.send(stage.relays(), &operation);
                presence.visits.get_mut(&session.visit).unwrap().state = Some((self.serial, now));
            }
            Some(_) => member.leave(stage, presence),
        }
    }

    /// Reads what has arrived. That is checked after the truth has been updated.
    pub(crate) fn step(&mut self, stage: &mut Stage, presence: &mut ExpectedPresence) -> Check {
        for member in &mut self.members {
            if member.reconnects_at.take_if(|at| *at <= stage.now()).is_some() {
                self.serial += 1;
                member.enter(stage, presence, self.serial);
            }
        }
        presence.update(stage);
        for member in &mut self.members {
            let Some(relay) = member.session.as_ref().map(|session| session.connection.relay) else { continue };
            let user = member.user;
            member.step(stage, presence).map_err(|why| format!("user {user} on relay {relay}: {why}"))?;
        }
        Ok(())
    }
}

impl Member {
    fn enter(&mut self, stage: &mut Stage, presence: &mut ExpectedPresence, id: u64) {
        let rights = json!({"receive": ["room:*"], "send": ["room:*"]});
        let (now, connection) = (stage.now(), stage.connect_user(&user_name(self.user), rights));
        let state = stage.random.coin().then_some([id, id]);
        connection.send(stage.relays(), &json!({"op": "subscribe", "channel": names::room(self.room), "state": state}));
        let (room, user, relay, state) = (self.room, self.user, connection.relay, state.map(|_| (id, now)));
        presence.visits.insert(id, Visit { room, user, relay, opened: None, is_known: false, ends: None, state });
        self.session = Some(Session { connection, visit: id, started: now, view: View::default() });
    }

    fn leave(&mut self, stage: &mut Stage, presence: &mut ExpectedPresence) {
        let (now, session) = (stage.now(), self.session.take().unwrap());
        session.connection.close(stage.relays());
        presence.visits.get_mut(&session.visit).unwrap().ends = Some((now + LAG, now + LINGER + LAG));
        self.reconnects_at = stage.random.chance(650_000).then(|| now + stage.random.below(2_000));
    }

    fn step(&mut self, stage: &mut Stage, presence: &mut ExpectedPresence) -> Check {
        let session = self.session.as_mut().unwrap();
        let (relay, mut is_refused) = (session.connection.relay, false);
        for object in session.connection.receive(stage.relays()) {
            match object["event"].as_str() {
                Some("open") => presence.visits.get_mut(&session.visit).unwrap().opened = Some(stage.now()),
                Some("error") if is_refused || object["status"] == 503 && stage.may_refuse(relay) => is_refused = true,
                None | Some("hello") => {}
                // Permitted by docs/spec/relays.md#resets: a gap after a failover.
                Some("gap") => ensure!(stage.has_reset(), "a gap without a reset of the engine: {object}"),
                Some(_) => session
                    .view
                    .apply(stage, presence, relay, self.room, &object)
                    .map_err(|why| format!("{why}: {object}"))?,
            }
        }
        if is_refused || stage.has_ended(&session.connection)? {
            self.leave(stage, presence);
        } else if !stage.is_isolated(relay) {
            // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: the lists of a relay without the engine stop changing, so
            // they are not compared.
            let visit = &presence.visits[&session.visit];
            let is_waiting = visit.opened.is_none() || session.view.users.is_none();
            ensure!(
                !is_waiting || !stage.is_overdue(session.started + RENEWAL, stage.due.arrivals),
                "there is no list"
            );
            if let Some(users) = session.view.users.filter(|_| visit.is_known) {
                presence.check_list(stage, self.room, users, !(1 << ANYBODY))?;
                presence.check_states(stage, self.room, &session.view.states.values().copied().collect::<Vec<_>>())?;
            }
        }
        Ok(())
    }
}

impl View {
    fn apply(
        &mut self,
        stage: &mut Stage,
        presence: &ExpectedPresence,
        relay: usize,
        room: usize,
        event: &Value,
    ) -> Check {
        let user = parse_user(&event["user"]);
        let is_listed = self.users.is_some_and(|users| users >> user & 1 == 1);
        match event["event"].as_str().unwrap() {
            "presence" => {
                // Permitted by docs/presence-protocol.md#follow-changes: the list is sent again after falling far behind, as on a slow network.
                ensure!(self.users.is_none() || stage.is_storm, "the list is sent again");
                let users = event["users"].as_array().unwrap().iter();
                self.next_list = users.fold(self.next_list, |list, member| list | 1 << parse_user(&member["user"]));
                if event["more"] == false {
                    self.users = Some(std::mem::take(&mut self.next_list));
                    self.states.clear();
                }
            }
            name @ ("join" | "leave") => {
                ensure!(self.users.is_some() && is_listed == (name == "leave"), "the event changes nothing");
                presence.check_change(stage, relay, room, user, name == "join")?;
                self.users = self.users.map(|users| users ^ 1 << user);
                stage.count(if name == "join" { "joins" } else { "leaves" });
            }
            "state" if event["state"].is_null() => _ = self.states.remove(event["member"].as_str().unwrap()),
            "state" => {
                let [visit, number] = [0, 1].map(|at| event["state"][at].as_u64().unwrap());
                ensure!(is_listed, "a state precedes its user");
                ensure!(self.newest.insert(visit, number) <= Some(number), "an older state follows a newer one");
                self.states.insert(event["member"].as_str().unwrap().to_owned(), (visit, number));
                stage.count("states");
            }
            _ => return Err("an unexpected event".to_owned()),
        }
        Ok(())
    }
}
