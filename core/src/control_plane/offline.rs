//! Converts between a catalogue (the cluster's channel definitions) and the control plane's snapshots and log files, for backups and
//! `wrs restore`. None of this involves a running cluster.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use wrs_raft::EntryKind;

use super::snapshot::{self, Builder};
use super::{Cluster, Directive, Start, State, VERSION_MIN, disk, label};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeId};
use crate::base::random::Random;
use crate::base::time::Time;
use crate::effect::FileName;
use crate::model::catalogue::{Catalogue, Command};
use crate::model::members::Members;
use crate::model::storage::StorageCommand;
use crate::settings::Config;
use crate::webhook::HookChange;

/// The number of channels that one step of an export examines for its label.
const LABEL_STEP_CHANNELS: usize = 2_048;

/// Iterates over the encoded snapshot of a catalogue, without the cluster's members. Each part is small, so encoding never blocks long.
/// The [`label`] comes first and depends on all channels, so a large catalogue starts with empty parts.
#[derive(Debug)]
pub(crate) struct Export {
    catalogue: Catalogue,
    /// It is complete after `Stage::Labeling`.
    label: u8,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// With the last channel that was examined.
    Labeling(Option<ChannelId>),
    Writing(Builder),
    Done,
}

impl Export {
    pub(crate) fn new(catalogue: Catalogue) -> Export {
        // Releases before the previous one are not tested with what this one writes.
        Export { label: VERSION_MIN.max(label::of_rest(&catalogue)), catalogue, stage: Stage::Labeling(None) }
    }
}

impl Iterator for Export {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if let Stage::Labeling(last) = &mut self.stage {
            for (id, _) in self.catalogue.range(*last).take(LABEL_STEP_CHANNELS) {
                self.label = self.label.max(label::of_channel(&self.catalogue, id));
                *last = Some(id);
            }
            if self.catalogue.range(*last).next().is_some() {
                return Some(Bytes::new());
            }
            self.stage = Stage::Writing(Builder::streaming(self.label));
        }
        let Stage::Writing(builder) = &mut self.stage else { return None };
        if !builder.slice(&self.catalogue) {
            return Some(builder.take());
        }
        builder.add_revocations(&self.catalogue);
        builder.add_storage(&self.catalogue);
        builder.add_trailer(self.label, &Members::new(), &BoxedMap::new());
        let last = builder.take();
        self.stage = Stage::Done;
        Some(last)
    }
}

/// Decodes the catalogue in a snapshot. Returns `None` if the bytes are invalid or have an unsupported version.
pub(crate) fn read_snapshot(bytes: &Bytes) -> Option<Catalogue> {
    snapshot::read(bytes).map(|decoded| catalogue_of(decoded.state))
}

fn catalogue_of(state: State) -> Catalogue {
    let State { channels, hooks, scoped_tokens, revocations, storage, installation, number: _, members: _, left: _ } =
        state;
    let mut catalogue = Catalogue::new();
    let mut apply = |command| _ = catalogue.apply(Time::ZERO, 0, &command);
    for (id, channel) in channels {
        apply(Command::create(id, channel));
    }
    for (channel, id, hook) in hooks {
        apply(Command::Hook { channel, id, change: HookChange::Create(Box::new(hook)) });
    }
    for (channel, scoped_token) in scoped_tokens {
        apply(Command::Admit { channel, scoped_token, at: 0 });
    }
    for (user, revocation) in revocations {
        apply(Command::RevokeUser { user, revocation, at: 0 });
    }
    apply(Command::Storage(StorageCommand::Replace(storage)));
    apply(Command::Identify { old: None, new: installation });
    catalogue
}

/// The catalogue after every entry in the log of a data directory.
pub(crate) fn replay(files: Vec<(FileName, Bytes)>) -> Result<Catalogue, String> {
    // The node below only decodes entries and drops repeated ones, so its random numbers are never used.
    let mut random = Random::from_key([0; 32]);
    let (boot, snapshot) = disk::read_log(files, &mut random)?;
    let start = Start { random, address: None, port: 0, stored: None, founders: None };
    let mut cluster =
        Cluster::new(&Arc::new(Config::default()), start, Time::ZERO).map_err(|error| error.to_string())?;
    if let Some(decoded) = snapshot {
        cluster.restore(boot.snapshot.index, decoded);
    }
    for entry in &boot.entries {
        if entry.index > boot.snapshot.index && entry.kind == EntryKind::Normal && !entry.payload.is_empty() {
            cluster.apply_entry(entry.index, &entry.payload);
        }
    }
    let mut catalogue = Catalogue::new();
    for directive in cluster.output {
        match directive {
            Directive::Restore(state) => catalogue = catalogue_of(*state),
            Directive::Apply { command, .. } => _ = catalogue.apply(Time::ZERO, 0, &command),
            Directive::Fail(why) => return Err(why),
            _ => {}
        }
    }
    Ok(catalogue)
}

/// The files of a new cluster with this catalogue, whose only voter is `node`. The identity comes last.
pub(crate) fn bootstrap(catalogue: Catalogue, node: NodeId, random: &mut Random) -> Vec<(FileName, Bytes)> {
    let mut snapshot = BytesMut::new();
    for part in Export::new(catalogue) {
        snapshot.extend_from_slice(&part);
    }
    disk::new_cluster_files(&snapshot, node, random)
}
