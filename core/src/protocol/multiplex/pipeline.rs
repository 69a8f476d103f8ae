//! Keeps publishes in order when a client sends them without waiting for their receipts.
//!
//! A publish that fails temporarily is sent again later, so those that follow it must not succeed meanwhile. The client gives them
//! all the same `pipeline` number, and a higher one when it starts over. A temporary failure ends all of the connection's pipelines,
//! so that their state has a constant size.

use std::num::NonZeroU32;

use ::http::StatusCode;

use crate::api::problem::Problem;
use crate::base::error_code::ErrorCode;

/// The pipelines of one connection.
#[derive(Default, Debug)]
pub(super) struct Pipelines {
    /// The highest number that the client has used.
    latest: u32,
    /// Pipelines up to this number have ended.
    failed: u32,
}

impl Pipelines {
    pub(super) fn on_received(&mut self, pipeline: NonZeroU32) {
        self.latest = self.latest.max(pipeline.get());
    }

    pub(super) fn are_used(&self) -> bool {
        self.latest > 0
    }

    /// An operation of the connection has failed with this status.
    pub(super) fn on_failure(&mut self, status: StatusCode) {
        if Problem::is_retried(status) {
            self.failed = self.latest;
        }
    }

    /// Refuses a publish whose pipeline has ended.
    pub(super) fn check(&self, pipeline: NonZeroU32) -> Result<(), Problem> {
        if pipeline.get() > self.failed {
            return Ok(());
        }
        let detail = "The message was not published, because an earlier operation has failed. Send it again with a higher \
                      \"pipeline\" number.";
        Err(Problem::new(StatusCode::FAILED_DEPENDENCY, detail).coded(ErrorCode::PipelineFailed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(number: u32) -> NonZeroU32 {
        NonZeroU32::new(number).unwrap()
    }

    #[test]
    fn only_401_429_and_5xx_end_a_pipeline() {
        let ends = |status: &u16| {
            let mut pipelines = Pipelines::default();
            pipelines.on_received(number(1));
            pipelines.on_failure(StatusCode::from_u16(*status).unwrap());
            pipelines.check(number(1)).is_err()
        };
        assert_eq!(
            (400..600).filter(ends).collect::<Vec<_>>(),
            [401, 429].into_iter().chain(500..600).collect::<Vec<_>>()
        );
    }

    #[test]
    fn a_failure_ends_all_pipelines_so_far_and_no_higher_one() {
        let mut pipelines = Pipelines::default();
        pipelines.on_received(number(5));
        pipelines.on_received(number(2));
        pipelines.on_failure(StatusCode::SERVICE_UNAVAILABLE);
        pipelines.on_received(number(6));
        assert_eq!([1, 2, 5, 6].map(|sequence| pipelines.check(number(sequence)).is_ok()), [false, false, false, true]);

        // The 424 of an old message must not end the pipeline that replaces it.
        let problem = pipelines.check(number(5)).unwrap_err();
        assert_eq!((problem.status.as_u16(), problem.code), (424, Some(ErrorCode::PipelineFailed)));
        pipelines.on_failure(problem.status);
        assert!(pipelines.check(number(6)).is_ok());
    }

    #[test]
    fn a_failure_before_the_first_pipeline_ends_nothing() {
        let mut pipelines = Pipelines::default();
        pipelines.on_failure(StatusCode::UNAUTHORIZED);
        pipelines.on_received(number(1));
        assert!(pipelines.check(number(1)).is_ok());
    }
}
