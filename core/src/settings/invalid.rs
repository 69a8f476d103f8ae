//! The settings whose errors have been reported. The checks continue with their defaults, so a later error that names one of them
//! merely follows from the first, and is left out.

use std::collections::BTreeSet;

/// The variables of these settings. A secret stands for its file too.
#[derive(Clone, Default, Debug)]
pub(super) struct InvalidSettings(BTreeSet<&'static str>);

impl InvalidSettings {
    /// Call it only together with reporting an error, because it hides others.
    pub(super) fn add(&mut self, name: &'static str) {
        self.0.insert(name);
        // These turn TLS on.
        if matches!(name, "WRS_SSL_CERT_PATH" | "WRS_SSL_KEY_PATH") {
            self.0.insert("WRS_SSL");
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    /// Whether an error names one of these settings by its variable.
    pub(super) fn cause(&self, error: &str) -> bool {
        error.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').any(|word| self.contains(word))
    }
}
