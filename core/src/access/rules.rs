//! The `allow` rules of a namespace.

use serde_json::Value;

use super::json::Node;
use crate::auth::channel_pattern::{ChannelPattern, ClaimPath};
use crate::auth::tokens::May;
use crate::base::text::{self, shorten};

/// The most rules of a namespace, and the most patterns of a rule.
const RULES_MAX: usize = 128;

pub(super) const NOTHING: May = May { receive: false, send: false };

pub(super) fn union(a: May, b: May) -> May {
    May { receive: a.receive || b.receive, send: a.send || b.send }
}

#[derive(Clone, Debug)]
struct Rule {
    channels: Vec<ChannelPattern>,
    may: May,
    conditions: Vec<(ClaimPath, Value)>,
    is_anonymous: bool,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Rules(Vec<Rule>);

impl Rules {
    pub(super) fn parse(namespace: &str, allow: &Node) -> Result<Self, String> {
        let rules = allow.elements();
        if rules.len() > RULES_MAX {
            return Err(allow.error(format_args!("a namespace may have at most {RULES_MAX} rules")));
        }
        rules.iter().map(|rule| Rule::parse(namespace, rule)).collect::<Result<_, _>>().map(Rules)
    }

    /// What the rules allow on a channel. Without `claims`, only anonymous rules apply.
    pub(super) fn permissions(&self, name: &str, claims: Option<&Value>) -> May {
        self.0.iter().filter(|rule| rule.applies(name, claims)).fold(NOTHING, |may, rule| union(may, rule.may))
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
    fn parse(namespace: &str, rule: &Node) -> Result<Self, String> {
        let [channels, may, conditions, anonymous] = rule.fields(["channels", "may", "if", "anonymous"])?;
        let missing = |field| rule.error(format_args!("the field \"{field}\" is missing or empty"));
        let channels = channels.map_or_else(Vec::new, |channels| channels.elements());
        let channels: Vec<_> = channels.iter().map(|it| pattern(namespace, it)).collect::<Result<_, _>>()?;
        let words = may.map_or_else(Vec::new, |may| may.elements());
        let may = words.iter().try_fold(NOTHING, |may, word| permission(word).map(|more| union(may, more)))?;
        let conditions = conditions.map_or(Ok(Vec::new()), |node| parse_conditions(&node))?;
        let is_anonymous = anonymous.map_or(Ok(false), |anonymous| anonymous.read("true or false", text::switch))?;
        if channels.is_empty() {
            Err(missing("channels"))
        } else if may == NOTHING {
            Err(missing("may"))
        } else if channels.len() > RULES_MAX {
            Err(rule.error(format_args!("a rule may have at most {RULES_MAX} patterns")))
        } else if is_anonymous && (!conditions.is_empty() || channels.iter().any(ChannelPattern::has_placeholder)) {
            Err(rule.error("an anonymous client has no claims, so the rule cannot use \"if\" or placeholders"))
        } else {
            Ok(Rule { channels, may, conditions, is_anonymous })
        }
    }

    fn applies(&self, name: &str, claims: Option<&Value>) -> bool {
        let Some(claims) = claims.or(self.is_anonymous.then_some(&Value::Null)) else { return false };
        self.channels.iter().any(|pattern| pattern.matches(name, claims))
            && self.conditions.iter().all(|(path, wanted)| path.any(claims, |claim| claim == wanted))
    }
}

fn pattern(namespace: &str, node: &Node) -> Result<ChannelPattern, String> {
    let text = node.read("a pattern such as \"room:*\"", |text| Some(text.to_owned()))?;
    let invalid = |why: &str| node.error(format_args!("invalid pattern {:?}: {why}", shorten(&text)));
    let pattern = ChannelPattern::parse(text::trim(&text)).map_err(invalid)?;
    if pattern.is_in(namespace) { Ok(pattern) } else { Err(invalid(&format!("it must start with \"{namespace}:\""))) }
}

fn permission(word: &Node) -> Result<May, String> {
    word.read("\"receive\" or \"send\"", |word| match text::trim(word).to_ascii_lowercase().as_str() {
        "receive" => Some(May { receive: true, send: false }),
        "send" => Some(May { receive: false, send: true }),
        _ => None,
    })
}

fn parse_conditions(node: &Node) -> Result<Vec<(ClaimPath, Value)>, String> {
    let entries = node.entries()?;
    if entries.is_empty() {
        return Err(node.error("it names no claim, so every user would match; add a claim or remove the field"));
    }
    entries.iter().map(|(claim, wanted)| condition(claim, wanted)).collect()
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
