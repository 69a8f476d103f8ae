//! Simulates clusters with the limits of a real server, and with more entries on one shard than those limits.

use wrs_tests::cluster_sim::durable::crowd;
use wrs_tests::cluster_sim::replay;

#[test]
fn long_lists_cross_nodes_in_parts() {
    let records = replay::side_by_side(&replay::seeds(0..1, 0..6), crowd::run);
    assert!(records.iter().all(|count| *count > 0));
}
