//! The exported macros of `de18165`, with that release's paths. It accepted the same forms as `09994aa`, whose file has them all.
//! `scripts/check-api` compiles this file and does not run it.

use wrs_node::conformance::MockShards;
use wrs_node::process::failure::Failure;
use wrs_node::server::start::Node;

fn serve(_: Node, _: MockShards) -> Result<(), Failure> {
    Ok(())
}

fn available() -> Result<(), String> {
    Ok(())
}

mod all_tests {
    wrs_node::conformance_tests!(super::serve, super::available);
}

mod deprecated_name {
    wrs_node::trials!(super::serve, super::available);
}
