//! The documentation that tests compare with the code. It is read at run time, so that an edit does not rebuild the tests.

use std::path::Path;

/// Reads a file by its path in the repository.
pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
}

/// The OpenAPI document, with its placeholders for the version, the patterns and the errors still unfilled.
pub(crate) fn openapi() -> serde_json::Value {
    serde_json::from_str(&read("pages/src/openapi.json")).unwrap()
}
