//! The backend of a run about rights, which is slow and may fail.

use std::cell::{Cell, RefCell};

use wrs_core::host::UrlResponse;

use crate::backend::Memberships;
use crate::sim::stage::{Check, Stage};

#[derive(Default)]
pub(super) struct Backend {
    /// The rights that it grants.
    pub(super) memberships: RefCell<Memberships>,
    /// The longest time until it responds.
    pub(super) delay_max: Cell<u64>,
    /// Whether some of its requests fail or get no response.
    pub(super) fails: Cell<bool>,
}

impl Backend {
    /// Decides at once, so that a late response is as outdated as it can be.
    pub(super) async fn serve(&self, stage: &Stage) -> Check {
        loop {
            let now = stage.now();
            stage.servers().serve_calls_later(&mut |request| {
                let time = now + stage.below(self.delay_max.get());
                let response = self.memberships.borrow().respond(request);
                Ok(match self.fails.get().then(|| stage.below(12)) {
                    Some(0) => (u64::MAX, Ok(response)),
                    Some(1) => (time, Err("the connection broke".to_owned())),
                    Some(2) => (time, Ok(UrlResponse { status: 500, ..response })),
                    _ => (time, Ok(response)),
                })
            })?;
            stage.wait_for_call(u64::MAX).await;
        }
    }
}
