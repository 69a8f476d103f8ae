//! The checks of `WRS_JWT_*`, `WRS_NAMESPACES` and `WRS_SCHEDULES` before a node starts.

use std::path::Path;

use super::key_set::{KEY_SET_BYTES_MAX, KeySet};
use super::namespaces::{NAMESPACES_BYTES_MAX, Namespaces};
use super::public_key::SUPPORTED;
use super::schedules::Schedules;
use super::warnings::namespace_warnings;
use super::{audience, secret};
use crate::base::error_list::ErrorList;
use crate::base::text;
use crate::model::pattern::Pattern;
use crate::settings::{BridgeSettings, Config, JwtSettings, KeySource, Rules};
use crate::webhook::Url;

/// Requests that the preset `manage` guards.
const MANAGEMENT: [(&str, &str); 9] = [
    ("POST", "/channels"),
    ("GET", "/channels"),
    ("DELETE", "/channels"),
    ("DELETE", "/channels/AB12-CD34"),
    ("DELETE", "/channels/room:42"),
    ("DELETE", "/reset"),
    ("GET", "/cluster"),
    ("POST", "/cluster/recover"),
    ("GET", "/metrics"),
];

/// Requests that users must be able to make with only a JWT.
const CONNECTING: [(&str, &str); 4] = [
    ("GET", "/connect"),
    ("GET", "/events"),
    ("GET", "/channels/room:42/connect"),
    ("GET", "/channels/room:42/events"),
];

/// Checks the settings for users, namespaces and schedules, and loads the files that they name into `config`. Returns warnings for the log,
/// or all errors, one per line.
pub(crate) fn prepare(
    config: &mut Config,
    read: impl Fn(&Path, usize) -> Result<Vec<u8>, String>,
) -> Result<Vec<String>, String> {
    let (mut warnings, mut errors) = (Vec::new(), ErrorList::default());
    let namespaces = prepare_users(config, read, &mut warnings, &mut errors);
    let schedules = Schedules::parse(config, &namespaces).map_err(|why| config.schedules.locate(&why));
    let schedules = errors.check(schedules).unwrap_or_default();
    warnings.extend(schedules.warnings().map(|warning| config.schedules.locate(warning)));
    if !schedules.is_empty() && config.data_dir.is_none() {
        warnings.push("WRS_SCHEDULES cannot run without WRS_DATA_DIR, which work queues need".into());
    }
    if config.engine.is_some() {
        warnings.extend(relay_warnings(config, &schedules).map(String::from));
    }
    errors.finish(warnings)
}

/// Names the settings that work within one server, although the engine makes several look like one.
fn relay_warnings(config: &Config, schedules: &Schedules) -> impl Iterator<Item = &'static str> {
    // The nodes of a cluster serve these clients together.
    let is_alone = config.seeds.is_empty();
    let warnings = [
        (
            !schedules.is_empty(),
            "WRS_SCHEDULES: each separate server with this engine adds every run; give them to only one node or cluster",
        ),
        (
            is_alone && !config.pusher.is_empty(),
            "WRS_PUSHER_APP: relays do not share Pusher's events, presence or webhooks; send all its clients and backends to \
             one node or cluster",
        ),
        (
            is_alone && config.gateways.sockjs,
            "WRS_SOCKJS: relays do not share sessions, so their load balancer needs session affinity",
        ),
        (
            is_alone && config.browser_only,
            "WRS_BROWSER_ONLY: relays do not share channels without a name, so each exists only where it was created",
        ),
    ];
    warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning))
}

/// Returns the namespaces, as far as they are valid.
fn prepare_users(
    config: &mut Config,
    read: impl Fn(&Path, usize) -> Result<Vec<u8>, String>,
    warnings: &mut Vec<String>,
    errors: &mut ErrorList,
) -> Namespaces {
    warnings.extend(check_jwt(&config.jwt, errors));
    if config.authorize.old.is_some() && config.authorize.current.is_none() {
        errors.add("WRS_AUTHORIZE_SECRET_OLD requires WRS_AUTHORIZE_SECRET to be set to the new secret");
    }
    let has_namespaces = config.namespaces.path.is_some() || config.namespaces.json.is_some();
    let bridge = config.bridge.as_ref().map(BridgeSettings::system);
    if bridge.is_some() && !has_namespaces {
        errors.add("WRS_BRIDGE requires WRS_NAMESPACES, where \"bridge\" selects the channels");
    }
    if config.engine.is_some() && !has_namespaces {
        errors.add("WRS_ENGINE requires WRS_NAMESPACES, where \"shared\" selects the channels");
    }
    let variable = match &config.jwt {
        jwt if jwt.secret.is_some() => Some("WRS_JWT_SECRET"),
        jwt if jwt.keys.is_some() => Some("WRS_JWT_KEYS"),
        _ => has_namespaces.then_some("WRS_NAMESPACES"),
    };
    warnings.extend(variable.and_then(|variable| errors.check(check_rules(variable, config))?));
    let load = |path: &Path, limit| {
        let bytes = read(path, limit)?;
        if bytes.len() > limit {
            return Err(format!("the file exceeds {} KiB", limit >> 10));
        }
        text::decode(&bytes).map(String::from).map_err(|why| why.to_string())
    };
    if let Some(KeySource::File(path)) = &config.jwt.keys {
        let json = load(path, KEY_SET_BYTES_MAX).and_then(|json| match KeySet::parse(json.as_bytes())?.len() {
            0 => Err(format!("the set has no signing key for {SUPPORTED}")),
            _ => Ok(json),
        });
        config.jwt.keys_json = errors.check(json.map_err(|why| format!("WRS_JWT_KEYS={path:?}: {why}")));
    }
    if let Some(path) = &config.namespaces.path {
        config.namespaces.json =
            errors.check(load(path, NAMESPACES_BYTES_MAX).map_err(|why| config.namespaces.locate(&why)));
    }
    let Some(json) = &config.namespaces.json else {
        return if has_namespaces || config.namespaces.is_invalid {
            Namespaces::unreadable()
        } else {
            Namespaces::default()
        };
    };
    let mut own = ErrorList::default();
    let namespaces = Namespaces::parse_with_errors(json.as_bytes(), config, &mut own);
    let namespaces = own.check(namespaces).unwrap_or_else(Namespaces::unreadable);
    if let Err(mut why) = own.finish(()) {
        why.extend(config.namespaces.unexpanded_variable(json).map(|hint| format!(" ({hint})")));
        errors.add(config.namespaces.locate(&why));
    }
    for result in [
        namespaces.check_bridge(bridge),
        namespaces.check_authorize(config.authorize.current.is_some()),
        namespaces.check_engine(config.engine.is_some()),
    ] {
        errors.check(result.map_err(|why| config.namespaces.locate(&why)));
    }
    if errors.is_empty() {
        warnings.extend(namespace_warnings(&config.namespaces, json, &namespaces));
        if config.engine.is_some() && namespaces.first_shared().is_none() {
            warnings.push("WRS_ENGINE is set, but no namespace has \"shared\"".into());
        }
        if config.engine.is_some() && namespaces.first_shared().is_some() {
            for (name, namespace) in namespaces.iter().filter(|(_, namespace)| !namespace.settings.shared) {
                // Work queues cannot be shared, and belong on the cluster beside the relays.
                if namespace.settings.pattern == Some(Pattern::WorkQueue) && !config.seeds.is_empty() {
                    continue;
                }
                warnings.push(format!(
                    "the namespace \"{name}\" is not \"shared\", so other relays do not see its channels"
                ));
            }
        }
        for (name, _) in
            namespaces.iter().filter(|(_, namespace)| namespace.settings.shared && namespace.limits.storage.is_some())
        {
            warnings.push(format!("{name}.maxStorage is ignored with \"shared\"; set the engine's maxmemory"));
        }
        match (bridge, namespaces.is_any_bridged()) {
            (Some(_), false) => warnings.push("WRS_BRIDGE is set, but no namespace has \"bridge\"".into()),
            (None, true) => warnings.push("\"bridge\" in WRS_NAMESPACES is ignored without WRS_BRIDGE".into()),
            _ => {}
        }
        let needs_users =
            namespaces.iter().any(|(_, namespace)| namespace.rules.needs_users() || namespace.authorize.is_some());
        if !config.jwt.is_enabled() && needs_users {
            warnings
                .push("WRS_NAMESPACES has rules for users, but neither WRS_JWT_SECRET nor WRS_JWT_KEYS is set".into());
        }
    }
    namespaces
}

/// Returns warnings.
fn check_jwt(jwt: &JwtSettings, errors: &mut ErrorList) -> Vec<String> {
    if jwt.old_secret.is_some() && jwt.secret.is_none() {
        errors.add("WRS_JWT_SECRET_OLD requires WRS_JWT_SECRET to be set to the new secret");
    }
    if let Some(KeySource::Url(url)) = &jwt.keys {
        errors.check(Url::parse(url).map_err(|why| format!("WRS_JWT_KEYS {why}")));
        if jwt.issuer.is_none() || jwt.audience.is_none() {
            errors.add(
                "WRS_JWT_KEYS is a URL, which requires WRS_JWT_ISSUER and WRS_JWT_AUDIENCE: otherwise tokens \
                 that the provider issued for other applications would be accepted",
            );
        }
    }
    let unused = [("WRS_JWT_ISSUER", &jwt.issuer), ("WRS_JWT_AUDIENCE", &jwt.audience)];
    let unused = unused.into_iter().filter(|(_, value)| value.is_some() && !jwt.is_enabled());
    let mut warnings: Vec<_> =
        unused.map(|(name, _)| format!("{name} is ignored without WRS_JWT_SECRET or WRS_JWT_KEYS")).collect();
    let secrets = [("WRS_JWT_SECRET", &jwt.secret), ("WRS_JWT_SECRET_OLD", &jwt.old_secret)];
    warnings.extend(secrets.into_iter().filter_map(|(name, value)| secret::warning(name, value.as_ref()?)));
    if jwt.audience.as_deref().is_some_and(audience::is_malformed_json) {
        warnings.push(
            "WRS_JWT_AUDIENCE is not JSON such as [\"a\",\"b\"] or {\"azp\":\"a\"}, so its whole text is one audience; \
             check its quotes"
                .to_owned(),
        );
    }
    warnings
}

/// Without guarded management, anyone could create a user's channel first and keep its token.
fn check_rules(variable: &str, config: &Config) -> Result<Option<String>, String> {
    let Some(auth) = &config.auth else {
        return Err(format!(
            "{variable} requires WRS_AUTH=true, WRS_AUTH_TOKEN and WRS_AUTH_RESOURCES=manage: otherwise anyone could \
             create a named channel first and keep its token"
        ));
    };
    if let Some((method, path)) = MANAGEMENT.into_iter().find(|(method, path)| !guards(&auth.rules, method, path)) {
        return Err(format!(
            "{variable} requires WRS_AUTH_RESOURCES to include manage, but {method} {path} is not protected"
        ));
    }
    Ok(CONNECTING.into_iter().find(|(method, path)| guards(&auth.rules, method, path)).map(|(method, path)| {
        format!(
            "WRS_AUTH_RESOURCES requires the API token for {method} {path}, so users cannot connect; set it to manage"
        )
    }))
}

/// A rule may use either spelling of a path.
fn guards(rules: &Rules, method: &str, path: &str) -> bool {
    rules.guards(method, path) || rules.guards(method, &path.replacen("/channels", "/channel", 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::HostFacts;
    use crate::users::fixtures::{SECRET, assert_error};

    const AUTH: [(&str, &str); 2] = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", "0123456789abcdef0123456789abcdef")];
    const JWT: (&str, &str) = ("WRS_JWT_SECRET", SECRET);

    /// Starts with these variables. Every file has the content `file`.
    fn start(env: &[(&str, &str)], file: &str) -> Result<Vec<String>, String> {
        let env = env.iter().map(|(name, value)| (name.into(), value.into()));
        let mut parsed = crate::settings::parse([], env, &HostFacts::default()).unwrap();
        prepare(&mut parsed.config, |_, _| Ok(file.into()))
    }

    fn start_guarded(env: &[(&str, &str)], file: &str) -> Result<Vec<String>, String> {
        start(&[&AUTH[..], &[("WRS_AUTH_RESOURCES", "manage")], env].concat(), file)
    }

    #[test]
    fn users_and_namespaces_require_authenticated_management() {
        for variable in [JWT, ("WRS_NAMESPACES", "{}")] {
            assert_error(start(&[variable], ""), &format!("{} requires WRS_AUTH=true", variable.0));
            assert_eq!(start_guarded(&[variable], ""), Ok(Vec::new()));
        }
    }

    #[test]
    fn a_key_url_requires_both_issuer_and_audience() {
        let [url, issuer, audience] =
            [("WRS_JWT_KEYS", "https://example.org/keys"), ("WRS_JWT_ISSUER", "i"), ("WRS_JWT_AUDIENCE", "a")];
        assert_error(start_guarded(&[url, issuer], ""), "requires WRS_JWT_ISSUER and WRS_JWT_AUDIENCE");
        assert_error(start_guarded(&[url, audience], ""), "requires WRS_JWT_ISSUER and WRS_JWT_AUDIENCE");
        assert_eq!(start_guarded(&[url, issuer, audience], ""), Ok(Vec::new()));
    }

    #[test]
    fn a_rule_for_sub_stops_the_start_if_another_claim_is_the_user() {
        let start = |channels: &str| {
            let namespaces = format!(r#"{{"user": {{"allow": {{"channels": "{channels}", "may": "receive"}}}}}}"#);
            start_guarded(&[JWT, ("WRS_JWT_USER", "oid"), ("WRS_NAMESPACES", &namespaces)], "")
        };
        assert_error(start("user:{sub}"), "write {oid} for the user, or {/sub} for the claim");
        assert_eq!(["user:{oid}", "user:{/sub}"].map(start), [Ok(Vec::new()), Ok(Vec::new())]);
    }

    #[test]
    fn files_must_be_valid_at_start_up() {
        assert_error(start_guarded(&[("WRS_JWT_KEYS", "keys.json")], r#"{"keys": []}"#), "has no signing key");
        assert_error(
            start_guarded(&[("WRS_NAMESPACES", "names.json")], r#"{"a": 1}"#),
            "WRS_NAMESPACES=\"names.json\": a: expected",
        );
    }

    #[test]
    fn settings_that_relays_do_not_share_get_a_warning() {
        let engine = ("WRS_ENGINE", "redis://engine");
        let namespaces = ("WRS_NAMESPACES", r#"{"a": {"pattern": "pub-sub", "shared": true}}"#);
        let cluster = [("WRS_SEEDS", "a:1 b:1 c:1"), ("WRS_CLUSTER_SECRET", SECRET)];
        assert_eq!(start_guarded(&[engine, namespaces], ""), Ok(Vec::new()));
        let with_queues =
            ("WRS_NAMESPACES", r#"{"a": {"pattern": "pub-sub", "shared": true}, "b": {"pattern": "work-queue"}}"#);
        let node = [engine, with_queues, ("WRS_DATA_DIR", "data")];
        assert_eq!(start_guarded(&node, "").unwrap().len(), 1);
        assert_eq!(start_guarded(&[&node[..], &cluster].concat(), ""), Ok(Vec::new()));
        for setting in [("WRS_PUSHER_APP", "id:key:secret"), ("WRS_SOCKJS", "true"), ("WRS_BROWSER_ONLY", "true")] {
            let warnings = start_guarded(&[engine, namespaces, setting], "").unwrap();
            assert!(matches!(&warnings[..], [warning] if warning.starts_with(setting.0)), "{warnings:?}");
            assert_eq!(start_guarded(&[setting], ""), Ok(Vec::new()));
            assert_eq!(start_guarded(&[engine, namespaces, setting, cluster[0], cluster[1]], ""), Ok(Vec::new()));
        }
    }

    #[test]
    fn schedules_beside_an_engine_need_a_data_directory() {
        let relay = [
            ("WRS_ENGINE", "redis://engine"),
            ("WRS_NAMESPACES", r#"{"a": {"pattern": "work-queue"}, "b": {"pattern": "pub-sub", "shared": true}}"#),
            ("WRS_SCHEDULES", r#"{"n": {"queue": "a:b", "cron": "0 0 * * *"}}"#),
        ];
        assert_error(start_guarded(&relay, ""), "cannot be combined with WRS_ENGINE without WRS_DATA_DIR");
        let warnings = start_guarded(&[&relay[..], &[("WRS_DATA_DIR", "data")]].concat(), "").unwrap();
        assert!(warnings.iter().any(|warning| warning.contains("adds every run")), "{warnings:?}");
    }

    #[test]
    fn a_setting_that_cannot_work_as_intended_gets_a_warning() {
        for (env, expected) in [
            (&[("WRS_JWT_ISSUER", "i")][..], "WRS_JWT_ISSUER is ignored"),
            (
                &[
                    ("WRS_DATA_DIR", "data"),
                    ("WRS_NAMESPACES", r#"{"a": {"pattern": "work-queue"}}"#),
                    ("WRS_SCHEDULES", r#"{"n": {"queue": "a:b", "cron": "0 0 */2 * mon"}}"#),
                ],
                "n.cron: \"0 0 */2 * mon\" runs on the days that match either",
            ),
            (&[JWT, ("WRS_JWT_AUDIENCE", "{azp:web}")], "check its quotes"),
            (&[("WRS_JWT_SECRET", "base64:this is not Base64, but it is long enough!")], "only the text itself"),
            (&[("WRS_NAMESPACES", r#"{"a": {"allow": {"channels": "a:*", "may": "send"}}}"#)], "has rules for users"),
            (&[("WRS_NAMESPACES", r#"{"a": {"pattern": "pub-sub", "bridge": "in"}}"#)], "ignored without WRS_BRIDGE"),
        ] {
            let warnings = start_guarded(env, "").unwrap();
            assert!(matches!(&warnings[..], [warning] if warning.contains(expected)), "{expected}: {warnings:?}");
        }
    }
}
