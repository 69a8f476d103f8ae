//! A request for tasks that first acknowledges others.

use smallvec::SmallVec;
use wrs_storage::protocol::{Lease, Operation, TakeDetails, Task};

use super::{encode, not_confirmed};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::api::queue::invalid_lease;
use crate::model::storage::{StorageError, StorageRequest, StorageResponse};

/// Almost every HTTP request makes one.
pub(super) type StorageRequests = SmallVec<[StorageRequest; 1]>;

#[derive(Debug)]
pub(super) struct Acks {
    /// `None` stands for a text that is not a lease.
    leases: Vec<Option<Lease>>,
    /// The results of the valid leases so far.
    results: Vec<Result<(), StorageError>>,
    /// The number of separate writes that have no result yet.
    writes: usize,
    limit: u32,
    lease_ms: Option<u64>,
    /// The queue's `keep`, which the response shows.
    keep_ms: Option<u32>,
}

#[expect(clippy::large_enum_variant, reason = "it is only returned")]
pub(super) enum Step {
    Continue(Option<StorageRequest>),
    Done(Result<Response, Problem>),
}

impl Acks {
    pub(super) fn new(leases: Vec<Option<Lease>>, limit: u32, lease_ms: Option<u64>, keep_ms: Option<u32>) -> Self {
        Acks { leases, results: Vec::new(), writes: 0, limit, lease_ms, keep_ms }
    }

    /// Returns the first requests. While a node is older, each ack is a write of its own, and the take follows their results.
    pub(super) fn start(&mut self, is_combined: bool, waits: bool, details: TakeDetails) -> StorageRequests {
        let acks: Vec<Lease> = self.leases.iter().flatten().copied().collect();
        if acks.is_empty() {
            [self.take(waits, details.worker)].into()
        } else if is_combined {
            [StorageRequest::AckAndTake { acks, limit: self.limit, lease_ms: self.lease_ms, details }].into()
        } else {
            self.writes = acks.len();
            acks.into_iter().map(|lease| StorageRequest::Write(Operation::Ack(lease))).collect()
        }
    }

    fn take(&self, waits: bool, worker: Option<String>) -> StorageRequest {
        StorageRequest::Take { limit: self.limit, lease_ms: self.lease_ms, waits, worker }
    }

    pub(super) fn on_response(&mut self, response: StorageResponse) -> Step {
        let result = match response {
            StorageResponse::Acked { acks, tasks } => {
                self.results.extend(acks.into_iter().map(|result| result.map_err(StorageError::Refused)));
                return Step::Done(Ok(self.response(&tasks)));
            }
            StorageResponse::Tasks(tasks) => return Step::Done(Ok(self.response(&tasks))),
            // A leader may have applied the acks before it failed.
            StorageResponse::Failed(StorageError::Unavailable) if !self.leases.is_empty() => {
                return Step::Done(Err(not_confirmed()));
            }
            StorageResponse::Failed(error) if self.writes == 0 => return Step::Done(Err(Problem::storage(error))),
            StorageResponse::Failed(error) => Err(error),
            _ => Ok(()),
        };
        self.results.push(result);
        self.writes = self.writes.saturating_sub(1);
        Step::Continue((self.writes == 0).then(|| self.take(false, None)))
    }

    fn response(&self, tasks: &[Task]) -> Response {
        let mut stored = self.results.iter();
        let results = self.leases.iter().map(|lease| match lease {
            Some(_) => stored.next().ok_or_else(not_confirmed)?.map_err(Problem::storage),
            None => Err(invalid_lease()),
        });
        encode::tasks_after_acks(tasks, results, self.keep_ms)
    }
}
