//! Adding tasks, and making delayed ones ready.

use super::groups::group_charge;
use super::rows::{Body, GroupId, LongBody, Position, TASK_CHARGE, TaskState, state_key};
use crate::machine::clock::after;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::{Append, GroupRun, Message, Refusal};

impl Queue {
    /// Returns why the queue cannot take these tasks.
    pub(in crate::machine) fn refusal(&self, tasks: &[Message]) -> Option<Refusal> {
        let sizes = tasks.iter().map(|task| u64::from(task.size));
        if sizes.clone().any(|size| size > self.bytes_max) {
            return Some(Refusal::TooLarge);
        }
        let is_full =
            self.size + tasks.len() as u64 > self.size_max || self.bytes + sizes.sum::<u64>() > self.bytes_max;
        is_full.then_some(Refusal::QueueFull)
    }

    pub(in crate::machine) fn append(
        &mut self,
        update: &mut Update,
        append: &Append,
        groups: &[GroupRun],
    ) -> Result<()> {
        let due = after(update.now.time, append.delay_ms);
        for (Message { size, frame }, name) in append.messages.iter().zip(GroupRun::expand(groups)) {
            self.last += 1;
            self.size += 1;
            self.bytes += u64::from(*size);
            self.frame_max = self.frame_max.max(frame.0.len() as u64);
            let (frame_bytes, group) = (frame.0.len() as u64 + group_charge(name), name.map(GroupId::of));
            update.charged += TASK_CHARGE + frame_bytes;
            let position = self.join_group(update, group, due)?;
            // The lease key shows that every replica can read the long form.
            let long = (update.serials.is_some() || group.is_some())
                .then(|| LongBody { first_position: (due, self.sequence), group: name.map(str::to_owned) });
            Body { size: *size, time: append.time, long }.put(update, self.last, &frame.0)?;
            self.link(update, self.last, position)?;
            if group.is_some() {
                let mut state = TaskState::new(*size, frame_bytes, position);
                state.extra.group = group;
                state.put(update, self.last)?;
            }
        }
        Ok(())
    }

    /// Moves the tasks whose delay has ended to the ready index, where they are ordered by that end.
    pub(super) fn promote_delayed(&mut self, update: &mut Update) -> Result<()> {
        while self.counts.delayed > 0 {
            let Some((key, offset)) = rows::first(update.map, &update.key(Table::Delayed).all(), 1)?.pop() else {
                break;
            };
            let [time, sequence] = keys::suffix(&key);
            if time > update.now.time || update.budget == 0 {
                update.wake_at(time);
                break;
            }
            update.spend(1);
            let ready = Position::Ready { time, sequence };
            if let Some(state) = rows::get::<TaskState>(update.map, &state_key(update.channel, offset))? {
                self.relink(update, offset, state, ready)?;
            } else {
                self.unlink(update, offset, Position::Delayed { time, sequence })?;
                self.link(update, offset, ready)?;
            }
        }
        Ok(())
    }
}
