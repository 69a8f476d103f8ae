//! Authorization by the backend, on a single node.

use wrs_tests::real::{Backend, scenario};

#[test]
fn the_backend_allows_and_refuses_users_and_a_recheck_removes_one() {
    scenario(|runtime| {
        let backend = Backend::start();
        // The webhook proxy is a closed port, so authorization would fail if its requests went through the proxy.
        let proxy = wrs_tests::real::ClosedPort::reserve();
        let settings = [backend.settings(), vec![format!("WRS_HOOKS_PROXY=http://{}", proxy.address())]].concat();
        let server = runtime.start(&settings.iter().map(String::as_str).collect::<Vec<_>>());
        backend.check_nodes(&[&server]);
    });
}
