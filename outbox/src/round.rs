//! One *round*: the requests for some rows that were read together, and what becomes of each row.
//!
//! The node publishes nothing of a channel after the channel's first failure in a request, and gives those messages 424. A full group ends
//! only itself, and an invalid row nothing. The next request repeats them, unless they have to wait behind the failure.
//!
//! Invariant: the rows in the lanes of a channel's groups precede those in the channel's own lane, and these precede its new rows.
//!
//! A command that must wait has a lane of its own. A cancel there first deletes the earlier messages of its group from the other lanes, and
//! holds up the later ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::Deserialize;

use crate::interface::Note;
use crate::notes::Notes;
use crate::row::{Command, Guard, Message, NEW, REFUSED, Row, WAIT, too_large};
use crate::settings::Settings;
use crate::statement::{Cancel, Move};

const BODY_START: &[u8] = b"{\"messages\":[";
const BODY_END: &[u8] = b"]}";

/// What a round has done for a waiting lane. If nothing is set, it had no time for it.
#[derive(Clone, Default, Debug)]
pub(crate) struct Progress {
    /// The number of rows that have left it.
    pub(crate) left: usize,
    /// Whether the others have to wait.
    pub(crate) is_stuck: bool,
    /// Whether the channel has not responded in time.
    pub(crate) is_late: bool,
    /// Whether the channel has shown that it does not have the lane's rows.
    pub(crate) is_refused: bool,
    /// The rows that have failed in it, or that enter it because they have failed.
    pub(crate) failures: Note,
}

/// What a row waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Hold {
    Channel,
    Group,
    Command,
}

#[derive(Debug)]
struct Entry {
    row: Row,
    message: Message,
    guard: Guard,
    /// Whether its channel has disappeared under an attempt.
    was_missing: bool,
    /// Whether an attempt of this round may have stored it.
    is_uncertain: bool,
    /// Whether its channel has refused it for lack of room, and so does not have it.
    is_absent: bool,
    /// The error by which the channel has said that it cannot tell whether it has the row.
    unknown: Option<String>,
    /// Whether it is held only because the round has run out of time.
    is_deferred: bool,
}

impl Entry {
    fn lane(&self, hold: Hold) -> String {
        match (hold, &self.message.group) {
            (Hold::Group, Some(group)) => format!("{WAIT} {} {group}", self.row.channel),
            (Hold::Command, group) => {
                format!("{WAIT} {} {} command", self.row.channel, group.as_deref().unwrap_or("*"))
            }
            _ => format!("{WAIT} {}", self.row.channel),
        }
    }

    /// Whether it waits for no other row.
    fn is_free(&self) -> bool {
        self.message.command.is_some_and(|command| command == Command::Recheck || self.row.lane != NEW)
    }

    /// The lanes that are ahead of the row if they have any rows.
    fn lanes_ahead(&self) -> impl Iterator<Item = (Hold, String)> {
        let channel = (self.row.lane == NEW).then_some(Hold::Channel);
        let lanes = channel.into_iter().chain(self.message.group.iter().flat_map(|_| [Hold::Group, Hold::Command]));
        lanes.filter(|_| !self.is_free()).map(|hold| (hold, self.lane(hold))).filter(|(_, lane)| *lane != self.row.lane)
    }

    fn as_waiting_cancel(&self) -> Option<Cancel> {
        let group = self.message.group.clone().filter(|_| self.is_free())?;
        Some(Cancel { channel: self.row.channel.clone(), group, id: self.row.id })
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
    /// The tasks that a cancel has deleted.
    clients: u64,
    repeated: bool,
}

impl Reply {
    fn error(&self) -> String {
        let code = self.code.as_ref().map(|code| format!(" {code}")).unwrap_or_default();
        format!("{}{code}: {}", self.status, self.detail)
    }
}

#[derive(Default, Debug)]
pub(crate) struct Round {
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
    /// The channels with any failure. Each can cost a request, so their rows are left to a later round once this one has run out of time.
    troubled: BTreeSet<String>,
    /// The lanes of the groups in which a cancel has deleted tasks.
    cancelled: BTreeSet<String>,
    published: Vec<Row>,
    moves: Vec<Move>,
    progress: BTreeMap<String, Progress>,
    /// Whether the node could not reach its storage or its engine, which another node may be able to.
    lacks_storage: bool,
}

impl Round {
    pub(crate) fn new(rows: Vec<Row>, settings: &Settings, notes: &mut Notes) -> Self {
        let (queue, in_flight) = (VecDeque::with_capacity(rows.len()), Vec::with_capacity(rows.len()));
        let mut round = Round { queue, in_flight, request_rows: rows.len(), ..Round::default() };
        for mut row in rows {
            let guard = row.sent.map_or(Guard::Key, Guard::Resent);
            match Message::take(&mut row, settings) {
                Ok(message) => round.queue.push_back(Entry {
                    row,
                    message,
                    guard,
                    was_missing: false,
                    is_uncertain: false,
                    is_absent: false,
                    unknown: None,
                    is_deferred: false,
                }),
                Err(error) => round.refuse(row, error, notes),
            }
        }
        if round.queue.iter().any(|entry| entry.message.command.is_some()) {
            round.advance_commands();
        }
        round
    }

    /// Puts the cancels and the commands that have waited first. A cancel that follows a message of its group goes to its lane, and deletes
    /// the message from there. If that depended on timing, a restored database could publish a message whose cancel is known already.
    fn advance_commands(&mut self) {
        let mut groups = BTreeSet::new();
        for entry in self.queue.iter().filter(|entry| entry.row.lane == NEW && entry.message.group.is_some()) {
            let lane = entry.lane(Hold::Command);
            if entry.message.command.is_none() {
                groups.insert(lane);
            } else if groups.contains(&lane) {
                self.failed.insert(lane);
            }
        }
        let is_first = |entry: &Entry| {
            entry.message.command.is_some_and(|command| command == Command::Cancel || entry.row.lane != NEW)
        };
        self.queue.make_contiguous().sort_by_key(|entry| !is_first(entry));
    }

    /// The cancels whose groups may have earlier rows in other lanes.
    pub(crate) fn waiting_cancels(&self) -> Vec<Cancel> {
        self.queue.iter().filter_map(Entry::as_waiting_cancel).collect()
    }

    /// The channel, the group and the id of each message that may still be stored.
    pub(crate) fn open_tasks(&self) -> impl Iterator<Item = (&str, &str, i64)> {
        let messages = self.queue.iter().chain(&self.in_flight).filter(|entry| entry.message.command.is_none());
        messages.filter_map(|entry| Some((entry.row.channel.as_str(), entry.message.group.as_deref()?, entry.row.id)))
    }

    /// Leaves some cancels to a later round.
    pub(crate) fn hold_cancels(&mut self, is_held: impl Fn(&Cancel) -> bool) {
        let held = self.queue.iter().filter(|entry| entry.as_waiting_cancel().is_some_and(|cancel| is_held(&cancel)));
        self.failed.extend(held.map(|entry| entry.lane(Hold::Command)));
    }

    pub(crate) fn has_uncertain_rows(&self) -> bool {
        self.held.iter().any(|(_, entry)| entry.is_uncertain)
    }

    /// A store that confirms nothing for the whole of a slow request counts as unreachable too.
    pub(crate) fn lacks_storage(&self, is_slow: bool) -> bool {
        self.lacks_storage || is_slow && self.published.is_empty() && self.has_uncertain_rows()
    }

    pub(crate) fn take_published(&mut self) -> Vec<Row> {
        std::mem::take(&mut self.published)
    }

    fn note_progress(&mut self, row: &Row, change: impl FnOnce(&mut Progress)) {
        if row.lane != NEW {
            change(self.progress.entry(row.lane.clone()).or_default());
        }
    }

    /// The lanes that rows of this round must not overtake. Pass those that have rows to [`Round::set_occupied`].
    pub(crate) fn lanes_ahead(&self) -> BTreeSet<String> {
        self.queue.iter().flat_map(Entry::lanes_ahead).map(|(_, lane)| lane).collect()
    }

    pub(crate) fn set_occupied(&mut self, lanes: BTreeSet<String>) {
        self.occupied = lanes;
    }

    fn hold_of(&self, entry: &Entry) -> Option<Hold> {
        if self.failed.is_empty() && self.occupied.is_empty() {
            return None;
        }
        let applies = |hold: &Hold| match hold {
            Hold::Command => entry.is_free() || entry.message.group.is_some(),
            Hold::Channel | Hold::Group => !entry.is_free(),
        };
        let mut holds = [Hold::Channel, Hold::Group, Hold::Command].into_iter().filter(applies);
        let failed = holds.find(|hold| self.failed.contains(&entry.lane(*hold)));
        let mut occupied = entry.lanes_ahead().filter(|(_, lane)| self.occupied.contains(lane));
        occupied.next().map(|(hold, _)| hold).or(failed)
    }

    fn hold(&mut self, hold: Hold, entry: Entry) {
        self.failed.extend(entry.message.command.map(|_| entry.lane(Hold::Command)));
        self.held.push((hold, entry));
    }

    fn refuse(&mut self, row: Row, error: String, notes: &mut Notes) {
        notes.refused.add(&row, &error);
        // PostgreSQL's texts cannot have this character.
        let error = error.replace('\0', "");
        self.note_progress(&row, |progress| progress.left += 1);
        self.troubled.insert(row.channel.clone());
        self.moves.push(Move { row, lane: REFUSED.to_owned(), error: Some(error), is_uncertain: Some(false) });
    }

    /// Returns the body of the next request, or `None` if the round is complete. `elapsed` is the time since the rows were read,
    /// and the round has run out of time once that exceeds `patience`.
    pub(crate) fn next_request(
        &mut self,
        bytes_max: usize,
        elapsed: Duration,
        patience: Duration,
        notes: &mut Notes,
    ) -> Option<Vec<u8>> {
        let mut body = BODY_START.to_owned();
        while self.in_flight.len() < self.request_rows
            && let Some(entry) = self.queue.pop_front()
        {
            if let Some(hold) = self.hold_of(&entry) {
                self.hold(hold, entry);
                continue;
            }
            if elapsed >= patience && entry.unknown.is_none() && self.troubled.contains(&entry.row.channel) {
                self.hold(Hold::Channel, Entry { is_deferred: true, ..entry });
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

    /// Handles the response to the last request. `is_late` says that the node has run out of patience. An error means
    /// that the node accepts no batch now.
    pub(crate) fn on_response(
        &mut self,
        status: u16,
        body: &[u8],
        is_late: bool,
        notes: &mut Notes,
    ) -> Result<(), String> {
        let mut reply = Reply { status, ..serde_json::from_slice(body).unwrap_or_default() };
        let sent = self.in_flight.len();
        let results = match status {
            200 if reply.data.len() == sent => std::mem::take(&mut reply.data),
            // With a very low `WRS_MAX_MESSAGE_SIZE`, a body can hold more data than a batch may have.
            413 if sent > 1 => Vec::new(),
            _ => return Err(format!("the node has refused a batch with {}", reply.error())),
        };
        let mut entries = std::mem::take(&mut self.in_flight).into_iter();
        let mut again: Vec<Entry> = results
            .iter()
            .zip(&mut entries)
            .filter_map(|(result, entry)| self.on_result(entry, result, is_late, notes))
            .collect();
        again.extend(entries);
        self.request_rows = match sent - again.len() {
            0 => sent.div_ceil(2),
            done if done == sent => self.request_rows.saturating_mul(2),
            done => 2 * done,
        };
        again.into_iter().rev().for_each(|entry| self.queue.push_front(entry));
        Ok(())
    }

    /// Returns the entry if it is sent again in this round.
    fn on_result(&mut self, mut entry: Entry, result: &Reply, is_late: bool, notes: &mut Notes) -> Option<Entry> {
        match (result.status, result.code.as_deref()) {
            (200, _) if self.may_have_been_cancelled(&entry, result) => {
                entry.unknown = Some("A cancel may have deleted the task of an earlier attempt.".to_owned());
                entry.guard = Guard::Nothing;
                return Some(entry);
            }
            (200, _) => {
                // Only now can the row have been repeated.
                entry.unknown.iter().for_each(|error| notes.unknown.add(&entry.row, error));
                self.note_progress(&entry.row, |progress| progress.left += 1);
                self.published.push(entry.row);
            }
            (424, _) => return Some(entry),
            // A committed row must not be lost, so the risk of a duplicate is taken.
            (409, Some("outcome-unknown")) if entry.guard != Guard::Nothing => {
                entry.unknown = Some(result.error());
                self.troubled.insert(entry.row.channel.clone());
                entry.guard = if entry.guard == Guard::Key { Guard::Nothing } else { Guard::Key };
                return Some(entry);
            }
            // The channel was deleted meanwhile. If it has a name, the next attempt may create it again.
            (404, None) if !std::mem::replace(&mut entry.was_missing, true) => return Some(entry),
            (404, Some("no-channel")) | (429 | 500.., _) => {
                let is_for_group = result.code.as_deref() == Some("group-full") && entry.message.group.is_some();
                let of_message = if is_for_group { Hold::Group } else { Hold::Channel };
                let hold = entry.message.command.map_or(of_message, |_| Hold::Command);
                let is_late = is_late
                    && result.status >= 500
                    && matches!(result.code.as_deref(), None | Some("unavailable" | "not-confirmed"));
                // A channel that has only had too many rows for one request is no cause for a warning.
                let is_moving = is_late && self.published.iter().any(|row| row.channel == entry.row.channel);
                if !is_moving {
                    let lane = if entry.row.lane == NEW { entry.lane(hold) } else { entry.row.lane.clone() };
                    self.progress.entry(lane).or_default().failures.add(&entry.row, &result.error());
                }
                self.lacks_storage |= result.code.as_deref() == Some("storage-unavailable");
                entry.is_uncertain = result.status >= 500 && result.status != 503;
                let lacks_room = matches!(result.code.as_deref(), Some("group-full" | "queue-full" | "no-channel"));
                entry.is_absent = lacks_room && entry.unknown.is_none();
                self.note_progress(&entry.row, |progress| {
                    progress.is_late |= is_late;
                    progress.is_refused |= entry.is_absent;
                });
                self.failed.insert(entry.lane(hold));
                self.troubled.insert(entry.row.channel.clone());
                self.held.push((hold, entry));
            }
            _ => self.refuse(entry.row, result.error(), notes),
        }
        None
    }

    /// Takes the receipt of each row. A cancel that has deleted tasks is new to the queue. If a later row of its group is not, its task
    /// was there before the cancel. A key of the application's own may also be that of another row, and so always counts.
    fn may_have_been_cancelled(&mut self, entry: &Entry, receipt: &Reply) -> bool {
        if entry.message.command == Some(Command::Cancel) && receipt.clients > 0 {
            self.cancelled.insert(entry.lane(Hold::Group));
        }
        receipt.repeated && entry.message.key.is_none() && self.cancelled.contains(&entry.lane(Hold::Group))
    }

    /// Ends a complete round. Returns the changes of the rows that stay in the table, and what has become of each lane.
    pub(crate) fn finish(mut self) -> (Vec<Move>, BTreeMap<String, Progress>) {
        let mut held = std::mem::take(&mut self.held);
        held.sort_by(|(_, a), (_, b)| (&a.row.lane, a.row.id).cmp(&(&b.row.lane, b.row.id)));
        let mut closed = BTreeSet::new();
        for (hold, entry) in held {
            let (of_channel, of_group) = (entry.lane(Hold::Channel), entry.lane(Hold::Group));
            let is_uncertain = match entry.row.sent {
                None => entry.is_uncertain.then_some(true),
                Some(_) if !entry.is_uncertain && entry.is_absent => Some(false),
                Some(_) => None,
            };
            let lane = if entry.message.command.is_some() {
                entry.lane(Hold::Command)
            } else if entry.row.lane == of_group && of_group != of_channel {
                of_group
            } else if hold == Hold::Channel || closed.contains(&of_channel) {
                closed.insert(of_channel.clone());
                of_channel
            } else {
                of_group
            };
            let Entry { row, is_deferred, .. } = entry;
            self.note_progress(&row, |progress| {
                progress.left += usize::from(lane != row.lane);
                progress.is_stuck |= lane == row.lane && !is_deferred;
            });
            if lane != row.lane || is_uncertain.is_some() {
                self.moves.push(Move { row, lane, error: None, is_uncertain });
            }
        }
        (self.moves, self.progress)
    }
}
