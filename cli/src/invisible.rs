//! Escapes invisible characters in text that a person reads, because they can reorder that text or hide a part of it.
//!
//! Emoji and many scripts need some of them, so those stay where such text uses them. The escapes are those of JSON, so a
//! line of JSON keeps its value.

use std::borrow::Cow;
use std::fmt::Write;

const BLACK_FLAG: char = '\u{1f3f4}';
const CANCEL_TAG: char = '\u{e007f}';
/// The flag of a region, such as Wales, is a black flag, up to this many tags and a cancel tag (UTS #51).
const FLAG_TAGS_MAX: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Visible,
    /// Controls, including those that override, embed or isolate a direction. They are always escaped.
    Control,
    /// Joiners, selectors and fillers, which shape or separate their neighbors. ASCII has no use for them.
    Shaping,
    /// Marks that act like a letter of one direction. Only a text with right-to-left letters needs them.
    DirectionMark,
    /// Invisible copies of ASCII, which only flags use.
    Tag,
}

fn class(c: char) -> Class {
    match c {
        ' '..='~' | '\t' | '\n' => Class::Visible,
        '\0'..='\u{9f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2061}'..='\u{206f}'
        | '\u{feff}'
        | '\u{fff0}'..='\u{fffb}'
        | '\u{1bca0}'..='\u{1bca3}'
        | '\u{1d173}'..='\u{1d17a}' => Class::Control,
        '\u{ad}'
        | '\u{34f}'
        | '\u{115f}'..='\u{1160}'
        | '\u{17b4}'..='\u{17b5}'
        | '\u{180b}'..='\u{180f}'
        | '\u{200b}'..='\u{200d}'
        | '\u{2060}'
        | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}'
        | '\u{ffa0}'
        | '\u{e0100}'..='\u{e01ef}' => Class::Shaping,
        '\u{61c}' | '\u{200e}' | '\u{200f}' => Class::DirectionMark,
        '\u{e0000}'..='\u{e0fff}' => Class::Tag,
        _ => Class::Visible,
    }
}

fn is_visible(c: char) -> bool {
    class(c) == Class::Visible
}

fn is_right_to_left(c: char) -> bool {
    let is_in_block = matches!(
        c,
        '\u{590}'..='\u{8ff}' | '\u{fb1d}'..='\u{fdff}' | '\u{fe70}'..='\u{fefc}' | '\u{10800}'..='\u{10fff}' | '\u{1e800}'..='\u{1efff}'
    );
    is_in_block && is_visible(c)
}

fn are_flag_tags(run: &str) -> bool {
    let is_alphanumeric = |c| matches!(c, '\u{e0030}'..='\u{e0039}' | '\u{e0061}'..='\u{e007a}');
    run.strip_suffix(CANCEL_TAG)
        .is_some_and(|tags| tags.chars().count() <= FLAG_TAGS_MAX && tags.chars().all(is_alphanumeric))
}

/// Replaces the invisible characters that ordinary text does not need with escapes such as `\u202e`. Tabs and newlines stay.
pub(crate) fn reveal(text: &str) -> Cow<'_, str> {
    if text.chars().all(is_visible) {
        return Cow::Borrowed(text);
    }
    let has_right_to_left = text.chars().any(is_right_to_left);
    let (mut revealed, mut rest) = (String::with_capacity(text.len()), text);
    while !rest.is_empty() {
        let (visible, after) = rest.split_at(rest.find(|c| !is_visible(c)).unwrap_or(rest.len()));
        let (run, after) = after.split_at(after.find(is_visible).unwrap_or(after.len()));
        revealed.push_str(visible);
        let has_neighbor = visible.chars().next_back().into_iter().chain(after.chars().next()).any(|c| !c.is_ascii());
        let is_flag = visible.ends_with(BLACK_FLAG) && are_flag_tags(run);
        for c in run.chars() {
            match class(c) {
                Class::Shaping if has_neighbor => revealed.push(c),
                Class::DirectionMark if has_right_to_left => revealed.push(c),
                Class::Tag if is_flag => revealed.push(c),
                // Writing to a String cannot fail.
                _ => c.encode_utf16(&mut [0; 2]).iter().for_each(|unit| _ = write!(revealed, "\\u{unit:04x}")),
            }
        }
        rest = after;
    }
    Cow::Owned(revealed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_of_the_direction_are_escaped_in_any_text() {
        for control in ('\u{202a}'..='\u{202e}').chain('\u{2066}'..='\u{2069}') {
            for around in ["", "a", "é", "שלום"] {
                let escaped = format!("{around}\\u{:04x}{around}", u32::from(control));
                assert_eq!(reveal(&format!("{around}{control}{around}")), escaped);
            }
        }
    }

    #[test]
    fn characters_that_only_hide_something_are_escaped() {
        for (text, revealed) in [
            ("ad\u{200b}\u{200d}min é", r"ad\u200b\u200dmin é"),
            ("admin\u{fe0f}", r"admin\ufe0f"),
            ("1\u{200f} 2\u{61c}", r"1\u200f 2\u061c"),
            ("é\u{2028}\u{feff}\u{9b}\r", r"é\u2028\ufeff\u009b\u000d"),
            ("é\u{e0061}\u{e007f}", r"é\udb40\udc61\udb40\udc7f"),
        ] {
            assert_eq!(reveal(text), revealed);
        }
        let too_long = format!("{BLACK_FLAG}{}{CANCEL_TAG}", "\u{e0061}".repeat(FLAG_TAGS_MAX + 1));
        assert!(reveal(&too_long).chars().all(is_visible));
    }

    #[test]
    fn emoji_and_scripts_keep_the_characters_that_they_need() {
        for text in [
            "a\tb\nc",
            "👩\u{200d}👩\u{200d}👧 ❤\u{fe0f}\u{200d}🔥 1\u{fe0f}\u{20e3}",
            "🏴\u{e0067}\u{e0062}\u{e0077}\u{e006c}\u{e0073}\u{e007f}",
            "\u{200f}1. שלום C++\u{200e}!",
            "می\u{200c}خواهم PDF\u{200c}ها",
            "ภาษา\u{200b}ไทย 葛\u{e0100}",
        ] {
            assert_eq!(reveal(text), text);
        }
    }

    #[test]
    fn json_keeps_its_value() {
        let value = serde_json::json!({"a\u{202e}": "\\\u{2066}\u{7f}\u{e0041}"});
        let revealed = reveal(&value.to_string()).into_owned();
        assert!(revealed.is_ascii(), "{revealed}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&revealed).unwrap(), value);
    }
}
