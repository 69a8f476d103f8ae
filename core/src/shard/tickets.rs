//! The table of tickets: what this shard has asked others, until they have answered.
//!
//! Each kind of question has a list of its own, which the room uses that asks such questions. A ticket comes back once from everybody
//! that was asked. A connection that has gone meanwhile is no longer answered, but what was asked is still done.

use std::collections::BTreeMap;

use ::http::StatusCode;

use super::Shard;
use super::changes::Change;
use super::operate::Question;
use super::readers::Inquiry;
use super::surveys::{Figures, Survey, View};
use crate::action::Actions;
use crate::base::id::{ConnId, ShardId};
use crate::base::time::Time;
use crate::peer::Ticket;
use crate::rest::{Problem, RETRY_AFTER};
use crate::wire::http::Terms;

/// Questions that have not been answered in full.
#[derive(Debug, Default)]
pub(super) struct Tickets {
    last: u64,
    /// Changes of the catalogue.
    pub(super) changes: BTreeMap<Ticket, Change>,
    /// How many clients do channels have, and when were they last used?
    pub(super) surveys: BTreeMap<Ticket, Survey>,
    /// What the control plane was asked.
    pub(super) questions: BTreeMap<Ticket, Question>,
    /// On shard 0: whose question the control plane is at.
    pub(super) operators: BTreeMap<Ticket, (ShardId, Ticket)>,
    /// The figures of all shards and of the process.
    pub(super) figures: BTreeMap<Ticket, Figures>,
    /// How readers of histories go on.
    pub(super) inquiries: BTreeMap<Ticket, Inquiry>,
    /// Answers that show channels with a history, and miss only where each ends.
    pub(super) views: BTreeMap<Ticket, View>,
}

impl Tickets {
    /// A ticket that no other question has.
    pub(super) fn draw(&mut self) -> Ticket {
        self.last += 1;
        Ticket(self.last)
    }

    /// Forgets every question of a connection that waits for its answer: in their order, and whether each may have changed
    /// something.
    fn take_waiting(&mut self) -> Vec<(ConnId, Terms, bool)> {
        let mut waiting = BTreeMap::new();
        let mut wait = |ticket: &Ticket, asker: Option<(ConnId, Terms)>, changes: bool| match asker {
            Some((conn, terms)) => waiting.insert(*ticket, (conn, terms, changes)).is_some(),
            None => true,
        };
        // What nobody waits for is still done.
        self.changes.retain(|ticket, change| wait(ticket, change.asker(), true));
        self.surveys.retain(|ticket, survey| wait(ticket, survey.asker(), false));
        self.questions.retain(|ticket, question| wait(ticket, Some(question.asker()), question.changes()));
        self.figures.retain(|ticket, figures| wait(ticket, Some(figures.asker()), false));
        self.views.retain(|ticket, view| wait(ticket, view.asker(), false));
        waiting.into_values().collect()
    }
}

impl Shard {
    /// The node stops, and whom it has asked may never answer: who waits is told so while there is time to take it. A list that
    /// has begun breaks off with the connection, as a whole one would tell what is not known (RFC 9112, section 8).
    pub(super) fn wait_for_nobody(&mut self, now: Time, out: &mut Actions) {
        for (conn, terms, changes) in self.tickets.take_waiting() {
            let problem = match changes {
                true => Problem::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    "The node is shutting down. Check whether the change was applied before you retry.",
                ),
                false => Problem::unavailable("The node is shutting down. Retry on another node.", RETRY_AFTER),
            };
            self.answer_later(now, conn, terms, Err(problem), out);
        }
        self.abort_posts(now, out);
    }
}
