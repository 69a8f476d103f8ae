//! Suggestions for misspelled names.

use super::text::SHOWN_CHARS_MAX;

/// The largest edit distance for a "did you mean". Swapping two adjacent letters counts as one edit.
pub(crate) const MISSPELT_LETTERS_MAX: usize = 3;

/// The known word that differs least, if it differs little.
pub(crate) fn nearest(word: &str, known: impl Iterator<Item = String>) -> Option<String> {
    nearest_within(word, known, MISSPELT_LETTERS_MAX)
}

/// The same, if at most this many letters differ.
pub(crate) fn nearest_within(word: &str, known: impl Iterator<Item = String>, letters_max: usize) -> Option<String> {
    if word.len() > SHOWN_CHARS_MAX {
        return None;
    }
    known
        .map(|known| (strsim::osa_distance(word, &known), known))
        .filter(|(distance, known)| *distance <= letters_max.min(known.len() / 3))
        .min()
        .map(|(_, known)| known)
}
