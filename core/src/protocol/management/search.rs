//! `GET /channels` with filters or sorted by name: scans the catalogue in bounded steps.

use std::fmt::Write as _;

use super::{Management, Pending};
use crate::api::Response;
use crate::api::inspection::ChannelFilter;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::model::catalogue::Catalogue;
use crate::protocol::io::Io;
use crate::protocol::tasks::Task;
use crate::transport::http1::StreamId;

/// The channels that one step examines.
const STEP_CHANNELS: usize = 1_024;
/// The work of one step, in the copied bytes that tasks are measured in.
const STEP_WORK: usize = STEP_CHANNELS << 10;

/// Where a search continues.
#[derive(Debug)]
enum Position {
    /// Among the names, after this one. The channels without a name follow.
    Names(Option<ChannelName>),
    /// Among the ids, after this one.
    Ids(Option<ChannelId>),
}

#[derive(Debug)]
pub(super) struct Search {
    filter: ChannelFilter,
    /// `None` once all channels were examined.
    position: Option<Position>,
    found: Vec<ChannelId>,
}

impl Search {
    /// Returns the channels of the next step, and moves past them.
    fn next_candidates(&mut self, catalogue: &Catalogue) -> Vec<ChannelId> {
        match self.position.take() {
            None => Vec::new(),
            Some(Position::Names(after)) => {
                let names: Vec<_> = catalogue.names(None, after.as_ref()).take(STEP_CHANNELS).collect();
                self.position = Some(match names.get(STEP_CHANNELS - 1) {
                    Some(&(last, _)) => Position::Names(Some(last.clone())),
                    None => Position::Ids(None),
                });
                names.into_iter().map(|(_, id)| id).collect()
            }
            Some(Position::Ids(after)) => {
                let mut ids: Vec<ChannelId> = match self.filter.needs_webhooks {
                    true => catalogue.hooks().channels(after).take(STEP_CHANNELS).collect(),
                    false => catalogue.range(after).map(|(id, _)| id).take(STEP_CHANNELS).collect(),
                };
                self.position = ids.get(STEP_CHANNELS - 1).map(|last| Position::Ids(Some(*last)));
                if self.filter.sorts_by_name {
                    ids.retain(|id| catalogue.name_of(*id).is_none());
                }
                ids
            }
        }
    }

    /// Examines the next channels. Returns the sorted result once the search is complete.
    fn step(&mut self, catalogue: &Catalogue, id_length: usize) -> Option<Vec<ChannelId>> {
        let mut candidates = self.next_candidates(catalogue);
        if self.filter.needs_webhooks {
            candidates.retain(|id| catalogue.hooks().of(*id).next().is_some());
        }
        if self.filter.needs_queue {
            candidates.retain(|id| catalogue.is(*id, |channel| channel.queue().is_some()));
        }
        let (text, mut shown) = (&self.filter.text, String::new());
        let fits_id = text.fits_id();
        let matching = candidates.iter().filter(|id| {
            shown.clear();
            catalogue.name_of(**id).is_some_and(|name| text.matches(name.as_str()))
                || (fits_id && write!(shown, "{}", id.display(id_length)).is_ok() && text.matches(&shown))
        });
        self.found.extend(matching.take(self.filter.limit - self.found.len()));
        let is_complete = self.position.is_none() || self.found.len() == self.filter.limit;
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
        let position = match after {
            None if filter.sorts_by_name => Position::Names(filter.after_name.clone()),
            _ => Position::Ids(after),
        };
        let search = Search { filter, position: Some(position), found: Vec::new() };
        io.spawn(Task::Adapter(self.wait(stream, Pending::Search(search))));
    }

    /// Runs one step of a search. Returns the work done.
    pub(super) fn continue_search(&mut self, io: &mut Io, stream: StreamId, mut search: Search) -> usize {
        match search.step(io.broker.catalogue(), io.cx.config.id_length) {
            None => io.spawn(Task::Adapter(self.wait(stream, Pending::Search(search)))),
            Some(found) if found.is_empty() => {
                io.respond(stream, Ok(Response::data("Success: the channels.", &[(); 0])))
            }
            Some(found) => io.broker.describe(&mut io.cx, self.wait(stream, Pending::Found), found),
        }
        STEP_WORK
    }
}
