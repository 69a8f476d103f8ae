//! The backend of a run about rights, which is slow and may fail.

use wrs_core::host::{UrlRequest, UrlResponse};

use crate::backend::Memberships;
use crate::sim::Random;

/// The backend that nodes ask for rights.
#[derive(Default, Debug)]
pub struct Backend {
    /// The rights that it grants.
    pub memberships: Memberships,
    /// The longest time until it responds.
    pub delay_max: u64,
    /// Whether some of its requests fail or get no response.
    pub fails: bool,
}

impl Backend {
    /// Decides at once, so that a late response is as outdated as it can be. Returns the delay and the outcome, if there is one.
    pub(super) fn on_request(
        &self,
        random: &mut Random,
        request: &UrlRequest,
    ) -> Option<(u64, Result<UrlResponse, String>)> {
        let outcome = match if self.fails { random.below(12) } else { 3 } {
            0 => return None,
            1 => Err("the connection broke".to_owned()),
            2 => Ok(UrlResponse { status: 500, ..self.memberships.respond(request) }),
            _ => Ok(self.memberships.respond(request)),
        };
        Some((random.below(self.delay_max), outcome))
    }
}
