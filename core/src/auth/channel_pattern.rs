//! Patterns for channel names, as they appear in tokens and in the rules of a namespace.

use std::fmt;

use serde_json::Value;

use crate::base::name::{WILDCARD, escape, has_escape, is_segment, is_spelling_of, segments};

/// The most segments of a channel name.
const SEGMENTS_MAX: usize = 8;
/// The claims in which OAuth providers list scopes, separated by spaces (RFC 8693 section 4.2).
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];
/// How many elements of a claim are searched for the explanation of a refusal. Each search is far slower than the check itself.
const HINTED_ELEMENTS_MAX: usize = 16;

/// The name of a top-level claim, or a JSON pointer (RFC 6901) if it starts with a slash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ClaimPath(Box<str>);

impl ClaimPath {
    pub(crate) fn new(text: &str) -> Self {
        ClaimPath(text.into())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether both name the same claim, as `sub` and `/sub` do.
    pub(crate) fn is_same(&self, other: &ClaimPath) -> bool {
        self.names() == other.names()
    }

    pub(crate) fn get<'c>(&self, claims: &'c Value) -> Option<&'c Value> {
        if self.0.starts_with('/') { claims.pointer(&self.0) } else { claims.get(&*self.0) }
    }

    pub(crate) fn is_missing(&self, claims: &Value) -> bool {
        self.get(claims).is_none_or(Value::is_null)
    }

    /// The names that lead to the claim, outermost first.
    pub(crate) fn names(&self) -> Vec<String> {
        match self.0.strip_prefix('/') {
            Some(pointer) => pointer.split('/').map(|name| name.replace("~1", "/").replace("~0", "~")).collect(),
            None => vec![self.0.to_string()],
        }
    }

    /// The claim's elements if it is an array, and otherwise the claim itself.
    fn values<'c>(&self, claims: &'c Value) -> &'c [Value] {
        self.get(claims).map_or(&[], |claim| claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice))
    }

    /// The words of the claim, if it is a list of scopes.
    fn scopes<'c>(&self, claims: &'c Value) -> impl Iterator<Item = &'c str> {
        let is_list = SCOPE_CLAIMS.contains(&self.0.trim_start_matches('/'));
        is_list.then(|| self.get(claims)?.as_str()).flatten().into_iter().flat_map(|scopes| scopes.split(' '))
    }

    /// Returns whether the claim, or one of its elements if it is an array or a list of scopes, equals `wanted`.
    pub(crate) fn has(&self, claims: &Value, wanted: &Value) -> bool {
        self.values(claims).contains(wanted) || self.scopes(claims).any(|scope| wanted.as_str() == Some(scope))
    }

    /// Like [`ClaimPath::has`], for the id that a segment stands for. A claim can have thousands of elements, so the segment is
    /// examined only once.
    fn has_segment(&self, claims: &Value, segment: &str) -> bool {
        let is_escaped = has_escape(segment);
        let is_id = |id: &str| if is_escaped { is_spelling_of(segment, id) } else { id == segment };
        let number = segment.parse::<i128>().ok().filter(|number| number.to_string() == segment);
        let is_value = |value: &Value| match value {
            Value::String(id) => is_id(id),
            Value::Number(own) => number.is_some() && own.as_i128() == number,
            _ => false,
        };
        self.values(claims).iter().any(is_value) || self.scopes(claims).any(is_id)
    }

    /// The segment of the claim, or of one of its first elements, that `name` contains without the escapes that it needs.
    pub(crate) fn unescaped_in(&self, name: &str, claims: &Value) -> Option<String> {
        let ids = self.values(claims).iter().take(HINTED_ELEMENTS_MAX).filter_map(Value::as_str);
        let mut unescaped = ids.filter(|id| (id.contains('!') || !is_segment(id)) && name.contains(id)).map(escape);
        unescaped.find(|segment| !name.contains(segment))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Segment {
    Literal(Box<str>),
    Wildcard,
    /// A last `*` that directly follows a placeholder. It matches only one segment, because a backend may not escape the colons of
    /// a claim: `tenant:acme:eu:deals` may be meant for `acme:eu` and not for `acme`.
    NarrowWildcard,
    Claim(ClaimPath),
}

impl Segment {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text.strip_prefix('{').and_then(|text| text.strip_suffix('}')) {
            Some(claim) if claim.is_empty() || claim.trim() != claim || claim.contains(['{', '}']) => {
                Err("a placeholder must be the name of a claim in braces, such as {sub}")
            }
            Some(claim) => Ok(Segment::Claim(ClaimPath::new(claim))),
            None if text == "*" => Ok(Segment::Wildcard),
            None if is_segment(text) => Ok(Segment::Literal(text.into())),
            None if text.is_empty() => Err("a segment is empty"),
            None if text.contains(['*', '{', '}']) => Err("a wildcard or a placeholder must be a whole segment"),
            None => Err("a segment may only contain A-Z a-z 0-9 _ - . @ | = + ~ and escapes such as !3A"),
        }
    }

    /// `actual` is a valid segment or `*`. A claim matches its own segment, so its `:` and `*` have no special meaning.
    fn matches(&self, actual: &str, claims: &Value) -> bool {
        match self {
            Segment::Literal(text) => **text == *actual,
            Segment::Wildcard | Segment::NarrowWildcard => true,
            Segment::Claim(_) if actual == WILDCARD => false,
            Segment::Claim(path) => path.has_segment(claims, actual),
        }
    }
}

/// What a pattern has at one position, in the order in which a `PatternSet` sorts it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Token<'a> {
    End,
    Wildcard,
    Literal(&'a str),
    Placeholder,
}

/// A pattern such as `room:{org_id}:*`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChannelPattern(Box<[Segment]>);

impl ChannelPattern {
    /// Returns the pattern, or what is wrong with it.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        // The name of a claim may contain colons.
        let mut is_in_braces = false;
        let parts = text.split(|c| {
            is_in_braces = c == '{' || (is_in_braces && c != '}');
            c == ':' && !is_in_braces
        });
        let mut segments: Box<[Segment]> =
            parts.take(SEGMENTS_MAX + 1).map(Segment::parse).collect::<Result<_, _>>()?;
        if let [.., Segment::Claim(_), last @ Segment::Wildcard] = &mut *segments {
            *last = Segment::NarrowWildcard;
        }
        match &*segments {
            [Segment::Wildcard | Segment::Claim(_), ..] => Err("it must start with the name of a namespace"),
            all if !(2..=SEGMENTS_MAX).contains(&all.len()) => Err("it must have 2 to 8 segments separated by colons"),
            _ => Ok(ChannelPattern(segments)),
        }
    }

    #[inline]
    pub(super) fn token(&self, depth: usize) -> Token<'_> {
        match self.0.get(depth) {
            None => Token::End,
            Some(Segment::Wildcard | Segment::NarrowWildcard) => Token::Wildcard,
            Some(Segment::Literal(text)) => Token::Literal(text),
            Some(Segment::Claim(_)) => Token::Placeholder,
        }
    }

    pub(super) fn tokens(&self) -> impl Iterator<Item = Token<'_>> {
        (0..self.0.len()).map(|depth| self.token(depth))
    }

    pub(crate) fn namespace(&self) -> &str {
        if let Token::Literal(namespace) = self.token(0) { namespace } else { "" }
    }

    pub(crate) fn is_in(&self, namespace: &str) -> bool {
        self.namespace() == namespace
    }

    pub(crate) fn has_wildcard(&self) -> bool {
        self.tokens().any(|token| token == Token::Wildcard)
    }

    pub(crate) fn has_escape(&self) -> bool {
        self.tokens().any(|token| matches!(token, Token::Literal(text) if has_escape(text)))
    }

    pub(crate) fn has_placeholder(&self) -> bool {
        self.0.iter().any(|segment| matches!(segment, Segment::Claim(_)))
    }

    /// Returns whether the pattern covers a valid channel name, or every name that a wildcard matches. With
    /// a `NarrowWildcard`, that excludes the names with more segments than the wildcard.
    pub(crate) fn matches(&self, name: &str, claims: &Value) -> bool {
        self.matches_by(name, |segment, actual| segment.matches(actual, claims))
    }

    /// Like [`ChannelPattern::matches`], but assumes that each missing claim has the right value.
    pub(crate) fn could_match(&self, name: &str, claims: &Value) -> bool {
        self.matches_by(name, |segment, actual| match segment {
            Segment::Claim(path) if path.is_missing(claims) => actual != WILDCARD,
            _ => segment.matches(actual, claims),
        })
    }

    /// Whether only the limit of a `NarrowWildcard` keeps the pattern from covering a name.
    pub(crate) fn is_too_short_for(&self, name: &str, claims: &Value) -> bool {
        self.0.last() == Some(&Segment::NarrowWildcard)
            && segments(name).count() > self.0.len()
            && self.matches_start(name, |segment, actual| segment.matches(actual, claims))
    }

    #[inline]
    fn matches_by(&self, name: &str, is_match: impl Fn(&Segment, &str) -> bool) -> bool {
        let mut actual = segments(name);
        let is_placeholder = |segment: &Segment| matches!(segment, Segment::Claim(_));
        // A placeholder costs as much as its claim has elements, so the rest of the pattern is compared first.
        let fits = |segment| actual.next().is_some_and(|actual| is_placeholder(segment) || is_match(segment, actual));
        self.0.iter().all(fits)
            && (actual.next().is_none() || self.0.last() == Some(&Segment::Wildcard))
            && (!self.has_placeholder() || self.matches_start(name, is_match))
    }

    /// Compares the segments that both the pattern and the name have.
    fn matches_start(&self, name: &str, is_match: impl Fn(&Segment, &str) -> bool) -> bool {
        self.0.iter().zip(segments(name)).all(|(segment, actual)| is_match(segment, actual))
    }

    /// The claims in its placeholders.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &ClaimPath> {
        self.0.iter().filter_map(|segment| if let Segment::Claim(path) = segment { Some(path) } else { None })
    }
}

impl fmt::Display for ChannelPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, segment) in self.0.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { ":" })?;
            match segment {
                Segment::Literal(text) => f.write_str(text)?,
                Segment::Wildcard | Segment::NarrowWildcard => f.write_str("*")?,
                Segment::Claim(claim) => write!(f, "{{{}}}", claim.as_str())?,
            }
        }
        Ok(())
    }
}
