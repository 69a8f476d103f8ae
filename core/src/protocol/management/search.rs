//! `GET /channels` with filters: scans the catalogue in bounded steps.

use std::fmt::Write as _;

use super::{Management, Pending};
use crate::api::Answer;
use crate::api::inspection::ChannelFilter;
use crate::base::id::ChannelId;
use crate::model::catalogue::Catalogue;
use crate::protocol::io::Io;
use crate::protocol::tasks::Task;
use crate::transport::http1::StreamId;

/// The channels that one step examines.
const STEP_CHANNELS: usize = 1_024;
/// The work of one step, in the copied bytes that tasks are measured in.
const STEP_WORK: usize = STEP_CHANNELS << 10;

#[derive(Debug)]
pub(super) struct Search {
    filter: ChannelFilter,
    /// The last channel that was examined.
    after: Option<ChannelId>,
    found: Vec<ChannelId>,
}

impl Search {
    /// Examines the next channels. Returns the result, sorted by id, once the search is complete.
    fn step(&mut self, catalogue: &Catalogue, id_length: usize) -> Option<Vec<ChannelId>> {
        let candidates: Vec<ChannelId> = match self.filter.needs_webhooks {
            true => catalogue.hooks().channels(self.after).take(STEP_CHANNELS).collect(),
            false => catalogue.range(self.after).map(|(id, _)| id).take(STEP_CHANNELS).collect(),
        };
        let (text, mut shown) = (&self.filter.text, String::new());
        let fits_id = text.fits_id();
        let matching = candidates.iter().filter(|id| {
            shown.clear();
            catalogue.name_of(**id).is_some_and(|name| text.matches(name.as_str()))
                || (fits_id && write!(shown, "{}", id.display(id_length)).is_ok() && text.matches(&shown))
        });
        self.found.extend(matching.take(self.filter.limit - self.found.len()));
        self.after = candidates.last().copied();
        let is_complete = candidates.len() < STEP_CHANNELS || self.found.len() == self.filter.limit;
        is_complete.then(|| std::mem::take(&mut self.found))
    }
}

impl Management {
    pub(in crate::protocol) fn search(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        filter: ChannelFilter,
        after: Option<ChannelId>,
    ) {
        let search = Search { filter, after, found: Vec::new() };
        io.spawn(Task::Adapter(self.wait(stream, Pending::Search(search))));
    }

    /// Runs one step of a search. Returns the work done.
    pub(super) fn continue_search(&mut self, io: &mut Io, stream: StreamId, mut search: Search) -> usize {
        match search.step(io.broker.catalogue(), io.cx.config.id_length) {
            None => io.spawn(Task::Adapter(self.wait(stream, Pending::Search(search)))),
            Some(found) if found.is_empty() => io.respond(stream, Ok(Answer::data("Success: the channels.", &[(); 0]))),
            Some(found) => io.broker.describe(&mut io.cx, self.wait(stream, Pending::Found), found),
        }
        STEP_WORK
    }
}
