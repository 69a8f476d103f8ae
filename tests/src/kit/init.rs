//! The namespaces of the file that `wrs init` writes.

use std::path::Path;
use std::sync::LazyLock;

use serde_json::Value;
use wrs_core::access::prepare;
use wrs_core::config::{HostFacts, Options};
use wrs_core::unstable::settings::namespaces_json;

/// The content of each secret's file.
const SECRET: &str = "0123456789abcdef0123456789abcdef";

static NAMESPACES: LazyLock<Value> = LazyLock::new(|| {
    // The command appends this line to its template.
    let queue = include_str!("../../../cli/src/init.rs").lines().find(|line| line.starts_with("queue = "));
    let file = [include_str!("../../../cli/src/init.toml"), &queue.unwrap().replace('\\', "")].concat();
    let read = |path: &Path, _| Ok(if path.ends_with("wrs.toml") { file.as_str() } else { SECRET }.into());
    let arguments = ["--config", "wrs.toml"].map(Into::into);
    let (parsed, mut options) = Options::load(arguments, [], &HostFacts::default(), read).unwrap();
    prepare(&mut options, &parsed.config, read).unwrap();
    serde_json::from_str(namespaces_json(&options).unwrap()).unwrap()
});

/// Returns them in the form of `WRS_NAMESPACES`.
pub fn namespaces() -> Value {
    NAMESPACES.clone()
}
