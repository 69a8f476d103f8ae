//! The checks of the files and rules that the settings name. They open no port and write nothing, so `wrs check` runs them too.

use std::borrow::Cow;
use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::OnceLock;

use wrs_core::boot::{check_rules, check_urls};
use wrs_core::config::Config;
use wrs_core::unstable::error_list::ErrorList;
use wrs_core::unstable::text;
use wrs_pages::MARKDOWN_BYTES_MAX;

use crate::net::certificates::Certificates;

/// The size limit for the file in `WRS_README_PATH`.
const README_BYTES_MAX: usize = 64 << 20;

/// Returns the reason if a binary's runtime cannot run on this system.
type SystemCheck = fn() -> Result<(), String>;

static SYSTEM_CHECK: OnceLock<SystemCheck> = OnceLock::new();

/// Makes `wrs check` test the system too. A binary calls this once at startup, and later calls have no effect.
pub fn set_system_check(check: SystemCheck) {
    let _ = SYSTEM_CHECK.set(check);
}

/// Returns a warning if the server could not start on this system. It is no error, because settings are often checked on another
/// system, such as in the build of an image.
pub(super) fn system_warning() -> Option<String> {
    SYSTEM_CHECK.get()?().err().map(|why| format!("the server cannot start on this system: {why}"))
}

/// What a node reads at startup, besides its data directory.
pub(super) struct Checked {
    pub(super) certificates: Certificates,
    pub(super) readme: Option<String>,
    pub(super) warnings: Vec<String>,
}

/// Checks the access rules and URLs, and reads the certificates and the readme. Returns all errors, one per line. Each names its variable.
pub(super) fn check(config: &Config) -> Result<Checked, String> {
    let mut errors = ErrorList::default();
    let mut warnings = errors.check(check_rules(config)).unwrap_or_default();
    errors.check(check_urls(config));
    let certificates = errors.check(Certificates::read(config));
    let readme = config.readme_path.as_deref().and_then(|path| errors.check(read_readme(path)));
    let Some(certificates) = certificates else { return Err(errors.into_text()) };
    warnings.extend(certificates.warning());
    if readme.as_ref().is_some_and(|text| text.len() > MARKDOWN_BYTES_MAX) {
        let shown = "/readme will show it as plain text";
        warnings.push(format!("WRS_README_PATH is larger than {MARKDOWN_BYTES_MAX} bytes: {shown}"));
    }
    errors.finish(Checked { certificates, readme, warnings })
}

/// Like [`check`], and also checks the path of the data directory.
pub(super) fn check_with_directory(config: &Config) -> Result<Checked, String> {
    match (check_data_directory(config), check(config)) {
        (Ok(()), checked) => checked,
        (Err(why), Ok(_)) => Err(why),
        (Err(why), Err(more)) => Err(format!("{why}\n{more}")),
    }
}

/// Checks that the data directory is a directory, or does not exist yet.
fn check_data_directory(config: &Config) -> Result<(), String> {
    let Some(path) = &config.data_dir else { return Ok(()) };
    match path.ancestors().find(|ancestor| ancestor.exists()) {
        Some(file) if !file.is_dir() => Err(format!("WRS_DATA_DIR={path:?}: {} is not a directory", file.display())),
        _ => Ok(()),
    }
}

/// Reads the Markdown file of `WRS_README_PATH`. An error names the variable.
fn read_readme(path: &Path) -> Result<String, String> {
    let refuse = |why: &dyn Display| format!("WRS_README_PATH={:?}: {why}", path.display().to_string());
    let file = File::open(path).map_err(|error| refuse(&error))?;
    let mut bytes = Vec::new();
    // Read one byte more than the limit to detect a file that is too long.
    file.take(README_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(|error| refuse(&error))?;
    if bytes.len() > README_BYTES_MAX {
        return Err(refuse(&format_args!("the file exceeds the limit of {README_BYTES_MAX} bytes")));
    }
    text::decode(&bytes).map(Cow::into_owned).map_err(|why| refuse(&why))
}
