//! The reference model: the application's users and rooms, and what has actually happened to them.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;

/// Every 30th user is also in this room, which has no messages.
pub(crate) const LOBBY: &str = "hall:lobby";
const LOBBY_STRIDE: usize = 30;
const USERS_PER_TEAM: usize = 10;
const ROOMS_PER_TEAM: usize = 3;

/// The size of the application.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Size {
    /// Each team has three rooms, and one user with a wildcard on them.
    pub teams: usize,
}

impl Size {
    /// 10,000 users in 3,000 rooms.
    pub(crate) const FULL: Size = Size { teams: 1_000 };
    /// 500 users in 150 rooms.
    pub(crate) const SMALL: Size = Size { teams: 50 };

    pub(crate) const fn users(self) -> usize {
        self.teams * USERS_PER_TEAM
    }

    pub(crate) fn rooms(self) -> usize {
        self.teams * ROOMS_PER_TEAM
    }

    pub(crate) fn room_of(self, user: usize) -> usize {
        user % self.rooms()
    }

    /// The wildcard of a user, and the rooms that it matches. The user after the last team follows all rooms.
    pub(crate) fn wildcard_of(self, user: usize) -> Option<(String, Range<usize>)> {
        match user.cmp(&self.teams) {
            Ordering::Less => Some((format!("room:{user}:*"), rooms_of_team(user))),
            Ordering::Equal => Some(("room:*".to_owned(), 0..self.rooms())),
            Ordering::Greater => None,
        }
    }
}

pub(crate) fn rooms_of_team(team: usize) -> Range<usize> {
    team * ROOMS_PER_TEAM..(team + 1) * ROOMS_PER_TEAM
}

pub(crate) fn room_name(room: usize) -> String {
    format!("room:{}:{}", room / ROOMS_PER_TEAM, room % ROOMS_PER_TEAM)
}

pub(crate) fn room_number(name: &str) -> usize {
    let (team, index) = name.strip_prefix("room:").and_then(|rest| rest.split_once(':')).unwrap();
    team.parse::<usize>().unwrap() * ROOMS_PER_TEAM + index.parse::<usize>().unwrap()
}

/// A user's id is its number.
pub(crate) fn user_number(id: &serde_json::Value) -> usize {
    id.as_str().unwrap().parse().unwrap()
}

pub(crate) fn is_in_lobby(user: usize) -> bool {
    user.is_multiple_of(LOBBY_STRIDE)
}

pub(crate) struct Truth {
    size: Size,
    /// The messages of each room, in order.
    messages: Vec<Vec<String>>,
    /// The users who are online in each room.
    members: Vec<BTreeSet<usize>>,
    lobby: BTreeSet<usize>,
    tasks: BTreeSet<String>,
}

impl Truth {
    pub(crate) fn new(size: Size) -> Truth {
        let (users, rooms) = (size.users(), size.rooms());
        Truth {
            size,
            messages: vec![Vec::new(); rooms],
            members: (0..rooms).map(|room| (room..users).step_by(rooms).collect()).collect(),
            lobby: (0..users).filter(|user| is_in_lobby(*user)).collect(),
            tasks: BTreeSet::new(),
        }
    }

    pub(crate) fn size(&self) -> Size {
        self.size
    }

    /// Returns the text of a new message, which is unique.
    pub(crate) fn add_message(&mut self, room: usize) -> String {
        let text = format!("message-{room}-{}", self.messages[room].len());
        self.messages[room].push(text.clone());
        text
    }

    pub(crate) fn add_task(&mut self, text: &str) {
        self.tasks.insert(text.to_owned());
    }

    pub(crate) fn abandon(&mut self, rooms: Range<usize>) {
        self.lobby.retain(|user| !rooms.contains(&self.size.room_of(*user)));
        self.members[rooms].fill(BTreeSet::new());
    }

    pub(crate) fn is_online(&self, user: usize) -> bool {
        self.members[self.size.room_of(user)].contains(&user)
    }

    pub(crate) fn messages(&self, room: usize) -> &[String] {
        &self.messages[room]
    }

    pub(crate) fn message_count(&self) -> usize {
        self.messages.iter().map(Vec::len).sum()
    }

    pub(crate) fn members(&self, room: usize) -> &BTreeSet<usize> {
        &self.members[room]
    }

    pub(crate) fn lobby(&self) -> &BTreeSet<usize> {
        &self.lobby
    }

    pub(crate) fn tasks(&self) -> &BTreeSet<String> {
        &self.tasks
    }
}
