//! The schedules that clients define at run time. Each has a run at every multiple of its *period*, which is also its digest.

use super::cases::Store;
use super::format_7::{EPOCH, HOUR_MS, grouped};
use super::{QUEUE, fails_with, messages, replace};
use crate::machine::keys::{Key, Space};
use crate::machine::sessions::Outcome;
use crate::machine::{disable_schedules, groups, rows};
use crate::mutants::Mutant;
use crate::protocol::*;

fn change(change: ScheduleChange) -> Operation {
    Operation::Schedule(Box::new(change))
}

fn definition(name: &str, period: u64) -> ScheduleDefinition {
    let [name, queue, cron, timezone] = [name, "jobs", "* * * * *", "UTC"].map(str::to_owned);
    ScheduleDefinition { name, queue, cron, timezone, data: None, digest: period }
}

pub(crate) fn put(name: &str, period: u64, now: u64) -> Operation {
    change(ScheduleChange::Put(definition(name, period), now))
}

/// Defines a schedule with this many bytes of data, from a node whose clock shows 1970. Each quota group has its own queue.
pub(super) fn define(name: &str, data_bytes: usize, group: u64, bytes_max: u64) -> Operation {
    let data = (data_bytes > 0).then(|| "1".repeat(data_bytes));
    let queue = if group == 1 { "jobs" } else { "else" }.to_owned();
    let definition = ScheduleDefinition { queue, data, ..definition(name, 10) };
    change(ScheduleChange::Define { definition, time: 5, quota: Quota { group, bytes_max } })
}

pub(crate) fn delete(name: &str) -> Operation {
    change(ScheduleChange::Delete(name.to_owned()))
}

/// The offer of a node whose clock shows `now`.
pub(crate) fn stored_offer(name: &str, revision: u64, period: u64, since: u64, now: u64) -> Operation {
    let offer = Offerer::new(period, since).next(now - now % period, now, |time| Some((time / period + 1) * period));
    let groups = vec![GroupRun { group: Some(ScheduleDefinition::group(name)), count: 1 }];
    let run = ScheduledRun::Stored(offer.unwrap(), revision);
    replace(Append { time: now, ..messages(QUEUE, 1, 1) }, groups, 1, Some(run))
}

/// Returns the offer of a stored schedule with another run.
fn with_run(offer: Operation, change: impl FnOnce(RunOffer, u64) -> ScheduledRun) -> Operation {
    let Operation::Append(append) = offer else { panic!() };
    let options = append.options().clone();
    let Some(&ScheduledRun::Stored(offer, revision)) = options.run.as_deref() else { panic!() };
    Operation::Append(append.with(AppendOptions { run: Some(Box::new(change(offer, revision))), ..options }))
}

/// The same offer for a schedule from the configuration.
fn from_file(offer: Operation) -> Operation {
    with_run(offer, |offer, _| ScheduledRun::Configured(offer))
}

fn offered(after: u64) -> Outcome {
    Ok(Written::Offered(Offered { after, has_replaced: false }))
}

impl Store {
    fn query(&self, query: ScheduleQuery) -> (Vec<StoredSchedule>, Option<SchedulePosition>) {
        self.machine.schedules(&self.map, &query, self.time).unwrap()
    }

    fn schedule(&self, name: &str) -> Option<StoredSchedule> {
        self.query(ScheduleQuery::Named(name.to_owned())).0.pop()
    }

    fn due(&self, now: u64) -> Vec<StoredSchedule> {
        self.query(ScheduleQuery::Due { now, after: None, limit: u32::MAX }).0
    }

    /// Makes the offers that are due, and returns the times of the runs that they have added.
    fn add_runs(&mut self, now: u64) -> Vec<u64> {
        let mut added = Vec::new();
        for StoredSchedule { definition: ScheduleDefinition { name, digest, .. }, revision, since, .. } in self.due(now)
        {
            let Ok(Written::Offered(result)) = self.write(stored_offer(&name, revision, digest, since, now)) else {
                panic!()
            };
            added.extend(Some(now - now % digest).filter(|due| *due > result.after));
        }
        added
    }
}

#[test]
fn a_repeated_put_changes_nothing_and_an_edit_outdates_the_offers() {
    let mut store = Store::in_format_7();
    assert_eq!(store.write(put("a", 10, 15)), Ok(Written::Count(1)));
    assert_eq!([16, 20, 21].map(|now| store.add_runs(now)), [vec![], vec![20], vec![]]);
    let stored = store.schedule("a").unwrap();
    assert_eq!(stored.last, LastRun { due: Some(20), state: RunState::Stored(TaskStatus::Ready) });
    assert_eq!(store.write(put("a", 10, 25)), Ok(Written::Count(0)));
    assert_eq!((store.schedule("a").as_ref(), store.due(29).len()), (Some(&stored), 0));

    assert_eq!(store.write(put("a", 7, 29)), Ok(Written::Count(0)));
    assert_eq!(store.write(stored_offer("a", stored.revision, 10, 15, 30)), Ok(Written::Outdated));
    assert_eq!([30, 35, 99].map(|now| store.add_runs(now)), [vec![], vec![35], vec![98]]);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn a_mutant_that_accepts_outdated_offers_fails() {
    assert!(fails_with(Mutant::AcceptsOutdatedOffers, a_repeated_put_changes_nothing_and_an_edit_outdates_the_offers));
}

#[test]
fn a_deleted_schedule_leaves_nothing_and_starts_without_a_missed_run() {
    let mut store = Store::in_format_7();
    store.write(put("a", 10, 15)).unwrap();
    assert_eq!(store.add_runs(20), [20]);
    store.work(1);
    let (revision, bytes) = (store.schedule("a").unwrap().revision, store.machine.totals().bytes);
    assert_eq!(
        [delete("a"), delete("a")].map(|delete| store.write(delete)),
        [1, 0].map(|count| Ok(Written::Count(count)))
    );
    let spaces = [Space::Schedules, Space::ScheduleDefinitions, Space::ScheduleTimers, Space::SchedulesByTime];
    assert!(!store.map.rows.keys().any(|key| spaces.iter().any(|space| space.contains(key))));
    assert_eq!(store.write(stored_offer("a", revision, 10, 15, 30)), Ok(Written::Outdated));

    assert_eq!(store.write(put("a", 10, 55)), Ok(Written::Count(1)));
    assert_eq!(store.machine.totals().bytes, bytes);
    assert_eq!(store.write(stored_offer("a", revision, 10, 15, 50)), Ok(Written::Outdated));
    assert_eq!([56, 60].map(|now| store.add_runs(now)), [vec![], vec![60]]);
}

#[test]
fn the_file_takes_a_schedule_over_with_its_last_run() {
    let mut store = Store::in_format_7();
    store.write(put("a", 10, 15)).unwrap();
    assert_eq!(store.add_runs(20), [20]);
    let offer = from_file(stored_offer("a", 0, 10, 22, 22));
    assert_eq!([offer.clone(), offer].map(|offer| store.write(offer)), [Ok(Written::TakenOver), offered(20)]);
    assert_eq!((store.schedule("a"), store.due(99).len()), (None, 0));

    // The name is removed from the file, and stored again.
    assert_eq!(store.write(delete("a")), Ok(Written::Count(0)));
    store.write(put("a", 10, 55)).unwrap();
    assert_eq!(store.add_runs(56), [0; 0]);
}

#[test]
fn a_task_cannot_pose_as_the_run_of_a_stored_schedule() {
    let mut store = Store::in_format_7();
    store.write(put("a", 10, 15)).unwrap();
    for (name, queue, refusal) in
        [("a", "jobs", Some(Refusal::ScheduleName)), ("a", "other", None), ("b", "jobs", None)]
    {
        let forbidden_schedules = Some(ForbiddenSchedules { names: vec![name.to_owned()], queue: queue.to_owned() });
        let append = messages(QUEUE, 1, 1).with(AppendOptions { forbidden_schedules, ..AppendOptions::NONE });
        assert_eq!(store.write(Operation::Append(append)).err(), refusal);
    }
}

#[test]
fn a_refused_run_stays_due_until_it_is_deferred() {
    let mut store = Store::in_format_7();
    store.append(messages(Settings { size: 1, ..QUEUE }, 1, 1)).unwrap();
    store.write(put("a", 10, 15)).unwrap();
    assert_eq!(store.write(stored_offer("a", 1, 10, 15, 20)), Err(Refusal::QueueFull));
    let deferral =
        Deferral { until: 25, refused: Offer { due: 20, definition: 10, since: 15, resets: None }, reported: 0 };
    for (revision, due) in [(2, 1), (1, 0)] {
        store.write(change(ScheduleChange::Defer("a".to_owned(), revision, deferral))).unwrap();
        assert_eq!(store.due(24).len(), due);
    }
    assert_eq!(store.due(25)[0].deferral, Some(deferral));
    store.work(1);
    assert_eq!((store.add_runs(25), store.schedule("a").unwrap().deferral), (vec![20], None));
}

#[test]
fn a_full_group_does_not_refuse_a_run() {
    let mut store = Store::in_format_7();
    store.write(Operation::Configure { revision: 1, settings: grouped(true, 9, 1) }).unwrap();
    store.write(put("a", 10, 15)).unwrap();
    assert_eq!((store.add_runs(20), store.lease(9).len()), (vec![20], 1));
    assert_eq!((store.add_runs(30), store.lease(9).len()), (vec![30], 0), "the runs hold one lease at a time");
}

#[test]
fn the_runs_continue_after_a_clock_is_corrected() {
    let mut store = Store::in_format_7();
    store.write(put("a", 10, 15)).unwrap();
    assert_eq!(store.add_runs(2 * HOUR_MS), [2 * HOUR_MS]);
    assert_eq!(store.due(HOUR_MS).len(), 0, "a smaller step back repeats no run");
    assert_eq!((store.add_runs(25), store.due(25).len()), (vec![], 1));
    let resetting = with_run(stored_offer("a", 1, 10, 15, 26), |mut offer, revision| {
        offer.run.resets = Some(2 * HOUR_MS);
        ScheduledRun::Stored(offer, revision)
    });
    assert_eq!(store.write(resetting), offered(26));
    assert_eq!((store.due(29).len(), store.add_runs(30)), (0, vec![30]));
}

#[test]
fn a_disabled_schedule_runs_again_once_it_is_put() {
    let mut store = Store::in_format_7();
    store.write(put("a", 10, 15)).unwrap();
    let mut rows = store.backup();
    disable_schedules(&mut rows).unwrap();
    let mut store = Store::restored(rows);
    assert_eq!((store.schedule("a").unwrap().is_disabled, store.due(99).len()), (true, 0));
    assert_eq!(store.write(stored_offer("a", 0, 10, 15, 20)), Ok(Written::Outdated));
    assert_eq!(store.write(put("a", 10, 95)), Ok(Written::Count(0)));
    assert_eq!((store.schedule("a").unwrap().is_disabled, store.add_runs(100)), (false, vec![100]));
}

#[test]
fn pages_have_every_schedule_once() {
    let mut store = Store::in_format_7();
    // Half of the names have the same first 16 bytes.
    let names = Vec::from_iter((0..20).map(|number| format!("{}{number:02}", "n".repeat(number / 10 * 16))));
    for (period, name) in (10..).zip(&names) {
        store.write(put(name, period, 0)).unwrap();
    }
    store.add_runs(1);
    let list = |after: Option<SchedulePosition>| ScheduleQuery::List { after: after.map(|after| after.name), limit: 3 };
    let due = |after| ScheduleQuery::Due { now: 99, after, limit: 3 };
    for query in [list, due] {
        let (mut found, mut after) = store.query(query(None));
        while after.is_some() {
            let (page, next) = store.query(query(after));
            assert!(page.len() <= 3);
            (found, after) = ([found, page].concat(), next);
        }
        let mut found = Vec::from_iter(found.into_iter().map(|schedule| schedule.definition.name));
        found.sort();
        assert_eq!(found, names);
    }
}

#[test]
fn the_number_and_the_bytes_of_schedules_are_limited() {
    let mut store = Store::in_format_7();
    store.write(put("a", 10, 0)).unwrap();
    store.bytes_max = store.machine.totals().bytes - 1;
    assert_eq!(
        [put("b", 10, 0), put("a", 20, 0)].map(|put| store.write(put).err()),
        [Some(Refusal::StorageFull), None]
    );

    store.bytes_max = u64::MAX;
    rows::put(&mut store.map, &Key::new(Space::ScheduleTotals), &(SCHEDULES_MAX - 1, 9u64), &[]).unwrap();
    let results = [put("b", 10, 0), put("c", 10, 0), put("b", 20, 0), delete("a"), put("c", 10, 0)];
    assert_eq!(
        results.map(|change| store.write(change).err()),
        [None, Some(Refusal::TooManySchedules), None, None, None]
    );
}

#[test]
fn a_schedule_starts_at_the_time_of_the_wall_clock() {
    let mut store = Store::in_format_7();
    store.write(define("a", 0, 1, u64::MAX)).unwrap();
    assert!((EPOCH..=store.wall_time()).contains(&store.schedule("a").unwrap().since));
    assert_eq!(store.machine.format(), 8, "wrs 0.11 cannot read this change");
}

#[test]
fn a_schedule_counts_towards_its_quota_until_it_moves_or_ends() {
    let mut store = Store::in_format_7();
    let charges = |store: &Store| [1, 2].map(|group| groups::charge(&store.map, group).unwrap());
    store.write(define("a", 1_000, 1, 2_000)).unwrap();
    let charge = store.machine.totals().bytes;
    for (change, result, expected) in [
        (define("b", 1_000, 1, 2_000), Err(Refusal::GroupFull), [charge, 0]),
        (define("a", 2_000, 1, 2_000), Err(Refusal::GroupFull), [charge, 0]),
        // A full namespace accepts a change that adds nothing.
        (define("a", 900, 1, 1), Ok(0), [charge - 100, 0]),
        (define("a", 800, 2, 1_000), Err(Refusal::GroupFull), [charge - 100, 0]),
        (define("a", 1_000, 2, charge), Ok(0), [0, charge]),
        (define("b", 1_000, 1, 2_000), Ok(1), [charge, charge]),
        (delete("b"), Ok(1), [0, charge]),
    ] {
        assert_eq!((store.write(change), charges(&store)), (result.map(Written::Count), expected));
        assert_eq!(store.machine.totals().bytes, expected.iter().sum());
    }
    assert_eq!(store.write(from_file(stored_offer("a", 0, 10, 22, 22))), Ok(Written::TakenOver));
    assert_eq!(charges(&store), [0, 0]);
}

#[test]
fn repeating_a_schedule_of_an_earlier_release_charges_its_quota_and_changes_nothing_else() {
    let mut store = Store::in_format_7();
    store.write(put("a", 10, 15)).unwrap();
    let before = (store.schedule("a"), store.machine.totals().bytes);
    for _ in 0..2 {
        assert_eq!(store.write(define("a", 0, 1, 1)), Ok(Written::Count(0)));
        assert_eq!((store.schedule("a"), groups::charge(&store.map, 1).unwrap()), before);
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_mutants_of_defined_schedules_fail() {
    assert!(fails_with(Mutant::StartsSchedulesByRequestTime, a_schedule_starts_at_the_time_of_the_wall_clock));
    assert!(fails_with(Mutant::SchedulesIgnoreQuota, a_schedule_counts_towards_its_quota_until_it_moves_or_ends));
}

#[test]
fn an_idle_query_reads_no_schedule() {
    let mut store = Store::in_format_7();
    for number in 0..1_000 {
        store.write(put(&number.to_string(), HOUR_MS, 0)).unwrap();
    }
    while !store.due(1).is_empty() {
        store.add_runs(1);
    }
    let before = store.map.touched();
    store.pass(1_000);
    assert_eq!((store.due(1_000).len(), store.map.touched()), (0, before));
}
