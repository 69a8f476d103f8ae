//! How the storage leader serves the shards' requests for durable histories and work queues, for as long as it leads the Raft group.
//!
//! None of this state is stored or replicated. When the leadership changes, shards repeat their pending requests.

mod admission;
mod clock_offset;
mod followers;
mod log_time;
mod proposals;
mod reads;
mod responses;
mod service;
mod sessions;
mod takes;
#[cfg(test)]
mod tests;

pub(crate) use service::Leader;
