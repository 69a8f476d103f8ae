//! The users and rooms of the application, and what has really happened to them.

use std::collections::BTreeSet;
use std::ops::Range;

pub const USERS: usize = 10_000;
pub const ROOMS: usize = 3_000;
/// Each team has three rooms, and one user with a wildcard on them.
pub const TEAMS: usize = 1_000;
/// Every 30th user is also in this room, which has no messages.
pub const LOBBY: &str = "hall:lobby";
const LOBBY_STRIDE: usize = 30;

pub fn room_of(user: usize) -> usize {
    user % ROOMS
}

pub fn room_name(room: usize) -> String {
    format!("room:{}:{}", room % TEAMS, room / TEAMS)
}

pub fn room_number(name: &str) -> usize {
    let (team, index) = name.strip_prefix("room:").and_then(|rest| rest.split_once(':')).unwrap();
    team.parse::<usize>().unwrap() + TEAMS * index.parse::<usize>().unwrap()
}

/// A user's id is its number.
pub fn user_number(id: &serde_json::Value) -> usize {
    id.as_str().unwrap().parse().unwrap()
}

pub fn is_in_lobby(user: usize) -> bool {
    user.is_multiple_of(LOBBY_STRIDE)
}

/// The wildcard of a user, and the rooms that it matches. The user after the last team follows all rooms.
pub fn wildcard_of(user: usize) -> Option<(String, impl Iterator<Item = usize>)> {
    match user {
        ..TEAMS => Some((format!("room:{user}:*"), (user..ROOMS).step_by(TEAMS))),
        TEAMS => Some(("room:*".to_owned(), (0..ROOMS).step_by(1))),
        _ => None,
    }
}

pub struct Truth {
    /// The messages of each room, in order.
    messages: Vec<Vec<String>>,
    /// The users who are online in each room.
    members: Vec<BTreeSet<usize>>,
    lobby: BTreeSet<usize>,
    tasks: BTreeSet<String>,
}

impl Default for Truth {
    fn default() -> Self {
        Truth {
            messages: vec![Vec::new(); ROOMS],
            members: (0..ROOMS).map(|room| (room..USERS).step_by(ROOMS).collect()).collect(),
            lobby: (0..USERS).filter(|user| is_in_lobby(*user)).collect(),
            tasks: BTreeSet::new(),
        }
    }
}

impl Truth {
    /// Returns the text of a new message, which is unique.
    pub fn add_message(&mut self, room: usize) -> String {
        let text = format!("message-{room}-{}", self.messages[room].len());
        self.messages[room].push(text.clone());
        text
    }

    pub fn add_task(&mut self, text: &str) {
        self.tasks.insert(text.to_owned());
    }

    pub fn abandon(&mut self, rooms: Range<usize>) {
        self.lobby.retain(|user| !rooms.contains(&room_of(*user)));
        self.members[rooms].fill(BTreeSet::new());
    }

    pub fn is_online(&self, user: usize) -> bool {
        self.members[room_of(user)].contains(&user)
    }

    pub fn messages(&self, room: usize) -> &[String] {
        &self.messages[room]
    }

    pub fn message_count(&self) -> usize {
        self.messages.iter().map(Vec::len).sum()
    }

    pub fn members(&self, room: usize) -> &BTreeSet<usize> {
        &self.members[room]
    }

    pub fn lobby(&self) -> &BTreeSet<usize> {
        &self.lobby
    }

    pub fn tasks(&self) -> &BTreeSet<String> {
        &self.tasks
    }
}
