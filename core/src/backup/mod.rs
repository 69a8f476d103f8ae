//! Backups: the file format, and the new cluster that a restore creates.
//!
//! A backup has the catalogue as a snapshot of the control plane, and the durable channels as the rows of the partition's store.
//! `protocol/backup` streams it from a running node, and `wrs-node` restores it.

mod file;

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use wrs_storage::protocol::{ChannelKey, Founding};

pub(crate) use file::Header;
pub(crate) use file::Writer;
pub use file::{MAGIC, Reader};

use crate::base::id::NodeId;
use crate::base::random::Random;
use crate::base::time::Time;
use crate::control_plane::offline;
use crate::effect::FileName;
use crate::model::catalogue::{Catalogue, Command};
use crate::model::installation::Installation;
use crate::model::storage::{StorageCommand, StorageState};
use crate::webhook::HookChange;

/// The channels, tokens, webhooks and revocations of a backup or a data directory.
#[derive(Debug)]
pub struct Contents(Catalogue);

impl Contents {
    /// Reads the files of a data directory. Like a recovery, it includes the changes that are not known to be committed.
    ///
    /// # Errors
    /// Why the files cannot be used.
    pub fn of_directory(files: Vec<(FileName, Bytes)>) -> Result<Contents, String> {
        offline::replay(files).map(Contents)
    }

    /// Whether a durable channel exists or has existed.
    pub fn has_storage(&self) -> bool {
        self.0.storage().is_in_use() || self.durable_channels() > 0
    }

    /// The id by which the node or its cluster owns an outbox table.
    pub fn installation(&self) -> Option<Installation> {
        self.0.installation()
    }

    /// The partition that had the durable channels.
    pub fn founding(&self) -> Option<Founding> {
        self.0.storage().founding
    }

    fn durable_channels(&self) -> usize {
        self.0.storage_keys().len()
    }

    /// Has the restored node delete the data in `stored` that belongs to no channel, as if the channel had just been deleted.
    /// Returns how many such channels there are, apart from those whose deletion was already pending.
    pub fn delete_unlisted(&mut self, stored: &[ChannelKey]) -> usize {
        let feeds = self.0.feeds().all().iter().map(|(_, feed)| feed.key.0);
        let mut storage = self.0.storage().clone();
        let known = self.0.storage_keys().iter().map(|(_, key)| *key).chain(feeds);
        let known: BTreeSet<u64> = known.chain(storage.tombstones.iter().copied()).collect();
        let unlisted: Vec<u64> = stored.iter().map(|key| key.0).filter(|key| !known.contains(key)).collect();
        storage.tombstones.extend(unlisted.iter().copied());
        self.0.apply(Time::ZERO, 0, &Command::Storage(StorageCommand::Replace(storage)));
        unlisted.len()
    }

    /// Disables every webhook until it is updated.
    pub fn disable_hooks(&mut self) {
        for (channel, id, hook) in self.0.hooks().clone().all() {
            let change = HookChange::Disable(hook.version);
            self.0.apply(Time::ZERO, 0, &Command::Hook { channel, id, change });
        }
    }

    /// The data directory of a new cluster whose only member is `node`, and whose partition is `founding`. A node refuses to
    /// start on it until the last file is written.
    pub fn into_files(
        mut self,
        node: NodeId,
        founding: Option<Founding>,
        random: &mut Random,
    ) -> Vec<(FileName, Bytes)> {
        let storage = StorageState { founding, ..self.0.storage().clone() };
        self.0.apply(Time::ZERO, 0, &Command::Storage(StorageCommand::Replace(storage)));
        // A copy must not pass for the owner of the original's outbox.
        let (old, new) = (self.0.installation(), Some(Installation::new(random.bits(), true)));
        self.0.apply(Time::ZERO, 0, &Command::Identify { old, new });
        offline::bootstrap(self.0, node, random)
    }
}

/// One line for each kind of item, with its number.
impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "channels      {} ({} durable)", self.0.len(), self.durable_channels())?;
        writeln!(f, "tokens        {}", self.0.scoped_tokens().count())?;
        writeln!(f, "webhooks      {}", self.0.hooks().all().count())?;
        write!(f, "revocations   {}", self.0.revocations().range(None).count())
    }
}
