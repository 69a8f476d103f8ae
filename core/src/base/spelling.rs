//! Suggestions for misspelled names.

use super::text::SHOWN_CHARS_MAX;

/// The largest edit distance for a "did you mean". Swapping two adjacent letters counts as one edit.
pub(crate) const MISSPELT_LETTERS_MAX: usize = 3;

/// The known word that differs least, if it differs little.
pub(crate) fn nearest(word: &str, known: impl Iterator<Item = String>) -> Option<String> {
    if word.len() > SHOWN_CHARS_MAX {
        return None;
    }
    known
        .map(|known| (strsim::osa_distance(word, &known), known))
        .filter(|(distance, known)| *distance <= MISSPELT_LETTERS_MAX.min(known.len() / 3))
        .min()
        .map(|(_, known)| known)
}

/// The edit distance between a word in lower case and a known name, if they differ little and in at most `letters_max` letters.
pub(crate) fn distance_within(word: &str, known: &str, letters_max: usize) -> Option<usize> {
    let max = letters_max.min(known.len() / 3);
    // A body can have thousands of unknown names. These two tests exclude most pairs at a fraction of the cost.
    let letter_set = |text: &str| text.chars().fold(0_u32, |set, letter| set | 1 << (u32::from(letter) % 32));
    let may_be_near = word.chars().count().abs_diff(known.len()) <= max
        && (letter_set(word) ^ letter_set(known)).count_ones() as usize <= 2 * max;
    may_be_near.then(|| strsim::osa_distance(word, &known.to_ascii_lowercase())).filter(|distance| *distance <= max)
}
