//! Rights from the backend, and their rechecks, in a cluster.

use wrs_tests::real::{Backend, Cluster, scenario};

#[test]
fn a_recheck_removes_a_user_on_every_node() {
    scenario(|runtime| {
        let backend = Backend::start();
        let cluster = Cluster::of(runtime, 3, &backend.settings().iter().map(String::as_str).collect::<Vec<_>>());
        backend.check_nodes(&cluster.running().collect::<Vec<_>>());
    });
}
