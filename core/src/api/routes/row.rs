//! A row of the route table, and how its path is matched.

use http::Method;

use super::params::{Params, SEGMENTS_MAX};
use crate::api::problem::Problem;
use crate::api::route::Route;
use crate::base::text::position;

/// The methods that routes have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verb {
    Get,
    Post,
    Put,
    Patch,
    Delete,
}

impl Verb {
    /// `HEAD` counts as `GET`.
    pub(crate) fn of(method: &Method) -> Option<Verb> {
        match *method {
            Method::GET | Method::HEAD => Some(Verb::Get),
            Method::POST => Some(Verb::Post),
            Method::PUT => Some(Verb::Put),
            Method::PATCH => Some(Verb::Patch),
            Method::DELETE => Some(Verb::Delete),
            _ => None,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Verb::Get => "GET",
            Verb::Post => "POST",
            Verb::Put => "PUT",
            Verb::Patch => "PATCH",
            Verb::Delete => "DELETE",
        }
    }
}

/// A setting without which a route does not exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Feature {
    /// `WRS_BROWSER_ONLY`.
    BrowserOnly,
    /// `WRS_HOOKS`.
    Hooks,
    /// `WRS_PUSHER_APP`.
    Pusher,
}

/// How the rules of `WRS_AUTH_RESOURCES` apply to a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Guard {
    /// A rule must cover the request's own method and path.
    Own,
    /// A health check. No rule applies, and `OPTIONS` is handled like `GET`.
    Health,
    /// Pusher's apps have their own keys, so no rule applies.
    AppKey,
    /// The route performs this other request, so the rules for that apply too. `{id}` stands for the route's channel, and
    /// `{second}` for its second parameter.
    Performs(Verb, &'static str),
    /// Rules that were written for this older path apply too, whichever method is sent. They are checked with the given method,
    /// or else with that of the request.
    Extends(Option<Verb>, &'static str),
}

/// What must be true before a request is passed to its adapter. An adapter may check more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Needs {
    /// Even an overflow connection is served.
    Nothing,
    /// The connection must be a regular one, apart from the exceptions in `routing/overflow`. The variants below require this too.
    Connection,
    /// The node must hold a lease.
    Lease,
    /// Like `Lease`, for a change of the catalogue. The management adapter refuses the request if there is no lease.
    LeaseForChange,
    /// The API token is required regardless of `WRS_AUTH_RESOURCES`. The lease is checked after it.
    Operator,
}

/// The checks that `protocol/routing` applies to a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Checks {
    pub(crate) needs: Needs,
    /// Whether routing refuses a large body while client memory is short, and counts one that is too large after decoding.
    pub(crate) meters_body: bool,
}

/// Builds the route from the path's parameters. A 404 means that the row does not match, and any other error that it does.
pub(super) type Parser = for<'p> fn(&Params<'p>) -> Result<Route<'p>, Problem>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) verb: Verb,
    /// Each `{parameter}` stands for one segment.
    pub(crate) path: &'static str,
    pub(super) feature: Option<Feature>,
    pub(crate) guard: Guard,
    pub(super) checks: Checks,
    pub(super) parse: Parser,
    /// The text of `path` before the first parameter.
    prefix: &'static str,
    /// The text after each parameter.
    literals: [Option<&'static str>; SEGMENTS_MAX],
}

/// Splits before the first `delimiter`, or at the end.
const fn split_before(text: &str, delimiter: u8) -> (&str, &str) {
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest
        && *first != delimiter
    {
        rest = tail;
    }
    text.split_at(text.len() - rest.len())
}

/// Skips the parameter at the start of `pattern`. Returns the text up to the next one, and the rest.
const fn next_literal(pattern: &str) -> (Option<&str>, &str) {
    if pattern.is_empty() {
        return (None, pattern);
    }
    let (literal, rest) = split_before(split_before(pattern, b'/').1, b'{');
    (Some(literal), rest)
}

impl Row {
    /// The path is split at compile time, so matching only compares text.
    pub(super) const fn new(verb: Verb, path: &'static str, needs: Needs, parse: Parser) -> Row {
        let (prefix, rest) = split_before(path, b'{');
        let (first, rest) = next_literal(rest);
        let (second, rest) = next_literal(rest);
        let (third, rest) = next_literal(rest);
        assert!(rest.is_empty(), "the path has too many parameters");
        let checks = Checks { needs, meters_body: true };
        Row { verb, path, feature: None, guard: Guard::Own, checks, parse, prefix, literals: [first, second, third] }
    }

    pub(super) const fn only_with(self, feature: Feature) -> Row {
        Row { feature: Some(feature), ..self }
    }

    pub(super) const fn guard(self, guard: Guard) -> Row {
        Row { guard, ..self }
    }

    /// See [`Checks::meters_body`].
    pub(super) const fn unmetered(self) -> Row {
        Row { checks: Checks { meters_body: false, ..self.checks }, ..self }
    }

    /// Returns the segments of `path` that stand for parameters, if the rest of it matches. Unused ones are empty.
    #[inline]
    pub(crate) fn capture<'p>(&self, path: &'p str) -> Option<[&'p str; SEGMENTS_MAX]> {
        let mut segments = [""; SEGMENTS_MAX];
        let mut rest = path.strip_prefix(self.prefix)?;
        for (segment, literal) in segments.iter_mut().zip(&self.literals) {
            let Some(literal) = literal else { break };
            let end = position(rest.as_bytes(), b'/').unwrap_or(rest.len());
            if end == 0 {
                return None;
            }
            let (captured, after) = rest.split_at_checked(end)?;
            *segment = captured;
            rest = after.strip_prefix(literal)?;
        }
        rest.is_empty().then_some(segments)
    }

    /// Example requests for this row, as a method and a path in both spellings. `channel` is an id or a name.
    pub(crate) fn examples(&self, channel: &str) -> Vec<(&'static str, String)> {
        let values = [
            ("/cluster/{id}", "/cluster/0123456789ABCDEF"),
            ("{id}", channel),
            ("{name}", "room:42"),
            ("{hook}", "0123456789abcdef"),
            ("{erasure}", "0123456789abcdef"),
            ("{token}", "0123456789ABCDEF"),
            ("{lease}", "0a1B2c3D-1_1"),
            ("{cursor}", "all"),
            ("{client}", "0123456789abcdef0123456789abcdef"),
            ("{app}", "1"),
            ("{peer}", "127.0.0.1:4000"),
            ("{file}", "swagger-ui.css"),
        ];
        let path = values.iter().fold(self.path.to_owned(), |path, (parameter, value)| path.replace(parameter, value));
        let methods = [Some(self.verb.as_str()), (self.verb == Verb::Get).then_some("HEAD"), Some("OPTIONS")];
        let paths = || old_spelling(&path).into_iter().chain([path.clone()]);
        methods.into_iter().flatten().flat_map(|method| paths().map(move |path| (method, path))).collect()
    }
}

/// Returns a path below `/channels` as it is written below `/channel`.
pub(crate) fn old_spelling(path: &str) -> Option<String> {
    let rest = path.strip_prefix("/channels").filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
    Some(format!("/channel{rest}"))
}
