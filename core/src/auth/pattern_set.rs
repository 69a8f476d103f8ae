//! Finds the patterns that cover a channel name.
//!
//! The patterns are sorted by their segments, so those with a common prefix are adjacent and the list is an implicit trie. A lookup
//! narrows the list by binary search for each segment of the name, once for that text and once for a wildcard. Building a set
//! allocates nothing beyond the list, which matters because every JWT with a list of rights has its own.

use std::ops::ControlFlow;

use super::channel_pattern::{ChannelPattern, Token};
use crate::base::name::segments;

/// Patterns without placeholders, each with a value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PatternSet<T = ()>(Box<[(ChannelPattern, T)]>);

impl<T> Default for PatternSet<T> {
    fn default() -> Self {
        PatternSet(Box::default())
    }
}

impl<T> FromIterator<(ChannelPattern, T)> for PatternSet<T> {
    fn from_iter<I: IntoIterator<Item = (ChannelPattern, T)>>(entries: I) -> Self {
        let mut entries: Box<[_]> = entries.into_iter().collect();
        debug_assert!(!entries.iter().any(|(pattern, _)| pattern.has_placeholder()));
        entries.sort_unstable_by(|(one, _), (other, _)| one.tokens().cmp(other.tokens()));
        PatternSet(entries)
    }
}

impl FromIterator<ChannelPattern> for PatternSet {
    fn from_iter<I: IntoIterator<Item = ChannelPattern>>(patterns: I) -> Self {
        patterns.into_iter().map(|pattern| (pattern, ())).collect()
    }
}

/// The entries whose segment at `depth` is `token`, among entries that agree in the segments before it.
fn narrow<'e, T>(entries: &'e [(ChannelPattern, T)], depth: usize, token: Token) -> &'e [(ChannelPattern, T)] {
    let (_, rest) = entries.split_at(entries.partition_point(|(pattern, _)| pattern.token(depth) < token));
    rest.split_at(rest.partition_point(|(pattern, _)| pattern.token(depth) == token)).0
}

/// The patterns of a collection that agree in their first segments. There is at least one.
pub(super) trait Prefix<'a, T: 'a>: Copy {
    /// Returns the patterns whose segment at `depth` is `token`.
    fn narrow(self, depth: usize, token: Token) -> Option<Self>;

    /// The values of those that have `depth` segments.
    fn ending(self, depth: usize) -> impl Iterator<Item = &'a T>;
}

impl<'a, T> Prefix<'a, T> for &'a [(ChannelPattern, T)] {
    #[inline]
    fn narrow(self, depth: usize, token: Token) -> Option<Self> {
        Some(narrow(self, depth, token)).filter(|entries| !entries.is_empty())
    }

    #[inline]
    fn ending(self, depth: usize) -> impl Iterator<Item = &'a T> {
        narrow(self, depth, Token::End).iter().map(|(_, value)| value)
    }
}

/// `patterns` match the first `depth` segments of a name, and `rest` are its other segments.
pub(super) fn search<'a, 'n, T: 'a>(
    patterns: impl Prefix<'a, T>,
    depth: usize,
    is_after_wildcard: bool,
    mut rest: impl Iterator<Item = &'n str> + Clone,
    visit: &mut impl FnMut(&'a T) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let segment = rest.next();
    // A final wildcard covers all further segments.
    if segment.is_none() || is_after_wildcard {
        patterns.ending(depth).try_for_each(&mut *visit)?;
    }
    let Some(segment) = segment else { return ControlFlow::Continue(()) };
    if let Some(patterns) = patterns.narrow(depth, Token::Wildcard) {
        search(patterns, depth + 1, true, rest.clone(), visit)?;
    }
    let patterns = patterns.narrow(depth, Token::Literal(segment));
    patterns.map_or(ControlFlow::Continue(()), |patterns| search(patterns, depth + 1, false, rest, visit))
}

impl<T> PatternSet<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Visits the value of each pattern that covers a valid name.
    pub(crate) fn for_each_match(&self, name: &str, mut visit: impl FnMut(&T)) {
        _ = search(&*self.0, 0, false, segments(name), &mut |value| {
            visit(value);
            ControlFlow::Continue(())
        });
    }

    /// Returns whether any one pattern covers a valid name or wildcard.
    pub(crate) fn covers(&self, name: &str) -> bool {
        search(&*self.0, 0, false, segments(name), &mut |_| ControlFlow::Break(())).is_break()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    #[test]
    fn only_a_final_wildcard_covers_several_segments() {
        let set: PatternSet =
            ["a:*:c", "b:*", "c:d"].into_iter().map(|text| ChannelPattern::parse(text).unwrap()).collect();
        for name in ["a:x:c", "b:x", "b:x:y:z", "c:d"] {
            assert!(set.covers(name), "{name}");
        }
        for name in ["a:x", "a:x:y:c", "a:x:c:d", "bb:x", "c:d:e", "c:dd"] {
            assert!(!set.covers(name), "{name}");
        }
    }

    proptest! {
        #[test]
        #[ignore = "long: scripts/test-long"]
        fn a_set_finds_the_same_patterns_as_trying_each_of_them(
            patterns in prop::collection::vec("(a|b|ab)(:(a|b|ab|\\*|\\*)){1,4}", 0..40),
            name in "(a|b|ab)(:(a|b|ab|c)){1,5}",
        ) {
            let patterns: Vec<_> = patterns.iter().map(|text| ChannelPattern::parse(text).unwrap()).collect();
            let expected: Vec<_> = (0..patterns.len()).filter(|at| patterns[*at].matches(&name, &Value::Null)).collect();
            let set: PatternSet<usize> = patterns.into_iter().zip(0..).collect();
            let mut found = Vec::new();
            set.for_each_match(&name, |at| found.push(*at));
            found.sort_unstable();
            prop_assert_eq!(set.covers(&name), !expected.is_empty());
            prop_assert_eq!(found, expected);
        }
    }
}
