//! `wrs jwt`: signs a user's token, for development.

use std::time::{Duration, SystemTime};

use serde_json::{Map, Value};
use wrs_core::access;
use wrs_core::config::Options;
use wrs_core::unstable::text;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{CONFIG, Grammar, flag};
use crate::stdio::Output;

const TTL_DEFAULT: Duration = Duration::from_secs(3_600);

/// The grammar of `jwt`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "jwt USER [--receive PATTERNS] [--send PATTERNS] [--ttl TIME]",
    about: "Signs a token for USER with WRS_JWT_SECRET and prints it, for development. It also uses WRS_JWT_ISSUER, \
            WRS_JWT_AUDIENCE and WRS_JWT_USER if they are set. Without --receive and --send, the namespaces' \
            rules decide what the user may do.\n\n  \
            wrs jwt ada --receive 'room:*,user:ada' --send room:42",
    flags: &[
        flag("--receive", "PATTERNS", "channels to receive from, separated by commas"),
        flag("--send", "PATTERNS", "channels to publish to, separated by commas"),
        flag("--ttl", "TIME", "lifetime, such as 15m (default: 1h)"),
        flag("--info", "JSON", "what presence shows about the user"),
        flag("--claims", "JSON", "an object with further claims, for namespace rules"),
        CONFIG,
    ],
    positionals: 1..=1,
    needs_node: false,
    ..Grammar::PLAIN
};

/// Prints a signed token.
pub(crate) async fn run(mut arguments: Arguments, options: &Options) -> Result<(), Failure> {
    let user = arguments.next().unwrap_or_default();
    let ttl = arguments.duration("--ttl", 1_000..=1 << 53)?.unwrap_or(TTL_DEFAULT);
    let mut claims: Map<String, Value> = serde_json::from_str(arguments.text("--claims").unwrap_or("{}"))
        .map_err(|_| arguments.wrong("--claims", "a JSON object such as {\"org_id\":\"acme\"}"))?;
    let mut own = Map::new();
    for (flag, right) in [("--receive", "receive"), ("--send", "send")] {
        // An empty value, as from an empty shell variable, grants nothing. Without the list, the rules would apply.
        if let Some(patterns) = arguments.data(flag).map(text::value) {
            own.insert(right.to_owned(), patterns.split([',', ' ']).filter(|pattern| !pattern.is_empty()).collect());
        }
    }
    if let Some(info) = arguments.text("--info") {
        let info = serde_json::from_str(info).map_err(|_| arguments.wrong("--info", "JSON such as {\"name\":\"Ada\"}"));
        own.insert("info".to_owned(), info?);
    }
    if !own.is_empty() && claims.insert("wrs".to_owned(), own.into()).is_some() {
        return Err(Failure::usage(
            "the claim \"wrs\" in --claims cannot be combined with --receive, --send or --info",
        ));
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let token = access::sign(options, &user, now, ttl, &Value::from(claims).to_string()).map_err(Failure::usage)?;
    Output::new().last(token.as_bytes()).await
}
