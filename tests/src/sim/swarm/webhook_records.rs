//! Which webhooks of a channel were confirmed or refused, and which were called.

use std::cell::RefCell;

use super::App;
use crate::sim::stage::ledger::Consumer;
use crate::sim::stage::{Check, Response, ensure};

#[derive(Default)]
struct Webhook {
    /// The response to its creation.
    response: Option<Response>,
    was_called: bool,
}

/// The webhooks that users have tried to add to a channel.
#[derive(Default)]
pub(super) struct Webhooks(RefCell<Vec<Webhook>>);

impl Webhooks {
    /// Returns the number of a new webhook.
    pub(super) fn add(&self) -> usize {
        let mut webhooks = self.0.borrow_mut();
        webhooks.push(Webhook::default());
        webhooks.len() - 1
    }

    pub(super) fn record_response(&self, number: usize, response: Response) {
        self.0.borrow_mut()[number].response = Some(response);
    }

    pub(super) fn record_call(&self, number: usize) {
        self.0.borrow_mut()[number].was_called = true;
    }

    /// Those that must exist as long as their channel does.
    pub(super) fn confirmed(&self, app: &App) -> Vec<Consumer> {
        let webhooks = self.0.borrow();
        let is_confirmed = |response: &Response| response.status == 201 && !app.timeline.may_roll_back(&response.span);
        (0..webhooks.len())
            .filter(|number| webhooks[*number].response.as_ref().is_some_and(is_confirmed))
            .map(Consumer::Webhook)
            .collect()
    }

    /// Invariant: a webhook that was refused does not exist.
    pub(super) fn check(&self) -> Check {
        for Webhook { response, was_called } in self.0.borrow().iter() {
            ensure!(
                !was_called || !response.as_ref().is_some_and(Response::is_refused),
                "a webhook exists after {response:?}"
            );
        }
        Ok(())
    }
}
