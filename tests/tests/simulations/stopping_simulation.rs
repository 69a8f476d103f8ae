//! Simulates the stop of a server with a crowd of subscribers, on a node, a cluster and relays.

use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::stopping;

#[test]
#[ignore = "long: scripts/test-long"]
fn a_crowd_moves_to_other_servers_in_batches() {
    replay::run_in_parallel(&replay::seeds(0..6, 0..80), stopping::run);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_backend_learns_that_the_clients_of_pusher_have_returned() {
    replay::run_in_parallel(&replay::seeds(0..1, 0..40), stopping::pusher::run);
}
