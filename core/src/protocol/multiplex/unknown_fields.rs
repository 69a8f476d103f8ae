//! Finds the fields of an operation that the server ignores.

use std::fmt::Write as _;

use crate::base::spelling::nearest;
use crate::base::text::shorten;
use crate::codec::members;

/// The most warnings on one connection. A client that repeats its mistake in every frame does not get twice the frames.
pub(super) const WARNINGS_MAX: u8 = 8;

/// Returns a valid JSON object with only its `known` fields, and warnings about the others. `None` if there are no others.
pub(super) fn remove(object: &str, known: &[&str]) -> Option<(String, Vec<String>)> {
    let (mut fields, mut warnings) = (String::new(), Vec::new());
    members::for_each(object, |name, value| {
        if known.contains(&name) {
            let comma = if fields.is_empty() { "" } else { "," };
            _ = write!(fields, "{comma}\"{name}\":{value}");
        } else if warnings.len() < WARNINGS_MAX.into() {
            let meant = nearest(&shorten(name).to_ascii_lowercase(), known.iter().map(|name| (*name).to_owned()));
            let advice = meant.map(|meant| format!(" Did you mean {meant:?}?")).unwrap_or_default();
            warnings.push(format!("The field {:?} is unknown and was ignored.{advice}", shorten(name)));
        }
    });
    (!warnings.is_empty()).then(|| (format!("{{{fields}}}"), warnings))
}
