//! Histories at their home and their heir: what keeps the two copies of each the same.
//!
//! The rules are few, and each is there because messages are lost, or come twice, without it:
//! - A home serves once its heir has the same copy, and nobody else has any.
//! - It tells nobody of a message that its heir does not have: no reader, no resume, no sender.
//! - When the live nodes change, it stops at once. What it had not released is sent again by the senders' shards.
//!
//! `readers` is about those who read.

use std::collections::{BTreeMap, BTreeSet};

use super::{Shard, Wake};
use crate::action::Actions;
use crate::base::cursor::{Cursor, Edition};
use crate::base::id::{ChannelId, Life, ShardId};
use crate::base::time::Time;
use crate::broker::history::{Copy, Keeper, Move, Numbered, Origin, Place, Stage};
use crate::broker::owner::home_of;
use crate::model::catalogue::Retention;
use crate::peer::{CopyAt, CopyRun, Live, Mail, Piece, Put, Question};
use crate::wire::frame;

impl Shard {
    /// This shard, as others name it.
    pub(super) fn place_here(&self) -> Place {
        (self.router.life, self.here)
    }

    /// What a channel keeps, if it keeps a history.
    pub(super) fn retention(&self, channel: ChannelId) -> Option<Retention> {
        self.catalogue.get(channel)?.channel.history
    }

    /// The home of a channel's history, and its heir.
    fn pair(&self, channel: ChannelId) -> Option<(Place, Option<Place>)> {
        let members = &self.router.members;
        let place = |life: Life| {
            let shards = members.node_of(life).and_then(|node| members.get(node)).map_or(1, |member| member.shards);
            (life, home_of(channel, shards))
        };
        let (home, heir) = members.pair(channel)?;
        Some((place(home), heir.map(place)))
    }

    /// Whether a word about copies is older than what this shard has told of its own.
    pub(super) fn is_late(&self, epoch: u64) -> bool {
        epoch < self.router.sealed
    }

    /// Whether a word is of the epoch in which this shard's homes serve, or will go on as soon as there is a lease again.
    pub(super) fn is_of_this_epoch(&self, epoch: u64) -> bool {
        epoch == self.opened_or_closed() && epoch == self.router.members.epoch()
    }

    /// The copies that this shard has, for their new homes.
    pub(super) fn copies_here(&self) -> Vec<CopyAt> {
        let place = self.place_here();
        self.histories.copies().map(|(channel, copy)| CopyAt { channel, place, end: copy.end() }).collect()
    }

    /// Starts a history with the copies that were reported for it, unless it is started already.
    pub(super) fn start_history(&mut self, now: Time, channel: ChannelId, out: &mut Actions) {
        if self.histories.keepers.contains_key(&channel) {
            return;
        }
        let copies = self.rebalance.shard.copies(channel);
        let count = copies.len();
        self.begin(now, channel, copies, out);
        if count > 0 && self.histories.keepers.get(&channel).is_some_and(|keeper| !keeper.is_open()) {
            self.rebalance.shard.wait_for(channel, count);
        }
    }

    /// Begins to be the home of a history, if this shard is.
    fn begin(&mut self, now: Time, channel: ChannelId, copies: BTreeMap<Place, Cursor>, out: &mut Actions) {
        let here = self.place_here();
        let Some((_, heir)) = self.pair(channel).filter(|(home, _)| *home == here) else { return };
        if self.retention(channel).is_none() {
            // A copy of a channel that is deleted. Whoever has it hears of that, too.
            return;
        }
        let from = copies.keys().next().copied();
        let has_copy = copies.contains_key(&here) && self.histories.copy(channel).is_some();
        self.histories.keepers.insert(channel, Keeper::new(heir, copies));
        match from {
            Some(from) if !has_copy => {
                let epoch = self.router.members.epoch();
                self.send_on(Mail::Fetch { to: from, home: here, channel, epoch }, out);
            }
            Some(_) => self.have_copy(now, channel, out),
            None => {
                let edition = if mutant!(BeginsUnderTheOldName) { 0 } else { self.random.bits() };
                self.put_copy(now, channel, Copy::new(Edition::of_bits(edition)));
                self.have_copy(now, channel, out);
            }
        }
    }

    /// At the home: it has a copy. Whatever was released is in it, whoever had it before. Now the heir gets the same.
    fn have_copy(&mut self, now: Time, channel: ChannelId, out: &mut Actions) {
        let Some(end) = self.histories.copy(channel).map(Copy::end) else { return };
        let Some(keeper) = self.histories.keepers.get_mut(&channel) else { return };
        if keeper.heir_has(end) {
            return self.drop_others(now, channel, out);
        }
        keeper.stage = Stage::Giving;
        if let Some(heir) = keeper.heir {
            self.histories.moving.push_back(Move { to: heir, channel, sent: None });
            self.move_copies(out);
        }
        if mutant!(ServesBeforeTheHeirHasAll) {
            self.serve(now, channel, out);
        }
    }

    /// At the home: it and its heir have the same. An old copy elsewhere could be taken for the newest one day.
    fn drop_others(&mut self, now: Time, channel: ChannelId, out: &mut Actions) {
        let (home, epoch) = (self.place_here(), self.router.members.epoch());
        let Some(keeper) = self.histories.keepers.get_mut(&channel) else { return };
        let others = if mutant!(LeavesOldCopies) { BTreeSet::new() } else { keeper.others(home) };
        keeper.stage = Stage::Dropping(others.clone());
        for to in &others {
            self.send_on(Mail::Drop { to: *to, home, channel, epoch }, out);
        }
        if others.is_empty() {
            self.serve(now, channel, out);
        }
    }

    /// At the home: everything is where it belongs. All that the copy holds counts as released.
    fn serve(&mut self, now: Time, channel: ChannelId, out: &mut Actions) {
        let Some(last) = self.histories.copy(channel).map(|copy| copy.last) else { return };
        let Some(keeper) = self.histories.keepers.get_mut(&channel).filter(|keeper| !keeper.is_open()) else { return };
        keeper.stage = Stage::Open;
        (keeper.released, keeper.copied) = (last, last);
        let waiting = std::mem::take(&mut keeper.waiting);
        self.history_is_settled(channel);
        for mail in waiting {
            self.take_kept(now, mail, out);
        }
        self.begin_hooks(now, channel, out);
    }

    /// Sends copies on as long as there is room on their ways, one piece after another.
    pub(super) fn move_copies(&mut self, out: &mut Actions) {
        while let Some(Move { to, channel, sent }) = self.histories.moving.front().copied() {
            let piece = self.histories.copy(channel).map(|copy| copy.piece(sent));
            let (Some(hop), Some(piece)) = (self.router.toward(to.0, to.1), piece) else {
                self.histories.moving.pop_front();
                continue;
            };
            if self.router.windows.is_full(hop) {
                return;
            }
            if sent.is_none()
                && let Some(marks) = self.send_marks(to, channel)
            {
                self.send_on(marks, out);
            }
            let sent = piece.after + frame::count(&piece.frames) as u64;
            if piece.is_last {
                self.histories.moving.pop_front();
            } else if let Some(front) = self.histories.moving.front_mut() {
                front.sent = Some(sent);
            }
            let (from, epoch) = (self.place_here(), self.router.members.epoch());
            self.router.forward(hop, Mail::Piece { to, from, channel, epoch, piece: Box::new(piece) }, None, out);
        }
    }

    /// Puts a copy in place of what was there.
    fn put_copy(&mut self, now: Time, channel: ChannelId, mut copy: Copy) {
        self.drop_copy(channel);
        copy.keep_senders(now);
        self.histories.insert(channel, copy);
        self.wait_for_expiry(channel, Time::ZERO);
    }

    /// Lets a copy go.
    fn drop_copy(&mut self, channel: ChannelId) {
        if let Some(mut copy) = self.histories.remove(channel) {
            self.timers.set(&mut copy.timer, Wake::History(channel), None);
            self.note_history_usage();
        }
    }

    /// A channel has gone, and its history with it.
    pub(super) fn forget_history(&mut self, channel: ChannelId) {
        self.drop_copy(channel);
        self.histories.keepers.remove(&channel);
        self.histories.arriving.remove(&channel);
        self.histories.stalled.remove(&channel);
        self.history_is_settled(channel);
    }

    /// The node's life is over, and so is what it has kept.
    pub(super) fn forget_histories(&mut self, out: &mut Actions) {
        let channels: Vec<ChannelId> = self.histories.copies().map(|(channel, _)| channel).collect();
        channels.into_iter().for_each(|channel| self.forget_history(channel));
        self.forget_all_hooks(out);
        self.histories.hold();
        self.reset_history_budget();
    }

    /// Where questions about a history wait until its home serves it. `None`: it does. The first question makes it begin. Whoever sent
    /// them is credited at once: the home may wait for a copy that comes the other way, and senders have bounds of their own.
    pub(super) fn waiting_room(&mut self, now: Time, channel: ChannelId, out: &mut Actions) -> Option<&mut Vec<Mail>> {
        self.start_history(now, channel, out);
        let keeper = self.histories.keepers.get_mut(&channel)?;
        (!keeper.is_open()).then_some(&mut keeper.waiting)
    }

    /// At the home: messages to be kept.
    pub(super) fn put(&mut self, now: Time, channel: ChannelId, epoch: u64, put: Box<Put>, out: &mut Actions) {
        if let Some(waiting) = self.waiting_room(now, channel, out) {
            return waiting.push(Mail::Put { channel, epoch, put });
        }
        let place = (put.from.life, put.from.shard);
        let origin = Origin { place, number: put.number, heard: put.heard, key: put.key };
        let found = self.histories.copy(channel).map(|copy| (copy.find(&origin), copy.last));
        let Some(keeper) = self.histories.keepers.get_mut(&channel) else { return };
        let Some((found, before)) = found else { return };
        if let Some(last) = found {
            // It came before, and its sender has not heard of that: it gets the number that it had got.
            if last <= keeper.released || mutant!(ConfirmsRepeatsEarly) {
                self.confirm(channel, Numbered { last, place, number: put.number }, out);
            } else {
                keeper.repeats.push(Numbered { last, place, number: put.number });
            }
            return;
        }
        let time = self.router.scribe.millis();
        let run = self.histories.change(channel, |copy| copy.append(&origin, put.from, &put.frames, now, time));
        let Some(run) = run.flatten() else { return };
        let numbered = Numbered { last: run.last, place, number: put.number };
        self.number(now, channel, numbered, (before, time), *put, out);
    }

    /// At the home: a run has its numbers. The heir gets it before anybody hears of it.
    fn number(
        &mut self,
        now: Time,
        channel: ChannelId,
        run: Numbered,
        (before, time): (u64, u64),
        put: Put,
        out: &mut Actions,
    ) {
        let (home, epoch) = (self.place_here(), self.router.members.epoch());
        let places = self.histories.copy(channel).map(|copy| (copy.at(before), copy.first()));
        let (Some((before, first)), Some(keeper)) = (places, self.histories.keepers.get_mut(&channel)) else { return };
        keeper.open.push_back(run);
        let heir = keeper.heir;
        if heir.is_none() || mutant!(ReleasesBeforeTheHeirHasIt) {
            keeper.copied = run.last;
        }
        if mutant!(ConfirmsEarly) {
            self.confirm(channel, run, out);
        }
        if let Some(to) = heir {
            let copied = CopyRun { home, before, first, time, born: now, put };
            self.send_on(Mail::Copy { to, channel, epoch, run: Box::new(copied) }, out);
        }
        self.release(now, channel, out);
        self.wait_for_expiry(channel, Time::ZERO);
    }

    /// At the home: whatever the heir has is told to readers and senders, in order.
    pub(super) fn release(&mut self, now: Time, channel: ChannelId, out: &mut Actions) {
        while let Some(keeper) = self.histories.keepers.get_mut(&channel)
            && keeper.has_copied()
        {
            let windows = &self.router.windows;
            let followers = keeper.followers.keys();
            if followers.filter_map(|to| self.router.toward(to.0, to.1)).any(|hop| windows.is_full(hop)) {
                self.histories.stalled.insert(channel);
                break;
            }
            let Some(run) = keeper.open.pop_front() else { break };
            let before = std::mem::replace(&mut keeper.released, run.last);
            self.publish_kept(channel, before, out);
            if !mutant!(ConfirmsEarly) {
                self.confirm(channel, run, out);
            }
        }
        let repeats = self.histories.keepers.get_mut(&channel).map(Keeper::released_repeats).unwrap_or_default();
        for repeat in repeats {
            self.confirm(channel, repeat, out);
        }
        self.trim(now, channel);
        self.hooks_hear(now, channel, out);
    }

    /// At the home: the limits of the channel and of the node push out what is old.
    fn trim(&mut self, now: Time, channel: ChannelId) {
        let Some(limits) = self.retention(channel) else { return };
        let released = self.histories.keepers.get(&channel).map_or(u64::MAX, |keeper| keeper.released);
        self.histories.change(channel, |copy| copy.trim(limits, now, released));
        self.make_room();
    }

    /// At the home: gives the run behind this message to every shard with readers at the end, by way of one message to each node.
    fn publish_kept(&mut self, channel: ChannelId, before: u64, out: &mut Actions) {
        let Some(copy) = self.histories.copy(channel) else { return };
        let Some(run) = copy.runs_behind(before).next().cloned() else { return };
        let before = copy.at(before);
        let Some(keeper) = self.histories.keepers.get(&channel) else { return };
        let mut nodes: BTreeMap<Life, Vec<ShardId>> = BTreeMap::new();
        for (life, shard) in keeper.followers.keys() {
            nodes.entry(*life).or_default().push(*shard);
        }
        let (own, epoch) = (self.router.life, self.router.members.epoch());
        for (to, shards) in nodes {
            // Within the node each shard is told by itself.
            let parts = if to == own { shards.chunks(1) } else { shards.chunks(shards.len().max(1)) };
            for shards in parts {
                let shards = shards.to_vec();
                let live = Live { to, shards, before, time: run.time, from: run.from, frames: run.frames.clone() };
                self.send_on(Mail::Live { channel, epoch, live: Box::new(live) }, out);
            }
        }
    }

    /// At the home: a sender's shard hears that its messages are kept.
    fn confirm(&mut self, channel: ChannelId, Numbered { last, place, number }: Numbered, out: &mut Actions) {
        if let Some(end) = self.histories.copy(channel).map(|copy| copy.at(last)) {
            self.send_on(Mail::Kept { to: place, channel, number, end }, out);
        }
    }

    /// At the home: a reader asks how it goes on.
    pub(super) fn read_history(
        &mut self,
        now: Time,
        channel: ChannelId,
        epoch: u64,
        question: Box<Question>,
        out: &mut Actions,
    ) {
        if let Some(waiting) = self.waiting_room(now, channel, out) {
            return waiting.push(Mail::Read { channel, epoch, question });
        }
        let Question { from, ticket, wanted } = *question;
        self.trim(now, channel);
        let Some(keeper) = self.histories.keepers.get_mut(&channel) else { return };
        let Some(copy) = self.histories.copies.get(&channel) else { return };
        let page = copy.page(ticket, &wanted, keeper.released, now);
        if page.follows {
            let newest = keeper.followers.entry(from).or_insert(ticket);
            *newest = ticket.max(*newest);
        }
        self.send_on(Mail::Page { to: from, channel, epoch, page: Box::new(page) }, out);
    }

    /// Mail about copies, from a home to its heir or to whoever had one before, and back.
    pub(super) fn hear_of_copies(&mut self, now: Time, mail: Mail, out: &mut Actions) {
        match mail {
            Mail::Fetch { to: _, home, channel, epoch } if !self.is_late(epoch) => {
                self.histories.moving.push_back(Move { to: home, channel, sent: None });
                self.move_copies(out);
            }
            Mail::Piece { from, channel, epoch, piece, .. } if !self.is_late(epoch) => {
                self.take_piece(now, (from, epoch), channel, &piece, out);
            }
            Mail::Copy { channel, epoch, run, .. } if !self.is_late(epoch) => self.copy_run(channel, epoch, &run, out),
            Mail::Drop { to, home, channel, epoch } if !self.is_late(epoch) => {
                self.drop_copy(channel);
                self.drop_marks(channel);
                self.send_on(Mail::Dropped { to: home, from: to, channel, epoch }, out);
            }
            Mail::Copied { channel, epoch, end, .. } if self.is_of_this_epoch(epoch) => {
                self.heir_has(now, channel, end, out);
            }
            Mail::Dropped { from, channel, epoch, .. } if self.is_of_this_epoch(epoch) => {
                let Some(keeper) = self.histories.keepers.get_mut(&channel) else { return };
                let Stage::Dropping(others) = &mut keeper.stage else { return };
                others.remove(&from);
                if others.is_empty() {
                    self.serve(now, channel, out);
                }
            }
            _ => {}
        }
    }

    /// A part of a copy has come: to a home that has asked for it, or to an heir.
    fn take_piece(
        &mut self,
        now: Time,
        (from, epoch): (Place, u64),
        channel: ChannelId,
        piece: &Piece,
        out: &mut Actions,
    ) {
        if self.retention(channel).is_none() {
            return;
        }
        let begun = if piece.is_first { Some(Copy::of_piece(piece)) } else { self.histories.arriving.remove(&channel) };
        let Some(mut copy) = begun else { return };
        copy.add(piece);
        if !piece.is_last {
            self.histories.arriving.insert(channel, copy);
            return;
        }
        let end = copy.end();
        self.put_copy(now, channel, copy);
        self.make_room();
        match self.histories.keepers.get(&channel) {
            Some(keeper) if keeper.stage == Stage::Fetching => self.have_copy(now, channel, out),
            _ => self.send_on(Mail::Copied { to: from, channel, epoch, end }, out),
        }
    }

    /// At the heir: the home has numbered a run.
    fn copy_run(&mut self, channel: ChannelId, epoch: u64, run: &CopyRun, out: &mut Actions) {
        let CopyRun { home, before, first, time, born, put } = run;
        let origin =
            Origin { place: (put.from.life, put.from.shard), number: put.number, heard: put.heard, key: put.key };
        // Without a copy the channel is deleted here, and soon at the home.
        let Some(end) = self.histories.copy(channel).map(Copy::end) else { return };
        debug_assert!(end == *before || cfg!(feature = "mutants"), "a copy has a hole: {end}, then {before}");
        if end != *before {
            return;
        }
        let end = self.histories.change(channel, |copy| {
            copy.append(&origin, put.from, &put.frames, *born, *time);
            copy.trim_to(*first);
            copy.end()
        });
        self.make_room();
        self.wait_for_expiry(channel, Time::ZERO);
        if let Some(end) = end {
            self.send_on(Mail::Copied { to: *home, channel, epoch, end }, out);
        }
    }

    /// At the home: its heir has all up to here.
    fn heir_has(&mut self, now: Time, channel: ChannelId, end: Cursor, out: &mut Actions) {
        let Some(keeper) = self.histories.keepers.get_mut(&channel) else { return };
        match keeper.stage {
            Stage::Giving => self.drop_others(now, channel, out),
            Stage::Open => {
                keeper.copied = keeper.copied.max(end.offset);
                self.release(now, channel, out);
            }
            Stage::Fetching | Stage::Dropping(_) => {}
        }
    }

    /// Some peer has dealt with what it was sent: what waited for that goes on.
    pub(super) fn go_on_with_histories(&mut self, now: Time, out: &mut Actions) {
        self.move_copies(out);
        for channel in std::mem::take(&mut self.histories.stalled) {
            self.release(now, channel, out);
        }
    }
}
