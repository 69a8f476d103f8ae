//! On shard 0: keeps concurrent creations within `WRS_MAX_CHANNELS`, which limits both channels and scoped tokens.
//!
//! The catalogue shows a creation only after Raft has committed it, so each creation in flight reserves its place. A proposal that
//! finds all free places reserved waits for their outcomes. It cannot be refused yet, because a reserving creation may fail.

use std::collections::VecDeque;

use crate::model::catalogue::{Catalogue, Command};

/// The most proposals that wait for one resource. Further ones are refused.
const WAITING_MAX: usize = 4_096;

/// What a command adds to the catalogue.
#[derive(Clone, Copy, Debug)]
pub(in crate::broker) enum Resource {
    Channel,
    Token,
}

impl Resource {
    pub(super) fn of(command: &Command) -> Option<Self> {
        match command {
            Command::Create { .. } => Some(Resource::Channel),
            Command::Admit { .. } => Some(Resource::Token),
            _ => None,
        }
    }

    /// How many more channels or tokens fit into the catalogue.
    pub(super) fn room(self, catalogue: &Catalogue, limit: u64) -> u64 {
        let used = match self {
            Resource::Channel => catalogue.len(),
            Resource::Token => catalogue.scoped_tokens().count(),
        };
        limit.saturating_sub(used as u64)
    }
}

/// The creations of one resource that are in flight, and the proposals `P` that wait for them.
#[derive(Debug)]
pub(super) struct Reservations<P> {
    in_flight: u64,
    waiting: VecDeque<P>,
}

impl<P> Reservations<P> {
    pub(super) fn new() -> Self {
        Reservations { in_flight: 0, waiting: VecDeque::new() }
    }

    /// Whether all of the free `room` is reserved, so that only the outcomes of the creations in flight can tell if another one fits.
    pub(super) fn is_undecided(&self, room: u64) -> bool {
        room > 0 && self.in_flight >= room
    }

    pub(super) fn reserve(&mut self) {
        self.in_flight += 1;
    }

    pub(super) fn release(&mut self) {
        self.in_flight -= 1;
    }

    /// Queues a proposal, or returns it if too many wait.
    pub(super) fn wait(&mut self, proposal: P) -> Option<P> {
        if self.waiting.len() >= WAITING_MAX {
            return Some(proposal);
        }
        self.waiting.push_back(proposal);
        None
    }

    /// Takes the oldest waiting proposal, once it can be accepted or refused.
    pub(super) fn next_decided(&mut self, room: u64) -> Option<P> {
        if self.is_undecided(room) { None } else { self.waiting.pop_front() }
    }

    pub(super) fn take_waiting(&mut self) -> VecDeque<P> {
        std::mem::take(&mut self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_number_of_proposals_wait_in_order_for_the_last_place() {
        let mut reservations = Reservations::new();
        reservations.reserve();
        let refused: Vec<usize> = (0..=WAITING_MAX).filter_map(|number| reservations.wait(number)).collect();
        assert_eq!(refused, [WAITING_MAX]);
        assert_eq!(reservations.next_decided(1), None);
        reservations.release();
        assert_eq!(reservations.next_decided(1), Some(0));
    }
}
