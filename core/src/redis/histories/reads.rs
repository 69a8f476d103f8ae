//! Reads pages of shared channels' histories from Redis. The queues are unbounded, because the shards limit their own reads.
//!
//! A read that *follows* also starts live delivery after its page, so it needs a subscription. A *check* is a periodic read that renews a
//! followed history and compares its end. A read's *weight* limits its reply, in sixteenths of a page (see `scheduling::turns`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use wrs_storage::protocol::{PageLimit, Start, Wanted};

use super::channel::Reader;
use super::subscriptions::{Subscriptions, WaitingRead};
use crate::base::id::ShardId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::storage::StorageError;
use crate::peer_message::engine::{FollowId, HistoryMessage, SharedPage};
use crate::redis::connections::primary::Pipeline;
use crate::redis::connections::slots::{Address, Redirect};
use crate::redis::scheduling::queue::{Queue, Queued, REDIRECT_DELAY, Route, refusal};
use crate::redis::scheduling::turns::FULL_WEIGHT;
use crate::redis::shard_request::{History, Read};
use crate::redis::state::cleanup_queue::Task;
use crate::redis::state::context::Context;
use crate::redis::wire::held_rows::{HeldRows, RowCache};
use crate::redis::wire::scripts::{Call, Reply, decode_page, needs_trim};

/// The most reads in a pipeline, and likewise the most checks. A read counts once for each 256 KiB that its page may have.
const PIPELINE_READS: usize = 64;
/// The most reads of a shard that one pipeline looks at, including those that then wait for their subscription.
const PIPELINE_SUBSCRIPTIONS: usize = 1_024;
/// The pause before a refused read for established subscribers is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Renews a history, and returns its end.
const CHECK: Wanted = Wanted { start: Start::Now, before: None, limit: 0, newest: false, follow: true };

#[derive(Debug)]
pub(in crate::redis) enum SentRead {
    /// Equal reads share a call. A read that follows has the serial of its subscription, unless it goes to a primary that is importing
    /// the slot.
    Page {
        reads: Vec<(WaitingRead, Option<u64>)>,
        held: Option<Arc<HeldRows>>,
        weight: usize,
    },
    Check(ChannelName, u64),
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Reads {
    /// By shard, and by [`Read::is_for_clients`].
    queues: BTreeMap<(ShardId, bool), Queue<Queued<Read>>>,
    cache: RowCache,
    /// When the reads for clients last had to wait because the node may have missed a ban.
    withheld_at: Option<Time>,
}

pub(in crate::redis) fn route_of(cx: &Context, read: &Read) -> Route {
    Route::to(cx.scripts.history_tag(&read.history.name)).for_account(read.account.clone())
}

/// Whether one call serves both reads.
fn is_same((route, read): &WaitingRead, (other_route, other): &WaitingRead) -> bool {
    let (read, other) = (&read.request, &other.request);
    (&read.history.name, read.wanted, read.history.limits, route.needs_asking())
        == (&other.history.name, other.wanted, other.history.limits, other_route.needs_asking())
}

/// The call that renews a history. Its reply is a page for [`CHECK`].
pub(in crate::redis) fn renewal(cx: &mut Context, history: &History) -> Call {
    cx.scripts.read(history, &CHECK, None, FULL_WEIGHT)
}

/// Queues a trim if a read has found rows beyond the retention.
pub(in crate::redis) fn trim_after_read(cx: &mut Context, name: &ChannelName, reply: Option<&Reply>) {
    if reply.is_some_and(needs_trim) {
        cx.cleanup.add(Task::Trim(name.clone()));
    }
}

impl Reads {
    pub(in crate::redis) fn queues(&mut self) -> impl Iterator<Item = &mut Queue<Queued<Read>>> {
        self.queues.values_mut()
    }

    pub(in crate::redis) fn push(&mut self, cx: &Context, (route, read): WaitingRead) {
        self.queues.entry((read.shard, read.request.is_for_clients)).or_default().push(cx, route, read);
    }

    /// Refuses the reads that have waited for too long.
    pub(in crate::redis) fn expire(&mut self, cx: &mut Context) {
        self.cache.expire(cx.now);
        for queue in self.queues.values_mut() {
            queue.retain(cx, |cx, Queued { shard, since, request }, is_down| {
                let error =
                    refusal(cx, *since, is_down, self.withheld_at >= Some(*since)).filter(|_| !request.persists);
                if let Some(error) = error {
                    cx.outgoing.send(*shard, HistoryMessage::ReadFailed { ticket: request.ticket, error });
                }
                error.is_none()
            });
        }
    }

    /// Repeats a read after a redirect. Otherwise, it is refused unless it is for established subscribers.
    pub(in crate::redis) fn retry(
        &mut self,
        cx: &mut Context,
        (mut route, read): WaitingRead,
        redirect: Option<Redirect>,
    ) {
        let queue = self.queues.entry((read.shard, read.request.is_for_clients)).or_default();
        match redirect.and_then(|redirect| route.redirect(cx.now, redirect)) {
            // The shard reads again after each page of an importing primary.
            Some(_) if route.needs_asking() && read.request.wanted.follow => {
                queue.push_after(cx, REDIRECT_DELAY, route, read)
            }
            Some(delay) => queue.push_after(cx, delay, route, read),
            None if read.request.persists => queue.push_after(cx, RETRY_DELAY, route_of(cx, &read.request), read),
            None => cx.outgoing.send(
                read.shard,
                HistoryMessage::ReadFailed { ticket: read.request.ticket, error: StorageError::EngineUnavailable },
            ),
        }
    }

    /// Each shard gets an even part of the pipeline. A read that follows is sent only after its subscription is confirmed.
    pub(in crate::redis) fn add_calls(
        &mut self,
        cx: &mut Context,
        subscriptions: &mut Subscriptions,
        address: &Address,
        pipeline: &mut Pipeline,
        serves_clients: bool,
    ) -> Vec<SentRead> {
        if !serves_clients {
            self.withheld_at = Some(cx.now);
        }
        let mut sent = Vec::new();
        let is_ready = |((shard, is_for_clients), queue): &(&(ShardId, bool), &mut Queue<_>)| {
            (serves_clients || !is_for_clients) && queue.has_any_for(address) && cx.outgoing.has_room_for_pages(*shard)
        };
        let queues: Vec<_> = self.queues.iter_mut().filter(is_ready).map(|(_, queue)| queue).collect();
        let share = PIPELINE_READS.div_ceil(queues.len().max(1));
        for queue in queues {
            let mut taken = 0;
            let mut popped = 0;
            while taken < share
                && popped < PIPELINE_SUBSCRIPTIONS
                && let Some((route, read)) = queue.pop_in_turn(cx, address, pipeline.weights())
            {
                popped += 1;
                let asks = route.needs_asking();
                let ready = match read.request.wanted.follow && !asks {
                    true => subscriptions
                        .start_read(cx, address, (route, read))
                        .map(|(ready, serial)| (ready, Some(serial))),
                    false => Some(((route, read), None)),
                };
                let Some((waiting, serial)) = ready else { continue };
                taken += PageLimit::decode(waiting.1.request.wanted.limit).scale();
                let same = sent.iter_mut().find_map(|sent| match sent {
                    SentRead::Page { reads, weight, .. }
                        if *weight >= waiting.0.weight_min()
                            && reads.first().is_some_and(|(first, _)| is_same(first, &waiting)) =>
                    {
                        Some(reads)
                    }
                    _ => None,
                });
                if let Some(reads) = same {
                    reads.push((waiting, serial));
                    continue;
                }
                let Read { history, wanted, .. } = &waiting.1.request;
                let cached = self.cache.get(&history.name);
                let held = if wanted.newest { None } else { cached };
                let weight = queue.weight_for(&waiting.0, address, pipeline.weights());
                let call = cx.scripts.read(history, wanted, held.as_deref(), weight);
                pipeline.add_for(waiting.0.account(), weight, call, waiting.0.needs_asking());
                sent.push(SentRead::Page { reads: vec![(waiting, serial)], held, weight });
            }
        }
        for (history, serial) in std::iter::from_fn(|| subscriptions.start_check(address)).take(PIPELINE_READS) {
            pipeline.add(renewal(cx, &history), false);
            sent.push(SentRead::Check(history.name, serial));
        }
        sent
    }

    /// `reply` is `None` if the connection has ended, and with it the subscriptions.
    pub(in crate::redis) fn on_reply(
        &mut self,
        cx: &mut Context,
        subscriptions: &mut Subscriptions,
        from: &Address,
        sent: SentRead,
        reply: Option<&Reply>,
    ) {
        let (reads, held, reply) = match (sent, reply) {
            (SentRead::Check(name, serial), _) => {
                trim_after_read(cx, &name, reply);
                return match reply.and_then(|reply| decode_page(reply, &CHECK, None)) {
                    Some((page, ..)) => subscriptions.end_read(cx, &name, serial, Some((None, page))),
                    None if subscriptions.is_current(&name, serial) => {
                        // The followers now read again. That read gets the same error, and handles it if it is a redirect.
                        if let Some(reply) = reply.filter(|reply| !matches!(reply, Reply::Error(_))) {
                            cx.reports.add_error(reply.complaint());
                        }
                        subscriptions.end(cx, &name)
                    }
                    None => {}
                };
            }
            (SentRead::Page { reads, weight, .. }, Some(Reply::Integer(needed))) if weight < FULL_WEIGHT => {
                for ((mut route, read), serial) in reads {
                    if let Some(serial) = serial {
                        subscriptions.end_read(cx, &read.request.history.name, serial, None);
                    }
                    route.raise_weight(needed.unsigned_abs());
                    self.push(cx, (route, read));
                }
                return;
            }
            (SentRead::Page { reads, held, .. }, Some(reply)) => (reads, held, reply),
            (SentRead::Page { reads, .. }, None) => {
                for (read, _) in reads {
                    self.push(cx, read);
                }
                return;
            }
        };
        let Some(((_, first), _)) = reads.first() else { return };
        trim_after_read(cx, &first.request.history.name, Some(reply));
        let decoded = decode_page(reply, &first.request.wanted, held.as_deref());
        // The cache would have to copy the rows that a read still refers to.
        drop(held);
        let page = decoded.map(|(page, before, rows)| {
            self.cache.add(cx.now, &first.request.history.name, (before, rows), page.contents.first);
            page
        });
        let result = page.ok_or_else(|| cx.topology.follow_redirect(cx.now, from, reply));
        if matches!(result, Err(None)) {
            cx.reports.add_error(reply.complaint());
        }
        for (read, serial) in reads {
            self.finish(cx, subscriptions, read, serial, result.clone());
        }
    }

    /// Completes a read with its page. The error of a failed read is its redirect, if it has one.
    fn finish(
        &mut self,
        cx: &mut Context,
        subscriptions: &mut Subscriptions,
        (route, read): WaitingRead,
        serial: Option<u64>,
        result: Result<SharedPage, Option<Redirect>>,
    ) {
        let shard = read.shard;
        let name = read.request.history.name.clone();
        let channel = read.request.history.channel;
        let ticket = read.request.ticket;
        let reader = Reader { shard, channel, ticket, follow: FollowId(cx.next_serial()) };

        let mut following = None;
        match (result, serial) {
            (Ok(page), _) if !page.contents.follows => {
                cx.outgoing.send(shard, HistoryMessage::Page { ticket, page, follow: None })
            }
            (Ok(page), Some(serial)) if subscriptions.is_current(&name, serial) => {
                following = Some((Some(reader), page))
            }
            // Nothing would follow the page, and newer ones may have been sent.
            (Ok(_), Some(_)) => self.push(cx, (route, read)),
            // An importing primary sends its notifications to nobody, so the shard polls until the slot has moved.
            (Ok(page), None) => {
                subscriptions.end(cx, &name);
                cx.outgoing.send(shard, HistoryMessage::Page { ticket, page, follow: Some(reader.follow) });
                cx.outgoing.send(shard, HistoryMessage::Behind { channel });
            }
            (Err(redirect), _) => self.retry(cx, (route, read), redirect),
        }
        if let Some(serial) = serial {
            subscriptions.end_read(cx, &name, serial, following);
        }
    }
}
