//! Hooks at the home of their channel, and the marks beside both copies of its history.
//!
//! What a hook sends, and when, [`Delivery`] decides. Here it gets what it looks at, and what it wants is done. Rules guarded: only an
//! open home delivers, and only while its node has a lease; requests under way have a limit, of which hooks that fail may use a half.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::changes::Change;
use super::hook_requests::HookRequest;
use super::readers::runs_of;
use super::times::HELD_UP;
use super::{Shard, Wake};
use crate::action::{Action, Actions};
use crate::base::cursor::Since;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::history::{Keeper, Place};
use crate::hooks::{
    Ahead, Answered, CALL_TIMEOUT, CallId, Contents, Delivery, Hook, HookChange, HookId, Mark, Parcel, Step, UrlAnswer,
    UrlRequest, put_gap, put_messages, retry_after, signature,
};
use crate::model::catalogue::{Command, Outcome};
use crate::peer::{HookState, Mail, MarkAt, Page, REASON_BYTES_MAX, Ticket, Wanted};
use crate::telemetry::metrics::{Counter, Gauge};
use crate::wire::frame;

/// Requests of one shard that are under way, at most.
const CALLS_MAX: usize = 4_096;
/// Bytes that they take in memory, at most, unless there is but one.
const CALL_BYTES_MAX: usize = 64 << 20;
/// When a hook is looked at again that found no room for its request or no lease, or that the cluster did not delete or disable.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Whose request it is.
#[derive(Debug)]
enum Caller {
    /// A hook's, which takes so many bytes.
    Hook(ChannelId, HookId, usize),
    /// That of a client who wants a URL confirmed, by its serial number.
    Challenge(u64),
    /// What a backend of Pusher's is told. Each shard has one such request at a time.
    Report,
}

/// The hooks of one shard.
#[derive(Debug, Default)]
pub(super) struct HookDesk {
    /// How far hooks have come, for each channel whose history has a copy here.
    marks: BTreeMap<ChannelId, BTreeMap<HookId, Mark>>,
    /// The hooks of channels whose home this is.
    deliveries: BTreeMap<(ChannelId, HookId), Delivery>,
    calls: BTreeMap<CallId, Caller>,
    last_call: u64,
    /// Bytes that the requests under way take.
    bytes: usize,
    /// Requests of clients about hooks.
    pub(super) requests: BTreeMap<u64, HookRequest>,
    /// Which of them have asked a home how hooks stand.
    pub(super) asked: BTreeMap<Ticket, u64>,
}

impl HookDesk {
    fn begin_call(&mut self, caller: Caller) -> CallId {
        self.last_call += 1;
        let call = CallId(self.last_call);
        if let Caller::Hook(_, _, bytes) = caller {
            self.bytes += bytes;
        }
        self.calls.insert(call, caller);
        call
    }

    fn end_call(&mut self, call: CallId) -> Option<Caller> {
        let caller = self.calls.remove(&call)?;
        if let Caller::Hook(_, _, bytes) = caller {
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        Some(caller)
    }

    /// Whether there is room for one more request. Receivers that do not answer never take the room of those that do.
    pub(super) fn has_room(&self, is_failing: bool) -> bool {
        let share = if is_failing { 2 } else { 1 };
        self.calls.len() < CALLS_MAX / share && self.bytes < CALL_BYTES_MAX / share
    }
}

impl Shard {
    /// Asks whoever has a URL whether it wants to be called.
    pub(super) fn challenge(&mut self, serial: u64, request: UrlRequest, out: &mut Actions) -> CallId {
        let call = self.hooks.begin_call(Caller::Challenge(serial));
        out.push(Action::CallUrl { call, request: Box::new(request) });
        call
    }

    /// Tells a backend of Pusher's something.
    pub(super) fn call_backend(&mut self, request: UrlRequest, out: &mut Actions) {
        let call = self.hooks.begin_call(Caller::Report);
        out.push(Action::CallUrl { call, request: Box::new(request) });
    }

    /// Nobody waits for the answer any more.
    pub(super) fn hang_up(&mut self, call: CallId, out: &mut Actions) {
        if self.hooks.end_call(call).is_some() {
            out.push(Action::HangUp { call });
        }
    }

    /// An epoch is open: the homes of all channels with hooks begin, also where nobody asks for their histories.
    pub(super) fn begin_all_hooks(&mut self, now: Time, out: &mut Actions) {
        let channels = self.catalogue.hooks().all().map(|(channel, ..)| channel);
        let homes: BTreeSet<ChannelId> = channels.filter(|channel| self.router.is_home(*channel)).collect();
        for channel in homes {
            self.waiting_room(now, channel, out);
        }
        self.ask_about_hooks_again(out);
    }

    /// At the home: its history is served, so its hooks go on from their marks.
    pub(super) fn begin_hooks(&mut self, now: Time, channel: ChannelId, out: &mut Actions) {
        if !self.config.hooks || self.catalogue.hooks().is_empty() {
            return;
        }
        let marks = self.hooks.marks.get(&channel);
        let marked = |id: HookId| marks.and_then(|marks| marks.get(&id)).copied();
        let hooks = self.catalogue.hooks().of(channel);
        let begun: Vec<_> = hooks.map(|(id, hook)| (id, Delivery::new(hook, marked(id)))).collect();
        for (id, delivery) in begun {
            self.end_delivery(channel, id, out);
            self.hooks.deliveries.insert((channel, id), delivery);
            self.look_at_hook(now, channel, id, out);
        }
        self.count_hooks();
    }

    /// The catalogue has another version of a hook, or none.
    pub(super) fn hook_changed(&mut self, now: Time, channel: ChannelId, id: HookId, out: &mut Actions) {
        let Some(hook) = self.catalogue.hooks().get(channel, id).cloned() else {
            self.end_delivery(channel, id, out);
            if let Some(marks) = self.hooks.marks.get_mut(&channel) {
                marks.remove(&id);
            }
            return self.count_hooks();
        };
        let is_open = self.is_of_this_epoch(self.router.members.epoch());
        if !self.config.hooks || !self.router.is_home(channel) || !is_open {
            // Once an epoch is open, its homes begin with all hooks.
            return;
        }
        if !self.histories.keepers.get(&channel).is_some_and(Keeper::is_open) {
            // So does a home that serves for the first time.
            self.waiting_room(now, channel, out);
            return;
        }
        let mark = match self.hooks.deliveries.get(&(channel, id)) {
            Some(delivery) => Some(delivery.mark),
            None => self.hooks.marks.get(&channel).and_then(|marks| marks.get(&id)).copied(),
        };
        self.end_delivery(channel, id, out);
        self.hooks.deliveries.insert((channel, id), Delivery::new(&hook, mark));
        self.look_at_hook(now, channel, id, out);
        self.count_hooks();
    }

    /// A hook is no longer delivered here. A request that is under way is given up: whoever goes on sends it again.
    fn end_delivery(&mut self, channel: ChannelId, id: HookId, out: &mut Actions) {
        let Some(mut delivery) = self.hooks.deliveries.remove(&(channel, id)) else { return };
        self.timers.set(&mut delivery.timer, Wake::Hook(channel, id), None);
        if let Some(call) = delivery.call {
            self.hang_up(call, out);
        }
    }

    fn count_hooks(&mut self) {
        self.router.metrics.set(Gauge::Hooks, self.hooks.deliveries.len() as u64);
    }

    /// The live nodes change: no home delivers until the next epoch is open.
    pub(super) fn hold_hooks(&mut self, out: &mut Actions) {
        for (channel, id) in self.hooks.deliveries.keys().copied().collect::<Vec<_>>() {
            self.end_delivery(channel, id, out);
        }
        self.count_hooks();
    }

    /// The node's life is over, and so are the copies that the marks lay beside.
    pub(super) fn forget_all_hooks(&mut self, out: &mut Actions) {
        self.hold_hooks(out);
        self.hooks.marks.clear();
    }

    /// A copy has gone, and the marks beside it: what is sent meanwhile, others know.
    pub(super) fn drop_marks(&mut self, channel: ChannelId) {
        self.hooks.marks.remove(&channel);
    }

    /// A channel has gone, and its hooks with it.
    pub(super) fn forget_hooks(&mut self, channel: ChannelId, out: &mut Actions) {
        if self.hooks.marks.is_empty() && self.hooks.deliveries.is_empty() {
            return;
        }
        self.hooks.marks.remove(&channel);
        let range = (channel, HookId(0))..=(channel, HookId(u64::MAX));
        for (channel, id) in self.hooks.deliveries.range(range).map(|(key, _)| *key).collect::<Vec<_>>() {
            self.end_delivery(channel, id, out);
        }
        self.count_hooks();
    }

    /// At the home: messages are released.
    pub(super) fn hooks_hear(&mut self, now: Time, channel: ChannelId, out: &mut Actions) {
        if self.hooks.deliveries.is_empty() {
            return;
        }
        let released = self.histories.keepers.get(&channel).map_or(0, |keeper| keeper.released);
        let range = (channel, HookId(0))..=(channel, HookId(u64::MAX));
        let curious = self.hooks.deliveries.range(range).filter(|(_, delivery)| delivery.is_curious(now, released));
        for (channel, id) in curious.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.look_at_hook(now, channel, id, out);
        }
    }

    /// What lies behind a hook's place, as much as it wants to see.
    fn page_ahead(&self, now: Time, channel: ChannelId, hook: &Hook, delivery: &Delivery) -> Option<Page> {
        let keeper = self.histories.keepers.get(&channel).filter(|keeper| keeper.is_open())?;
        let (since, limit) = (Since::Cursor(delivery.mark.at), delivery.reach(hook));
        let wanted = Wanted { since, before: None, limit, newest: false, follow: false };
        Some(self.histories.copy(channel)?.page(Ticket(0), &wanted, keeper.released, now))
    }

    /// Does what comes next for a hook, until it has to wait.
    fn look_at_hook(&mut self, now: Time, channel: ChannelId, id: HookId, out: &mut Actions) {
        if self.hooks.deliveries.get(&(channel, id)).is_none_or(Delivery::is_calling) {
            return;
        }
        if !self.router.may_decide(now) && !mutant!(CallsWithoutLease) {
            // Another node may be its home by now.
            return self.wait_with_hook(channel, id, Some(now + LOOK_AGAIN));
        }
        let until = loop {
            let Some(delivery) = self.hooks.deliveries.get(&(channel, id)) else { return };
            let Some(hook) = self.catalogue.hooks().get(channel, id) else { return };
            let Some(page) = self.page_ahead(now, channel, hook, delivery) else { return };
            let end = page.before.offset + frame::count(&page.frames) as u64;
            let end = crate::base::cursor::Cursor { offset: end, ..page.before };
            let ahead = Ahead { resume: page.resume, before: page.before, end, more: page.more };
            let Some(delivery) = self.hooks.deliveries.get_mut(&(channel, id)) else { return };
            match delivery.look(now, hook, &ahead) {
                Step::Rest(until) => break until,
                Step::Mark => {
                    let mark = delivery.mark;
                    if !self.mark_hook(channel, id, mark, out) {
                        return;
                    }
                }
                Step::Call(parcel) => break self.call_receiver(now, (channel, id), parcel, &page, out),
                Step::Delete | Step::Disable => return,
            }
        };
        self.wait_with_hook(channel, id, until);
    }

    fn wait_with_hook(&mut self, channel: ChannelId, id: HookId, until: Option<Time>) {
        if let Some(delivery) = self.hooks.deliveries.get_mut(&(channel, id)) {
            self.timers.set(&mut delivery.timer, Wake::Hook(channel, id), until);
        }
    }

    /// At the home: writes down how far a hook has come, here and at the heir. Returns whether it may go on at once, as there is no
    /// heir.
    fn mark_hook(&mut self, channel: ChannelId, id: HookId, mark: Mark, out: &mut Actions) -> bool {
        self.hooks.marks.entry(channel).or_default().insert(id, mark);
        let heir = self.histories.keepers.get(&channel).and_then(|keeper| keeper.heir);
        let heir = heir.filter(|_| !mutant!(CallsUnmarked));
        if let Some(to) = heir {
            let (home, epoch) = (self.place_here(), self.router.members.epoch());
            self.send_on(Mail::Mark { to, home, channel, epoch, mark: MarkAt { hook: id, mark } }, out);
            return false;
        }
        if let Some(delivery) = self.hooks.deliveries.get_mut(&(channel, id)) {
            delivery.marked();
        }
        true
    }

    /// Sends a request for a hook. Returns when to look at it again.
    fn call_receiver(
        &mut self,
        now: Time,
        (channel, id): (ChannelId, HookId),
        parcel: Parcel,
        page: &Page,
        out: &mut Actions,
    ) -> Option<Time> {
        let is_failing = self.hooks.deliveries.get(&(channel, id))?.is_failing();
        let has_room = self.hooks.has_room(is_failing);
        let hook = self.catalogue.hooks().get(channel, id)?;
        let delivery = self.hooks.deliveries.get_mut(&(channel, id))?;
        if !has_room {
            delivery.postpone(now + LOOK_AGAIN);
            return Some(now + LOOK_AGAIN);
        }
        let wall = self.router.scribe.millis();
        let body = match parcel.what {
            Contents::Messages => {
                let runs: Vec<_> = runs_of(page).map(|(time, _, frames)| (time, frames)).collect();
                put_messages(page.before, &runs, hook.batch.is_some())
            }
            Contents::Gap(lost) => put_gap(parcel.end, lost, wall),
        };
        let (name, seconds) = (delivery.mark.name(id, &parcel), wall / 1_000);
        let mut signed = signature(&hook.key.0, &name, seconds, &body);
        if let Some((old, _)) = hook.old_key.as_ref().filter(|(_, until)| wall < *until) {
            signed = format!("{signed} {}", signature(&old.0, &name, seconds, &body));
        }
        let fields = [("webhook-id", name), ("webhook-timestamp", seconds.to_string()), ("webhook-signature", signed)];
        let request = UrlRequest::post(&hook.url, &fields, body);
        let call = self.hooks.begin_call(Caller::Hook(channel, id, request.weight()));
        if let Some(delivery) = self.hooks.deliveries.get_mut(&(channel, id)) {
            delivery.call = Some(call);
        }
        self.router.metrics.add(Counter::HookCalls, 1);
        out.push(Action::CallUrl { call, request: Box::new(request) });
        Some(now + CALL_TIMEOUT + LOOK_AGAIN)
    }

    /// A receiver has answered, or will not.
    pub(super) fn url_answered(
        &mut self,
        now: Time,
        call: CallId,
        answer: Result<UrlAnswer, String>,
        out: &mut Actions,
    ) {
        match self.hooks.end_call(call) {
            Some(Caller::Hook(channel, id, _)) => {
                let wall = self.router.scribe.millis();
                let answered = match answer {
                    Ok(UrlAnswer { status, retry_after: wait, .. }) => {
                        Answered::Status(status, wait.and_then(|text| retry_after(&text, wall)))
                    }
                    Err(why) => Answered::Nothing(why),
                };
                self.hook_answered(now, channel, id, answered, out);
            }
            Some(Caller::Challenge(serial)) => self.challenge_answered(now, serial, answer, out),
            Some(Caller::Report) => {
                let is_taken = answer.is_ok_and(|answer| (200..300).contains(&answer.status));
                self.backend_answered(now, is_taken, out);
            }
            None => {}
        }
    }

    fn hook_answered(&mut self, now: Time, channel: ChannelId, id: HookId, answered: Answered, out: &mut Actions) {
        let (wall, chance) = (self.router.scribe.millis(), self.random.bits());
        let Some(delivery) = self.hooks.deliveries.get_mut(&(channel, id)) else { return };
        delivery.call = None;
        let step = delivery.answered(now, wall, answered, chance);
        if delivery.last.error.is_some() {
            self.router.metrics.add(Counter::HookFailures, 1);
        }
        let version = self.catalogue.hooks().get(channel, id).map_or(0, |hook| hook.version);
        let change = match step {
            Step::Delete => HookChange::Gone(version),
            Step::Disable => HookChange::Disable(version),
            Step::Rest(_) | Step::Mark | Step::Call(_) => return self.look_at_hook(now, channel, id, out),
        };
        self.wait_with_hook(channel, id, None);
        self.propose(Change::EndHook(channel, id), Command::Hook { channel, id, change }, None, out);
    }

    /// The cluster has deleted or disabled a hook, or has not.
    pub(super) fn hook_ended(&mut self, now: Time, channel: ChannelId, id: HookId, outcome: Outcome) {
        if outcome != Outcome::Hooked
            && let Some(delivery) = self.hooks.deliveries.get_mut(&(channel, id))
        {
            delivery.goes_on(now + LOOK_AGAIN);
            self.wait_with_hook(channel, id, Some(now + LOOK_AGAIN));
        }
    }

    /// A time has come that a hook waits for.
    pub(super) fn hook_is_due(&mut self, now: Time, channel: ChannelId, id: HookId, out: &mut Actions) {
        let Some(delivery) = self.hooks.deliveries.get_mut(&(channel, id)) else { return };
        if delivery.timer.take().is_some_and(|due| now.since(due) >= HELD_UP) && delivery.call.is_some() {
            // This node stalled, so the response may be waiting to be read.
            return self.wait_with_hook(channel, id, Some(now + LOOK_AGAIN));
        }
        if let Some(call) = delivery.call.take() {
            self.hang_up(call, out);
            let why = format!("no response within {} s", CALL_TIMEOUT.as_secs());
            return self.hook_answered(now, channel, id, Answered::Nothing(why), out);
        }
        self.look_at_hook(now, channel, id, out);
    }

    /// Whoever gets a copy of a history gets its hooks' marks before it.
    pub(super) fn send_marks(&self, to: Place, channel: ChannelId) -> Option<Mail> {
        self.catalogue.hooks().of(channel).next()?;
        let marks = self.hooks.marks.get(&channel).filter(|_| !mutant!(ForgetsMarks)).into_iter().flatten();
        let marks = marks.map(|(hook, mark)| MarkAt { hook: *hook, mark: *mark }).collect();
        Some(Mail::Marks { to, channel, epoch: self.router.members.epoch(), marks })
    }

    /// Mail about hooks that ends here.
    pub(super) fn hear_of_hooks(&mut self, now: Time, mail: Mail, out: &mut Actions) {
        match mail {
            Mail::Marks { channel, epoch, marks, .. } if !self.is_late(epoch) => {
                let marks = marks.into_iter().map(|MarkAt { hook, mark }| (hook, mark)).collect();
                self.hooks.marks.insert(channel, marks);
            }
            Mail::Mark { home, channel, epoch, mark: MarkAt { hook, mark }, .. } if !self.is_late(epoch) => {
                if self.retention(channel).is_some() {
                    self.hooks.marks.entry(channel).or_default().insert(hook, mark);
                }
                self.send_on(Mail::Marked { to: home, channel, epoch, hook }, out);
            }
            Mail::Marked { channel, epoch, hook, .. } if self.is_of_this_epoch(epoch) => {
                if let Some(delivery) = self.hooks.deliveries.get_mut(&(channel, hook)) {
                    delivery.marked();
                    self.look_at_hook(now, channel, hook, out);
                }
            }
            Mail::AskHooks { channel, epoch, from, ticket } => {
                if let Some(waiting) = self.waiting_room(now, channel, out) {
                    return waiting.push(Mail::AskHooks { channel, epoch, from, ticket });
                }
                let states = self.hook_states(now, channel);
                self.send_on(Mail::HookStates { to: from, ticket, states }, out);
            }
            Mail::HookStates { ticket, states, .. } => self.hook_states_came(now, ticket, &states, out),
            _ => {}
        }
    }

    fn hook_states(&self, now: Time, channel: ChannelId) -> Vec<HookState> {
        let Some(copy) = self.histories.copy(channel) else { return Vec::new() };
        let released = self.histories.keepers.get(&channel).map_or(0, |keeper| keeper.released);
        let kept = (released + 1).saturating_sub(copy.first());
        let state = |(id, hook): (HookId, &Hook)| {
            let delivery = self.hooks.deliveries.get(&(channel, id));
            let at = delivery.map_or(hook.start, |delivery| delivery.mark.at);
            let lag = if at.edition == copy.edition { released.saturating_sub(at.offset).min(kept) } else { kept };
            let last = delivery.map(|delivery| delivery.last.clone()).unwrap_or_default();
            let mut reason = last.error.unwrap_or_default();
            reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
            let next = delivery.and_then(Delivery::next_try);
            let next_ms = next.map(|at| u64::try_from(at.since(now).as_millis()).unwrap_or(u64::MAX));
            HookState { hook: id, at, lag, status: last.status.map(u64::from), reason, next_ms }
        };
        self.catalogue.hooks().of(channel).map(state).collect()
    }
}

#[cfg(test)]
#[path = "hooks_tests.rs"]
mod tests;
