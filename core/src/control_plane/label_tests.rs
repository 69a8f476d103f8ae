//! Tests of the labels of snapshots and backups, and of what a node says about data from a later release.

use std::sync::Arc;

use bytes::Bytes;
use wrs_raft::record::Segment;

use super::codec::tests::{echo, with_history};
use super::harness::{Sim, millis};
use super::offline::{Export, bootstrap, read_snapshot};
use super::{VERSION, VERSION_MIN, disk, label};
use crate::auth::admission::TokenHash;
use crate::auth::tokens::{Permissions, ScopedToken, ScopedTokenId};
use crate::base::id::{ChannelId, NodeId};
use crate::base::random::Random;
use crate::base::time::Time;
use crate::effect::FileName;
use crate::model::catalogue::{Catalogue, Command};
use crate::model::channel::Channel;
use crate::model::installation::Installation;
use crate::model::name::ChannelName;
use crate::model::revocations::Revocation;
use crate::model::settings_tests::examples;
use crate::model::storage::{StorageCommand, StorageState};
use crate::record::versions::{ESCAPES_SINCE, FORMAT_7_SINCE, FORMAT_8_SINCE};
use crate::webhook::{BodyFormat, Hook, HookChange, HookId, RequestOptions};

fn id(number: u128) -> ChannelId {
    ChannelId::from_bits(number, ChannelId::GROUP_DIGITS_MAX)
}

fn catalogue_after(commands: impl IntoIterator<Item = Command>) -> Catalogue {
    let mut catalogue = Catalogue::new();
    for command in commands {
        catalogue.apply(Time::ZERO, 0, &command);
    }
    catalogue
}

fn needs(catalogue: &Catalogue) -> u8 {
    catalogue.range(None).map(|(id, _)| label::of_channel(catalogue, id)).fold(label::of_rest(catalogue), u8::max)
}

fn export(catalogue: Catalogue) -> Vec<u8> {
    Export::new(catalogue).flatten().collect()
}

fn escaped() -> Channel {
    Channel { name: ChannelName::parse("user:a!3Ab").ok(), ..echo() }
}

#[test]
fn every_kind_of_record_raises_the_label() {
    let channel = id(1);
    let hook = |options| Command::Hook {
        channel,
        id: HookId(1),
        change: HookChange::Create(Box::new(Hook { options, ..Hook::for_tests() })),
    };
    let storage = |format: u8| {
        let (has_format_7, has_format_8, has_format_9) = (format >= 7, format >= 8, format >= 9);
        let state = StorageState {
            founding: None,
            tombstones: [7].into_iter().collect(),
            has_format_7,
            has_format_8,
            has_format_9,
        };
        Command::Storage(StorageCommand::Replace(state))
    };
    for (command, version) in [
        (hook(RequestOptions { format: BodyFormat::Raw, ..RequestOptions::default() }), 6),
        (
            Command::RevokeUser { user: Arc::from("ada"), revocation: Revocation { not_before: 5, expires: 8 }, at: 0 },
            5,
        ),
        (Command::Identify { old: None, new: Some(Installation::new(7, true)) }, 15),
        (storage(6), 6),
        (storage(7), FORMAT_7_SINCE),
        (storage(8), FORMAT_8_SINCE),
        (storage(9), crate::base::versions::FORMAT_9_SINCE),
        (Command::create(id(2), escaped()), ESCAPES_SINCE),
    ] {
        let catalogue = catalogue_after([Command::create(channel, with_history()), command.clone()]);
        assert_eq!(needs(&catalogue), version, "{command:?}");
    }
    let scoped_token = ScopedToken {
        id: ScopedTokenId(1),
        token: TokenHash::of("t"),
        permissions: Permissions { receive: true, send: false },
        until: None,
    };
    assert_eq!(
        needs(&catalogue_after([Command::create(channel, echo()), Command::Admit { channel, scoped_token, at: 0 }])),
        2
    );
}

#[test]
fn a_backup_and_its_restore_have_the_label_of_their_last_channel() {
    for (setting, channel) in examples() {
        let expected = channel.since().max(VERSION_MIN);
        let backup = export(catalogue_after([Command::create(id(1), echo()), Command::create(id(2), channel)]));
        assert_eq!(backup[0], expected, "{}", setting.name);
        let random = &mut Random::from_key([0; 32]);
        let files = bootstrap(read_snapshot(&backup.into()).unwrap(), NodeId(1), random);
        assert!(Segment::decode(&files[0].1).unwrap().is_marked, "{}", setting.name);
        assert_eq!(disk::read_log(files, random).unwrap().1.unwrap().log_version, expected, "{}", setting.name);
    }
}

#[test]
fn the_label_of_a_large_backup_is_found_in_steps() {
    let parts: Vec<Bytes> =
        Export::new(catalogue_after((0..5_000).map(|number| Command::create(id(number), echo())))).collect();
    assert_eq!(parts.iter().take_while(|part| part.is_empty()).count(), 2);
    assert_eq!(read_snapshot(&parts.concat().into()).unwrap().range(None).count(), 5_000);
}

/// The log of this node has no entry that needs the version, as if a command had changed a channel in a way that it does not declare.
#[test]
fn a_snapshot_has_the_label_of_its_contents() {
    let mut sim = Sim::new(1);
    sim.start_with_disk(0);
    sim.converge_within(millis(1_000));
    let cluster = &mut sim.nodes.get_mut(&0).unwrap().cluster;
    assert!(cluster.log_version < ESCAPES_SINCE);
    cluster.want_snapshot();
    cluster.maybe_start_snapshot();
    cluster.write_slice(&catalogue_after([Command::create(id(1), escaped())]));
    let Some(super::Directive::Store(crate::effect::Store::Replace { bytes, .. })) = cluster.output.pop_back() else {
        panic!("the snapshot is not stored");
    };
    assert_eq!(bytes[super::snapshot::SEAL_BYTES], ESCAPES_SINCE);
}

#[test]
fn the_log_is_marked_only_with_a_snapshot_that_0_11_cannot_read() {
    let mut sim = Sim::new(2);
    sim.config.snapshot_length = 5;
    sim.start_with_disk(0);
    sim.converge_within(millis(1_000));
    for (version, is_marked) in [(13, false), (14, true)] {
        assert!(sim.nodes.get_mut(&0).unwrap().cluster.require_version(version));
        for _ in 0..100 {
            sim.create(0);
            sim.run_for(millis(20));
        }
        sim.run_for(millis(500));
        sim.kill(0);
        let files = Vec::from_iter(sim.disks[&0].files.iter().map(|(name, bytes)| (*name, Bytes::from(bytes.clone()))));
        let segments = files.iter().filter(|(name, _)| matches!(name, FileName::Segment(_)));
        assert_eq!(Vec::from_iter(segments.map(|(_, bytes)| Segment::decode(bytes).unwrap().is_marked)), [is_marked]);
        assert_eq!(disk::read_log(files, &mut Random::from_key([0; 32])).unwrap().1.unwrap().log_version, version);
        sim.start_with_disk(0);
        sim.converge_within(millis(5_000));
        sim.check_nothing_lost();
    }
}

#[test]
fn only_a_snapshot_that_is_not_newer_gets_the_advice_to_replace_the_directory() {
    let random = &mut Random::from_key([0; 32]);
    let mut refusal = |label: u8| {
        let files = disk::new_cluster_files(&[label, 0xEE], NodeId(1), random);
        disk::read(files, random).unwrap_err().to_string()
    };
    assert!(refusal(VERSION).contains("empty directory"));
    let newer = refusal(VERSION + 1);
    assert!(newer.contains("needs a newer version of wrs"), "{newer}");
    assert!(["empty", "damaged", "restore"].iter().all(|word| !newer.contains(word)), "{newer}");
}

/// A new record takes an unused kind of item, bit or value. If it claims no new version, this build accepts more variations of a snapshot
/// as those of the previous release than that release does, which would call them damaged.
///
/// `released_snapshot.txt` has every kind of item as that release writes it. A line has a description, the number of variations that the
/// release accepts, and the items of one catalogue. The number omits those with a send buffer of 0, which no release writes. Change the file only when you raise `PROTOCOL_MIN`.
#[test]
fn what_the_previous_release_cannot_read_needs_a_newer_version() {
    let trailer = export(Catalogue::new()).split_off(1);
    let is_claimed_as_old = |items: &[u8]| {
        let snapshot = [&[VERSION][..], items, &trailer[..]].concat();
        read_snapshot(&snapshot.into()).is_some_and(|catalogue| needs(&catalogue) <= VERSION_MIN)
    };
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/control_plane/released_snapshot.txt");
    let recorded = std::fs::read_to_string(path).unwrap();
    let (mut found, mut expected) = (Vec::new(), Vec::new());
    for line in recorded.lines() {
        let [what, count, hex] = Vec::from_iter(line.split(": "))[..] else { panic!("{line}") };
        let items =
            Vec::from_iter((0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()));
        assert!(is_claimed_as_old(&items), "{what}");
        let mut accepted = 0;
        for at in 0..items.len() {
            for byte in (0..8).map(|bit| items[at] ^ (1 << bit)).chain(0..8) {
                accepted += usize::from(is_claimed_as_old(&[&items[..at], &[byte][..], &items[at + 1..]].concat()));
            }
        }
        for kind in 0..=u8::MAX {
            for length in [0, 1, 2, 4, 8, 9, 16] {
                accepted += usize::from(is_claimed_as_old(&[&items[..], &[kind][..], &vec![1; length][..]].concat()));
            }
        }
        found.push((what, accepted));
        expected.push((what, count.parse::<usize>().unwrap()));
    }
    assert!(!found.is_empty());
    assert_eq!(found, expected, "give the new record its version in `Channel::since` or `Logged::since`");
}
