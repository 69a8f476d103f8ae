//! The start of the census in a store that has tasks, and the query for the groups of a work queue.

use super::Machine;
use super::alarms::CHANNEL_ROWS;
use crate::machine::entry::Effect;
use crate::machine::header::Content;
use crate::machine::keys::{Key, Space};
use crate::machine::map::{Map, Result};
use crate::machine::update::step_rows;
use crate::machine::{inventory, rows};
use crate::protocol::{AsOf, ChannelKey, GroupInfo, GroupList, GroupQuery, QueueCounts};

/// Returns the first channel that may have tasks from before format 8, and whose census has yet to start.
pub(super) fn first_unvisited(map: &dyn Map) -> Result<Option<ChannelKey>> {
    rows::get(map, &Key::new(Space::Census))
}

impl Machine {
    pub(super) fn start_census(&mut self, map: &mut dyn Map) -> Result<()> {
        self.set_unvisited(map, (self.totals.tasks != QueueCounts::default()).then_some(ChannelKey(0)))
    }

    fn set_unvisited(&mut self, map: &mut dyn Map, first: Option<ChannelKey>) -> Result<()> {
        self.unvisited = first;
        let key = Key::new(Space::Census);
        match first {
            Some(first) => rows::put(map, &key, &first, &[]),
            None => map.remove(&key),
        }
    }

    /// Does a step of starting the census in the queues that had tasks at the switch. An idle queue would otherwise never list its groups.
    #[inline]
    pub(super) fn visit_older_queues(&mut self, map: &mut dyn Map, effects: &mut Vec<Effect>) -> Result<()> {
        let mut visited = 0;
        while let Some(first) = self.unvisited.filter(|_| visited * CHANNEL_ROWS < step_rows()) {
            visited += 1;
            let channel = inventory::next_channel(map, Space::Data, first)?;
            if let Some(channel) = channel
                && self.is_queue(map, channel)?
            {
                self.update(map, channel, effects, |header, update, _| {
                    if let Content::Queue(queue) = &mut header.content {
                        queue.start_census(update);
                    }
                    Ok(())
                })?;
            }
            self.set_unvisited(map, channel.and_then(|channel| channel.0.checked_add(1)).map(ChannelKey))?;
        }
        Ok(())
    }

    /// Returns the present moment of a queue.
    pub(super) fn as_of(&self, channel: ChannelKey, content: &Content) -> AsOf {
        let (last, sequence) = if let Content::Queue(queue) = content { (queue.last, queue.sequence) } else { (0, 0) };
        AsOf { end: self.now.cursor(channel, last), sequence }
    }

    pub(crate) fn task_groups(
        &mut self,
        map: &mut dyn Map,
        channel: ChannelKey,
        query: GroupQuery,
        time: u64,
    ) -> Result<GroupList> {
        self.census.flush(map)?;
        let as_of = self.as_of(channel, &self.headers.get(map, channel)?.content);
        Ok(match (self.tasks(map, channel, time)?, query) {
            (Some(tasks), query) => {
                let is_complete = tasks.queue.size == 0 || tasks.queue.is_census_complete();
                GroupList { groups: tasks.groups(query)?, is_complete, as_of }
            }
            (None, GroupQuery::Named(name)) => {
                GroupList { groups: vec![GroupInfo { name, ..GroupInfo::default() }], is_complete: true, as_of }
            }
            (None, GroupQuery::Largest(_) | GroupQuery::Paused(_) | GroupQuery::PausedAfter { .. }) => {
                GroupList { groups: Vec::new(), is_complete: true, as_of }
            }
        })
    }
}
