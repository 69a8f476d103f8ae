//! The text of `WRS_SCHEDULES`, which `users/schedules` parses.

use std::sync::Arc;

use super::toml_json::KeyLines;
use crate::base::error_list::ErrorList;

#[derive(Clone, Default, Debug)]
pub(crate) struct ScheduleSource {
    pub(crate) json: Option<String>,
    /// Present if `json` was converted from tables of the configuration file.
    pub(super) lines: Option<Arc<KeyLines>>,
}

impl ScheduleSource {
    /// Adds the variable, or the file and line, to each error in the schedules.
    pub(crate) fn locate(&self, why: &str) -> String {
        ErrorList::map(why, |why| {
            self.lines.as_ref().map_or_else(|| format!("WRS_SCHEDULES: {why}"), |lines| lines.locate("schedules", why))
        })
    }
}
