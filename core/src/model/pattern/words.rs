//! Inserts lists of patterns into hand-written text, such as the guide, the OpenAPI document and the CLI help.
//!
//! In a placeholder like `{{patterns with a queue: and}}`, the part before the colon selects the patterns and the part
//! after it selects the separator. The text therefore stays in sync with the pattern table.

use super::Pattern;

/// A selector, and the function that returns its patterns.
type Selector = (&'static str, fn() -> Vec<Pattern>);

const SELECTORS: [Selector; 7] = [
    ("patterns", || Pattern::ALL.to_vec()),
    ("patterns to everyone", || matching(|pattern| pattern.rules().messages.to() == super::To::Everyone)),
    ("patterns to the sender", || matching(|pattern| pattern.rules().messages.to() == super::To::Sender)),
    ("patterns with a queue", || matching(Pattern::has_queue)),
    ("patterns with history", || matching(Pattern::keeps_history)),
    ("patterns with requests", || matching(Pattern::has_requests)),
    ("patterns without requests", || {
        let mut plain = matching(|pattern| !pattern.has_requests() && pattern != Pattern::WorkQueue);
        plain.sort_by_key(|pattern| pattern.rules().messages.to());
        plain
    }),
];

/// The separator styles: the keyword, the text between names, and the text before the last name.
const SEPARATORS: [(&str, &str, &str); 4] =
    [("or", ", ", " or "), ("and", ", ", " and "), (",", ", ", ", "), ("|", "|", "|")];

fn matching(predicate: fn(Pattern) -> bool) -> Vec<Pattern> {
    Pattern::ALL.into_iter().filter(|pattern| predicate(*pattern)).collect()
}

/// Expands the pattern placeholders in `text`, wrapping each name in `quote`. Other placeholders are left unchanged.
pub fn fill(text: &str, quote: &str) -> String {
    let mut text = text.to_owned();
    for (list, patterns) in SELECTORS {
        for (word, between, last) in SEPARATORS {
            let placeholder = format!("{{{{{list}: {word}}}}}");
            if text.contains(&placeholder) {
                text = text.replace(&placeholder, &join(&patterns(), quote, between, last));
            }
        }
    }
    text
}

fn join(patterns: &[Pattern], quote: &str, between: &str, last: &str) -> String {
    let mut out = String::new();
    for (index, pattern) in patterns.iter().enumerate() {
        match index {
            0 => {}
            index if index + 1 == patterns.len() => out.push_str(last),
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
    fn placeholder_expands_to_the_selected_patterns() {
        let all = Pattern::ALL.map(Pattern::as_str).join("|");
        assert_eq!(fill("{{patterns: |}} of {{version}}", ""), format!("{all} of {{{{version}}}}"));
        let (queued, plain) = (fill("{{patterns with a queue: ,}}", "`"), fill("{{patterns without requests: |}}", ""));
        assert!(queued.starts_with("`push-pull`, ") && !queued.contains("echo"), "{queued}");
        assert!(plain.starts_with("pub-sub|") && plain.ends_with("|echo"), "widest reach first: {plain}");
    }

    #[test]
    fn names_are_joined_as_an_english_list() {
        let three = &Pattern::ALL[..3];
        assert_eq!(join(three, "", ", ", " or "), "echo, pub-sub or push-pull");
        assert_eq!(join(&three[..1], "\"", ", ", " or "), "\"echo\"");
        assert_eq!(join(&[], "", ", ", " or "), "");
    }
}
