//! Every form of the exported macros that `09994aa` accepted. `scripts/check-api` compiles this file and does not run it.

use wrs_node::failure::Failure;
use wrs_node::start::Node;
use wrs_node::trial::Puppeteer;

fn serve(_: Node, _: Puppeteer) -> Result<(), Failure> {
    Ok(())
}

fn available() -> Result<(), String> {
    Ok(())
}

mod all_tests {
    wrs_node::conformance_tests!(super::serve, super::available);
}

mod named_tests {
    wrs_node::conformance_tests!(super::serve, super::available, host_names_are_resolved failed_dial_reports_the_reason);
}

mod all_tests_with_attribute {
    wrs_node::conformance_tests! { #[ignore = "needs io_uring"] super::serve, super::available }
}

mod named_tests_with_attribute {
    wrs_node::conformance_tests! { #[ignore] super::serve, super::available, host_names_are_resolved }
}

/// The files of the earlier releases have its other forms.
mod deprecated_name {
    wrs_node::trials!(super::serve, super::available);
}
