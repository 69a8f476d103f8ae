//! The waiting *listings* of one presence or occupancy set in Redis. A listing is a request for one page of the set's members.
//!
//! A listing is read after this node's earlier changes have been written, so that it shows them. Its page may then wait for the next
//! reading of the nodes' leases, which shows whether any of its members were on a node that has ended.

use super::calls::Page;
use super::io::Io;
use super::listing::Listing;
use crate::base::time::Time;
use crate::redis::scheduling::port::RETRY_DELAY;
use crate::redis::state::context::Context;

#[derive(Debug, Default)]
pub(super) struct ListingQueue {
    /// The listings that wait for changes that have not been sent yet.
    waiting: Vec<Listing>,
    /// The listings that wait for the reply to the write in flight.
    after_write: Vec<Listing>,
    /// The pages that wait for the leases, each with its time of arrival.
    held: Vec<(Listing, Page, Time)>,
}

impl ListingQueue {
    /// Whether [`ListingQueue::on_timer`] has anything to review.
    pub(super) fn needs_timer(&self) -> bool {
        !self.waiting.is_empty() || !self.held.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.after_write.is_empty() && self.held.is_empty()
    }

    pub(super) fn push(&mut self, listing: Listing) {
        self.waiting.push(listing);
    }

    /// Reads the listings that wait for unsent changes.
    pub(super) fn release(&mut self, io: &mut Io) {
        io.list(std::mem::take(&mut self.waiting));
    }

    pub(super) fn on_write_sent(&mut self) {
        self.after_write.append(&mut self.waiting);
    }

    /// The write is not sent after all. If it had been redirected, its listings return to the front of the queue.
    pub(super) fn on_write_cancelled(&mut self) {
        self.after_write.append(&mut self.waiting);
        self.waiting = std::mem::take(&mut self.after_write);
    }

    /// The write has succeeded or failed.
    pub(super) fn on_write_ended(&mut self, io: &mut Io) {
        io.list(std::mem::take(&mut self.after_write));
    }

    /// Responds with the members in a page, or holds the page until the leases have been read again.
    pub(super) fn respond_or_hold(&mut self, cx: &mut Context, listing: Listing, page: Page) {
        if !listing.respond_with_members(cx, &page, cx.now) {
            self.held.push((listing, page, cx.now));
        }
    }

    pub(super) fn on_timer(&mut self, io: &mut Io) {
        self.held.retain(|(listing, page, seen)| !listing.respond_with_members(io.cx, page, *seen));

        // A write or a subscription that is stuck must not hold up the listings indefinitely.
        let now = io.cx.now;
        let overdue = self.waiting.extract_if(.., |listing| now.since(listing.since) >= RETRY_DELAY);
        io.list(overdue.collect());
    }
}
