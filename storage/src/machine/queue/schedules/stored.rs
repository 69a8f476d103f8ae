//! The definitions of the schedules that clients create at run time. Their runs are added by the same offers as those of the schedules in
//! the configuration (`named`). All times are in milliseconds since 1970.
//!
//! A node does not keep these schedules in memory. Each enabled one has a *timer* here, which says when it needs its next offer, so the
//! node asks only for those that are due. A new or changed schedule is due at once, and a successful offer moves the timer to the next run.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::named::NamedRow;
use crate::machine::group_id::GroupId;
use crate::machine::keys::{self, Key, Space};
use crate::machine::map::{Direction, Map, Result};
use crate::machine::page::page_bytes;
use crate::machine::sessions::Outcome;
use crate::machine::update::{Update, step_rows};
use crate::machine::{groups, rows};
use crate::protocol::{
    CLOCK_STEP_MAX_MS, Deferral, LastRun, Quota, Refusal, RunOffer, SCHEDULES_MAX, ScheduleChange, ScheduleDefinition,
    SchedulePosition, ScheduleQuery, StoredSchedule, Written,
};

/// What a schedule is charged for its rows, in addition to its texts.
const CHARGE: u64 = 512;
/// Set in the time of the index row that has a schedule's last offer. If that is far in the future, the clock has been corrected since, and
/// the schedule needs an offer although its timer is not due.
const OFFERED: u64 = 1 << 63;

#[derive(Default, Serialize, Deserialize)]
struct Totals {
    count: u64,
    /// The newest revision of any schedule.
    revision: u64,
}

#[derive(Serialize, Deserialize)]
struct DefinitionRow {
    definition: ScheduleDefinition,
    /// When it got its expression and time zone.
    since: u64,
    /// The quota group that is charged for it. A schedule from [`ScheduleChange::Put`] has none.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    quota_group: Option<u64>,
}

impl DefinitionRow {
    fn charge(&self) -> u64 {
        CHARGE + self.definition.bytes() as u64
    }
}

/// A disabled schedule has none.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct TimerRow {
    revision: u64,
    due: u64,
    offered_at: u64,
    deferral: Option<Deferral>,
}

/// The key starts with the start of the name, so that short names are listed in their order.
fn definition_key(name: &str) -> Key {
    let mut start = [0; 16];
    start.iter_mut().zip(name.bytes()).for_each(|(place, byte)| *place = byte);
    GroupId::of(name).key_in(Key::new(Space::ScheduleDefinitions).with_wide(u128::from_be_bytes(start)))
}

fn timer_key(id: GroupId) -> Key {
    id.key_in(Key::new(Space::ScheduleTimers))
}

fn index_key(time: u64, id: GroupId) -> Key {
    id.key_in(Key::new(Space::SchedulesByTime).with(time))
}

/// Stores or removes a definition, and moves its charge. `bytes` is what the whole store is charged.
fn replace_definition(
    map: &mut dyn Map,
    old: Option<&DefinitionRow>,
    new: Option<&DefinitionRow>,
    bytes: &mut u64,
) -> Result<()> {
    if let Some(old) = old {
        *bytes = bytes.saturating_sub(old.charge());
        groups::change(map, old.quota_group.unwrap_or(0), 0, old.charge())?;
    }
    let Some(new) = new else { return old.map_or(Ok(()), |old| map.remove(&definition_key(&old.definition.name))) };
    *bytes += new.charge();
    groups::change(map, new.quota_group.unwrap_or(0), new.charge(), 0)?;
    rows::put(map, &definition_key(&new.definition.name), new, &[])
}

/// Returns whether a change adds bytes to a quota group that has no room for them. A change that adds none always fits.
fn exceeds_quota(map: &dyn Map, old: Option<&DefinitionRow>, new: &DefinitionRow, quota: Quota) -> Result<bool> {
    let counted = old.filter(|old| old.quota_group == new.quota_group).map_or(0, DefinitionRow::charge);
    // A schedule without a quota group was in the same namespace if it had the same queue.
    let uncounted = old.filter(|old| old.definition.queue == new.definition.queue).map_or(0, DefinitionRow::charge);
    let total = groups::charge(map, quota.group)?.saturating_sub(counted) + new.charge();
    Ok(new.charge() > counted.max(uncounted) && total > quota.bytes_max)
}

fn read_timer(map: &dyn Map, name: &str) -> Result<Option<TimerRow>> {
    rows::get(map, &timer_key(GroupId::of(name)))
}

fn replace_timer(map: &mut dyn Map, name: &str, old: Option<TimerRow>, new: Option<TimerRow>) -> Result<()> {
    let id = GroupId::of(name);
    let index_keys =
        |timer: TimerRow| [timer.due.min(OFFERED - 1), timer.offered_at | OFFERED].map(|time| index_key(time, id));
    for key in old.into_iter().flat_map(index_keys) {
        map.remove(&key)?;
    }
    for key in new.into_iter().flat_map(index_keys) {
        rows::put(map, &key, &name, &[])?;
    }
    match new {
        Some(timer) => rows::put(map, &timer_key(id), &timer, &[]),
        None => map.remove(&timer_key(id)),
    }
}

/// Stops all stored schedules, for a trial restore.
pub(crate) fn disable_schedules(map: &mut dyn Map) -> Result<()> {
    map.remove_range(&Key::new(Space::ScheduleTimers), &Key::new(Space::SchedulesByTime).all().end)
}

/// Returns whether a stored schedule with this name adds its runs to the queue with the name `queue`.
pub(in crate::machine) fn adds_to(map: &dyn Map, name: &str, queue: &str) -> Result<bool> {
    Ok(rows::get::<DefinitionRow>(map, &definition_key(name))?.is_some_and(|row| row.definition.queue == queue))
}

/// Applies a change. `wall_time` is the time on which the nodes agree. `bytes` is what the whole store is charged, and may grow up to
/// `bytes_max`.
pub(in crate::machine) fn change(
    map: &mut dyn Map,
    change: ScheduleChange,
    wall_time: Option<u64>,
    bytes: &mut u64,
    bytes_max: u64,
) -> Result<Outcome> {
    match change {
        ScheduleChange::Put(definition, now) => put(map, definition, now, None, bytes, bytes_max),
        ScheduleChange::Define { definition, time, quota } => {
            put(map, definition, wall_time.unwrap_or(time), Some(quota), bytes, bytes_max)
        }
        ScheduleChange::Delete(name) => {
            let has_existed = remove(map, &name, bytes)?;
            if has_existed {
                NamedRow::erase(map, &ScheduleDefinition::group(&name))?;
            }
            Ok(Ok(Written::Count(has_existed.into())))
        }
        ScheduleChange::Defer(name, revision, deferral) => {
            if let Some(old) = read_timer(map, &name)?.filter(|timer| timer.revision == revision) {
                let new =
                    TimerRow { revision, due: deferral.until, offered_at: deferral.until, deferral: Some(deferral) };
                replace_timer(map, &name, Some(old), Some(new))?;
            }
            Ok(Ok(Written::Done))
        }
    }
}

fn put(
    map: &mut dyn Map,
    definition: ScheduleDefinition,
    now: u64,
    quota: Option<Quota>,
    bytes: &mut u64,
    bytes_max: u64,
) -> Result<Outcome> {
    let name = definition.name.clone();
    let (old, timer) = (rows::get::<DefinitionRow>(map, &definition_key(&name))?, read_timer(map, &name)?);
    let since = old.as_ref().filter(|old| old.definition.digest == definition.digest).map_or(now, |old| old.since);
    let new = DefinitionRow { definition, since, quota_group: quota.map(|quota| quota.group) };
    if let Some(old) = old.as_ref().filter(|old| timer.is_some() && old.definition == new.definition) {
        if old.quota_group != new.quota_group {
            replace_definition(map, Some(old), Some(&new), bytes)?;
        }
        return Ok(Ok(Written::Count(0)));
    }
    let totals: Totals = rows::get(map, &Key::new(Space::ScheduleTotals))?.unwrap_or_default();
    let totals = Totals { count: totals.count + u64::from(old.is_none()), revision: totals.revision + 1 };
    let new_bytes = (*bytes + new.charge()).saturating_sub(old.as_ref().map_or(0, DefinitionRow::charge));
    if totals.count > SCHEDULES_MAX {
        return Ok(Err(Refusal::TooManySchedules));
    }
    if new_bytes > bytes_max.max(*bytes) {
        return Ok(Err(Refusal::StorageFull));
    }
    if let Some(quota) = quota
        && exceeds_quota(map, old.as_ref(), &new, quota)?
    {
        return Ok(Err(Refusal::GroupFull));
    }

    if old.is_none() {
        // A schedule of this name may have been in the configuration. The time since its removal is no outage of the new one.
        NamedRow::erase(map, &ScheduleDefinition::group(&name))?;
    }
    rows::put(map, &Key::new(Space::ScheduleTotals), &totals, &[])?;
    replace_definition(map, old.as_ref(), Some(&new), bytes)?;
    let deferral = timer.and_then(|timer| timer.deferral);
    replace_timer(map, &name, timer, Some(TimerRow { revision: totals.revision, due: 0, offered_at: 0, deferral }))?;
    Ok(Ok(Written::Count(old.is_none().into())))
}

/// Removes a schedule's definition, but not its last run. Returns whether it has existed.
pub(in crate::machine) fn remove(map: &mut dyn Map, name: &str, bytes: &mut u64) -> Result<bool> {
    let Some(old) = rows::get::<DefinitionRow>(map, &definition_key(name))? else { return Ok(false) };
    let totals: Totals = rows::require(map, &Key::new(Space::ScheduleTotals))?;
    rows::put(map, &Key::new(Space::ScheduleTotals), &Totals { count: totals.count.saturating_sub(1), ..totals }, &[])?;
    replace_definition(map, Some(&old), None, bytes)?;
    let timer = read_timer(map, name)?;
    replace_timer(map, name, timer, None).map(|()| true)
}

/// Calls `apply` if the schedule that has this group still has this revision. `now` is when the offer was made.
pub(in crate::machine) fn offer(
    update: &mut Update,
    group: &str,
    revision: u64,
    offer: &RunOffer,
    now: u64,
    apply: impl FnOnce(&mut Update) -> Result<Outcome>,
) -> Result<Outcome> {
    let name = group.strip_prefix(ScheduleDefinition::GROUP_PREFIX).unwrap_or(group);
    let Some(timer) = read_timer(update.map, name)?.filter(|timer| timer.revision == revision) else {
        return Ok(Ok(Written::Outdated));
    };
    let outcome = apply(update)?;
    if let Ok(Written::Offered(result)) = outcome {
        // A stored time that is far ahead takes another offer to reset, which the next leader must make if this one fails.
        let [next, _] = offer.upcoming;
        let due = if result.after.saturating_sub(now) > CLOCK_STEP_MAX_MS { 0 } else { next };
        replace_timer(
            update.map,
            name,
            Some(timer),
            Some(TimerRow { revision, due, offered_at: now, deferral: None }),
        )?;
    }
    Ok(outcome)
}

/// Returns a page of schedules without their last runs, and where to continue if there are more.
pub(in crate::machine) fn query(
    map: &dyn Map,
    query: &ScheduleQuery,
) -> Result<(Vec<StoredSchedule>, Option<SchedulePosition>)> {
    let (mut found, mut bytes, mut has_more) = (Vec::new(), 0, false);
    let mut add = |time: u64, row: DefinitionRow, limit: u32| {
        has_more = !found.is_empty() && (found.len() >= step_rows().min(limit as usize) || bytes >= page_bytes());
        bytes += row.definition.bytes();
        found.extend((!has_more).then_some((time, row)));
        !has_more
    };
    match *query {
        ScheduleQuery::Named(ref name) => _ = rows::get(map, &definition_key(name))?.map(|row| add(0, row, 1)),
        ScheduleQuery::List { ref after, limit } => {
            let all = Key::new(Space::ScheduleDefinitions).all();
            let start = after.as_ref().map_or(all.start, |name| definition_key(name).all().end);
            rows::scan(map, &(start..all.end), Direction::Forward, |_, row, _| Ok(add(0, row, limit)))?;
        }
        ScheduleQuery::Due { now, ref after, limit } => {
            for (key, name) in due_rows(map, now, after.as_ref(), step_rows().min(limit as usize) + 1)? {
                let [time, _, _] = keys::suffix(&key);
                if !add(time, rows::require(map, &definition_key(&name))?, limit) {
                    break;
                }
            }
        }
    }

    let last = found.last().filter(|_| has_more);
    let next = last.map(|(time, row)| SchedulePosition { name: row.definition.name.clone(), time: *time });
    let complete = |(_, DefinitionRow { definition, since, .. })| {
        // A row that must exist is cheaper to read.
        let timer = match query {
            ScheduleQuery::Due { .. } => Some(rows::require(map, &timer_key(GroupId::of(&definition.name)))?),
            _ => read_timer(map, &definition.name)?,
        };
        let (revision, deferral) = timer.map_or((0, None), |timer| (timer.revision, timer.deferral));
        Ok(StoredSchedule {
            definition,
            revision,
            since,
            is_disabled: timer.is_none(),
            deferral,
            last: LastRun::default(),
        })
    };
    Ok((found.into_iter().map(complete).collect::<Result<_>>()?, next))
}

/// Returns the first rows of the index whose schedules need an offer.
fn due_rows(map: &dyn Map, now: u64, after: Option<&SchedulePosition>, limit: usize) -> Result<Vec<(Vec<u8>, String)>> {
    let index = || Key::new(Space::SchedulesByTime);
    let from = after.map_or(index(), |after| index_key(after.time, GroupId::of(&after.name)).all().end);
    let due = index()..index().with(now.min(OFFERED - 1)).all().end;
    let from_the_future = index().with(now.saturating_add(CLOCK_STEP_MAX_MS + 1) | OFFERED)..index().all().end;
    let mut found = Vec::new();
    for Range { start, end } in [due, from_the_future] {
        found.extend(rows::first(map, &(from.clone().clamp(start, end.clone())..end), limit - found.len())?);
    }
    Ok(found)
}
