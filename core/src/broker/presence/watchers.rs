//! *Watchers* are the subscribers on this shard that follow a channel's presence. Each first reads the member list in parts, as a *reader*,
//! and then receives *live* changes.
//!
//! The list changes while it is read. Those changes are kept in one log for all readers, and each reader then receives exactly the
//! ones that its parts did not include. A reader that falls behind the log gets the whole list again.
//!
//! After the list, a reader reads the members' current states (`presenceState`), for which it needs no log. Only the clearing of a state is
//! logged.

use std::collections::{BTreeMap, VecDeque};

use super::states::States;
use crate::base::boxed_map::BoxedMap;
use crate::base::dense::DenseMap;
use crate::broker::bus::interface::{AdapterId, Key, Tag};
use crate::model::presence::{PresenceChange, PresencePart, PresenceSet};

/// The most users or changes in one part.
const PART_MAX: usize = 500;
/// The log holds this many changes more than the list has users. Beyond that, a new list is shorter than the log.
const LOG_EXTRA: usize = 1_024;

/// The latest changes, numbered from the channel's first.
#[derive(Debug, Default)]
struct ChangeLog {
    changes: VecDeque<PresenceChange>,
    /// The number of the next change.
    end: u64,
}

impl ChangeLog {
    /// Returns `None` if some of the changes were dropped.
    fn since(&self, number: u64) -> Option<impl Iterator<Item = (u64, &PresenceChange)>> {
        let count = usize::try_from(self.end - number).ok()?;
        Some((number..).zip(self.changes.range(self.changes.len().checked_sub(count)?..)))
    }
}

/// A watcher that does not receive live changes.
#[derive(Debug)]
struct Reader {
    tag: Tag,
    /// For each part of the list apart from the final one: its last user, and the end of the log when it was read.
    parts: Vec<(String, u64)>,
    /// The end of the log when the final part was read.
    listed_at: Option<u64>,
    /// The number of the next change to consider.
    next: u64,
    /// The number of the next state to read.
    next_state: u64,
    /// Whether it was live until it became slow, and has read nothing since.
    is_paused: bool,
}

impl Reader {
    fn new(tag: Tag) -> Self {
        Reader { tag, parts: Vec::new(), listed_at: None, next: 0, next_state: 0, is_paused: false }
    }

    fn read_list(&mut self, users: &PresenceSet, log: &ChangeLog) -> PresencePart {
        if self.parts.is_empty() {
            self.next = log.end;
        }
        let (part, more) = {
            let mut rest = users.users_after(self.parts.last().map(|(user, _)| user.as_str()));
            (rest.by_ref().take(PART_MAX).cloned().collect::<Vec<_>>(), rest.next().is_some())
        };
        match part.last().filter(|_| more) {
            Some(last) => self.parts.push((last.user.clone(), log.end)),
            None => self.listed_at = Some(log.end),
        }
        PresencePart::List { users: part, more }
    }

    /// Whether a change happened after the part with its user was read.
    fn has_missed(&self, number: u64, change: &PresenceChange) -> bool {
        // The final part makes the client forget all states.
        if change.is_state() {
            return self.listed_at.is_some_and(|read_at| number >= read_at);
        }
        let part = self.parts.partition_point(|(last, _)| *last < change.member().user);
        self.parts.get(part).map(|(_, read_at)| *read_at).or(self.listed_at).is_some_and(|read_at| number >= read_at)
    }

    /// Returns `None` once the reader is up to date.
    fn next_part(&mut self, users: &PresenceSet, log: &ChangeLog, states: Option<&States>) -> Option<PresencePart> {
        // A watcher that has missed states during its pause starts again with the list.
        if std::mem::take(&mut self.is_paused) && states.is_some_and(|states| states.end() > self.next_state) {
            *self = Reader::new(self.tag);
        }

        if self.listed_at.is_some() {
            if let Some(changes) = log.since(self.next) {
                let missed: Vec<_> =
                    changes.filter(|(number, change)| self.has_missed(*number, change)).take(PART_MAX).collect();
                // A state follows the join of its user.
                let Some((last, _)) = missed.last() else {
                    self.next = log.end;
                    return Some(states?.read(&mut self.next_state))
                        .filter(|changes| !changes.is_empty())
                        .map(PresencePart::Changes);
                };
                self.next = last + 1;
                return Some(PresencePart::Changes(missed.into_iter().map(|(_, change)| change.clone()).collect()));
            }
            *self = Reader::new(self.tag);
        }
        Some(self.read_list(users, log))
    }
}

/// The watchers of one channel, by the keys of their subscriptions.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    /// The watchers that wait for the list to be complete.
    waiting: DenseMap<Key, Tag>,
    reading: BoxedMap<Key, Reader>,
    live: DenseMap<Key, Tag>,
    /// Empty unless somebody is reading.
    log: ChangeLog,
}

impl Watchers {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.reading.is_empty() && self.live.is_empty()
    }

    pub(super) fn live_count(&self) -> usize {
        self.live.len()
    }

    pub(super) fn waiting(&self) -> Vec<Key> {
        self.waiting.keys().copied().collect()
    }

    pub(super) fn add(&mut self, key: Key, tag: Tag) {
        self.remove(key);
        self.waiting.insert(key, tag);
    }

    pub(super) fn remove(&mut self, key: Key) {
        self.waiting.remove(&key);
        self.live.remove(&key);
        self.stop_reading(key);
    }

    /// Lets a watcher read the list. Returns its tag if it was waiting.
    pub(super) fn start_reading(&mut self, key: Key) -> Option<Tag> {
        let tag = self.waiting.remove(&key)?;
        self.reading.insert(key, Reader::new(tag));
        Some(tag)
    }

    fn stop_reading(&mut self, key: Key) -> Option<Tag> {
        let reader = self.reading.remove(&key)?;
        if self.reading.is_empty() {
            self.reading = BoxedMap::new();
            self.log.changes = VecDeque::new();
        }
        Some(reader.tag)
    }

    /// Returns `None` if there is nothing to read. A watcher that has read everything receives live changes from then on.
    pub(super) fn next_part(&mut self, key: Key, users: &PresenceSet, states: Option<&States>) -> Option<PresencePart> {
        let part = self.reading.get_mut(&key)?.next_part(users, &self.log, states);
        if part.is_none() {
            let tag = self.stop_reading(key)?;
            self.live.insert(key, tag);
        }
        part
    }

    /// Stops the live changes for a watcher. Returns whether it has to read parts to continue.
    pub(super) fn pause(&mut self, key: Key, states: Option<&States>) -> bool {
        if let Some(tag) = self.live.remove(&key) {
            let (next, next_state) = (self.log.end, states.map_or(0, States::end));
            self.reading
                .insert(key, Reader { listed_at: Some(next), next, next_state, is_paused: true, ..Reader::new(tag) });
        }
        self.reading.contains_key(&key)
    }

    /// Records changes of a list that now has `users` users. Returns the keys of the live watchers' tags, by adapter.
    pub(super) fn record(&mut self, changes: &[PresenceChange], users: usize) -> BTreeMap<AdapterId, Vec<Key>> {
        let log = &mut self.log;
        let logged = changes
            .iter()
            .filter(|change| !matches!(change, PresenceChange::State(update) if update.state.value.is_some()));
        log.end += logged.clone().count() as u64;
        if !self.reading.is_empty() {
            log.changes.extend(logged.cloned());
            log.changes.drain(..log.changes.len().saturating_sub(users + LOG_EXTRA));
        }
        let mut recipients: BTreeMap<AdapterId, Vec<Key>> = BTreeMap::new();
        for (_, tag) in self.live.iter() {
            recipients.entry(tag.adapter).or_default().push(tag.key);
        }
        recipients
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::base::id::{ClientId, NodeSession, ShardId};
    use crate::model::presence::Member;

    const KEY: Key = Key(1);

    /// A list, and one client that checks everything it receives.
    #[derive(Default)]
    struct Channel {
        users: PresenceSet,
        watchers: Watchers,
        known: BTreeSet<String>,
        partial: BTreeSet<String>,
        lists: usize,
    }

    impl Channel {
        fn with_users(count: u64) -> Self {
            let mut channel = Channel::default();
            for user in 0..count {
                channel.toggle(user);
            }
            channel.watchers.add(KEY, Tag { adapter: AdapterId(0), key: KEY });
            channel.watchers.start_reading(KEY).unwrap();
            channel
        }

        fn toggle(&mut self, serial: u64) {
            let client = ClientId { session: NodeSession(1), shard: ShardId(0), serial };
            let member = Arc::new(Member { user: format!("u{serial}"), info: None });
            let change = match self.users.leave(client) {
                Some(member) => PresenceChange::Leave(member),
                None => PresenceChange::Join(self.users.enter(client, member).unwrap()),
            };
            if !self.watchers.record(std::slice::from_ref(&change), self.users.user_count()).is_empty() {
                self.apply(&change);
            }
        }

        fn apply(&mut self, change: &PresenceChange) {
            match change {
                PresenceChange::Join(member) => assert!(self.known.insert(member.user.clone()), "{change:?}"),
                PresenceChange::Leave(member) => assert!(self.known.remove(&member.user), "{change:?}"),
                PresenceChange::State(_) => panic!("{change:?}"),
            }
        }

        fn read(&mut self) -> bool {
            match self.watchers.next_part(KEY, &self.users, None) {
                Some(PresencePart::List { users, more }) => {
                    assert!(users.len() <= PART_MAX);
                    assert!(users.iter().all(|member| self.partial.insert(member.user.clone())));
                    if !more {
                        self.known = std::mem::take(&mut self.partial);
                        self.lists += 1;
                    }
                }
                Some(PresencePart::Changes(changes)) => {
                    for change in &changes {
                        self.apply(change);
                    }
                }
                None => return false,
            }
            true
        }

        fn read_all_and_compare(&mut self) {
            while self.read() {}
            assert!(self.known.iter().eq(self.users.users().map(|member| &member.user)));
            assert!(self.watchers.log.changes.is_empty());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn changes_between_parts_arrive_exactly_once(steps in proptest::collection::vec((0..12, 0..2_400u64), 0..80)) {
            let mut channel = Channel::with_users(1_600);
            for (step, user) in steps {
                match step {
                    0 => _ = channel.read(),
                    1 => _ = channel.watchers.pause(KEY, None),
                    _ => channel.toggle(user),
                }
            }
            channel.read_all_and_compare();
            prop_assert_eq!(channel.lists, 1);
        }
    }

    #[test]
    fn a_watcher_that_falls_behind_the_log_gets_a_new_list() {
        let mut channel = Channel::with_users(3);
        channel.read_all_and_compare();
        assert!(channel.watchers.pause(KEY, None));
        for _ in 0..2 * LOG_EXTRA + 1 {
            channel.toggle(7);
        }
        assert_eq!(channel.watchers.log.changes.len(), LOG_EXTRA + 4);
        channel.read_all_and_compare();
        assert_eq!((channel.lists, channel.known.len()), (2, 4));
    }
}
