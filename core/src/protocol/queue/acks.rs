//! A work queue's HTTP request for tasks that has the field `acks`: it acknowledges finished tasks and leases new ones in one round trip.

use wrs_storage::protocol::{Lease, Refusal, TakeDetails, Task};

use super::{encode, not_confirmed};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::api::queue::invalid_lease;
use crate::model::storage::{StorageError, StorageRequest, StorageResponse};

#[derive(Debug)]
pub(super) struct Acks {
    /// `None` stands for a text that is not a lease.
    leases: Vec<Option<Lease>>,
    /// How long the queue keeps finished tasks (its setting `keep`). The response includes it.
    keep_ms: Option<u32>,
}

impl Acks {
    pub(super) fn new(leases: Vec<Option<Lease>>, keep_ms: Option<u32>) -> Self {
        Acks { leases, keep_ms }
    }

    pub(super) fn request(
        &self,
        limit: u32,
        lease_ms: Option<u64>,
        waits: bool,
        details: TakeDetails,
    ) -> StorageRequest {
        let acks: Vec<Lease> = self.leases.iter().flatten().copied().collect();
        if acks.is_empty() {
            StorageRequest::take(limit, lease_ms, waits, details.worker)
        } else {
            StorageRequest::Take { limit, lease_ms, waits: false, acks: Some(acks), details }
        }
    }

    pub(super) fn on_response(&self, response: StorageResponse) -> Result<Response, Problem> {
        match response {
            StorageResponse::Acked { acks, tasks } => Ok(self.response(&acks, &tasks)),
            StorageResponse::Tasks(tasks) => Ok(self.response(&[], &tasks)),
            // A leader may have applied the acks before it failed.
            StorageResponse::Failed(StorageError::Unavailable) if !self.leases.is_empty() => Err(not_confirmed()),
            StorageResponse::Failed(error) => Err(Problem::storage(error)),
            _ => Err(not_confirmed()),
        }
    }

    /// `stored` has the results of the valid leases.
    fn response(&self, stored: &[Result<(), Refusal>], tasks: &[Task]) -> Response {
        let mut stored = stored.iter();
        let results = self.leases.iter().map(|lease| match lease {
            Some(_) => {
                stored.next().ok_or_else(not_confirmed)?.map_err(|why| Problem::storage(StorageError::Refused(why)))
            }
            None => Err(invalid_lease()),
        });
        encode::tasks_after_acks(tasks, results, self.keep_ms)
    }
}
