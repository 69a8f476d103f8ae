//! Tests of the configuration file and the secret files, from the command line to the startup checks.

use std::path::Path;

use proptest::prelude::*;

use super::variable::Variable;
use super::{Command, Config, HostFacts, Invocation, Subcommand, describe, load, load_with_errors, table};
use crate::base::error_list::ErrorList;

const SECRET: &str = "s3cr3t-0123456789abcdef0123456789";
const GUARDED: &str = "auth = true\nauth-resources = 'manage'\nauth-token = 's3cr3t'\n";

type Pairs<'a> = &'a [(&'a str, &'a str)];

/// Starts with these arguments, variables and files.
fn start(args: &str, env: Pairs<'_>, files: &[(&str, &[u8])]) -> Result<Invocation, String> {
    let read = |path: &Path, _| {
        let file = files.iter().find(|(name, _)| Path::new(name) == path);
        file.map(|(_, content)| content.to_vec()).ok_or("not found".to_owned())
    };
    let env = env.iter().map(|(name, value)| (name.into(), value.into()));
    let started = load_with_errors(args.split(' ').map(Into::into), env, &HostFacts::default(), &read);
    let (mut started, mut errors) = (started.map_err(|error| error.to_string())?, ErrorList::default());
    started.sources.take_errors().iter().for_each(|error| errors.add(error.to_string()));
    errors.check(crate::users::prepare(&mut started.config, read).map_err(|why| started.sources.explain(&why)));
    errors.finish(started)
}

fn with_file(toml: &str) -> Result<Config, String> {
    start("--config etc/wrs.toml", &[], &[("etc/wrs.toml", toml.as_bytes())]).map(|started| started.config)
}

#[track_caller]
fn assert_refused<T>(result: Result<T, String>, expected: &str) {
    let why = result.err().unwrap_or_else(|| panic!("accepted, but expected {expected}"));
    assert!(why.contains(expected) && !why.contains("s3cr3t") && !why.contains('\n'), "{why}\nexpected: {expected}");
}

#[test]
fn all_errors_are_listed_with_their_lines() {
    let toml = r#"
        data-dri = "data"                                               # 1
        port = "eighty"                                                 # 1
        domain = "${UNSET}"                                             # 1
        cluster-secret-file = "absent"                                  # 1
        listen = ["json://127.0.0.1", "ftp://127.0.0.1:1"]              # 2
        send-buffer = "1MiB"                                            # 1
        jwt-keys = "absent.json"                                        # 1
        [namespaces.room]
        pattern = "pub-sub"
        history = { sise = 1, tll = "1h" }                              # 2
        presence = "maybe"                                              # 1
        maxMessageRate = 0                                              # 1
        rate = "1/s"                                                    # 1
        allow = [
            { channels = ["user:*", "room:a*"], may = "read" },         # 3
            { channels = "room:*" },                                    # 1
        ]
        [namespaces.user]
        pattern = "pub-sub"
        shared = true                                                   # 1
        authorize = { url = "nowhere", cache = "1y" }                   # 2
        [schedules.nightly]
        queue = "user:reports"                                          # 1
        cron = "at three"                                               # 1
        timezone = "Berlin"                                             # 1
        [schedules.weekly]                                              # 2
    "#;
    let toml = format!("{GUARDED}{toml}");
    let errors = with_file(&toml).unwrap_err();
    for (number, line) in (1..).zip(toml.lines()) {
        let found = errors.lines().filter(|error| error.starts_with(&format!("etc/wrs.toml:{number}: "))).count();
        assert_eq!(
            found,
            line.split_once("# ").map_or(0, |(_, count)| count.parse::<usize>().unwrap()),
            "{line}\n{errors}"
        );
    }
    assert!(errors.lines().all(|error| error.starts_with("etc/wrs.toml:")), "{errors}");
}

#[test]
fn an_error_that_follows_from_another_is_left_out() {
    let valid = r#"
        bind = "::"
        auth = true
        auth-resources = "manage"
        auth-token = "s3cr3t"
        ssl-cert-path = "cert.pem"
        ssl-key-path = "key.pem"
        listen = "json://127.0.0.1:9000?tls=true"
        max-message-size = "1KiB"
        send-buffer = "4KiB"
        seeds = ["a:1", "b:1"]
        cluster-secret = "s3cr3t-0123456789abcdef0123456789"
        data-dir = "data"
        engine = "redis://127.0.0.1"
        jwt-user = "oid"
        [namespaces.room]
        pattern = "pub-sub"
        shared = true
        wildcards = true
        allow = { channels = "room:{oid}", may = "receive" }
        [namespaces.jobs]
        pattern = "work-queue"
        [schedules.nightly]
        queue = "jobs:reports"
        cron = "0 3 * * *"
    "#;
    with_file(valid).unwrap();
    for (right, wrong, expected) in [
        ("auth-token =", "auth-tokn =", "unknown key"),
        ("auth-token =", "auth-token-file =", "not found"),
        ("auth-token =", "# ", "auth=true requires auth-token"),
        ("ssl-key-path =", "ssl-key-pat =", "unknown key"),
        ("ssl-key-path =", "# ", "must be set together"),
        ("\"1KiB\"", "\"small\"", "max-message-size"),
        ("\"s3cr3t-0123456789abcdef0123456789\"", "\"${UNSET}\"", "UNSET"),
        ("data-dir =", "data-dri =", "unknown key"),
        ("redis://", "ftp://", "engine"),
        ("pattern = \"pub-sub\"", "patern = \"pub-sub\"", "unknown field"),
        ("\"pub-sub\"", "\"pub-sup\"", "pattern"),
        ("channels =", "chanels =", "unknown field"),
        ("\"work-queue\"", "\"work-queues\"", "pattern"),
        ("\"work-queue\"", "\"${UNSET}\"", "UNSET"),
        ("cron =", "crom =", "unknown field"),
    ] {
        assert_refused(with_file(&valid.replace(right, wrong)), expected);
    }
}

#[test]
fn the_file_gives_the_same_configuration_as_the_variables() {
    let toml = r#"
        port = 0x50
        max_message_size = "2MiB"
        maxChannels = 1_000
        ping-interval = 5000.0
        deflate = true
        trusted-proxies = []
        seeds = ["a:1", "b:2"]
        socketcluster = ["chat", "rpc"]
        jwt-audience = ["a", "b"]
        allowed-origins = []
        data-dir = "data"
        readme-path = "/readme.md"
    "#;
    let env = [
        ("WRS_API_PORT", "80"),
        ("WRS_MAX_MESSAGE_SIZE", "2MiB"),
        ("WRS_MAX_CHANNELS", "1000"),
        ("WRS_PING_INTERVAL", "5s"),
        ("WRS_DEFLATE", "true"),
        ("WRS_SEEDS", "a:1 b:2"),
        ("WRS_SOCKETCLUSTER", "chat,rpc"),
        ("WRS_JWT_AUDIENCE", r#"["a","b"]"#),
        ("WRS_ALLOWED_ORIGINS", "none"),
        ("WRS_DATA_DIR", "etc/data"),
        ("WRS_README_PATH", "/readme.md"),
    ];
    assert_eq!(format!("{:#?}", with_file(toml).unwrap()), format!("{:#?}", start("", &env, &[]).unwrap().config));
}

#[test]
fn a_flag_overrides_a_variable_which_overrides_the_file() {
    let files = [("a.toml", &b"port = 1\nshards = 1\nnode-port = 11"[..]), ("wrs.toml", b"port = 9")];
    let env = [("WRS_CONFIG", "a.toml"), ("WRS_API_PORT", "2"), ("WRS_SHARDS", "2"), ("WRS_NODE_PORT", "")];
    let config = start("--port 3", &env, &files).unwrap().config;
    assert_eq!((config.api_port, config.shards, config.node_port), (3, 2, 11));
    assert_eq!(start("--config wrs.toml", &env[..1], &files).unwrap().config.api_port, 9);
    assert_eq!(start("", &[], &files).unwrap().config.api_port, 8080, "no file is read by default");
    assert_eq!(start("--config a", &[], &[("a", b"")]).unwrap().warnings, ["a contains no settings"]);
}

#[test]
fn commands_take_the_file_on_either_side() {
    let files = [("wrs.toml", &b"port = 9"[..])];
    for (args, command, rest) in [
        ("--config wrs.toml list", Subcommand::List, ""),
        ("pub a:b --config=wrs.toml x", Subcommand::Pub, "a:b x"),
        ("work --config wrs.toml a:b -- run --config other", Subcommand::Work, "a:b -- run --config other"),
        ("check --shards 2 --config wrs.toml", Subcommand::Check, ""),
    ] {
        let Invocation { command: parsed, config, .. } = start(args, &[], &files).unwrap();
        assert_eq!(
            (parsed, config.api_port),
            (Command::Client(command, rest.split_whitespace().map(Into::into).collect()), 9)
        );
    }
    assert_refused(start("check wrs.toml", &[], &files), "put --config before the file");
    assert_refused(start("list --config", &[], &files), "--config requires a value");
    assert_refused(start("--config other.toml init", &[], &files), "init takes no settings");
    assert_refused(start("--config other.toml", &[], &files), "other.toml: not found");
}

#[test]
fn an_error_has_its_line_and_cause() {
    for (toml, expected) in [
        ("data-dri = 'x'", r#"unknown key "data-dri"; did you mean "data-dir"?"#),
        ("WRS_BIND = '::'", r#"unknown key "WRS_BIND"; did you mean "bind"?"#),
        ("tls-cert-file = 'x'", r#"unknown key "tls-cert-file"; did you mean "ssl-cert-path"?"#),
        ("[jwt]\nsecret = 's3cr3t'", r#"unknown key "jwt"; write "jwt-secret" without a table"#),
        ("[namespace.room]", r#"unknown key "namespace"; did you mean "namespaces"?"#),
        ("config = 'x'", "a configuration file cannot include"),
        ("port = 'http'", r#"api-port = "http": must be a whole number"#),
        ("port = [1]", "port: expected a single value, but found an array"),
        ("port = 99999999999999999999", "port: the number is too large"),
        ("allowed-origins = ['']", "allowed-origins: the string is empty"),
        ("data-dir = ' '", "data-dir: the string is empty"),
        ("data-dir = '~/data'", "data-dir: ~ and $NAME are not expanded"),
        ("jwt-secret = 's3cr3t'", "jwt-secret: must be at least 32 bytes"),
        ("jwt-secret = s3cr3t", "invalid TOML"),
        ("auth-resources = 'manage'", "auth-resources requires auth-token"),
        ("ssl-cert-path = 'x'", "ssl-cert-path and ssl-key-path must be set together"),
        ("bind = '::'", "bind=:: accepts other machines"),
        ("auth = true", "auth=true requires auth-token"),
        ("cluster-secret-file = 's3cr3t'", "cluster-secret-file: not found"),
    ] {
        assert_refused(with_file(&format!("# wrs\r\n\r\n{toml}")), &format!("etc/wrs.toml:3: {expected}"));
    }
    assert_refused(with_file("port = 1\napi-port = 2"), ":2: api-port repeats the setting in line 1");
    assert_refused(
        with_file("auth-token = 's3cr3t'\nauth-token-file = 'x'"),
        ":2: auth-token-file repeats the setting in line 1",
    );
    assert_refused(with_file("ping-interval = 10s"), "need quotes");
    assert_refused(with_file("bind = “::”"), "typographic quotes");
    assert_refused(start("--config a", &[], &[("a", b"#\n# caf\xe9")]), "a: line 2 is not UTF-8");
}

#[test]
fn a_token_from_any_source_turns_authentication_on_unless_that_is_false() {
    let files = [
        ("token", &b"auth-token = 'x'"[..]),
        ("token-file", b"auth-token-file = 'secret'"),
        ("declined", b"auth-token = 'x'\nauth = false"),
        ("secret", b"x"),
        ("guarded", GUARDED.as_bytes()),
    ];
    let has_auth = |args, env: &[(&str, &str)]| start(args, env, &files).unwrap().config.auth.is_some();
    for args in
        ["--config token", "--config token-file", "-t x", "--token x", "--auth-token x", "--auth-token-file secret"]
    {
        assert!(has_auth(args, &[]) && !has_auth(args, &[("WRS_AUTH", "false")]), "{args}");
    }
    for variable in [("WRS_AUTH_TOKEN", "x"), ("wrs_auth_token", "x"), ("WRS_AUTH_TOKEN_FILE", "secret")] {
        assert!(
            has_auth("serve", &[variable, ("WRS_AUTH", "")]) && !has_auth("--auth false", &[variable]),
            "{variable:?}"
        );
    }
    assert!(!has_auth("--config declined", &[]) && has_auth("--config declined --auth", &[]));
    let off = start("--config guarded --auth false", &[], &files).unwrap();
    assert!(off.config.auth.is_none());
    assert_eq!(off.warnings[0], "guarded:3: auth-token protects nothing because --auth is false");
}

#[test]
fn an_error_in_a_namespace_has_its_line() {
    for (fields, expected) in [
        ("presense = true", r#":7: namespaces.room: unknown field "presense"; did you mean "presence"?"#),
        ("history = { sise = 1 }", r#":7: namespaces.room.history: unknown field "sise""#),
        ("slow = 'never'", ":7: namespaces.room: "),
        ("allow = [\n{ channels = 'room:*', may = 'send' },\n{ channels = 'room:*', may = ['read'] }]", ":9: "),
        ("[[namespaces.room.allow]]\nmay = 'send'\nchannels = 'user:*'", ":9: namespaces.room.allow[0].channels: "),
        ("data-dir = 'data'", ":7: data-dir is a setting of the node"),
        ("timeout = 1979-05-27", ":7: namespaces: expected a string, but found a date"),
        ("[namespaces.'a b']", r#":7: namespaces: invalid namespace "a b""#),
    ] {
        let toml = format!("{GUARDED}[namespaces.r]\n[namespaces.room]\npattern = 'pub-sub'\n{fields}");
        assert_refused(with_file(&toml), &format!("etc/wrs.toml{expected}"));
    }
}

#[test]
fn a_secret_file_gives_the_same_value_as_the_variable() {
    let needed = [("WRS_JWT_SECRET", SECRET), ("WRS_CLUSTER_SECRET", "a")];
    for (file_row, name) in table::rows().filter_map(|row| Some((row, row.file_of?))) {
        let value = match name {
            "WRS_HOOKS_PROXY" => "http://u:s3cr3t@proxy:1",
            "WRS_PUSHER_APP" => "1:a:s3cr3t\n2:b:s3cr3t",
            "WRS_BRIDGE" => "nats://s3cr3t@nats",
            "WRS_ENGINE" => "redis://:s3cr3t@redis",
            "WRS_AUTHORIZE_SECRET" | "WRS_AUTHORIZE_SECRET_OLD" => "whsec_s3cr3tAAAAAAAAAAAAAAAAAAAAAAAAAA",
            _ => SECRET,
        };
        let env = needed.iter().copied().filter(|(other, _)| *other != name);
        let env = env.chain([(file_row.name, "secret")]).map(|(name, value)| (name.into(), value.into()));
        let loaded = load([], env, &HostFacts::default(), &|_, _| Ok(format!("{value}\n").into())).unwrap();
        assert_eq!(loaded.sources.text(table::row(name).unwrap()), Some(value));
        let shown = format!("{loaded:?} {}", describe(&loaded.sources, &loaded.config));
        assert!(shown.contains(&format!("{}, in secret", file_row.name)) && !shown.contains("s3cr3t"), "{shown}");
    }
}

#[test]
fn a_secret_file_has_one_line_in_any_encoding() {
    let token =
        |content: &[u8]| start("--auth-token-file t", &[], &[("t", content)]).map(|started| started.config.api_token);
    for content in [&b"ab"[..], b"ab\n", b"ab\r\n", b"\xEF\xBB\xBFab\r\n", b"\xFF\xFEa\0b\0\r\0\n\0"] {
        assert!(token(content).unwrap().unwrap().matches(b"ab"), "{content:?}");
    }
    for (content, expected) in [
        (&b"\n"[..], "the file is empty"),
        (b"s3cr3t\n\n", "the file has a line 2"),
        (b"s3cr3t \n", "line 1 starts or ends with whitespace"),
        (b"\"s3cr3t\"", "line 1 has quotes"),
        (b"WRS_AUTH_TOKEN=s3cr3t", "line 1 starts with the name of a variable"),
        (b"a\0b\0", "line 1 contains a control character"),
        (b"s3cr3t\xff", "line 1 is not UTF-8"),
        (b"s3cr3t s3cr3t", "the secret in line 1 must be"),
    ] {
        assert_refused(token(content), &format!("--auth-token-file: t: {expected}"));
    }
}

#[test]
fn a_secret_and_its_file_are_one_setting() {
    let files = [("wrs.toml", &b"auth = true\nauth-token-file = 'missing'"[..]), ("t", b"file")];
    let (value, file) = (("WRS_AUTH_TOKEN", "value"), ("WRS_AUTH_TOKEN_FILE", "t"));
    for (args, env, expected, warnings) in [
        ("--config wrs.toml", &[value][..], "value", 0),
        ("--config wrs.toml", &[file], "file", 0),
        ("--auth --auth-token-file t", &[value], "file", 0),
        ("--auth", &[value, file], "value", 1),
    ] {
        let started = start(args, env, &files).unwrap();
        assert!(started.config.api_token.unwrap().matches(expected.as_bytes()), "{args} {env:?}");
        assert_eq!(started.warnings.len(), warnings);
    }
}

#[test]
fn a_secret_that_names_a_file_is_refused() {
    let files = [("s3cr3t", &b"other"[..])];
    assert_refused(start("--cluster-secret @s3cr3t", &[], &files), "to read the file, use --cluster-secret-file");
    assert!(start("--cluster-secret @missing", &[], &files).unwrap().warnings.is_empty());
    assert_refused(start("", &[("WRS_JWT_SECRET", "@missing")], &files), "but WRS_JWT_SECRET_FILE does");
}

#[test]
fn variables_are_expanded_in_every_string() {
    let env = [
        ("PORT", "81"),
        ("EMPTY", ""),
        ("HOME", "/home/a"),
        ("WRS_OWN", "'\nport = 1 ${P}"),
        ("MAY", "send"),
        ("P", "1"),
    ];
    let toml = r#"
        port = "${PORT}"
        node-port = '${UNSET:-40}${EMPTY:-01}'
        data-dir = "${HOME}/data"
        seeds = ["a:${PORT}", "b:2"]
        cluster-secret = "a$$b$${P}$c${WRS_OWN}."
        # ${IGNORED}
        [namespaces.room]
        allow = [{ channels = "room:*", may = ["${MAY}"], anonymous = true }]
    "#;
    let started = start("--config a", &env, &[("a", format!("{GUARDED}{toml}").as_bytes())]).unwrap();
    let Invocation { config, warnings, sources, .. } = started;
    assert_eq!((config.api_port, config.node_port, config.seeds[0].port), (81, 4001, Some(81)));
    assert_eq!(config.data_dir.unwrap(), Path::new("/home/a/data"));
    assert!(config.cluster_secret.unwrap().matches(b"a$$b${P}$c'\nport = 1 ${P}."));
    assert!(config.namespaces.json.unwrap().contains(r#"["send"]"#));
    assert_eq!(warnings, [""; 0]);
    let (_, reloaded) = sources.reread(&|_, _| Ok(b"port = '1${PORT}'".into()), &mut Vec::new()).unwrap();
    assert_eq!(reloaded.api_port, 181);
}

#[test]
fn a_variable_without_a_value_is_an_error_with_its_line() {
    let large = "x".repeat(100_000);
    let with = |toml: &str| start("--config a", &[("EMPTY", ""), ("LARGE", &large)], &[("a", toml.as_bytes())]);
    for (toml, expected) in [
        ("\ncluster-secret = 's3cr3t${UNSET}'", "a:2: cluster-secret: the variable UNSET is not set"),
        ("cluster-secret = 's3cr3t${EMPTY}'", "a:1: cluster-secret: the variable EMPTY is empty"),
        ("cluster-secret = '${UNSET:-}'", "a:1: cluster-secret: the string is empty"),
        ("seeds = [\n'a:1',\n'${UNSET}']", "a:3: seeds: the variable UNSET is not set"),
        ("[namespaces.a]\n\ntimeout = '${UNSET}'", "a:3: namespaces: the variable UNSET is not set"),
        ("cluster-secret = '${s3cr3t'", "for the text itself, write \"$${\""),
        ("cluster-secret = '${A-s3cr3t}'", "expected ${NAME} or ${NAME:-default}"),
        ("cluster-secret = '${A:-${B}}'", "a default cannot contain another variable"),
        (&format!("domain = '{}'", "${LARGE}".repeat(11)), "a:1: domain: the variables add more than 1 MiB"),
    ] {
        assert_refused(with(toml), expected);
    }
}

/// Values of a variable that errors quote in different ways: whole, shortened, escaped, trimmed, or in parts.
const SECRET_VALUES: [&str; 7] = [
    "s3cr3t-word",
    "s3cr3t-0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef0123456789",
    " 's3cr3t-word' ",
    "s3cr3t-word\"\\\n\u{1}é's3cr3t-word",
    "a:1, s3cr3t-word  s3cr3t-word",
    "s3cr3t-word://s3cr3t-word",
    "lines://127.0.0.1:1/a:b?s3cr3t-word=1",
];

/// The error of starting with a file in which `${S}` has this value, or else its warnings.
fn messages_with(value: &str, toml: &str) -> String {
    match start("--config a", &[("S", value)], &[("a", toml.as_bytes())]) {
        Ok(started) => started.warnings.join("\n"),
        Err(why) => why,
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn no_message_about_a_setting_shows_the_value_of_a_variable() {
    for key in table::rows().map(Variable::key) {
        let guarded: String =
            GUARDED.split_inclusive('\n').filter(|line| !line.starts_with(&format!("{key} "))).collect();
        for value in SECRET_VALUES {
            for written in ["'${S}'", "'x${S}'", "['a:1', '${S}']", "'GET:(${S}'", r#"'{"a":{"slow":"${S}"}}'"#] {
                let messages = messages_with(value, &format!("{guarded}{key} = {written}"));
                assert!(!messages.contains("s3cr3t"), "{key} = {written}: {messages}");
            }
        }
    }
    assert!(messages_with("s3cr3t", "port = '${S}'").starts_with(r#"a:1: api-port = "${S}": must be a whole number"#));
    let keys = messages_with("s3cr3t", &format!("{GUARDED}jwt-keys = 'keys/${{S}}.json'"));
    assert_eq!(keys, r#"a:4: jwt-keys="keys/${S}.json": not found"#);
}

#[test]
fn an_error_in_a_namespace_quotes_the_text_of_the_file() {
    for (fields, expected) in [
        ("authorize = 'https://a/?key=${S}'", r#"authorize: expected an object, but found "https://a/?key=${S}""#),
        ("maxChannels = ['7', '${S}']", r#"but found ["7","${S}"#),
        ("timeout = '${S}'", r#"The field "timeout" is "${S}"; it must be a duration"#),
        ("history = { size = '${OK:-1}', ttl = '${S}' }", r#"The field "ttl" of "history" is "${S}"; it must be"#),
        ("allow = { channels = 'x:${S}', may = 'send' }", r#"invalid pattern "x:${S}"#),
        (
            "allow = { channels = 'r:*', may = ['${OK:-send}', '${S}'] }",
            r#"expected "receive" or "send", but found "${S}""#,
        ),
    ] {
        for value in SECRET_VALUES {
            assert_refused(Err::<(), _>(messages_with(value, &format!("{GUARDED}[namespaces.r]\n{fields}"))), expected);
        }
    }
    // A variable may have the name of a setting, which messages otherwise replace with its key.
    let toml = format!("{GUARDED}[namespaces.r]\nslow = '${{WRS_AUTH_TOKEN}}'");
    let started = start("--config a", &[("WRS_AUTH_TOKEN", "s3cr3t")], &[("a", toml.as_bytes())]);
    assert_refused(started, r#""${WRS_AUTH_TOKEN}""#);
}

/// The warnings of the settings and of the namespaces.
fn warnings_of(env: Pairs<'_>, toml: &str) -> Vec<String> {
    let toml = format!("{GUARDED}{toml}");
    let Invocation { mut config, mut warnings, .. } = start("--config a", env, &[("a", toml.as_bytes())]).unwrap();
    warnings.extend(crate::users::prepare(&mut config, |_, _| Err(String::new())).unwrap());
    warnings
}

#[test]
fn an_ambiguous_duration_or_an_unresolved_secret_is_refused() {
    let (unit, reference) = (r#""600s" or "600ms""#, "unresolved reference");
    for (env, toml, cause) in [
        (&[][..], "ping-interval = 600", unit),
        (&[("WRS_DRAIN_DELAY", "600")], "", unit),
        (&[], "jwt-leeway = 600", unit),
        (&[], "[namespaces.r]\npattern = 'echo'\ntimeout = 600", unit),
        (&[], "[namespaces.r.history]\nttl = 600", unit),
        (&[], "[namespaces.r.history]\nttl = '1M'", "\"M\" is ambiguous"),
        (&[], "[namespaces.r.authorize]\nurl = 'http://a.example'\ncache = 600", unit),
        (&[], "[namespaces.j]\npattern = 'work-queue'\nqueue.backoff = 600", unit),
        (&[], "[namespaces.j]\npattern = 'work-queue'\nqueue.rate = '9/M'", "\"m\" for minutes"),
        (&[], "cluster-secret = '$SECRET'", reference),
        (&[("WRS_AUTH_TOKEN", "op://relay/token")], "", reference),
        (&[("WRS_JWT_SECRET", "$(cat /run/secrets/the-relays-jwt-secret)")], "", reference),
        (&[("WRS_CLUSTER_SECRET", "\"# generate one\"")], "", reference),
        (&[("WRS_PUSHER_APP", "1:key:${SECRET}")], "", reference),
        (&[("WRS_ENGINE", "redis://:${PASSWORD}@redis")], "", reference),
        (&[("WRS_HOOKS_PROXY", "http://wrs:$PASSWORD@proxy")], "", reference),
    ] {
        let toml = format!("{GUARDED}{toml}");
        let started = start("--config a", env, &[("a", toml.as_bytes())]);
        assert_refused(
            started.and_then(|mut run| crate::users::prepare(&mut run.config, |_, _| Err(String::new()))),
            cause,
        );
    }
}

#[test]
fn a_value_that_is_probably_misread_gets_a_warning() {
    for (env, toml, expected) in [
        (&[][..], "[namespaces.r]\n\nmax-channels = 5", "a:6: max-channels applies only to the namespace \"r\""),
        (&[], "[namespaces.r]\nmax_message_size = '1KiB'", "or write maxMessageSize to confirm"),
    ] {
        let warnings = warnings_of(env, toml);
        assert!(matches!(&warnings[..], [warning] if warning.contains(expected)), "{expected}: {warnings:?}");
    }
    let meant = "ping-interval = '30ms'\ndrain-delay = 0\nhandshake-timeout = 5000\nnode-heartbeat = 100\n\
                 cluster-secret = 'pa$$word'\n[namespaces.r]\nmaxChannels = 5\ntimeout = -1\nclient-limit = 1";
    assert_eq!(warnings_of(&[], meant), [""; 0]);
}

#[test]
fn namespace_settings_that_do_not_work_together_get_a_warning() {
    let warnings = |fields: &str| warnings_of(&[], &format!("[namespaces.r]\npattern = 'pub-sub'\n{fields}"));
    for (fields, expected) in [
        (
            "durable = true\nmaxChannelsPerUser = 100",
            "a:7: namespaces.r.maxChannelsPerUser: these channels never expire",
        ),
        ("history = { ttl = -1 }\nmaxChannelsPerUser = 100", "these channels never expire"),
        ("closable = true\nhistory = true", "a:6: namespaces.r.closable: the history is too short"),
        ("closable = true\ndurable = true\nhistory = { size = 999 }", "history.size to at least 1000"),
        ("closable = true\ndurable = true\nhistory = { bytes = '63KiB' }", "history.bytes to at least 64KiB"),
        ("closable = true\ndurable = true\nhistory = { ttl = '59s' }", "history.ttl"),
        ("closable = true\nhistory = { size = 1000 }\ntimeout = '1d'", "history.ttl"),
    ] {
        let warnings = warnings(fields);
        assert!(matches!(&warnings[..], [warning] if warning.contains(expected)), "{expected}: {warnings:?}");
    }
    for fields in [
        "history = true\nmaxChannelsPerUser = 100",
        "durable = true\nmaxChannelsPerUser = 100\ntimeout = '7d'",
        "durable = true\nmaxChannelsPerUser = 100\ntimeout = -1",
        "durable = true\nclosable = true\ntimeout = '7d'",
        "closable = true\nhistory = { size = 1000, bytes = '64KiB', ttl = '1m' }",
    ] {
        assert_eq!(warnings(fields), [""; 0]);
    }
}

#[test]
fn a_variable_in_json_namespaces_gets_a_warning() {
    let rule = r#"{"r": {"allow": {"channels": "r:*", "may": "send", "if": {"org": "${ORG:-s3cr3t}"}}}}"#;
    let prepare = |setting: &str, file: &'static str| {
        let mut config =
            start("--config a", &[("WRS_NAMESPACES", setting)], &[("a", GUARDED.as_bytes()), ("n", b"{}")])
                .unwrap()
                .config;
        let at_startup = crate::users::prepare(&mut config, |_, _| Ok(file.into()));
        (at_startup, crate::users::file_warnings(file.as_bytes(), &config))
    };
    let expected = "${ORG} is taken as text; wrs expands variables only in the configuration file";
    let (at_startup, at_reload) = prepare("n", rule);
    assert_eq!(at_reload, [format!("WRS_NAMESPACES=\"n\": {expected}")]);
    assert!(at_startup.unwrap().contains(&at_reload[0]));
    assert!(prepare(rule, "").0.unwrap().contains(&format!("WRS_NAMESPACES: {expected}")));
    assert_refused(prepare("n", r#"{"r": {"authorize": {"url": "${ORG}"}}}"#).0, expected);
    let escaped = "[namespaces.r]\nallow = { channels = 'r:*', may = 'send', if = { org = '$${ORG}' } }";
    assert!(!warnings_of(&[], escaped).concat().contains("ORG"));
}

#[test]
fn an_empty_file_is_not_reloaded_unless_the_namespaces_have_another_source() {
    let reread = |env: Pairs<'_>, content: &'static str| {
        let sources = start("--config a --auth --auth-token t --auth-resources manage", env, &[("a", b"port = 1")]);
        sources.unwrap().sources.reread(&|_, _| Ok(content.into()), &mut Vec::new()).map_err(|why| why.to_string())
    };
    assert_refused(reread(&[], ""), "a contains no settings");
    assert_refused(reread(&[], "# Generated\n"), "a contains no settings");
    assert!(reread(&[], "[namespaces]").is_ok() && reread(&[("WRS_NAMESPACES", "{}")], "").is_ok());
}

#[test]
fn deep_nesting_is_refused() {
    for deep in ["[".repeat(100_000), "{a=".repeat(100_000), format!("{{{}a=1}}", "a.".repeat(100_000))] {
        assert_refused(with_file(&format!("namespaces = {deep}")), "invalid TOML");
    }
}

proptest! {
    #[test]
    fn no_file_panics(
        lines in proptest::collection::vec((any::<prop::sample::Index>(), r#"[\[\]{}"'$a1=.,é\\ \n]{0,10}"#), 0..4),
    ) {
        let keys: Vec<_> = table::rows().map(Variable::key).collect();
        let toml: String = lines.iter().map(|(key, value)| format!("{} = {value}\n", key.get(&keys))).collect();
        if let Err(why) = with_file(&toml) {
            prop_assert!(why.split('\n').all(|error| error.starts_with("etc/wrs.toml")), "{}", why);
        }
    }
}
