//! Lists of patterns for texts that are written by hand: the guide, the API document, the help of commands.
//!
//! Such a text has a gap where patterns are listed, `{{patterns with a queue: and}}`. Before the colon it says which are meant,
//! behind it how their names are joined. So no text names a pattern that is gone, or leaves out a new one.

use super::{Messages, Pattern};

/// What a gap says, and the patterns that it means by that.
type List = (&'static str, fn() -> Vec<Pattern>);

/// The lists that a gap can ask for.
const LISTS: [List; 7] = [
    ("patterns", || Pattern::ALL.to_vec()),
    ("patterns to everyone", || those(|pattern| pattern.rules().messages.to() == super::To::Everyone)),
    ("patterns to the sender", || those(|pattern| pattern.rules().messages.to() == super::To::Sender)),
    ("patterns with a queue", || those(Pattern::has_queue)),
    ("patterns with history", || those(Pattern::keeps_history)),
    ("patterns with requests", || those(Pattern::has_requests)),
    ("patterns without requests", || {
        let mut plain = those(|pattern| matches!(pattern.rules().messages, Messages::Plain(_)));
        plain.sort_by_key(|pattern| pattern.rules().messages.to());
        plain
    }),
];

/// How a gap can have names joined: what it says, what stands between two names, and before the last one.
const JOINTS: [(&str, &str, &str); 4] =
    [("or", ", ", " or "), ("and", ", ", " and "), (",", ", ", ", "), ("|", "|", "|")];

fn those(are_meant: fn(Pattern) -> bool) -> Vec<Pattern> {
    Pattern::ALL.into_iter().filter(|pattern| are_meant(*pattern)).collect()
}

/// Fills the gaps of a text that ask for patterns, each name between two `quote`s. Other gaps stay as they are.
pub fn fill(text: &str, quote: &str) -> String {
    let mut text = text.to_owned();
    for (list, patterns) in LISTS {
        for (word, between, last) in JOINTS {
            let gap = format!("{{{{{list}: {word}}}}}");
            if text.contains(&gap) {
                text = text.replace(&gap, &join(&patterns(), quote, between, last));
            }
        }
    }
    text
}

fn join(patterns: &[Pattern], quote: &str, between: &str, last: &str) -> String {
    let mut out = String::new();
    for (place, pattern) in patterns.iter().enumerate() {
        match place {
            0 => {}
            place if place + 1 == patterns.len() => out.push_str(last),
            _ => out.push_str(between),
        }
        out.extend([quote, pattern.as_str(), quote]);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_becomes_the_list_that_it_asks_for() {
        let all = Pattern::ALL.map(Pattern::as_str).join("|");
        assert_eq!(fill("{{patterns: |}} of {{version}}", ""), format!("{all} of {{{{version}}}}"));
        let (queued, plain) = (fill("{{patterns with a queue: ,}}", "`"), fill("{{patterns without requests: |}}", ""));
        assert!(queued.starts_with("`push-pull`, ") && !queued.contains("echo"), "{queued}");
        assert!(plain.starts_with("pub-sub|") && plain.ends_with("|echo"), "those that reach most come first: {plain}");
    }

    #[test]
    fn names_stand_in_a_sentence_as_one_would_write_them() {
        let three = &Pattern::ALL[..3];
        assert_eq!(join(three, "", ", ", " or "), "echo, pub-sub or push-pull");
        assert_eq!(join(&three[..1], "\"", ", ", " or "), "\"echo\"");
        assert_eq!(join(&[], "", ", ", " or "), "");
    }
}
