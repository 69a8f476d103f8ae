//! One *round*: the requests for some rows that were read together, and what becomes of each row. This module does no I/O.
//!
//! The node publishes nothing of a channel after the channel's first failure in a request, and gives those messages 424. The next request
//! repeats them, unless they have to wait behind the failure.
//!
//! Invariant: the rows in the lanes of a channel's groups precede those in the channel's own lane, and these precede its new rows.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use serde::Deserialize;

use super::row::{Guard, Message, NEW, REFUSED, Row, WAIT, too_large};

const BODY_START: &[u8] = b"{\"messages\":[";
const BODY_END: &[u8] = b"]}";
/// Each full group costs a request. After this many, a channel's new rows are left to the sweep, so that other channels need not wait.
const FULL_GROUPS_MAX: usize = 16;

/// A change of a row that stays in the table.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) row: Row,
    pub(super) lane: String,
    pub(super) error: Option<String>,
    /// Whether the row may have been stored.
    pub(super) is_uncertain: bool,
}

/// Rows that an operator should hear of: their number, and the channel and the reason of the last.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Note {
    pub(super) count: u64,
    pub(super) channel: String,
    pub(super) reason: String,
}

impl Note {
    pub(super) fn add(&mut self, row: &Row, reason: &str) {
        *self = Note { count: self.count + 1, channel: row.channel.clone(), reason: reason.to_owned() };
    }
}

/// What the log has yet to report.
#[derive(Default, Debug)]
pub(super) struct Notes {
    pub(super) refused: Note,
    pub(super) waiting: Note,
    pub(super) unknown: Note,
    pub(super) warning: Note,
}

/// The result of a round.
#[derive(Default, Debug)]
pub(super) struct Outcome {
    pub(super) published: Vec<Row>,
    pub(super) moves: Vec<Move>,
    /// The number of rows that remain in the last lane that was read.
    pub(super) stuck: usize,
    /// The waiting lanes that rows have left.
    pub(super) advanced: BTreeSet<String>,
    /// Whether it has found so many full groups that the next round should be short.
    pub(super) is_slow: bool,
    /// Whether the node could not reach its storage or its engine, which another node may be able to.
    pub(super) lacks_storage: bool,
}

/// What a row waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Hold {
    Channel,
    Group,
}

#[derive(Debug)]
struct Entry {
    row: Row,
    message: Message,
    guard: Guard,
    /// Whether its channel has disappeared under an attempt.
    was_missing: bool,
    is_uncertain: bool,
}

impl Entry {
    fn lane(&self, hold: Hold) -> String {
        match (hold, &self.message.group) {
            (Hold::Group, Some(group)) => format!("{WAIT} {} {group}", self.row.channel),
            _ => format!("{WAIT} {}", self.row.channel),
        }
    }

    /// The lanes that are ahead of the row if they have any rows.
    fn lanes_ahead(&self) -> impl Iterator<Item = (Hold, String)> {
        let channel = (self.row.lane == NEW).then_some(Hold::Channel);
        let lanes = channel.into_iter().chain(self.message.group.as_ref().map(|_| Hold::Group));
        lanes.map(|hold| (hold, self.lane(hold))).filter(|(_, lane)| *lane != self.row.lane)
    }
}

/// The node's response to a batch or to one of its messages.
#[derive(Deserialize, Default)]
#[serde(default)]
struct Reply {
    status: u16,
    code: Option<String>,
    detail: String,
    data: Vec<Reply>,
    warnings: Vec<String>,
}

impl Reply {
    fn error(&self) -> String {
        let code = self.code.as_ref().map(|code| format!(" {code}")).unwrap_or_default();
        format!("{}{code}: {}", self.status, self.detail.trim_start_matches("messages[0]: "))
    }
}

#[derive(Default, Debug)]
pub(super) struct Round {
    /// The rows without a result, in the order in which they were read.
    queue: VecDeque<Entry>,
    in_flight: Vec<Entry>,
    held: Vec<(Hold, Entry)>,
    /// The lanes that had rows before the round.
    occupied: BTreeSet<String>,
    /// The lanes of the rows that have failed for now.
    failed: BTreeSet<String>,
    /// The most rows of the next request. It shrinks when rows have to be repeated, so that many failures cause only linear work.
    request_rows: usize,
    full_groups: usize,
    last_lane: String,
    outcome: Outcome,
}

impl Round {
    pub(super) fn new(rows: Vec<Row>, notes: &mut Notes) -> Self {
        let last_lane = rows.last().map(|row| row.lane.clone()).unwrap_or_default();
        let (queue, in_flight) = (VecDeque::with_capacity(rows.len()), Vec::with_capacity(rows.len()));
        let mut round = Round { queue, in_flight, request_rows: rows.len(), last_lane, ..Round::default() };
        for mut row in rows {
            let guard = row.sent.map_or(Guard::Key, Guard::Resent);
            match Message::take(&mut row) {
                Ok(message) => {
                    round.queue.push_back(Entry { row, message, guard, was_missing: false, is_uncertain: false })
                }
                Err(error) => round.refuse(row, error, notes),
            }
        }
        round
    }

    /// The lanes that rows of this round must not overtake. Pass those that have rows to [`Round::set_occupied`].
    pub(super) fn lanes_ahead(&self) -> BTreeSet<String> {
        self.queue.iter().flat_map(Entry::lanes_ahead).map(|(_, lane)| lane).collect()
    }

    pub(super) fn set_occupied(&mut self, lanes: BTreeSet<String>) {
        self.occupied = lanes;
    }

    fn hold_of(&self, entry: &Entry) -> Option<Hold> {
        if self.failed.is_empty() && self.occupied.is_empty() {
            return None;
        }
        let failed = [Hold::Channel, Hold::Group].into_iter().find(|hold| self.failed.contains(&entry.lane(*hold)));
        let mut occupied = entry.lanes_ahead().filter(|(_, lane)| self.occupied.contains(lane));
        occupied.next().map(|(hold, _)| hold).or(failed)
    }

    fn refuse(&mut self, row: Row, error: String, notes: &mut Notes) {
        notes.refused.add(&row, &error);
        // PostgreSQL's texts cannot have this character.
        let error = error.replace('\0', "");
        self.outcome.moves.push(Move { row, lane: REFUSED.to_owned(), error: Some(error), is_uncertain: false });
    }

    /// Returns the body of the next request, or `None` if the round is complete. `elapsed` is the time since the rows were read.
    pub(super) fn next_request(&mut self, bytes_max: usize, elapsed: Duration, notes: &mut Notes) -> Option<Vec<u8>> {
        let mut body = BODY_START.to_owned();
        while self.in_flight.len() < self.request_rows
            && let Some(entry) = self.queue.pop_front()
        {
            if let Some(hold) = self.hold_of(&entry) {
                self.held.push((hold, entry));
                continue;
            }
            let length = body.len();
            body.extend((!self.in_flight.is_empty()).then_some(b','));
            entry.message.write(&mut body, &entry.row, entry.guard, elapsed);
            if body.len() + BODY_END.len() <= bytes_max {
                self.in_flight.push(entry);
                continue;
            }
            body.truncate(length);
            if !self.in_flight.is_empty() {
                self.queue.push_front(entry);
                break;
            }
            self.refuse(entry.row, too_large(), notes);
        }
        body.extend(BODY_END);
        (!self.in_flight.is_empty()).then_some(body)
    }

    /// Handles the response to the last request. An error means that the node accepts no batch now.
    pub(super) fn on_response(&mut self, status: u16, body: &[u8], notes: &mut Notes) -> Result<(), String> {
        let mut reply = Reply { status, ..serde_json::from_slice(body).unwrap_or_default() };
        let sent = self.in_flight.len();
        let results = match status {
            200 if reply.data.len() == sent => std::mem::take(&mut reply.data),
            400 | 413 if sent == 1 => vec![std::mem::take(&mut reply)],
            // One invalid message refuses the whole request. Halving finds it.
            400 | 413 => Vec::new(),
            _ => return Err(format!("the node has refused a batch with {}", reply.error())),
        };
        if let Some(reason) = reply.warnings.pop() {
            notes.warning = Note { count: 1, reason, ..Note::default() };
        }
        let mut entries = std::mem::take(&mut self.in_flight).into_iter();
        let mut again: Vec<Entry> = results
            .iter()
            .zip(&mut entries)
            .filter_map(|(result, entry)| self.on_result(entry, result, notes))
            .collect();
        again.extend(entries);
        self.request_rows = match sent - again.len() {
            0 => sent.div_ceil(2),
            done if done == sent => self.request_rows.saturating_mul(2),
            done => 2 * done,
        };
        again.into_iter().rev().for_each(|entry| self.queue.push_front(entry));
        // The later rows of such a channel would each get the same response. Their keys still apply.
        let unknown = results.iter().any(|result| result.code.as_deref() == Some("outcome-unknown"));
        let mut channels = BTreeSet::new();
        for entry in self.queue.iter_mut().take_while(|_| unknown) {
            match entry.guard {
                Guard::Resent(_) if channels.contains(&entry.row.channel) => entry.guard = Guard::Key,
                Guard::Key if entry.row.sent.is_some() => _ = channels.insert(entry.row.channel.clone()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the entry if it is sent again in this round.
    fn on_result(&mut self, mut entry: Entry, result: &Reply, notes: &mut Notes) -> Option<Entry> {
        match (result.status, result.code.as_deref()) {
            (200, _) => {
                self.outcome.advanced.extend((entry.row.lane != NEW).then(|| entry.row.lane.clone()));
                self.outcome.published.push(entry.row);
            }
            (424, _) => return Some(entry),
            // A committed row must not be lost, so the risk of a duplicate is taken.
            (409, Some("outcome-unknown")) if entry.guard != Guard::Nothing => {
                notes.unknown.add(&entry.row, &result.error());
                entry.guard = if entry.guard == Guard::Key { Guard::Nothing } else { Guard::Key };
                return Some(entry);
            }
            // The channel was deleted meanwhile. If it has a name, the next attempt may create it again.
            (404, None) if !std::mem::replace(&mut entry.was_missing, true) => return Some(entry),
            (404, Some("no-channel")) | (429 | 500.., _) => {
                let is_for_group = result.code.as_deref() == Some("group-full") && entry.message.group.is_some();
                let hold = if is_for_group { Hold::Group } else { Hold::Channel };
                if entry.row.lane == NEW {
                    notes.waiting.add(&entry.row, &result.error());
                }
                self.outcome.lacks_storage |= result.code.as_deref() == Some("storage-unavailable");
                entry.is_uncertain = result.status >= 500 && result.status != 503;
                self.failed.insert(entry.lane(hold));
                self.full_groups += usize::from(is_for_group);
                self.outcome.is_slow = self.full_groups >= FULL_GROUPS_MAX;
                if self.outcome.is_slow && entry.row.lane == NEW {
                    self.failed.insert(entry.lane(Hold::Channel));
                }
                self.held.push((hold, entry));
            }
            _ => self.refuse(entry.row, result.error(), notes),
        }
        None
    }

    /// Ends the round. If it is incomplete, no row changes to a waiting lane, from which it could overtake one without a result.
    pub(super) fn finish(mut self) -> Outcome {
        if !self.queue.is_empty() || !self.in_flight.is_empty() {
            return self.outcome;
        }
        self.held.sort_by(|(_, a), (_, b)| (&a.row.lane, a.row.id).cmp(&(&b.row.lane, b.row.id)));
        let mut closed = BTreeSet::new();
        for (hold, entry) in self.held {
            let (of_channel, of_group) = (entry.lane(Hold::Channel), entry.lane(Hold::Group));
            let lane = if entry.row.lane == of_group && of_group != of_channel {
                of_group
            } else if hold == Hold::Channel || closed.contains(&of_channel) {
                closed.insert(of_channel.clone());
                of_channel
            } else {
                of_group
            };
            let Entry { row, is_uncertain, .. } = entry;
            self.outcome.stuck += usize::from(lane == row.lane && lane == self.last_lane);
            if lane != row.lane && row.lane != NEW {
                self.outcome.advanced.insert(row.lane.clone());
            }
            if lane != row.lane || is_uncertain && row.sent.is_none() {
                self.outcome.moves.push(Move { row, lane, error: None, is_uncertain });
            }
        }
        self.outcome
    }
}
