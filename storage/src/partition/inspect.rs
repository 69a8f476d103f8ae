//! What the simulator sees of an open replica, and of closed files.

use super::context::{Context, Random};
use super::disk::Directory;
use super::store::Check;
use super::{Disk, Partition, Sizes, files};
use crate::protocol::{Batch, ChannelKey, Cursor, Founding, Start, TaskRecordTotals, View, Wanted};

/// So few that no page is cut short by its size.
const PAGE_MESSAGES: u64 = 64;

pub(crate) struct Inspection {
    /// The node id and the incarnation.
    pub(crate) identity: (u64, u64),
    /// The identities in the last checkpoint, and whether each votes.
    pub(crate) members: Vec<((u64, u64), bool)>,
    /// The nodes that vote now.
    pub(crate) voters: Vec<u64>,
    pub(crate) applied: u64,
    /// The index of the last checkpoint.
    pub(crate) saved: u64,
    pub(crate) is_checked: bool,
    /// The size of the tables that the store uses.
    pub(crate) table_bytes: u64,
    pub(crate) task_records: TaskRecordTotals,
}

impl Partition {
    pub(crate) fn inspect(&self) -> Option<Inspection> {
        let replica = self.lifecycle.open_replica()?;
        let checkpoint = replica.last_checkpoint();
        let members =
            checkpoint.position.members.iter().map(|member| ((member.node, member.incarnation), member.is_voter));
        Some(Inspection {
            identity: (checkpoint.node, checkpoint.incarnation),
            members: members.collect(),
            voters: replica.voters(),
            applied: replica.applied(),
            saved: checkpoint.position.index,
            is_checked: replica.is_checked(),
            table_bytes: replica.table_bytes(),
            task_records: replica.task_record_totals(),
        })
    }

    /// The group of the files, and all that a recovery would keep of a history. This can change the files.
    pub(crate) fn salvage(disk: impl Disk + 'static, channel: ChannelKey) -> Option<(Founding, Vec<Batch>)> {
        let cx = &mut Context {
            now: 0,
            millis: 0,
            view: &View::default(),
            directory: &Directory::new(Box::new(disk)),
            sizes: &Sizes::DEFAULT,
            free_bytes: u64::MAX,
            random: &mut Random::new(0),
            output: &mut drop,
        };
        let (mut store, checkpoint) =
            files::open_store(cx, Check::First).ok()?.filter(|(_, found)| !found.is_unused())?;
        let (machine, _) = files::replay(cx, &mut store, &checkpoint).unwrap();
        let (mut start, mut batches) = (Start::Oldest, Vec::new());
        loop {
            let wanted = Wanted { start, before: None, limit: PAGE_MESSAGES, newest: false, follow: false };
            let page = machine.page(&store.rows(), channel, &wanted, 0).unwrap();
            batches.extend(page.batches);
            if !page.more {
                return Some((checkpoint.founding, batches));
            }
            start = Start::After(Cursor { offset: page.before.offset + PAGE_MESSAGES, ..page.before });
        }
    }

    /// How many messages of a history are stored although its limits hide them.
    pub(crate) fn hidden_messages(&mut self, channel: ChannelKey) -> u64 {
        self.lifecycle.replica().unwrap().hidden_messages(channel).unwrap()
    }

    /// The keys and values of the state machine.
    pub(crate) fn rows(&mut self) -> Option<Vec<[Vec<u8>; 2]>> {
        self.lifecycle.replica().map(|replica| replica.rows().unwrap())
    }
}
