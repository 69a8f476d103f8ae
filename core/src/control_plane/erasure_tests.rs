//! Deleted channels leave the data directory. A channel's id stands for all of its data here.

use super::disk_tests::cluster_with_disks;
use super::harness::{Sim, millis};
use super::*;
use crate::base::id::ChannelId;
use crate::model::catalogue::Removal;

const PERIOD: Duration = Duration::from_secs(20);

fn single_node() -> Sim {
    let mut sim = Sim::new(1);
    sim.config.erase_within = Some(PERIOD);
    sim.start_with_disk(0);
    sim.converge_within(millis(1_000));
    sim
}

/// Returns the lowest id, which a snapshot writes first.
fn create(sim: &mut Sim, count: usize) -> ChannelId {
    sim.create_many(0, count);
    sim.run_for(millis(1_000));
    sim.nodes[&0].catalogue.range(None).next().unwrap().0
}

fn is_stored(sim: &Sim, node: usize, id: ChannelId) -> bool {
    let mark = id.bits().to_le_bytes();
    sim.disks[&node].files.values().any(|bytes| bytes.windows(mark.len()).any(|found| found == mark))
}

#[test]
fn a_deletion_causes_one_snapshot_after_half_of_the_period() {
    let mut sim = single_node();
    let id = create(&mut sim, 3);
    let files = sim.disks[&0].files.clone();
    sim.run_for(2 * PERIOD);
    assert_eq!(sim.disks[&0].files, files, "a node without deletions writes");

    sim.delete(0, id);
    sim.run_for(PERIOD / 2 - millis(100));
    assert!(is_stored(&sim, 0, id) && sim.nodes[&0].cluster.oldest_deletion().is_some());
    sim.run_for(millis(1_000));
    assert!(!is_stored(&sim, 0, id) && sim.nodes[&0].cluster.oldest_deletion().is_none());
    let files = sim.disks[&0].files.clone();
    sim.run_for(2 * PERIOD);
    assert_eq!(sim.disks[&0].files, files);
}

/// The snapshot then has the channel and its deletion, and no entry follows it.
#[test]
fn a_channel_that_is_deleted_during_a_snapshot_is_erased() {
    for restarts in [false, true] {
        let mut sim = single_node();
        let id = create(&mut sim, 3);
        let peer = sim.nodes.get_mut(&0).unwrap();
        peer.cluster.want_snapshot();
        peer.cluster.maybe_start_snapshot();
        // A queued change keeps the first slice from completing the snapshot.
        let nothing = Command::Delete { id: ChannelId::from_bits(1, sim.config.id_length), why: Removal::Deleted };
        peer.cluster.output.push_back(Directive::Apply { number: 0, command: nothing });
        peer.cluster.write_slice(&peer.catalogue);
        peer.cluster.output.pop_back();
        let paused = std::mem::take(&mut peer.cluster.snapshots);
        sim.delete(0, id);
        sim.run_for(millis(100));
        sim.with(0, |cluster, _| {
            cluster.snapshots = paused;
            cluster.snapshots.note(&Command::Delete { id, why: Removal::Deleted });
        });
        sim.run_for(millis(1_000));
        assert!(is_stored(&sim, 0, id) && sim.disks[&0].files.keys().any(|file| matches!(file, FileName::Snapshot(_))));

        if restarts {
            sim.kill(0);
            sim.start_with_disk(0);
        }
        sim.run_for(PERIOD - millis(2_000));
        assert!(!is_stored(&sim, 0, id), "restarts: {restarts}");
        sim.kill(0);
        sim.start_with_disk(0);
        sim.converge_within(millis(5_000));
        assert_eq!(sim.nodes[&0].catalogue.range(None).count(), 2);
    }
}

#[test]
fn a_node_that_was_stopped_erases_soon_after_it_has_caught_up() {
    let mut sim = cluster_with_disks(1);
    let id = create(&mut sim, 1);
    sim.kill(2);
    sim.run_for(millis(10_000));
    sim.delete(0, id);
    sim.run_for(millis(1_000));
    sim.with(0, |cluster, now| cluster.erase(now, 1));
    sim.run_for(millis(1_000));
    assert_eq!([0, 1, 2].map(|node| is_stored(&sim, node, id)), [false, true, true]);

    sim.start_with_disk(2);
    sim.run_for(millis(70_000));
    assert_eq!([0, 1, 2].map(|node| is_stored(&sim, node, id)), [false, true, false]);
}
