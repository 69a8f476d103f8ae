//! A sans-IO implementation of Raft: one node of one group as a pure state machine.
//!
//! The caller, called the *driver*, passes each event ([`Input`]) and the current [`Time`] to [`Raft`], and performs
//! the resulting [`Action`]s. The crate uses no clock, thread, socket or file, and its only randomness comes from a
//! seed. The same inputs therefore always produce the same actions.
//!
//! # The run loop
//!
//! 1. Wait for the next event: a message, a completed write, applied entries, a client request or [`Raft::deadline`].
//! 2. Pass it to [`Raft::handle`], which returns the actions. To batch events into one write, pass each to
//!    [`Raft::step`] and then call [`Raft::flush`] once.
//! 3. Perform the actions in order. No action has to wait for another to complete. Messages that depend on a write are
//!    held internally until [`Input::Persisted`], so a driver cannot send them too early.
//!
//! There are no other ordering rules. A late, duplicate or invalid input is ignored or reported.
//!
//! ```
//! use std::collections::VecDeque;
//! use bytes::Bytes;
//! use wrs_raft::{Action, Boot, Config, Input, Message, NodeId, Raft, Ticket, Time};
//!
//! // Three founding members. In production, each gets a random seed and recovers its state from disk.
//! let ids = [NodeId(1), NodeId(2), NodeId(3)];
//! let mut nodes: Vec<Raft> =
//!     ids.iter().map(|id| Raft::new(Config::new(*id), Boot::found(ids), Time::ZERO).unwrap()).collect();
//! let mut states: Vec<Vec<Bytes>> = vec![Vec::new(); 3];
//! let mut network: VecDeque<Message> = VecDeque::new();
//!
//! /// Passes one input to a node and performs its actions. Writes and applies complete immediately.
//! fn drive(raft: &mut Raft, input: Input, state: &mut Vec<Bytes>, network: &mut VecDeque<Message>) {
//!     let mut inputs = VecDeque::from([input]);
//!     let mut actions = Vec::new();
//!     while let Some(input) = inputs.pop_front() {
//!         raft.handle(Time::ZERO, input, &mut actions);
//!         for action in actions.drain(..) {
//!             match action {
//!                 Action::Send(message) => network.push_back(message),
//!                 Action::Persist(record) => inputs.push_back(Input::Persisted { record: record.id }),
//!                 Action::Apply(entries) => {
//!                     state.extend(entries.iter().map(|entry| entry.payload.clone()).filter(|bytes| !bytes.is_empty()));
//!                     let index = entries.last().map_or(0, |entry| entry.index);
//!                     inputs.push_back(Input::Applied { index });
//!                 }
//!                 Action::Fatal(fatal) => panic!("{fatal}"),
//!                 _ => {}
//!             }
//!         }
//!     }
//! }
//!
//! // Node 1 starts an election and then proposes an entry.
//! let mut start = vec![Input::Campaign, Input::Propose { ticket: Ticket(1), payload: Bytes::from_static(b"hello") }];
//! while let Some(input) = if start.is_empty() { None } else { Some(start.remove(0)) } {
//!     drive(&mut nodes[0], input, &mut states[0], &mut network);
//!     while let Some(message) = network.pop_front() {
//!         let to = message.to.0 as usize - 1;
//!         drive(&mut nodes[to], Input::Receive(message), &mut states[to], &mut network);
//!     }
//! }
//! assert_eq!(nodes[2].status().leader, Some(NodeId(1)));
//! assert!(states.iter().all(|state| *state == ["hello"]));
//! ```
//!
//! # Inputs
//!
//! | Input | When to pass it |
//! |---|---|
//! | [`Input::Receive`] | A message arrived. For a snapshot, wait until its data is complete and durable. |
//! | [`Input::Timeout`] | The deadline has passed. |
//! | [`Input::Persisted`] | A record is durable. If [`Record::sync`] is off, this may wait for the next record. |
//! | [`Input::PersistFailed`] | A write failed. The node stops, because the state of the disk is unknown. |
//! | [`Input::Applied`] | The application has applied the entries that it was given. |
//! | [`Input::Propose`], [`Input::ProposeMany`], [`Input::ProposeConf`] | A client wants to append to the log. |
//! | [`Input::Read`] | A client wants a linearizable read. Serve it once the index in [`Action::ReadReady`] is applied. |
//! | [`Input::SnapshotTaken`] | The application has a durable snapshot. [`Raft::snapshot_meta`] provides its metadata. |
//! | [`Input::SnapshotSent`], [`Input::Unreachable`] | A snapshot transfer ended, or a connection broke. |
//! | [`Input::Campaign`], [`Input::TransferLeader`], [`Input::ForgetLeader`] | An operator requests it, or a node shuts down. |
//! | [`Input::Activate`], [`Input::Compact`] | Rarely needed. See their documentation. |
//!
//! # Adding a node, and replacing its disk
//!
//! 1. Start the node with [`Boot::empty`] and a random [`Incarnation`], which it stores on its disk. It waits for a
//!    leader.
//! 2. Send that incarnation to the leader, and propose
//!    `ConfChange::of(Change::new(ChangeKind::AddLearner, id).named(incarnation))`.
//! 3. Once `status().progress` shows the node close to the commit index and [`Raft::keeps_quorum`] returns true,
//!    propose [`ChangeKind::AddVoter`] for it.
//!
//! A node that has lost its disk is a new node with an old id. Remove it, wait until the removal is applied, and follow
//! the same steps. Until then, its votes and acknowledgements are ignored. The configuration initially has no
//! incarnations for the founding members. The leader can record each one once, with [`ChangeKind::Update`] and
//! [`Raft::incarnation_of`].
//!
//! The period from a node's addition to its removal is called a *membership* ([`Stay`]). It is identified by the index
//! of the entry that added the node, which messages carry in [`Message::session`].
//!
//! # Tracing
//!
//! There are no separate tracing events. Every state change is caused by an [`Input`] and a time, every effect is an
//! [`Action`], and [`Raft::step`] returns the reason why an input had no effect ([`Ignored`]). A driver that records
//! the inputs, the settings and the initial [`Boot`] can replay a node exactly. One that records the actions sees every
//! change of role, term, log and configuration. The simulator's `trace` does both.
//!
//! # Guarantees
//!
//! - There is at most one leader per term. All nodes commit the same entries in the same order, and a committed entry
//!   never changes.
//! - **The outcome of each proposal is reported exactly once**, as [`Action::Committed`] or as [`Action::Dropped`] with
//!   a reason that says whether it may have taken effect. The outcome of each read is also reported once.
//! - No vote or acknowledgement is sent before the state that it depends on is durable.
//! - A leader that cannot reach a quorum steps down within two election timeouts, and a connected majority elects a
//!   leader within a few.
//! - No message or input bytes cause a panic. An unrecoverable error is an [`Action::Fatal`], and the process keeps
//!   running.
//! - Memory is bounded by [`Config`] and by how often the application takes snapshots.
//!
//! # Assumptions
//!
//! - Records become durable atomically and in order, and a record that was reported as durable is not lost. The format
//!   in [`record`] detects violations. A node that has lost its disk is removed, and then rejoins with a new
//!   [`Incarnation`]. A node without a disk does the same at every start ([`Boot::empty`]).
//! - Messages may be lost, duplicated, delayed and reordered, but not modified or forged.
//! - Applying entries is deterministic. [`Time`] is monotonic on each node. Only lease reads depend on the relative
//!   speed of clocks.
//! - Membership changes are replicated as log entries and take effect when they are *applied*. That is safe because the
//!   commit index is persisted atomically with the entries that it arrived with, which is why a record includes
//!   [`HardState::commit`].
//!
//! # Differences from etcd
//!
//! The state transitions are those of etcd/raft 3.7. Its 28 interaction transcripts replay line by line, with one
//! deviation, which shows in the two transcripts with asynchronous writes:
//!
//! - **A candidate requests votes only after its own vote and log are durable.** etcd sends the requests earlier. If a
//!   crash lost that state, the candidate could campaign again in the same term with a shorter log. Votes granted for
//!   the longer log could then elect a leader that lacks a committed entry. The replay delivers the request at the same
//!   point as etcd, so that the rest of the transcript is still compared.
//!
//! Differences that the transcripts do not show:
//!
//! - The outcome of a proposal that was truncated from the log is reported only when an entry is committed at its
//!   index. Until then, another node may restore it.
//! - Votes and acknowledgements wait for the latest write that they depend on. etcd also queues them behind writes that
//!   only update the commit index.
//! - Entries are stable once no write in progress can overwrite them. This is tracked as an index that each truncation
//!   lowers. etcd compares terms.
//! - Responses echo the membership that the request was addressed to, so that a response from before a removal is
//!   ignored. Memberships are part of the configuration ([`Stay`]), so they survive snapshots and restarts.
//! - A membership change records the incarnation of the node that it adds ([`Change::named`]). All nodes ignore votes
//!   and acknowledgements from other incarnations of that member, across restarts, until it is removed and added again.
//!   If none is recorded, as for founding members, the first incarnation seen is remembered in memory.
//!   [`ChangeKind::Update`] can record it later.
//! - A vote request carries the candidate's last committed entry, and a node that denies the vote advances its commit
//!   index to it. Otherwise a learner that has the longest log and is unaware of its promotion could block all
//!   elections. raft-rs does the same.
//! - Reads are confirmed by numbered heartbeat rounds, and wait for the leader's first commit even in a single-node
//!   group. They can use a lease that starts when a heartbeat is sent.
//! - A removed node that denies a vote sends its commit index to the candidate ([`Body::Committed`]). Otherwise the
//!   group could deadlock when only the removed node knows that its removal is committed. raft-rs does the same.
//! - A follower resets its election timer when it hears from a leader or grants a vote, but not for a vote request that
//!   merely has a higher term. Otherwise a candidate that cannot win could keep all others from campaigning.
//! - After a pipelined append is rejected, the in-flight window shrinks for a while. On a link that reorders messages,
//!   retransmitting a full window would only cause more rejections.
//! - A node whose configuration records a different incarnation for its id neither votes nor campaigns.
//! - A node that is added again rejects snapshots from before its current membership, in which its own vote may have
//!   been a quorum. The leader requests a newer snapshot ([`Action::SnapshotWanted`]).
//! - A snapshot whose configuration does not include this node is accepted. etcd rejects it, and the leader resends it
//!   forever.
//! - All nodes ignore an invalid membership change, and [`Action::Configured`] reports the reason. etcd panics.
//! - Input that would violate a Raft invariant is ignored as malformed or stops the node with a [`Fatal`]. etcd panics.
//!
//! # References
//!
//! - *Dissertation*: Diego Ongaro, [Consensus: Bridging Theory and Practice](https://github.com/ongardie/dissertation).
//! - *Paper*: [In Search of an Understandable Consensus Algorithm](https://raft.github.io/raft.pdf), the extended version.
//! - *etcd*: the library [etcd/raft](https://github.com/etcd-io/raft).
//!
//! `tests/README.md` lists the regression tests for bugs that other Raft libraries have shipped.
#![forbid(unsafe_code)]

mod boot;
mod codec;
pub mod confchange;
mod config;
mod entry;
mod fatal;
mod id;
pub mod log;
mod message;
pub mod progress;
pub mod quorum;
mod raft;
mod random;
pub mod record;
pub mod snapshot;
mod time;
pub mod wire;

pub use boot::{Boot, BootError, HardState};
pub use confchange::{Change, ChangeKind, Conf, ConfChange, ConfError, Stay, Transition};
pub use config::{Config, ConfigError, ReadMode};
pub use entry::{ENTRY_OVERHEAD_BYTES, Entries, Entry, EntryId, EntryKind};
pub use fatal::Fatal;
pub use id::{ClusterId, Incarnation, Index, NUMBER_MAX, NodeId, ReadToken, RecordId, Term, Ticket};
pub use message::{Body, Message, SnapshotMeta};
pub use progress::{Inflights, Progress, ProgressMap, ProgressState};
pub use raft::{Action, ConfRefusal, DropReason, Ignored, Input, Raft, Role, RoleChange, Status};
pub use record::Record;
pub use time::Time;
