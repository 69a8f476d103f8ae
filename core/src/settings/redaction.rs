//! Keeps the values of variables out of errors and warnings, because they may be secrets.
//!
//! The checks see only expanded strings, and many of them quote their input or a part of it. Their messages pass through
//! [`redact`], which replaces each such excerpt with the string as the configuration file has it. In doubt it replaces: other
//! quoted text that also occurs in such a value is taken for an excerpt.

use crate::base::text::shorten;

/// Outside quotation marks, a shorter word cannot be distinguished from the message's own words.
const UNQUOTED_BYTES_MIN: usize = 8;
/// Follows an excerpt that was shortened.
const ELLIPSIS: char = '…';

/// A string of the configuration file that refers to variables.
#[derive(Clone, Copy)]
pub(super) struct Expanded<'a> {
    pub(super) written: &'a str,
    pub(super) value: &'a str,
}

impl Expanded<'_> {
    /// Whether an excerpt shows a part of the value that the file does not show.
    fn is_revealed_by(self, excerpt: &str) -> bool {
        excerpt.contains(char::is_alphanumeric) && is_excerpt(excerpt, self.value) && !is_excerpt(excerpt, self.written)
    }
}

/// Whether `excerpt` consists of whole words of `text`, as it is or escaped. Its last word may be shortened.
fn is_excerpt(excerpt: &str, text: &str) -> bool {
    let normalize = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
    let is_shortened = excerpt.ends_with(ELLIPSIS);
    let excerpt = normalize(excerpt.trim_end_matches(ELLIPSIS));
    let spellings = [text.to_owned(), format!("{text:?}"), serde_json::Value::from(text).to_string()];
    spellings.iter().map(|spelling| normalize(spelling)).any(|text| {
        text.match_indices(&excerpt).any(|(start, _)| {
            let continues_before = text.get(..start).is_some_and(|before| before.ends_with(char::is_alphanumeric));
            let after = text.get(start + excerpt.len()..).unwrap_or_default();
            !continues_before && (is_shortened || !after.starts_with(char::is_alphanumeric))
        })
    })
}

/// The start of `text` up to its first unescaped quotation mark. An ellipsis also ends it, since the mark may have been cut off.
fn quotation(text: &str) -> &str {
    let mut is_escaped = false;
    for (index, character) in text.char_indices() {
        match character {
            '"' if !is_escaped => return text.get(..index).unwrap_or_default(),
            ELLIPSIS => return text.get(..index + ELLIPSIS.len_utf8()).unwrap_or_default(),
            _ => is_escaped = character == '\\' && !is_escaped,
        }
    }
    text
}

/// The first word of `text` without the punctuation after it, or nothing if it is too short.
fn long_word(text: &str) -> &str {
    let word = text.split([' ', '"']).next().unwrap_or_default().trim_end_matches([':', ';', ',', '.', '/']);
    if word.len() >= UNQUOTED_BYTES_MIN { word } else { "" }
}

/// Replaces each excerpt of the strings' values in a message.
pub(super) fn redact(message: &str, strings: &[Expanded<'_>]) -> String {
    let mut redacted = String::new();
    let mut rest = message;
    while let Some(piece) = rest.split_inclusive([' ', '"']).next() {
        // Every mark may open a quotation. Counting them would fail on a message with an odd number.
        let quoted = if redacted.ends_with('"') { quotation(rest) } else { "" };
        let revealed = [quoted, long_word(rest)]
            .into_iter()
            .find_map(|excerpt| Some((excerpt, strings.iter().find(|string| string.is_revealed_by(excerpt))?)));
        let Some((excerpt, string)) = revealed else {
            redacted += piece;
            rest = rest.get(piece.len()..).unwrap_or_default();
            continue;
        };
        redacted += &shorten(string.written).escape_debug().to_string();
        rest = rest.get(excerpt.len()..).unwrap_or_default();
        // Shortening has cut off the closing mark.
        if excerpt == quoted && !rest.starts_with('"') {
            redacted.push('"');
        }
    }
    redacted
}
