//! A feed's *occupancy*: which of the channels that it collects (its *sources*) have subscribers, and which users those are. It is listed
//! as sorted *rows*: one for each occupied source, and one for each user on it.

use std::sync::Arc;

use super::name::ChannelName;

/// A source, or a user on it. A source sorts before its users.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Row {
    pub(crate) source: ChannelName,
    pub(crate) user: Option<Arc<str>>,
}

impl Row {
    pub(crate) fn of_source(source: &ChannelName) -> Self {
        Row { source: source.clone(), user: None }
    }
}

/// What a user's token says. It is empty in the row of a source.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Occupant {
    /// When the token was issued. The info from a user's newest token is shown.
    pub(crate) issued: u64,
    /// As JSON.
    pub(crate) info: Option<Arc<str>>,
}

/// Consecutive rows.
#[derive(Default, Debug)]
pub(crate) struct OccupancyPage {
    pub(crate) rows: Vec<(Row, Occupant)>,
    pub(crate) more: bool,
}
