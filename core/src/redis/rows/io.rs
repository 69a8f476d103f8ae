//! The Redis calls that a presence or occupancy set can queue, and the set's access to the rest of the link.

use super::calls;
use super::listing::Listing;
use super::own::Writer;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::NodeSession;
use crate::base::time::Time;
use crate::model::row_set::RowSet;
use crate::redis::scheduling::port::Port;
use crate::redis::state::context::Context;

/// A node that announces itself as a writer is tracked only while fewer nodes than this are known.
const NODES_MAX: usize = 4_096;

#[derive(Debug)]
pub(in crate::redis) enum Job {
    Write(RowSet),
    /// Reads the next page of the *round* (a read of the whole set) with this serial.
    Page(RowSet, u64),
    /// Reads one page of members for an HTTP request, and has the same timeout.
    List(Listing),
}

/// What a set borrows from the link while it handles one input.
pub(super) struct Io<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) port: &'a mut Port<Job>,
    pub(super) topics: &'a mut BoxedMap<String, RowSet>,
    pub(super) nodes: &'a mut BoxedMap<NodeSession, Time>,
    pub(super) writer: Option<Writer>,
    pub(super) ended_nodes: u64,
}

impl Io<'_> {
    pub(super) fn call(&mut self, set: &RowSet, job: Job) {
        self.port.call(self.cx, calls::tag(self.cx, set), job);
    }

    /// Queues the read of each listing, and charges it to the listing's account.
    pub(super) fn list(&mut self, listings: Vec<Listing>) {
        for listing in listings {
            let tag = calls::tag(self.cx, &listing.set).to_owned();
            self.port.call_for(self.cx, listing.account.clone(), &tag, Job::List(listing));
        }
    }

    pub(super) fn listen(&mut self, key: &str, set: &RowSet) {
        self.port.listen(self.cx, key);
        self.topics.insert(key.to_owned(), set.clone());
    }

    pub(super) fn unlisten(&mut self, key: &str) {
        self.port.unlisten(self.cx, key);
        self.topics.remove(key);
    }

    /// Tracks a node that has announced itself as a writer. It could otherwise start, write rows and stop between two readings of the
    /// leases.
    pub(super) fn note_node(&mut self, node: NodeSession) {
        if self.nodes.len() < NODES_MAX {
            self.nodes.insert(node, self.cx.now);
        }
    }
}

pub(super) fn report_malformed(cx: &mut Context, set: &RowSet) {
    cx.reports.add_error(&format!("the rows of {} are malformed", set.name()));
}
