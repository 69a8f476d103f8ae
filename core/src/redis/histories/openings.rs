//! Finds out whether a shared channel exists, and creates it on request.
//!
//! A channel exists if the engine has its history or its definition. The two can be on different primaries, so the script looks for
//! the history, and the node's copy of the definitions is consulted here.

use wrs_storage::protocol::{Cursor, Size};

use crate::auth::account_counts::AccountCounts;
use crate::base::name::ChannelName;
use crate::model::storage::StorageError;
use crate::peer_message::engine::{Existence, HistoryMessage, HistoryState};
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port};
use crate::redis::scheduling::queue::{Queued, REQUEST_WAIT, expiry_error};
use crate::redis::scheduling::turns::FULL_WEIGHT;
use crate::redis::shard_request::Open;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply, natural};

// The results of `open.lua`.
const ABSENT: u64 = 0;
const EXISTS: u64 = 1;
const CREATED: u64 = 2;
/// The most requests that may wait or be in flight. Further ones fail at once.
const PENDING_MAX: usize = 1 << 17;
/// One account may have at most `PENDING_MAX / ACCOUNT_SHARES` pending requests.
const ACCOUNT_SHARES: usize = 8;

/// A request, and what it counts towards its account's share of a pipeline (see `scheduling::turns`).
type Job = (Queued<Open>, usize);

#[derive(Debug, Default)]
pub(in crate::redis) struct Openings {
    port: Port<Job>,
    pending: usize,
    pending_by_account: AccountCounts,
}

fn is_defined(cx: &Context, name: &ChannelName) -> bool {
    cx.definitions.entries().get(name).is_some_and(|definition| !definition.is_empty())
}

fn decode(reply: &Reply) -> Option<(Existence, Option<HistoryState>)> {
    let numbers: Vec<u64> = reply.doubles()?.map(natural).collect::<Option<_>>()?;
    match numbers[..] {
        [ABSENT] => Some((Existence::Absent, None)),
        [result @ (EXISTS | CREATED), log, offset, closed, messages, bytes] => {
            let existence = if result == CREATED { Existence::Created } else { Existence::Exists };
            let state =
                HistoryState { end: Cursor { log, offset }, is_closed: closed == 1, size: Size { messages, bytes } };
            Some((existence, Some(state)))
        }
        _ => None,
    }
}

fn respond(
    cx: &mut Context,
    job: &Queued<Open>,
    existence: Result<Existence, StorageError>,
    history: Option<HistoryState>,
) {
    let (caller, follows_failure) = (job.request.caller, cx.has_failed_within(REQUEST_WAIT));
    cx.outgoing.send(job.shard, HistoryMessage::Opened { caller, existence, history, follows_failure });
}

impl Openings {
    pub(in crate::redis) fn push(&mut self, cx: &mut Context, job: Queued<Open>) {
        let pending_max = if cx.has_small_limits { 256 } else { PENDING_MAX };
        let account = job.request.account.as_ref();
        if self.pending_by_account.of(account) >= pending_max / ACCOUNT_SHARES {
            cx.reports.add_error("too many channels of one user or address wait to be opened");
            return respond(cx, &job, Err(StorageError::RelayOverloaded), None);
        }
        if self.pending >= pending_max {
            cx.reports.add_error("too many channels wait to be opened");
            return respond(cx, &job, Err(StorageError::RelayOverloaded), None);
        }
        self.pending += 1;
        self.pending_by_account.add(account);
        let weight = if account.is_some() { 1 } else { FULL_WEIGHT };
        self.send(cx, job, weight);
    }

    fn send(&mut self, cx: &Context, job: Queued<Open>, weight: usize) {
        let name = job.request.name.clone();
        self.port.call_for(cx, job.request.account.clone(), cx.scripts.history_tag(&name), (job, weight));
    }

    fn finish(
        &mut self,
        cx: &mut Context,
        job: &Queued<Open>,
        found: Result<(Existence, Option<HistoryState>), StorageError>,
    ) {
        self.pending -= 1;
        self.pending_by_account.remove(job.request.account.as_ref());
        match found {
            Ok((_, history)) if is_defined(cx, &job.request.name) => respond(cx, job, Ok(Existence::Exists), history),
            Ok((existence, history)) => respond(cx, job, Ok(existence), history),
            Err(error) => respond(cx, job, Err(error), None),
        }
    }
}

impl Part for Openings {
    type Job = Job;

    fn weight((_, weight): &Job) -> usize {
        *weight
    }

    fn port(&mut self) -> &mut Port<Self::Job> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, (job, weight): &mut Job) -> Option<Call> {
        let Open { name, limits, creates, .. } = &job.request;
        // A channel with a definition needs a history to have a cursor.
        let creates = *creates || is_defined(cx, name);
        Some(cx.scripts.open(name, *limits, creates, *weight))
    }

    fn on_reply(&mut self, cx: &mut Context, (job, weight): Job, reply: Result<&Reply, Failure>) {
        match reply {
            Ok(Reply::Integer(_)) if weight < FULL_WEIGHT => self.send(cx, job, FULL_WEIGHT),
            Ok(reply) => {
                let found = decode(reply);
                if found.is_none() {
                    cx.reports.add_error(reply.complaint());
                }
                self.finish(cx, &job, found.ok_or(StorageError::EngineUnavailable));
            }
            // The call is safe to repeat.
            Err(Failure::Unconfirmed) if cx.now.since(job.since) < REQUEST_WAIT => self.send(cx, job, weight),
            Err(Failure::Unavailable) if cx.now.since(job.since) >= REQUEST_WAIT => {
                let error = expiry_error(cx, job.since, cx.is_down(cx.scripts.history_tag(&job.request.name)));
                self.finish(cx, &job, Err(error));
            }
            Err(_) => self.finish(cx, &job, Err(StorageError::EngineUnavailable)),
        }
    }
}
