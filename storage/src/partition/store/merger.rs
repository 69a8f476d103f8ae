//! Schedules the compaction of the LSM store. A *merge* combines sorted runs. A *survey* samples the tables for *garbage* (removed,
//! replaced or expired rows), and a *rewrite* drops it from one table. A *migration* converts the file of wrs 0.4.
//!
//! Each job is split into short tasks. One task runs at a time, beside any checkpoint, and the jobs are served round-robin. So a merge of
//! the largest runs delays neither a merge of the newest ones, nor reclaiming the space of a deleted channel.

use std::collections::VecDeque;
use std::sync::Arc;

use super::full_merge::FullMerge;
use super::migration::Reservation;
use super::policy::{self, RUNS_MAX};
use super::run::Run;
use super::shared::Shared;
use super::tasks::{self, Garbage, Merge, Progress};
use super::version::Version;
use crate::machine::StoreError;
use crate::partition::background::{Background, POLL_MS};
use crate::partition::context::Context;
use crate::partition::disk::Pace;
use crate::partition::space;
use crate::protocol::ErasureStage;

/// How often an idle merger looks for work that free space, time or the end of a backup has made possible.
const PLAN_INTERVAL_MS: u64 = 500;
/// How long the work pauses after an error that may pass.
const RETRY_MS: u64 = 5_000;
/// Rows also expire without any write, so a survey is repeated after this time, plus 1 ms per `SURVEY_BYTES_PER_MS` of the store.
const SURVEY_INTERVAL_MS: u64 = 60_000;
const SURVEY_BYTES_PER_MS: u64 = 16 << 10;

/// Work that takes several tasks.
#[derive(Clone)]
enum Job {
    Merge(Merge),
    /// With the id of the run that it writes.
    Migration(u64),
    /// Surveys the tables, and rewrites those with much garbage.
    Reclamation,
}

enum Task {
    Merge(Merge),
    Migrate(u64),
    Survey,
    Rewrite(u64),
    /// Every task does this first.
    RemoveFiles,
}

pub(super) struct Merger {
    /// The background task in progress, which returns a result if it is a survey.
    running: Option<Background<Option<Vec<Garbage>>>>,
    poll_at: u64,
    /// When to look for a task, unless a task or a checkpoint ends before.
    plan_at: u64,
    retry_at: u64,
    /// In round-robin order, with the next job first.
    jobs: VecDeque<Job>,
    /// The tables to rewrite, the most rewarding last.
    rewrites: Vec<Garbage>,
    /// An upper bound for the garbage that has appeared since the last survey.
    unsurveyed_bytes: u64,
    /// When the last survey started, and the log time that it saw.
    surveyed_at: u64,
    surveyed_time: u64,
    /// The bytes of live rows, as the state machine counts them.
    stored_bytes: u64,
    reservation: Reservation,
    full_merge: FullMerge,
    /// `None` while it must wait.
    full_merge_pace: Option<Pace>,
    progress: Arc<Progress>,
}

impl Merger {
    pub(super) fn new(shared: &Shared) -> Merger {
        let migration = shared.latest().legacy.is_some().then(|| Job::Migration(shared.draw_number()));
        Merger {
            running: None,
            poll_at: 0,
            plan_at: 0,
            retry_at: 0,
            jobs: migration.into_iter().chain([Job::Reclamation]).collect(),
            rewrites: Vec::new(),
            unsurveyed_bytes: u64::MAX,
            surveyed_at: 0,
            surveyed_time: 0,
            stored_bytes: 0,
            reservation: Reservation::new(&shared.latest()),
            full_merge: FullMerge::None,
            full_merge_pace: None,
            progress: Arc::default(),
        }
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.running.is_some().then_some(self.poll_at)
    }

    /// Every removed or replaced byte shows either as a lower `stored_bytes`, or as a written one that has taken its place.
    pub(super) fn on_checkpoint(&mut self, written_bytes: u64, stored_bytes: u64) {
        let previous = std::mem::replace(&mut self.stored_bytes, stored_bytes);
        let bytes = written_bytes + previous.saturating_sub(self.stored_bytes);
        self.unsurveyed_bytes = self.unsurveyed_bytes.saturating_add(bytes);
        self.plan_at = 0;
    }

    pub(super) fn migration_reserve(&self) -> Option<u64> {
        self.reservation.bytes()
    }

    pub(super) fn start_full_merge(&mut self) {
        self.full_merge = FullMerge::Requested;
        self.plan_at = 0;
    }

    pub(super) fn pace_full_merge(&mut self, pace: Option<Pace>) {
        self.full_merge_pace = pace;
    }

    pub(super) fn full_merge_stage(&self, cx: &Context<'_>, version: &Version) -> Option<ErasureStage> {
        let percent = self.full_merge.percent(version)?;
        let lacks_room = match self.full_merge.merge() {
            Some(merge) => !has_room_for_step(cx, merge, version),
            None => version.legacy.is_some() && self.reservation.bytes().is_none(),
        };
        Some(match (self.full_merge_pace.is_none(), lacks_room) {
            (true, _) => ErasureStage::WaitingForBackup,
            (false, true) => ErasureStage::WaitingForSpace,
            (false, false) => ErasureStage::Rewriting { percent },
        })
    }

    /// The bytes that all merges have written.
    pub(super) fn merged_bytes(&self) -> u64 {
        self.progress.bytes()
    }

    /// Whether there are too many runs, and waiting would help.
    pub(super) fn is_behind(&self, version: &Version) -> bool {
        version.runs.len() >= RUNS_MAX && self.running.is_some()
    }

    /// Takes the result of the task in progress. Returns whether it has ended.
    pub(super) fn finish_task(&mut self, cx: &mut Context<'_>, shared: &Shared) -> Result<bool, StoreError> {
        self.poll_at = cx.now + POLL_MS;
        let Some(task) = self.running.take_if(|task| task.is_done()) else { return Ok(false) };
        self.plan_at = 0;
        match task.wait() {
            Ok(Some(survey)) => self.plan_rewrites(cx, &shared.latest(), survey),
            Ok(None) => {}
            Err(error @ StoreError::Damaged(_)) => return Err(error),
            // The store is intact without this task.
            Err(error) => {
                cx.warn(format!("a merge of the store's files has failed, and will be repeated: {error}"));
                self.retry_at = cx.now + RETRY_MS;
                self.unsurveyed_bytes = u64::MAX;
            }
        }
        Ok(true)
    }

    fn plan_rewrites(&mut self, cx: &Context<'_>, version: &Version, mut survey: Vec<Garbage>) {
        let percent = garbage_percent(cx, version);
        survey.retain(|garbage| garbage.percent >= percent);
        // While the disk has room, a little garbage waits for the next merge. Rewrites leave many small tables, so the sum counts.
        let bytes_min = if spare_bytes(cx, version) == 0 { 0 } else { cx.sizes.table / 16 };
        if survey.iter().map(|garbage| garbage.table_bytes).sum::<u64>() < bytes_min {
            survey.clear();
        }
        survey.sort_by_key(|garbage| (garbage.percent, garbage.table_bytes));
        self.rewrites = survey;
    }

    /// Starts a task, if none is running and one is due.
    pub(super) fn start_task(&mut self, cx: &mut Context<'_>, shared: &Arc<Shared>) {
        if self.running.is_some() || cx.now < self.plan_at.max(self.retry_at) {
            return;
        }
        self.plan_at = cx.now + PLAN_INTERVAL_MS;
        let version = shared.latest();
        let Some(task) = self.next_task(cx, shared, &version) else { return };
        let (shared, progress) = (Arc::clone(shared), Arc::clone(&self.progress));
        let pace = self.pace();
        self.running = Some(Background::start(cx.directory, move || {
            shared.remove_unused_files(pace)?;
            match task {
                Task::Merge(merge) => tasks::merge(&shared, &version, &merge, &progress, pace)?,
                Task::Migrate(output) => tasks::migrate(&shared, &version, output)?,
                Task::Survey => return tasks::survey(&shared, &version).map(Some),
                Task::Rewrite(table) => tasks::rewrite(&shared, &version, table)?,
                Task::RemoveFiles => {}
            }
            Ok(None)
        }));
    }

    fn next_task(&mut self, cx: &mut Context<'_>, shared: &Shared, version: &Version) -> Option<Task> {
        self.remove_finished_jobs(cx, version);
        self.reservation.update(cx, version, self.stored_bytes);
        if let Some(merge) = self.full_merge.advance(shared, version) {
            self.jobs.retain(|job| !matches!(job, Job::Merge(_)));
            self.jobs.push_back(Job::Merge(merge));
        }
        while let Some(merge) = self.new_merge(shared, version) {
            self.jobs.push_front(Job::Merge(merge));
        }

        for _ in 0..self.jobs.len() {
            let job = self.jobs.front()?.clone();
            self.jobs.rotate_left(1);
            let task = match job {
                Job::Merge(merge) if self.full_merge_pace.is_none() && self.full_merge.is(&merge) => None,
                Job::Merge(merge) => has_room_for_step(cx, &merge, version).then_some(Task::Merge(merge)),
                Job::Migration(output) => self.reservation.bytes().is_some().then_some(Task::Migrate(output)),
                Job::Reclamation => self.next_reclamation(cx, version),
            };
            if task.is_some() {
                return task;
            }
        }
        shared.has_unused_files().then_some(Task::RemoveFiles)
    }

    /// The full merge hurries while it delays another merge, for which appends may have to wait.
    fn pace(&self) -> Pace {
        let has_other_merge =
            self.jobs.iter().any(|job| matches!(job, Job::Merge(merge) if !self.full_merge.is(merge)));
        self.full_merge_pace.filter(|_| self.full_merge.has_started() && !has_other_merge).unwrap_or(Pace::Full)
    }

    fn remove_finished_jobs(&mut self, cx: &mut Context<'_>, version: &Version) {
        self.jobs.retain(|job| match job {
            Job::Merge(merge) => merge.inputs_in(version).next().is_some(),
            Job::Migration(_) if version.legacy.is_none() => {
                cx.inform("the store is migrated to the new format".to_owned());
                false
            }
            Job::Migration(_) | Job::Reclamation => true,
        });
    }

    fn new_merge(&self, shared: &Shared, version: &Version) -> Option<Merge> {
        let is_busy = |run: &Run| {
            self.jobs.iter().any(|job| match job {
                Job::Merge(merge) => merge.includes(run),
                Job::Migration(output) => *output == run.id,
                Job::Reclamation => false,
            })
        };
        let sizes: Vec<_> = version.runs.iter().map(|run| (!is_busy(run)).then(|| run.bytes())).collect();
        // Only a merge with the oldest run drops the removed ranges themselves.
        let removal_bytes: u64 = version.tables().map(|table| table.info().removal_bytes).sum();
        let has_many_removals = removal_bytes > (version.table_bytes() / 4).max(shared.sizes.table / 16);
        let chosen = if has_many_removals && version.legacy.is_none() && !sizes.contains(&None) {
            0..sizes.len()
        } else {
            policy::choose_runs(&sizes, shared.sizes.table / 8)?
        };
        Some(Merge {
            inputs: version.runs.get(chosen)?.iter().map(|run| run.id).collect(),
            output: shared.draw_number(),
        })
    }

    fn next_reclamation(&mut self, cx: &Context<'_>, version: &Version) -> Option<Task> {
        let fits = |garbage: &Garbage| has_room(cx, garbage.table_bytes * (100 - garbage.percent) / 100);
        if let Some(index) = self.rewrites.iter().rposition(fits) {
            return Some(Task::Rewrite(self.rewrites.remove(index).table));
        }

        let store_bytes = version.table_bytes();
        // A survey is worth it once a quarter of the tolerated garbage may be new.
        let bytes_min =
            if spare_bytes(cx, version) == 0 { 0 } else { store_bytes * garbage_percent(cx, version) / 400 };
        let is_old = version.time > self.surveyed_time
            && cx.now >= self.surveyed_at + SURVEY_INTERVAL_MS + store_bytes / SURVEY_BYTES_PER_MS;
        if store_bytes == 0 || (self.unsurveyed_bytes <= bytes_min && !is_old) {
            return None;
        }

        self.unsurveyed_bytes = 0;
        self.surveyed_at = cx.now;
        self.surveyed_time = version.time;
        Some(Task::Survey)
    }
}

/// A task leaves half of the free space to the log and the checkpoints, which cannot wait.
fn has_room(cx: &Context<'_>, bytes: u64) -> bool {
    bytes <= cx.free_bytes / 2
}

fn has_room_for_step(cx: &Context<'_>, merge: &Merge, version: &Version) -> bool {
    has_room(cx, merge.inputs_in(version).map(Run::bytes).sum::<u64>().min(version.new_table_bytes(cx.sizes)))
}

/// The free space that appends may still use.
fn spare_bytes(cx: &Context<'_>, version: &Version) -> u64 {
    cx.free_bytes.saturating_sub(cx.sizes.low_disk + space::merge_room(version.table_bytes()))
}

fn garbage_percent(cx: &Context<'_>, version: &Version) -> u64 {
    policy::garbage_percent(version.table_bytes(), spare_bytes(cx, version))
}
