//! Converts between a catalogue (the cluster's channel definitions) and the control plane's snapshots and log files, for backups and
//! `wrs restore`. None of this involves a running cluster.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use wrs_raft::EntryKind;

use super::snapshot::{self, Builder};
use super::{Cluster, Directive, Start, State, VERSION, VERSION_MIN, disk};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::NodeId;
use crate::base::random::Random;
use crate::base::time::Time;
use crate::base::versions::FORMAT_7_SINCE;
use crate::effect::FileName;
use crate::model::catalogue::{Catalogue, Command};
use crate::model::members::Members;
use crate::model::storage::StorageCommand;
use crate::settings::Config;
use crate::webhook::HookChange;

// A backup claims `VERSION_MIN`, so that the previous release can restore it. That release refuses one with an escaped name, or with
// anything of storage format 7.
const _: () =
    assert!(VERSION == 14, "a backup must claim the new version if its catalogue has anything that older ones misread");

/// Iterates over the encoded snapshot of a catalogue, without the cluster's members. Each part is small, so encoding never blocks long.
#[derive(Debug)]
pub(crate) struct Export {
    catalogue: Catalogue,
    /// `None` after the last part.
    builder: Option<Builder>,
}

impl Export {
    pub(crate) fn new(catalogue: Catalogue) -> Export {
        Export { catalogue, builder: Some(Builder::streaming(VERSION_MIN)) }
    }
}

impl Iterator for Export {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let builder = self.builder.as_mut()?;
        if !builder.slice(&self.catalogue) {
            return Some(builder.take());
        }
        builder.add_revocations(&self.catalogue);
        builder.add_storage(&self.catalogue);
        builder.add_trailer(VERSION_MIN, &Members::new(), &BoxedMap::new());
        self.builder.take().map(|mut builder| builder.take())
    }
}

/// Decodes the catalogue in a snapshot. Returns `None` if the bytes are invalid or have an unsupported version.
pub(crate) fn read_snapshot(bytes: &Bytes) -> Option<Catalogue> {
    snapshot::read(bytes).map(|decoded| catalogue_of(decoded.state))
}

fn catalogue_of(state: State) -> Catalogue {
    let State { channels, hooks, scoped_tokens, revocations, storage, number: _, members: _, left: _ } = state;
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
    // The version keeps out the nodes that could not read the snapshot.
    let oldest = if catalogue.storage().has_format_7 { FORMAT_7_SINCE } else { VERSION_MIN };
    let version = catalogue.range(None).map(|(_, entry)| entry.channel.since()).fold(oldest, u8::max);
    let mut snapshot = BytesMut::new();
    for part in (Export { catalogue, builder: Some(Builder::streaming(version)) }) {
        snapshot.extend_from_slice(&part);
    }
    disk::new_cluster_files(&snapshot, node, random)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::ChannelId;
    use crate::base::name::ChannelName;
    use crate::base::versions::ESCAPES_SINCE;
    use crate::model::channel::Channel;
    use crate::model::pattern::Pattern;

    #[test]
    fn a_restored_cluster_needs_the_new_version_only_for_an_escaped_name() {
        for (name, version) in [("user:ada", VERSION_MIN), ("user:a!3Ab", ESCAPES_SINCE)] {
            let channel = Channel { name: ChannelName::parse(name).ok(), ..Channel::new(Pattern::PubSub) };
            let mut catalogue = Catalogue::new();
            catalogue.apply(Time::ZERO, 1, &Command::create(ChannelId::from_bits(1, 4), channel));
            let backup = read_snapshot(&Export::new(catalogue).flatten().collect()).unwrap();
            assert!(backup.find(name).is_some());
            let random = &mut Random::from_key([0; 32]);
            let (_, snapshot) = disk::read_log(bootstrap(backup, NodeId(1), random), random).unwrap();
            assert_eq!(snapshot.unwrap().log_version, version);
        }
    }
}
