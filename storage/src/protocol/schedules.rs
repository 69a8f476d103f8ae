//! The schedules that clients define at run time. The partition stores their definitions, and knows when each needs its next offer.
//! All times are in milliseconds since 1970.

use serde::{Deserialize, Serialize};

use super::{LastRun, Offer, Quota};

/// The most stored schedules.
pub const SCHEDULES_MAX: u64 = 100_000;

/// A schedule as its client has defined it. The partition does not interpret the texts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScheduleDefinition {
    pub name: String,
    pub queue: String,
    pub cron: String,
    pub timezone: String,
    /// In JSON.
    pub data: Option<String>,
    /// See [`Offer::definition`].
    pub digest: u64,
}

impl ScheduleDefinition {
    /// The length of its texts.
    pub fn bytes(&self) -> usize {
        let texts = [&self.name, &self.queue, &self.cron, &self.timezone];
        texts.into_iter().chain(&self.data).map(String::len).sum()
    }

    /// Returns the task group of a schedule's runs.
    pub fn group(name: &str) -> String {
        format!("{}{name}", Self::GROUP_PREFIX)
    }

    pub const GROUP_PREFIX: &str = "schedule:";
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ScheduleChange {
    /// Like `Define` without a quota, and with the time on the requesting node.
    Put(ScheduleDefinition, u64),
    /// Erases a schedule and its last run. The result is `Written::Count` with the number of deleted schedules.
    Delete(String),
    /// Makes the schedule with this name wait before its next offer, if it still has this revision.
    Defer(String, u64, Deferral),
    /// Creates or replaces a schedule. The result is `Written::Count` with the number of created schedules.
    Define {
        definition: ScheduleDefinition,
        /// The time on the requesting node. It counts only if the partition has no wall clock yet.
        time: u64,
        /// That of its queue's namespace.
        quota: Quota,
    },
}

/// What a node has to remember about a run that it could not add.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Deferral {
    /// When to try again.
    pub until: u64,
    pub refused: Offer,
    /// The missed runs up to this time have been reported.
    pub reported: u64,
}

/// Where a query continues.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SchedulePosition {
    pub name: String,
    /// Only [`ScheduleQuery::Due`] uses it.
    pub time: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ScheduleQuery {
    Named(String),
    /// Up to `limit` schedules after the one with this name.
    List {
        after: Option<String>,
        limit: u32,
    },
    /// Up to `limit` of the schedules that need an offer at `now`, without their last runs.
    Due {
        now: u64,
        after: Option<SchedulePosition>,
        limit: u32,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredSchedule {
    pub definition: ScheduleDefinition,
    /// Differs after every change. An offer names it, so that a run is never added for an outdated definition.
    pub revision: u64,
    /// See [`Offer::since`].
    pub since: u64,
    /// Whether a restore has stopped it, until it is put again.
    pub is_disabled: bool,
    pub deferral: Option<Deferral>,
    pub last: LastRun,
}
