//! `GET /channels?largest=true`: asks the partition for the size of every durable channel, a limited number at a time.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;

use super::{Management, Pending};
use crate::api::Response;
use crate::api::inspection::ChannelFilter;
use crate::api::problem::Problem;
use crate::base::id::ChannelId;
use crate::model::storage::{StorageError, StorageRequest, StorageResponse};
use crate::protocol::io::Io;
use crate::transport::http1::StreamId;

/// The channels in one request to the partition.
const STEP_CHANNELS: usize = 1_024;

#[derive(Debug)]
pub(super) struct Ranking {
    limit: usize,
    /// The channels of the pending request.
    asked: Vec<ChannelId>,
    /// With their bytes, largest first.
    found: BTreeSet<(Reverse<u64>, ChannelId)>,
}

impl Management {
    pub(in crate::protocol) fn list_largest(&mut self, io: &mut Io, stream: StreamId, filter: ChannelFilter) {
        self.continue_ranking(io, stream, Ranking { limit: filter.limit, asked: Vec::new(), found: BTreeSet::new() });
    }

    fn continue_ranking(&mut self, io: &mut Io, stream: StreamId, ranking: Ranking) {
        let from = ranking.asked.last().map_or(Bound::Unbounded, Bound::Excluded);
        let asked: Vec<_> =
            io.broker.catalogue().storage_keys().iter_from(from).map(|(id, _)| *id).take(STEP_CHANNELS).collect();
        if let Some(&first) = asked.first() {
            let tag = self.wait(stream, Pending::Largest(Ranking { asked: asked.clone(), ..ranking }));
            io.broker.storage_request(&mut io.cx, tag, first, StorageRequest::Sizes(asked));
        } else if ranking.found.is_empty() {
            io.respond(stream, Ok(Response::data("Success: the channels.", &[(); 0])));
        } else {
            let found = ranking.found.into_iter().map(|(_, id)| id).collect();
            io.broker.describe(&mut io.cx, self.wait(stream, Pending::Found), found);
        }
    }

    pub(super) fn on_sizes(&mut self, io: &mut Io, stream: StreamId, mut ranking: Ranking, response: StorageResponse) {
        let StorageResponse::Sizes(sizes) = response else {
            return io.respond(stream, Err(Problem::storage(StorageError::Unavailable)));
        };
        for (id, size) in ranking.asked.iter().zip(sizes) {
            ranking.found.insert((Reverse(size.bytes), *id));
            if ranking.found.len() > ranking.limit {
                ranking.found.pop_last();
            }
        }
        if io.transport.contains(stream.conn()) {
            self.continue_ranking(io, stream, ranking);
        }
    }
}
