//! libFuzzer's entry point. One binary has all targets, and `WRS_FUZZ_TARGET` selects one.
#![no_main]
// libFuzzer calls a function that is exported by name, and reports a panic.
#![allow(unsafe_code, clippy::expect_used)]

use std::sync::LazyLock;

use wrs_fuzz::{TARGETS, Target};

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let wanted = std::env::var("WRS_FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|(name, _)| *name == wanted).expect("WRS_FUZZ_TARGET must name a folder of fuzz/corpus").1
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| TARGET(data));
