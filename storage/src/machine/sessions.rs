//! Applies each write of a shard exactly once, although the shard resends it after a change of leader. A shard numbers its writes, and its
//! `Session` keeps the last applied number and the results that the shard has not confirmed receiving.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::keys::{self, Key, Space};
use super::map::{Direction, Map, Result};
use super::rows;
use crate::protocol::{Refusal, ShardAddr, Write, Written};

/// A session is dropped after this much log time without a write. Its shard's next write says where to continue.
pub(super) const SESSION_IDLE_MS: u64 = 3_600_000;
/// The most results per session. A shard keeps far fewer writes unconfirmed.
const RESULTS_MAX: usize = 65_536;

pub(super) type Outcome = std::result::Result<Written, Refusal>;

#[derive(Default, Serialize, Deserialize)]
struct Session {
    /// The number of the last applied write.
    newest: u64,
    /// The results of the unconfirmed writes up to `newest`.
    results: VecDeque<Outcome>,
    /// The log time of the last write.
    active: u64,
    #[serde(skip)]
    is_changed: bool,
}

pub(super) enum Admission {
    /// The write is the next one. [`Sessions::record`] must follow.
    New,
    Repeat(Outcome),
    /// The shard already has its result, or an earlier write is missing.
    Ignored,
}

pub(super) struct Sessions {
    by_shard: BTreeMap<ShardAddr, Session>,
}

fn key(shard: ShardAddr) -> Key {
    Key::new(Space::Sessions).with(shard.session).with(shard.shard.into())
}

#[cfg(test)]
pub(crate) fn is_session_row(key: &[u8]) -> bool {
    key.starts_with(&Key::new(Space::Sessions))
}

impl Sessions {
    pub(super) fn open(map: &dyn Map) -> Result<Self> {
        let mut by_shard = BTreeMap::new();
        rows::scan(map, &Key::new(Space::Sessions).all(), Direction::Forward, |key, record: Session, _| {
            let [session, shard] = keys::suffix(key);
            let shard = u16::try_from(shard).map_err(|_| rows::damaged(key, "names no shard"))?;
            by_shard.insert(ShardAddr { session, shard }, record);
            Ok(true)
        })?;
        Ok(Sessions { by_shard })
    }

    pub(super) fn admit(&mut self, from: ShardAddr, write: &Write, time: u64) -> Admission {
        let session = self.by_shard.entry(from).or_default();
        session.active = time;
        session.is_changed = true;
        // `write.confirmed` exceeds `newest` if the session was dropped as idle, or if a recovery has lost writes.
        session.newest = session.newest.max(write.confirmed);
        let unconfirmed = usize::try_from(session.newest - write.confirmed).unwrap_or(usize::MAX);
        session.results.drain(..session.results.len().saturating_sub(unconfirmed));

        match session.newest.checked_sub(write.number) {
            Some(age) => {
                let result = usize::try_from(age).ok().and_then(|age| session.results.iter().nth_back(age));
                result.map_or(Admission::Ignored, |result| Admission::Repeat(*result))
            }
            None if write.number - 1 == session.newest => Admission::New,
            None => Admission::Ignored,
        }
    }

    pub(super) fn record(&mut self, from: ShardAddr, number: u64, result: Outcome) {
        let session = self.by_shard.entry(from).or_default();
        session.newest = number;
        if session.results.len() == RESULTS_MAX {
            session.results.pop_front();
        }
        session.results.push_back(result);
    }

    pub(super) fn drop_idle(&mut self, map: &mut dyn Map, time: u64) -> Result<()> {
        let is_idle = |_: &ShardAddr, session: &mut Session| time.saturating_sub(session.active) > SESSION_IDLE_MS;
        self.by_shard.extract_if(.., is_idle).try_for_each(|(shard, _)| map.remove(&key(shard)))
    }

    pub(super) fn flush(&mut self, map: &mut dyn Map) -> Result<()> {
        for (shard, session) in &mut self.by_shard {
            if std::mem::take(&mut session.is_changed) {
                rows::put(map, &key(*shard), session, &[])?;
            }
        }
        Ok(())
    }
}
