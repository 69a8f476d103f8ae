//! The `allow` rules of a namespace.

use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Map, Value};

use super::json::Node;
use crate::auth::channel_pattern::{ChannelPattern, ClaimPath};
use crate::auth::tokens::Permissions;
use crate::base::error_list::ErrorList;
use crate::base::text::{self, shorten};

/// The most rules of a namespace, and the most patterns of a rule.
const RULES_MAX: usize = 128;

pub(crate) const NOTHING: Permissions = Permissions { receive: false, send: false };

pub(crate) fn union(a: Permissions, b: Permissions) -> Permissions {
    Permissions { receive: a.receive || b.receive, send: a.send || b.send }
}

#[derive(Clone, Debug)]
struct Rule {
    channels: Vec<ChannelPattern>,
    permissions: Permissions,
    conditions: Vec<(ClaimPath, Value)>,
    is_anonymous: bool,
}

#[derive(Clone, Default, Debug, serde::Serialize)]
pub(super) struct Rules(Vec<Rule>);

impl Rules {
    /// `user` is the claim of `WRS_JWT_USER`.
    pub(super) fn parse(namespace: &str, allow: &Node, user: &ClaimPath) -> Result<Self, String> {
        let rules = allow.elements();
        if rules.len() > RULES_MAX {
            return Err(allow.error(format_args!("a namespace may have at most {RULES_MAX} rules")));
        }
        ErrorList::collect(rules.iter().map(|rule| Rule::parse(namespace, rule, user))).map(Rules)
    }

    /// What the rules allow on a channel. Without `claims`, only anonymous rules apply.
    pub(super) fn permissions(&self, name: &str, claims: Option<&Value>) -> Permissions {
        self.0
            .iter()
            .filter(|rule| rule.applies(name, claims))
            .fold(NOTHING, |granted, rule| union(granted, rule.permissions))
    }

    /// A claim that the token lacks, and with which a rule could grant one of the `wanted` rights on a channel.
    pub(super) fn missing_claim(&self, name: &str, claims: &Value, wanted: Permissions) -> Option<&ClaimPath> {
        self.granting(wanted).find_map(|rule| rule.missing_claim(name, claims))
    }

    /// A pattern that would grant one of the `wanted` rights on a channel if its last `*` matched several segments.
    pub(super) fn short_pattern(&self, name: &str, claims: &Value, wanted: Permissions) -> Option<&ChannelPattern> {
        self.patterns(claims, wanted).find(|pattern| pattern.is_too_short_for(name, claims))
    }

    /// The segment of a placeholder's claim, if a name has that claim without its escapes.
    pub(super) fn unescaped_claim(&self, name: &str, claims: &Value, wanted: Permissions) -> Option<String> {
        self.patterns(claims, wanted).flat_map(ChannelPattern::claims).find_map(|path| path.unescaped_in(name, claims))
    }

    /// The patterns that grant one of the `wanted` rights to a user with these claims.
    fn patterns(&self, claims: &Value, wanted: Permissions) -> impl Iterator<Item = &ChannelPattern> {
        self.granting(wanted).filter(|rule| rule.holds_for(claims)).flat_map(|rule| &rule.channels)
    }

    fn granting(&self, wanted: Permissions) -> impl Iterator<Item = &Rule> {
        self.0
            .iter()
            .filter(move |rule| rule.permissions.receive && wanted.receive || rule.permissions.send && wanted.send)
    }

    /// The claims in the placeholders and conditions.
    pub(super) fn claims(&self) -> impl Iterator<Item = &ClaimPath> {
        self.0.iter().flat_map(Rule::claims)
    }

    /// Whether an anonymous rule lists the name without a wildcard.
    pub(super) fn lists_for_anonymous(&self, name: &str) -> bool {
        let mut patterns = self.0.iter().filter(|rule| rule.is_anonymous).flat_map(|rule| &rule.channels);
        patterns.any(|pattern| !pattern.has_wildcard() && pattern.matches(name, &Value::Null))
    }

    pub(super) fn needs_users(&self) -> bool {
        self.0.iter().any(|rule| !rule.is_anonymous)
    }
}

impl Rule {
    /// A field that is `null` is an error here, because ignoring it could widen the rule.
    fn parse(namespace: &str, rule: &Node, user: &ClaimPath) -> Result<Self, String> {
        let mut errors = ErrorList::default();
        let [channels, granted, conditions, anonymous] =
            rule.known_fields(["channels", "may", "if", "anonymous"], |_| None, &mut errors);
        let [channels, words] = [channels, granted].map(|field| field.map_or_else(Vec::new, |field| field.elements()));
        // An unknown field may be the missing one.
        if errors.is_empty() {
            for (field, _) in
                [("channels", &channels), ("may", &words)].iter().filter(|(_, elements)| elements.is_empty())
            {
                errors.add(rule.error(format_args!("the field \"{field}\" is missing or empty")));
            }
        }
        if channels.len() > RULES_MAX {
            errors.add(rule.error(format_args!("a rule may have at most {RULES_MAX} patterns")));
        }
        let channels: Vec<_> =
            channels.iter().filter_map(|element| errors.check(pattern(namespace, element, user))).collect();
        let permissions = words.iter().filter_map(|word| errors.check(permission(word))).fold(NOTHING, union);
        let conditions = conditions.and_then(|node| errors.check(parse_conditions(&node))).unwrap_or_default();
        let is_anonymous =
            anonymous.and_then(|node| errors.check(node.read("true or false", text::switch))) == Some(true);
        if is_anonymous && (!conditions.is_empty() || channels.iter().any(ChannelPattern::has_placeholder)) {
            errors.add(rule.error("an anonymous client has no claims, so the rule cannot use \"if\" or placeholders"));
        }
        errors.finish(Rule { channels, permissions, conditions, is_anonymous })
    }

    fn claims(&self) -> impl Iterator<Item = &ClaimPath> {
        self.channels.iter().flat_map(ChannelPattern::claims).chain(self.conditions.iter().map(|(path, _)| path))
    }

    fn applies(&self, name: &str, claims: Option<&Value>) -> bool {
        let Some(claims) = claims.or(self.is_anonymous.then_some(&Value::Null)) else { return false };
        self.channels.iter().any(|pattern| pattern.matches(name, claims)) && self.holds_for(claims)
    }

    fn holds_for(&self, claims: &Value) -> bool {
        self.conditions.iter().all(|(path, wanted)| path.has(claims, wanted))
    }

    /// The first claim that the token lacks, if only such claims keep the rule from applying.
    fn missing_claim(&self, name: &str, claims: &Value) -> Option<&ClaimPath> {
        // Most tokens lack nothing, and matching is the expensive part.
        self.claims().find(|path| path.is_missing(claims))?;
        let pattern = self.channels.iter().find(|pattern| pattern.could_match(name, claims))?;
        let could_hold = |(path, wanted): &(ClaimPath, Value)| path.is_missing(claims) || path.has(claims, wanted);
        if !self.conditions.iter().all(could_hold) {
            return None;
        }
        pattern.claims().chain(self.conditions.iter().map(|(path, _)| path)).find(|path| path.is_missing(claims))
    }
}

/// Writes the fields that [`Rule::parse`] reads.
impl Serialize for Rule {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut rule = serializer.serialize_map(None)?;
        rule.serialize_entry("channels", &self.channels.iter().map(ChannelPattern::to_string).collect::<Vec<_>>())?;
        rule.serialize_entry("may", &self.permissions.words())?;
        if !self.conditions.is_empty() {
            let conditions = self.conditions.iter().map(|(claim, value)| (claim.as_str().to_owned(), value.clone()));
            rule.serialize_entry("if", &conditions.collect::<Map<_, _>>())?;
        }
        rule.serialize_entry("anonymous", &self.is_anonymous)?;
        rule.end()
    }
}

fn pattern(namespace: &str, node: &Node, user: &ClaimPath) -> Result<ChannelPattern, String> {
    let text = node.read("a pattern such as \"room:*\"", |text| Some(text.to_owned()))?;
    let invalid = |why: &str| node.error(format_args!("invalid pattern {:?}: {why}", shorten(&text)));
    let pattern = ChannelPattern::parse(text::trim(&text)).map_err(invalid)?;
    if !pattern.is_in(namespace) {
        return Err(invalid(&format!("it must start with \"{namespace}:\"")));
    }
    // A backend names channels after the user's id, which this placeholder would never match.
    if pattern.claims().any(|claim| claim.as_str() == "sub" && !claim.is_same(user)) {
        return Err(invalid(&format!(
            "{{sub}} is not the user, because WRS_JWT_USER is {0:?}; write {{{0}}} for the user, or {{/sub}} for the claim \"sub\"",
            user.as_str()
        )));
    }
    Ok(pattern)
}

fn permission(word: &Node) -> Result<Permissions, String> {
    word.read("\"receive\" or \"send\"", |word| match text::trim(word).to_ascii_lowercase().as_str() {
        "receive" => Some(Permissions { receive: true, send: false }),
        "send" => Some(Permissions { receive: false, send: true }),
        _ => None,
    })
}

fn parse_conditions(node: &Node) -> Result<Vec<(ClaimPath, Value)>, String> {
    let entries = node.entries()?;
    if entries.is_empty() {
        return Err(node.error("it names no claim, so every user would match; add a claim or remove the field"));
    }
    ErrorList::collect(entries.iter().map(|(claim, wanted)| condition(claim, wanted)))
}

fn condition(claim: &str, wanted: &Node) -> Result<(ClaimPath, Value), String> {
    let value = wanted.scalar().ok_or_else(|| wanted.expected("a string, a number or a boolean"))?;
    let is_blank_or_padded = |text: &str| text.is_empty() || text::trim(text) != text;
    if is_blank_or_padded(claim) || value.as_str().is_some_and(is_blank_or_padded) {
        return Err(wanted
            .error("claims are compared exactly, so neither name nor value may be empty or have spaces around it"));
    }
    Ok((ClaimPath::new(claim), value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::users::fixtures::assert_error;

    const RECEIVE: Permissions = Permissions { receive: true, send: false };
    const SEND: Permissions = Permissions { receive: false, send: true };

    fn parse(allow: Value) -> Result<Rules, String> {
        parse_for("sub", allow)
    }

    fn parse_for(user: &str, allow: Value) -> Result<Rules, String> {
        Rules::parse("room", &Node::root(&allow.to_string())?, &ClaimPath::new(user))
    }

    fn matches(channels: &str, name: &str, claims: Value) -> bool {
        parse(json!({"channels": channels, "may": "send"})).unwrap().permissions(name, Some(&claims)) == SEND
    }

    #[test]
    fn the_rights_of_all_matching_rules_add_up() {
        let rules = parse(json!([
            {"channels": "room:{sub}", "may": ["receive"]},
            {"channels": ["room:ada", "room:bob"], "may": " Send ", "if": {"/realm_access/roles": "staff"}},
        ]))
        .unwrap();
        let (user, staff) = (json!({"sub": "ada"}), json!({"sub": "ada", "realm_access": {"roles": ["dev", "staff"]}}));
        let granted = |claims| ["room:ada", "room:bob", "room:eve"].map(|name| rules.permissions(name, claims));
        assert_eq!(granted(Some(&user)), [RECEIVE, NOTHING, NOTHING]);
        assert_eq!(granted(Some(&staff)), [Permissions::ALL, SEND, NOTHING]);
        assert_eq!(granted(None), [NOTHING; 3]);
    }

    #[test]
    fn a_placeholder_matches_one_segment_that_equals_the_claim() {
        for org in [json!("7"), json!(7), json!(["6", "7"])] {
            assert!(matches("room:{org}:*", "room:7:a", json!({"org": org})), "{org}");
        }
        for org in [json!(null), json!("*"), json!("7:a"), json!("77"), json!(7.0), json!([]), json!({"7": true})] {
            assert!(!matches("room:{org}:*", "room:7:a", json!({"org": org})), "{org}");
            assert!(!matches("room:{org}:*", "room:7:a:b", json!({"org": org})), "{org}");
        }
        assert!(!matches("room:{org}", "room:null", json!({})));
        for (name, expected) in [("room:-7", true), ("room:7", true), ("room:07", false), ("room:+7", false)] {
            assert_eq!(matches("room:{org}", name, json!({"org": [7, -7]})), expected, "{name}");
        }
    }

    #[test]
    fn a_last_wildcard_directly_after_a_placeholder_matches_one_segment() {
        let claims = json!({"sub": "a", "oid": "a", "org": "a"});
        for (user, channels, expected) in [
            ("sub", "room:{sub}:*", [true, false, false]),
            ("sub", "room:{/sub}:*", [true, false, false]),
            ("/sub", "room:{sub}:*", [true, false, false]),
            ("oid", "room:{oid}:*", [true, false, false]),
            ("sub", "room:{org}:*", [true, false, false]),
            ("sub", "room:{org}:*:*", [false, true, true]),
            ("sub", "room:a:*", [true, true, true]),
            ("sub", "room:{sub}:*:*", [false, true, true]),
            ("sub", "room:{sub}:b:*", [false, true, true]),
        ] {
            let rules = parse_for(user, json!({"channels": channels, "may": "send"})).unwrap();
            let names = ["room:a:b", "room:a:b:c", "room:a:b:c:d"];
            assert_eq!(names.map(|name| rules.permissions(name, Some(&claims)) == SEND), expected, "{channels}");
        }
    }

    #[test]
    fn the_placeholder_sub_is_refused_if_another_claim_is_the_user() {
        let rule = |channels| json!({"channels": channels, "may": "send", "if": {"sub": "a"}});
        assert_error(parse_for("oid", rule("room:a:{sub}")), "write {oid} for the user, or {/sub} for the claim");
        assert_error(parse_for("/u/id", rule("room:{sub}")), "write {/u/id} for the user");
        assert!(parse_for("oid", rule("room:{oid}:{/sub}")).is_ok());
    }

    #[test]
    fn every_condition_must_hold_exactly() {
        let rules =
            parse(json!({"channels": "room:*", "may": "send", "if": {"scope": "chat:write", "level": 1}})).unwrap();
        let holds = |scope, level| rules.permissions("room:1", Some(&json!({"scope": scope, "level": level}))) == SEND;
        assert!(holds("openid chat:write", json!(1)) && holds("chat:write", json!([2, 1])));
        assert!(
            !holds("chat:writer", json!(1)) && !holds("chat:write", json!("1")) && !holds("chat:write", json!(null))
        );
        // Only `scope` and `scp` are lists of words.
        let rules = parse(json!({"channels": "room:*", "may": "send", "if": {"role": "staff"}})).unwrap();
        assert_eq!(rules.permissions("room:1", Some(&json!({"role": "not staff"}))), NOTHING);
    }

    #[test]
    fn anonymous_rules_apply_to_everyone_and_list_only_literal_names() {
        let anonymous = json!({"channels": ["room:top", "room:a:*"], "may": "receive", "anonymous": true});
        assert!(!parse(anonymous.clone()).unwrap().needs_users());
        let rules = parse(json!([anonymous, {"channels": "room:users", "may": "send", "anonymous": false}])).unwrap();
        let names = ["room:top", "room:a:1", "room:users"];
        assert_eq!(names.map(|name| rules.permissions(name, None)), [RECEIVE, RECEIVE, NOTHING]);
        assert_eq!(names.map(|name| rules.permissions(name, Some(&json!({})))), [RECEIVE, RECEIVE, SEND]);
        assert_eq!(names.map(|name| rules.lists_for_anonymous(name)), [true, false, false]);
        assert!(rules.needs_users());
    }

    #[test]
    fn a_rule_that_could_allow_more_than_intended_is_an_error() {
        for (field, value, expected) in [
            ("channels", json!("user:*"), "must start with \"room:\""),
            ("channels", json!("room:a*"), "whole segment"),
            ("channels", json!([]), "\"channels\" is missing or empty"),
            ("may", json!([]), "\"may\" is missing or empty"),
            ("may", json!(["send", "manage"]), "may[1]: expected"),
            ("if", json!(null), "expected an object"),
            ("if", json!({}), "every user would match"),
            ("if", json!({"role": null}), "a string, a number or a boolean"),
            ("if", json!({"role": ["a"]}), "a string, a number or a boolean"),
            ("if", json!({"role": "staff "}), "compared exactly"),
            ("when", json!({"role": "staff"}), "unknown field \"when\""),
            ("anonymous", json!(null), "true or false"),
        ] {
            let mut rule = json!({"channels": "room:*", "may": "send"});
            rule[field] = value;
            assert_error(parse(rule), expected);
        }
        assert_error(parse(json!({"channels": "room:{sub}", "may": "send", "anonymous": true})), "has no claims");
        assert_error(
            parse(json!({"channels": "room:*", "may": "send", "anonymous": true, "if": {"a": 1}})),
            "has no claims",
        );
    }

    #[test]
    fn rules_and_their_patterns_are_limited_to_128() {
        let rules =
            |rules, patterns| parse(json!(vec![json!({"channels": vec!["room:*"; patterns], "may": "send"}); rules]));
        assert!(rules(128, 1).is_ok() && rules(1, 128).is_ok());
        assert_error(rules(129, 1), "at most 128 rules");
        assert_error(rules(1, 129), "at most 128 patterns");
    }

    proptest! {
        /// `*` matches one whole segment, or one or more if it comes last.
        #[test]
        fn a_pattern_matches_like_its_regular_expression(pattern in r"room(:(a|ab|\*)){1,3}", name in "rooms?(:(a|ab)){1,4}") {
            let expression = pattern.strip_suffix('*').map_or(pattern.clone(), |start| format!("{start}.+")).replace('*', "[^:]+");
            let expected = regex::Regex::new(&format!("^{expression}$")).unwrap().is_match(&name);
            prop_assert_eq!(matches(&pattern, &name, json!({})), expected);
        }
    }
}
