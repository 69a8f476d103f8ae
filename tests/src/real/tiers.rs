//! Decides which command runs a scenario: `cargo test`, or `scripts/test-long`.
//!
//! A test never checks for a prerequisite and returns early, because the harness would report that as a pass. It is marked
//! `#[ignore]` with the prerequisite as the reason, and fails if it is run without it.

/// Defines the test for one scenario on one server.
///
/// The first list holds the tier of the server: `quick`, `long` or `io_uring`. The second holds the scenario's tag, if it has one,
/// followed by the default tag of its test binary.
///
/// | Tag | Run by |
/// |---|---|
/// | `quick` | `cargo test`, if the server's tier is `quick` too |
/// | `long` | `scripts/test-long` |
/// | `needs_cc`, `needs_io_uring`, `needs_namespaces`, `needs_released` | `scripts/test-long`, if the prerequisite is present |
/// | `needs_released_before_0_4`, `needs_released_09994aa`, `needs_released_6f57215`, `needs_released_4a74399` | Like `needs_released`, but only with the releases that lack the scenario's feature |
/// | `load` | `scripts/test-long load` |
///
/// The tags of the last three rows become the last part of the test's name, so that the script can select them.
#[macro_export]
macro_rules! scenario_test {
    ([quick] [quick $($default:ident)?] $($test:tt)*) => {
        $crate::scenario_test! { @plain [] $($test)* }
    };
    ([$tier:ident] [needs_cc $default:ident] $($test:tt)*) => {
        $crate::scenario_test! { @tagged needs_cc "needs a C compiler: scripts/test-long" $($test)* }
    };
    ([$tier:ident] [needs_io_uring $default:ident] $($test:tt)*) => {
        $crate::scenario_test! { @tagged needs_io_uring "needs io_uring: scripts/test-long" $($test)* }
    };
    ([$tier:ident] [needs_namespaces $default:ident] $($test:tt)*) => {
        $crate::scenario_test! { @tagged needs_namespaces "needs mount namespaces and IPv6: scripts/test-long" $($test)* }
    };
    ([$tier:ident] [needs_released $default:ident] $($test:tt)*) => {
        $crate::scenario_test! { @tagged needs_released "needs a released server: scripts/test-long" $($test)* }
    };
    ([$tier:ident] [needs_released_before_0_4 $default:ident] $($test:tt)*) => {
        $crate::scenario_test! { @tagged needs_released_before_0_4 "needs a released server: scripts/test-long" $($test)* }
    };
    ([$tier:ident] [needs_released_09994aa $default:ident] $($test:tt)*) => {
        $crate::scenario_test! { @tagged needs_released_09994aa "needs a released server: scripts/test-long" $($test)* }
    };
    ([$tier:ident] [needs_released_6f57215 $default:ident] $($test:tt)*) => {
        $crate::scenario_test! { @tagged needs_released_6f57215 "needs a released server: scripts/test-long" $($test)* }
    };
    ([$tier:ident] [needs_released_4a74399 $default:ident] $($test:tt)*) => {
        $crate::scenario_test! { @tagged needs_released_4a74399 "needs a released server: scripts/test-long" $($test)* }
    };
    ([$tier:ident] [load $default:ident] $($test:tt)*) => {
        $crate::scenario_test! { @tagged load_test "needs an idle machine: scripts/test-long load" $($test)* }
    };
    ([$tier:ident] [quick $($default:ident)?] $($test:tt)*) => {
        $crate::scenario_test! { [$tier] [long] $($test)* }
    };
    ([io_uring] [long $($default:ident)?] $($test:tt)*) => {
        $crate::scenario_test! { @plain [#[ignore = "needs io_uring: scripts/test-long"]] $($test)* }
    };
    ([$tier:ident] [long $($default:ident)?] $($test:tt)*) => {
        $crate::scenario_test! { @plain [#[ignore = "long: scripts/test-long"]] $($test)* }
    };
    (@plain [$($ignore:tt)*] $(#[$attribute:meta])* $name:ident $body:block) => {
        $(#[$attribute])*
        #[test]
        $($ignore)*
        fn $name() {
            $crate::real::process::with_deadline(|| $body);
        }
    };
    (@tagged $tag:ident $reason:literal $(#[$attribute:meta])* $name:ident $body:block) => {
        $(#[$attribute])*
        mod $name {
            #[test]
            #[ignore = $reason]
            fn $tag() {
                $crate::real::process::with_deadline(|| $body);
            }
        }
    };
}
