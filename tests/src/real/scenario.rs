//! Runs a scenario on the server that `WRS_TEST_SERVER` selects.
//!
//! A test never checks for a prerequisite and returns early, because the harness would report that as a pass. It is marked
//! `#[ignore]` with the prerequisite as the reason, and fails if it is run without it.

use std::num::NonZeroU16;

use super::{Kind, Runtime, process};

const VARIABLE: &str = "WRS_TEST_SERVER";
const DEFAULT: Runtime = Runtime { kind: Kind::Smol, shards: 2 };

/// Runs the body of a `#[test]` function on the selected server, and fails it if it takes too long.
///
/// `WRS_TEST_SERVER` is `smol:SHARDS` or `glommio:SHARDS`. The default is `smol:2`.
///
/// `scripts/test-long` runs the ignored scenarios too, and selects them by a tag at the end of their name:
///
/// | Tag | Runs |
/// |---|---|
/// | None | On every server |
/// | `needs_cc`, `needs_io_uring`, `needs_namespaces`, `needs_redis` | If the prerequisite is present |
/// | `needs_released` | In the part `upgrades`, with the last release |
/// | `smol_only` | Only on the default server |
/// | `load_test` | In the part `load` |
pub fn scenario(test: fn(&Runtime)) {
    run(selected(), test);
}

/// Runs a [`scenario`] on the selected server, and then on the example host of the same runtime.
///
/// Use it for the patterns without storage, and for what a host must guarantee according to `examples/hosts/README.md`.
pub fn scenario_with_example_host(test: fn(&Runtime)) {
    scenario(test);
    scenario_on_example_host(test);
}

/// Runs a [`scenario`] only on the example host (`examples/hosts`) of the selected runtime.
pub fn scenario_on_example_host(test: fn(&Runtime)) {
    let kind = if selected().kind == Kind::Glommio { Kind::GlommioExample } else { Kind::SmolExample };
    run(Runtime { kind, shards: 1 }, test);
}

fn run(runtime: Runtime, test: fn(&Runtime)) {
    // A test has the same name on every server, so `.ci/report-failures` adds this line to it.
    let released = std::env::var(Kind::Released.variable()).map(|path| format!(", released server: {path}"));
    println!("server: {:?}, shards: {}{}", runtime.kind, runtime.shards, released.unwrap_or_default());
    process::with_deadline(move || test(&runtime));
}

fn selected() -> Runtime {
    let Some(value) = std::env::var_os(VARIABLE) else { return DEFAULT };
    let runtime = value.to_str().and_then(parse);
    runtime.unwrap_or_else(|| panic!("{VARIABLE} is {value:?}. Use smol:SHARDS or glommio:SHARDS, such as smol:16."))
}

fn parse(text: &str) -> Option<Runtime> {
    let (name, shards) = text.split_once(':')?;
    let kind = match name {
        "smol" => Kind::Smol,
        "glommio" => Kind::Glommio,
        _ => return None,
    };
    Some(Runtime { kind, shards: shards.parse::<NonZeroU16>().ok()?.get() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_server_with_its_shards_is_accepted() {
        assert_eq!(parse("smol:16"), Some(Runtime { kind: Kind::Smol, shards: 16 }));
        assert_eq!(parse("glommio:1"), Some(Runtime { kind: Kind::Glommio, shards: 1 }));
        for text in ["", "smol", "smol:", "smol:0", "smol:two", "smol:2:2", "tokio:2", ":2"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
