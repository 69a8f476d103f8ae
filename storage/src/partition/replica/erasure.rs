//! Erases deleted data from a replica's files.
//!
//! One rule decides when: a *pass* starts half a period after the oldest deletion that no pass has covered, or at the operator's request.
//! Each replica runs its own, so none waits for another. The stages of a pass are those of [`Stage`], in that order.

use wrs_raft::{Input, Raft, ReadToken};

use crate::machine::{Machine, Search, StoreError};
use crate::partition::context::Context;
use crate::partition::disk::Pace;
use crate::partition::erasure_marker::Marker;
use crate::partition::store::Store;
use crate::protocol::{ChannelKey, ErasureStage, ErasureStatus, Operation, Output};

/// How long a read or a write may take before it is repeated.
const RETRY_MS: u64 = 2_000;
/// The pause between two searches for hidden messages, in which the thread serves clients.
const SEARCH_PAUSE_MS: u64 = 2;

enum Stage {
    /// Waits for a read index, which covers every deletion that was confirmed before the pass.
    Confirming(ReadToken),
    /// Waits for an entry after this index. That entry also advances log time, and so shows what has expired.
    CatchingUp(u64),
    /// Searches the channels from this one on for hidden messages.
    Searching(ChannelKey),
    /// Waits until the messages that a search from `first` has found are deleted.
    Trimming { first: ChannelKey, found: Search },
    /// Waits until the deletions that take several entries have ended.
    Purging,
    /// Waits for the next checkpoint to start, and before that until no replica is catching up from this one.
    Settled,
    /// Waits for that checkpoint to end. The log before it is then deleted.
    Saving,
    /// Waits until the store has merged all runs up to that checkpoint, and has deleted their tables.
    Rewriting,
}

struct Pass {
    stage: Stage,
    /// When the stage acts again without further progress.
    retry_at: u64,
    /// The operator's request that it serves.
    request: Option<u64>,
    /// The oldest deletion that it has taken over.
    oldest: Option<u64>,
    awaited_sources: u64,
}

/// The times of deletions are in milliseconds since 1970.
pub(super) struct Erasure {
    marker: Marker,
    /// The oldest deletion of each kind that no pass has taken over. See [`Deletions`](crate::machine::Deletions).
    removed_at: Option<u64>,
    hidden_at: Option<u64>,
    pass: Option<Pass>,
    /// No pass starts by itself before this time on the monotonic clock, whatever the wall clocks say.
    next_pass_at: u64,
    finished_request: Option<u64>,
    /// See [`ErasureStatus::awaited_sources`].
    awaited_sources: u64,
}

fn earliest(times: impl IntoIterator<Item = Option<u64>>) -> Option<u64> {
    times.into_iter().flatten().min()
}

impl Erasure {
    /// `oldest` is the time of the oldest deletion in the files.
    pub(super) fn new(marker: Marker, oldest: Option<u64>) -> Erasure {
        Erasure {
            marker,
            removed_at: oldest,
            hidden_at: oldest,
            pass: None,
            next_pass_at: 0,
            finished_request: None,
            awaited_sources: 0,
        }
    }

    fn oldest(&self) -> Option<u64> {
        earliest([self.removed_at, self.hidden_at, self.pass.as_ref().and_then(|pass| pass.oldest)])
    }

    /// The other stages wait for inputs or for background work, which cause a step themselves.
    pub(super) fn deadline(&self) -> Option<u64> {
        let pass = self.pass.as_ref()?;
        matches!(pass.stage, Stage::Confirming(_) | Stage::Searching(_)).then_some(pass.retry_at)
    }

    /// Call this after each entry. One that is replayed or arrives late counts from the time at which it was proposed.
    #[inline]
    pub(super) fn on_applied(&mut self, cx: &Context<'_>, machine: &mut Machine) {
        let deletions = machine.take_deletions();
        let time = || machine.wall_time().map_or(cx.millis, |time| time.min(cx.millis));
        if deletions.has_removed {
            self.removed_at.get_or_insert_with(time);
        }
        if deletions.has_hidden {
            self.hidden_at.get_or_insert_with(time);
        }
    }

    pub(super) fn on_read_index(&mut self, read: ReadToken, index: u64) {
        if let Some(pass) = &mut self.pass
            && matches!(pass.stage, Stage::Confirming(token) if token == read)
        {
            pass.stage = Stage::CatchingUp(index);
            pass.retry_at = 0;
        }
    }

    /// Starts a pass if one is due, and requests its read index.
    pub(super) fn start_if_due(&mut self, cx: &mut Context<'_>, raft: &mut Raft) {
        // A clock that was ahead and is corrected must not delay the pass.
        for time in [&mut self.removed_at, &mut self.hidden_at].into_iter().flatten() {
            *time = cx.millis.min(*time);
        }
        let request = cx.view.erasure.request.filter(|request| Some(*request) != self.finished_request);
        let delay = cx.view.erasure.period_ms.map(|period| period / 2);
        let is_due = || {
            cx.now >= self.next_pass_at
                && self.oldest().zip(delay).is_some_and(|(oldest, delay)| cx.millis >= oldest.saturating_add(delay))
        };
        if self.pass.is_none() && (request.is_some() || is_due()) {
            self.next_pass_at = cx.now.saturating_add(delay.unwrap_or(0));
            let stage = Stage::Confirming(ReadToken(cx.random.draw()));
            self.pass = Some(Pass { stage, retry_at: 0, request, oldest: None, awaited_sources: 0 });
        }

        if let Some(Pass { stage: Stage::Confirming(token), retry_at, .. }) = &mut self.pass
            && cx.now >= *retry_at
        {
            *retry_at = cx.now + RETRY_MS;
            let _ = raft.step(cx.raft_time(), Input::Read { token: *token });
        }
    }

    /// Continues the pass as far as it can. The machine has applied the entries up to `applied`.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context<'_>,
        machine: &Machine,
        store: &mut Store,
        applied: u64,
    ) -> Result<(), StoreError> {
        while let Some(pass) = &mut self.pass {
            let is_time = cx.now >= pass.retry_at;
            pass.stage = match &mut pass.stage {
                Stage::CatchingUp(index) if applied > *index => {
                    pass.oldest = earliest([pass.oldest, self.hidden_at.take()]);
                    pass.retry_at = 0;
                    Stage::Searching(ChannelKey(0))
                }
                Stage::CatchingUp(_) if is_time => {
                    pass.retry_at = cx.now + RETRY_MS;
                    // This write changes nothing. No channel has the key 0.
                    (cx.output)(Output::Submit(vec![(ChannelKey(0), Operation::Disconnect(Vec::new()))]));
                    break;
                }
                Stage::Searching(first) if is_time => {
                    let found = machine.search(&store.rows(), *first)?;
                    if !found.hidden.is_empty() {
                        let writes = found.hidden.iter().map(|hidden| (hidden.channel, hidden.trim.clone()));
                        (cx.output)(Output::Submit(writes.collect()));
                    }
                    pass.retry_at = cx.now + RETRY_MS;
                    Stage::Trimming { first: *first, found }
                }
                Stage::Trimming { first, found: Search { hidden, awaited_sources, next } } => {
                    while let Some(last) = hidden.last()
                        && !machine.still_stores(&store.rows(), last)?
                    {
                        hidden.pop();
                    }
                    if hidden.is_empty() {
                        pass.awaited_sources += *awaited_sources;
                        pass.retry_at = cx.now + SEARCH_PAUSE_MS;
                        next.map_or(Stage::Purging, Stage::Searching)
                    } else if is_time {
                        Stage::Searching(*first)
                    } else {
                        break;
                    }
                }
                Stage::Purging if !machine.has_unfinished_work() => Stage::Settled,
                Stage::Rewriting if store.full_merge_stage(cx).is_none() => {
                    // The removals must be durable before the marker says so.
                    cx.directory.sync()?;
                    cx.inform("deleted data is erased from this node's replica".to_owned());
                    self.finished_request = pass.request.or(self.finished_request);
                    self.awaited_sources = pass.awaited_sources;
                    self.pass = None;
                    break;
                }
                _ => break,
            };
        }
        Ok(())
    }

    /// A pass has hours for its work, unless the disk is nearly full or three quarters of the period have passed, as after restarts.
    pub(super) fn pace(&self, cx: &Context<'_>) -> Pace {
        let late_at = self.oldest().zip(cx.view.erasure.period_ms).map(|(oldest, period)| oldest + period / 4 * 3);
        if cx.is_disk_low() || late_at.is_some_and(|at| cx.millis >= at) { Pace::Full } else { Pace::Gentle }
    }

    pub(super) fn needs_checkpoint(&self) -> bool {
        self.pass.as_ref().is_some_and(|pass| matches!(pass.stage, Stage::Settled))
    }

    /// A checkpoint with all applied entries starts.
    pub(super) fn on_checkpoint_started(&mut self) {
        if let Some(pass) = self.pass.as_mut().filter(|pass| matches!(pass.stage, Stage::Settled)) {
            pass.oldest = earliest([pass.oldest, self.removed_at.take()]);
            pass.stage = Stage::Saving;
        }
    }

    /// Returns whether it was the checkpoint of the pass. The caller must then delete the log before it, and start the full merge.
    pub(super) fn on_checkpoint_durable(&mut self) -> bool {
        let pass = self.pass.as_mut().filter(|pass| matches!(pass.stage, Stage::Saving));
        pass.map(|pass| pass.stage = Stage::Rewriting).is_some()
    }

    /// Records the oldest deletion. This must precede each checkpoint, after which a restart no longer finds the deletion in the log.
    pub(super) fn save(&mut self, cx: &Context<'_>, segment: u64) -> Result<(), StoreError> {
        self.marker.set(cx.directory, self.oldest(), segment)
    }

    pub(super) fn status(&self, cx: &Context<'_>, store: &Store, is_log_needed: bool) -> ErasureStatus {
        let stage = self.pass.as_ref().map(|pass| match pass.stage {
            Stage::Confirming(_) | Stage::CatchingUp(_) => ErasureStage::CatchingUp,
            Stage::Searching(_) | Stage::Trimming { .. } | Stage::Purging => ErasureStage::Trimming,
            Stage::Settled if is_log_needed => ErasureStage::WaitingForReplica,
            Stage::Settled | Stage::Saving => ErasureStage::Rewriting { percent: 0 },
            Stage::Rewriting => store.full_merge_stage(cx).unwrap_or(ErasureStage::Rewriting { percent: 100 }),
        });
        ErasureStatus {
            oldest_deletion: self.oldest(),
            stage,
            finished_request: self.finished_request,
            awaited_sources: self.awaited_sources,
        }
    }
}
