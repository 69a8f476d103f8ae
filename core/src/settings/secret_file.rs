//! Reads the files that hold settings. No error quotes their content.

use std::path::Path;

use super::variable::{Shape, Variable};
use super::{KIB, MIB};
use crate::base::text;

/// The size limit of the configuration file.
pub(super) const CONFIG_BYTES_MAX: usize = MIB;
/// The size limit of a secret file. A list of Pusher apps is the longest secret.
const SECRET_FILE_BYTES_MAX: usize = 512 * KIB;

/// The host's function that returns a file's content. It may stop one byte after the limit that it is given.
pub(crate) type ReadFile<'a> = &'a dyn Fn(&Path, usize) -> Result<Vec<u8>, String>;

/// Returns the text of a file of at most `limit` bytes.
pub(super) fn read_text(path: &Path, limit: usize, read: ReadFile<'_>) -> Result<String, String> {
    let bytes = read(path, limit)?;
    if bytes.len() > limit {
        return Err(format!("the file exceeds {} KiB", limit / KIB));
    }
    text::decode(&bytes).map(String::from).map_err(|why| {
        let line = bytes.iter().take(why.position - 1).filter(|byte| **byte == b'\n').count() + 1;
        format!("line {line} is {why}")
    })
}

/// Returns the value of the secret `row` in a file.
///
/// Other programs read the same file, and may or may not strip quotes and spaces. These are therefore errors.
pub(super) fn read_secret(row: &Variable, path: &Path, read: ReadFile<'_>) -> Result<String, String> {
    let content = read_text(path, SECRET_FILE_BYTES_MAX, read)?;
    let secret = content.strip_suffix('\n').unwrap_or(&content);
    let secret = secret.strip_suffix('\r').unwrap_or(secret);
    // White space is no part of a URL.
    let secret = if row.name == "WRS_OUTBOX" { text::trim(secret) } else { secret };
    if text::trim(secret).is_empty() {
        return Err("the file is empty".to_owned());
    }
    match mistake(secret).filter(|_| row.shape == Shape::Single) {
        Some(mistake) => Err(mistake.to_owned()),
        None => Ok(secret.to_owned()),
    }
}

/// What is wrong with the text of a single secret.
fn mistake(secret: &str) -> Option<&'static str> {
    Some(if secret.contains(['\n', '\r']) {
        "the file has a line 2; it must contain only the secret, on one line"
    } else if secret.chars().any(|c| c.is_control() && c != '\t') {
        "line 1 contains a control character; save the secret as UTF-8 text"
    } else if text::trim(secret) != secret {
        "line 1 starts or ends with whitespace; remove it"
    } else if text::value(secret) != secret {
        "line 1 has quotes around the secret; remove them"
    } else if secret.split_once('=').is_some_and(|(name, _)| name.trim_start_matches("export ").starts_with("WRS_")) {
        "line 1 starts with the name of a variable; keep only the secret"
    } else {
        return None;
    })
}
