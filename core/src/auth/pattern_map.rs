//! A map from wildcards to values, whose versions share memory.
//!
//! It is searched like a `PatternSet`. That is built once, whereas this map changes with every subscription, so it is an explicit
//! trie in which a change copies only the nodes on its path.

use std::ops::ControlFlow;
use std::str::Split;
use std::sync::Arc;

use super::channel_pattern::Token;
use super::pattern_set::{Prefix, search};
use crate::base::name::{ChannelName, SEPARATOR, WILDCARD, segments};
use crate::base::shared_map::SharedMap;

/// The patterns that start with the segments which lead to this node. A clone takes constant time.
pub(crate) struct PatternMap<T> {
    value: Option<Arc<T>>,
    wildcard: Option<Arc<PatternMap<T>>>,
    literals: SharedMap<Arc<str>, Arc<PatternMap<T>>>,
}

impl<T> Default for PatternMap<T> {
    fn default() -> Self {
        PatternMap { value: None, wildcard: None, literals: SharedMap::default() }
    }
}

impl<T> Clone for PatternMap<T> {
    fn clone(&self) -> Self {
        PatternMap { value: self.value.clone(), wildcard: self.wildcard.clone(), literals: self.literals.clone() }
    }
}

impl<'a, T> Prefix<'a, T> for &'a PatternMap<T> {
    fn narrow(self, _: usize, token: Token) -> Option<Self> {
        match token {
            Token::Wildcard => self.wildcard.as_deref(),
            Token::Literal(segment) => self.literals.get(segment).map(|child| &**child),
            Token::End | Token::Placeholder => None,
        }
    }

    fn ending(self, _: usize) -> impl Iterator<Item = &'a T> {
        self.value.as_deref().into_iter()
    }
}

impl<T> PatternMap<T> {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.value.is_none() && self.wildcard.is_none() && self.literals.is_empty()
    }

    fn child(&self, segment: &str) -> Option<&Self> {
        self.narrow(0, if segment == WILDCARD { Token::Wildcard } else { Token::Literal(segment) })
    }

    pub(crate) fn get(&self, pattern: &ChannelName) -> Option<&T> {
        pattern.as_str().split(SEPARATOR).try_fold(self, Self::child)?.value.as_deref()
    }

    /// Replaces the value of a pattern, or removes it.
    pub(crate) fn set(&mut self, pattern: &ChannelName, value: Option<T>) {
        self.set_below(pattern.as_str().split(SEPARATOR), value);
    }

    fn set_below(&mut self, mut rest: Split<'_, char>, value: Option<T>) {
        let Some(segment) = rest.next() else { return self.value = value.map(Arc::new) };
        // The child is taken out, so that it is copied only if another version shares it.
        let child = if segment == WILDCARD { self.wildcard.take() } else { self.literals.remove(segment) };
        let mut child = child.unwrap_or_default();
        Arc::make_mut(&mut child).set_below(rest, value);
        match segment {
            _ if child.is_empty() => {}
            WILDCARD => self.wildcard = Some(child),
            _ => _ = self.literals.insert(segment.into(), child),
        }
    }

    /// Visits the value of each pattern that matches a name.
    pub(crate) fn for_each_match<'a>(&'a self, name: &ChannelName, mut visit: impl FnMut(&'a T)) {
        _ = search(self, 0, false, segments(name.as_str()), &mut |value| {
            visit(value);
            ControlFlow::Continue(())
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::auth::channel_pattern::ChannelPattern;
    use crate::auth::pattern_set::PatternSet;

    fn text(segments: &'static [&'static str]) -> impl Strategy<Value = String> {
        prop::collection::vec(prop::sample::select(segments), 1..4).prop_map(|rest| format!("n:{}", rest.join(":")))
    }

    /// All names that are at most one segment longer than the patterns. No pattern mentions `z`.
    fn names() -> Vec<ChannelName> {
        let mut names = vec!["n".to_owned()];
        for at in 0..1 + 3 + 9 + 27 {
            names.extend(["a", "b", "z"].map(|segment| format!("{}:{segment}", names[at])));
        }
        names[1..].iter().map(|name| ChannelName::parse(name).unwrap()).collect()
    }

    proptest! {
        #[test]
        fn a_right_covers_a_wildcard_if_it_matches_all_its_names(
            right in text(&["a", "b", "*", "*", "{org}"]),
            wildcard in text(&["a", "b", "*"]),
            org in prop::sample::select(vec![json!("a"), json!("*"), json!(["b", "*"]), json!(["a", "b"]), json!(null)]),
        ) {
            let (right, claims) = (ChannelPattern::parse(&right).unwrap(), json!({"org": org}));
            let wildcard = ChannelName::parse_wildcard(&wildcard).unwrap();
            let mut matching = names().into_iter().filter(|name| wildcard.matches(name));
            // A last `*` after a placeholder covers a wildcard partly: its deeper names are checked one by one.
            let depth = |name: &ChannelName| name.as_str().split(':').count();
            let is_withheld = |name: &ChannelName| depth(name) > depth(&wildcard) && right.is_too_short_for(name.as_str(), &claims);
            let expected = matching.all(|name| right.matches(name.as_str(), &claims) || is_withheld(&name));
            prop_assert_eq!(right.matches(wildcard.as_str(), &claims), expected);
            if !right.has_placeholder() {
                prop_assert_eq!(PatternSet::from_iter([right]).covers(wildcard.as_str()), expected);
            }
        }

        #[test]
        fn every_version_matches_its_own_patterns(changes in prop::collection::vec((text(&["a", "b", "*"]), any::<bool>()), 1..12)) {
            let (mut map, mut model, mut versions) = (PatternMap::default(), BTreeSet::new(), Vec::new());
            for (text, is_present) in changes {
                map.set(&ChannelName::parse_wildcard(&text).unwrap(), is_present.then(|| text.clone()));
                _ = if is_present { model.insert(text) } else { model.remove(&text) };
                prop_assert_eq!(map.is_empty(), model.is_empty());
                versions.push((map.clone(), model.clone()));
            }
            for (map, model) in [&versions[versions.len() / 2], &versions[versions.len() - 1]] {
                let patterns: Vec<_> = model.iter().map(|text| (text, ChannelPattern::parse(text).unwrap())).collect();
                for name in names() {
                    let mut found = Vec::new();
                    map.for_each_match(&name, |text| found.push(text));
                    found.sort();
                    let expected = patterns.iter().filter(|(_, pattern)| pattern.matches(name.as_str(), &json!(null)));
                    prop_assert_eq!(found, expected.map(|(text, _)| *text).collect::<Vec<_>>());
                }
            }
        }
    }
}
