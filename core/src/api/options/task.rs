//! The options of a task. The tables of all requests that add a task, or that must refuse these options, include [`TASK`].

use std::sync::Arc;

use serde_json::value::RawValue;
use wrs_storage::protocol::Wait;

use super::declaration::{Advice, Bounds, Hint, Kind, Opt};
use super::judge::mistake;
use super::reader::Given;
use crate::api::problem::{Problem, malformed};
use crate::base::name::NAME_BYTES_MAX;
use crate::base::text;
use crate::codec::members;
use crate::model::task_options::{PRIORITIES_ALLOWED, TaskOptions, parse_priority};

/// The longest delay or pause.
pub(crate) const DELAY_MS_MAX: u64 = 366 * 86_400_000;

pub(crate) const DELAY: Opt = Opt::new(
    "delay",
    Kind::Duration(Bounds { min: 0, max: DELAY_MS_MAX, allowed: Some("a duration from 0 to \"366d\"") }),
);
pub(crate) const AT: Opt = Opt::new("at", Kind::Time).needing_value();
const GROUP: Opt = Opt::new("group", Kind::Group).needing_value();
const REPLACE: Opt = Opt::new("replace", Kind::Switch);
const PRIORITY: Opt = Opt::new("priority", Kind::Priority);

pub(super) const TASK: &[Opt] = &[DELAY, AT, GROUP, REPLACE, PRIORITY];

/// The names of `delay` and `at` in other task queues. If they were ignored, the task would run at once.
pub(super) const OTHER_DELAY: Hint = ("countdown", Advice::Use("delay"));
pub(super) const OTHER_AT: Hint = ("eta runAt runAfter scheduledAt startAfter due", Advice::Use("at"));
/// For JSON, where a program's own fields have passed with a warning.
pub(super) const OTHER_AT_FIELD: Hint = ("runAfter scheduledAt", Advice::Use("at"));
pub(super) const PERHAPS_AT: Hint = ("eta runAt startAfter due", Advice::Perhaps("at"));
pub(super) const PERHAPS_DELAY: Hint = ("countdown", Advice::Perhaps("delay"));

/// Checks only their syntax. `wait` applies if there is neither `delay` nor `at`.
#[inline]
pub(crate) fn read_task(given: &Given, wait: Wait) -> Result<TaskOptions, Problem> {
    if given.may_have(TASK) { read_given_task(given, wait) } else { Ok(TaskOptions { wait, ..TaskOptions::default() }) }
}

#[inline(never)]
fn read_given_task(given: &Given, wait: Wait) -> Result<TaskOptions, Problem> {
    Ok(TaskOptions {
        wait: read_wait(given)?.unwrap_or(wait),
        group: match given.json(&GROUP) {
            Some(json) => Some(group_field(json)),
            None => given.get(&GROUP).text()?.as_deref().map(Arc::from),
        },
        replaces: given.get(&REPLACE).is_on()?,
        priority: read_priority(given)?,
        trace: None,
    })
}

fn read_priority(given: &Given) -> Result<i8, Problem> {
    Ok(given.get(&PRIORITY).parse(PRIORITIES_ALLOWED, parse_priority)?.unwrap_or(0))
}

/// Reads `delay` or `at`.
pub(crate) fn read_wait(given: &Given) -> Result<Option<Wait>, Problem> {
    match (given.get(&DELAY).number()?, given.get(&AT).number()?) {
        (Some(_), Some(_)) => {
            Err(malformed("The options \"delay\" and \"at\" exclude each other. Remove one.").public())
        }
        (delay_ms, at) => Ok(delay_ms.map(Wait::For).or(at.map(Wait::Until))),
    }
}

/// Reads a string or an integer. Any other value gives an empty text, which `check_group` refuses.
fn group_field(value: &RawValue) -> Arc<str> {
    let text = members::string(value).or_else(|| value.get().parse::<i128>().ok().map(|_| value.get().into()));
    text.filter(|text| text.len() <= NAME_BYTES_MAX).as_deref().unwrap_or_default().into()
}

/// Refuses these parameters in a publish to a channel that is not a work queue, unless they ask for nothing.
#[inline]
pub(crate) fn refuse_task_parameters(given: &Given) -> Result<(), Problem> {
    let is_set = |option: &&'static Opt| match (given.get(option), option.kind) {
        (value, Kind::Switch) => value.is_on() != Ok(false),
        (value, Kind::Count(_) | Kind::Duration(_)) => !matches!(value.number(), Ok(None | Some(0))),
        (_, Kind::Priority) => read_priority(given) != Ok(0),
        (value, _) => !value.text().is_ok_and(|given| given.is_none_or(|given| text::value(&given).is_empty())),
    };
    match given.may_have(TASK).then(|| TASK.iter().find(is_set)).flatten() {
        Some(option) => Err(mistake("parameter", option.name, "It applies only to work queues.")),
        None => Ok(()),
    }
}

/// Refuses a time that is too far ahead of `now`, in milliseconds since 1970.
pub(crate) fn check_time(time: u64, now: u64) -> Result<(), Problem> {
    if time.saturating_sub(now) > DELAY_MS_MAX {
        return Err(malformed("The option \"at\" must be at most 366 days ahead.").public());
    }
    Ok(())
}
