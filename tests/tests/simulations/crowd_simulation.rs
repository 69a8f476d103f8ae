//! Simulates clusters with production limits, in which one shard has more entries than fit into one message between
//! nodes.

use wrs_tests::sim::cluster::durable::crowd;
use wrs_tests::sim::cluster::replay;

#[test]
#[ignore = "long: scripts/test-long"]
fn long_lists_cross_nodes_in_parts() {
    let records = replay::run_in_parallel(&replay::seeds(0..1, 0..6), crowd::run);
    assert!(records.iter().all(|count| *count > 0));
}
