//! Suggestions for misspelled names.

use super::text::SHOWN_CHARS_MAX;

/// How many letters may differ for a "did you mean".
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
        .map(|known| (if is_transposed(word, &known) { 1 } else { distance(word, &known) }, known))
        .filter(|(distance, known)| *distance <= letters_max.min(known.len() / 3))
        .min()
        .map(|(_, known)| known)
}

/// Whether the words differ only in that two adjacent letters are swapped.
fn is_transposed(a: &str, b: &str) -> bool {
    let common = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count();
    match (a.as_bytes().get(common..), b.as_bytes().get(common..)) {
        (Some([a0, a1, a_rest @ ..]), Some([b0, b1, b_rest @ ..])) => a0 == b1 && a1 == b0 && a_rest == b_rest,
        _ => false,
    }
}

/// Levenshtein's distance: letters inserted, deleted or replaced.
pub(crate) fn distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.chars().count()).collect();
    for (i, from) in a.chars().enumerate() {
        // `diagonal` is the entry up and to the left, `left` the one before in the new row.
        let mut diagonal = i;
        let mut left = i + 1;
        for (cell, to) in row.iter_mut().skip(1).zip(b.chars()) {
            let best = (*cell + 1).min(left + 1).min(diagonal + usize::from(from != to));
            diagonal = *cell;
            left = best;
            *cell = best;
        }
        if let Some(first) = row.first_mut() {
            *first = i + 1;
        }
    }
    row.last().copied().unwrap_or_default()
}
