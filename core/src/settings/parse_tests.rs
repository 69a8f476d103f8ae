use super::*;
use crate::config::{Config, Options, Parsed};
use crate::settings::{AddressBlock, LogFormat, NodeAddress, Origins, Secret};
use proptest::prelude::*;
use std::net::IpAddr;
use std::time::Duration;

fn run(args: &[&str], env: &[(&str, &str)]) -> Result<Parsed, ConfigError> {
    let env = env.iter().map(|(name, value)| (name.into(), value.into()));
    let host = HostFacts { parallelism: 4, open_files_limit: Some(10_000) };
    Options::parse_os(args.iter().map(Into::into), env, &host).map(|(parsed, _)| parsed)
}

fn config(args: &[&str], env: &[(&str, &str)]) -> Config {
    run(args, env).unwrap().config
}

fn refusal(args: &[&str], env: &[(&str, &str)]) -> String {
    let text = run(args, env).unwrap_err().message(args.iter().map(Into::into));
    assert!(!text.contains('\n'), "{text}");
    text
}

fn warnings(env: &[(&str, &str)]) -> Vec<String> {
    run(&[], env).unwrap().warnings
}

#[test]
fn an_empty_configuration_has_the_documented_defaults_and_no_warning() {
    let Parsed { command, config, warnings } = run(&[], &[]).unwrap();
    assert_eq!(command, Command::Serve);
    assert_eq!(warnings, Vec::<String>::new());
    assert_eq!((config.api_port, config.node_port), (8080, 4000));
    assert!(config.bind.is_loopback() && config.auth.is_none() && config.tls.is_none() && !config.is_open());
    assert_eq!((config.token_length, config.id_length), (16, 4));
    assert_eq!(config.shards, 4);
    assert_eq!(config.clients_max, 10_000 - 32 - 4 * 8 - (32 + 3 * 156) - 625);
    assert_eq!((config.message_bytes_max, config.send_buffer_bytes_max), (1 << 20, 4 << 20));
    assert_eq!(config.ping_interval, Some(Duration::from_secs(30)));
}

#[test]
fn an_error_names_a_setting_as_it_was_set() {
    let port = [("WRS_API_PORT", "x")];
    assert!(refusal(&["--port", "x"], &[]).starts_with("--api-port=\"x\": "));
    assert!(refusal(&["--port", "y"], &port).starts_with("--api-port=\"y\": "));
    assert!(refusal(&["--port", ""], &port).starts_with("WRS_API_PORT=\"x\": "));
    assert!(refusal(&["--port", "4000"], &[]).starts_with("--api-port and --node-port must differ"));
    assert!(refusal(&["--port", "5"], &[("WRS_NODE_PORT", "5")]).starts_with("--api-port and WRS_NODE_PORT must"));
    assert!(refusal(&["--shards", "1"], &[("WRS_API_PORT", "4000")]).starts_with("WRS_API_PORT and WRS_NODE_PORT"));
}

#[test]
fn only_an_engine_with_a_database_is_told_to_use_database_0() {
    for (engine, expected) in [
        ("redis://a/3", "database 0"),
        ("unix:///run/redis.sock", "Unix socket"),
        ("redis+unix:///run/redis.sock", "Unix socket"),
        ("/run/redis.sock", "URLs such as redis://"),
        ("https://a/engine", "URLs such as redis://"),
    ] {
        let why = refusal(&[], &[("WRS_ENGINE", engine)]);
        assert!(why.contains(expected), "{engine}: {why}");
    }
}

#[test]
fn every_variable_sets_its_field() {
    let config = config(
        &[],
        &[
            ("WRS_API_PORT", "0"),
            ("WRS_BIND", "::"),
            ("WRS_PUBLIC_API_PORT", "443"),
            ("WRS_DOMAIN", "relay.example"),
            ("WRS_TOKEN_LENGTH", "32"),
            ("WRS_ID_LENGTH", "8"),
            ("WRS_AUTH", "true"),
            ("WRS_AUTH_TOKEN", "hunter2"),
            ("WRS_AUTH_RESOURCES", "DELETE:/reset"),
            ("WRS_SSL", "true"),
            ("WRS_SSL_CERT_PATH", "/c.pem"),
            ("WRS_SSL_KEY_PATH", "/k.pem"),
            ("WRS_PUBLIC_SSL", "false"),
            ("WRS_BROWSER_ONLY", "1"),
            ("WRS_README_PATH", "/r.md"),
            ("WRS_NODE_PORT", "0"),
            ("WRS_NODE_HEARTBEAT", "10"),
            ("WRS_NODE_MIN_ELECTION_TIMEOUT", "20"),
            ("WRS_NODE_MAX_ELECTION_TIMEOUT", "20"),
            ("WRS_NODE_SNAPSHOT_LENGTH", "7"),
            ("WRS_NODE_ADDRESS", "n1:4001"),
            ("WRS_NODE_SSL_CERT_PATH", "/nc.pem"),
            ("WRS_NODE_SSL_KEY_PATH", "/nk.pem"),
            ("WRS_MAX_STARTUP_DELAY", "0"),
            ("WRS_DEBUG", "TRUE"),
            ("WRS_MAX_MESSAGE_SIZE", "16MiB"),
            ("WRS_MAX_BODY_SIZE", "1KiB"),
            ("WRS_SEND_BUFFER", "64MiB"),
            ("WRS_MAX_HEADER_SIZE", "2048"),
            ("WRS_MAX_CHANNELS", "5"),
            ("WRS_MAX_CLIENTS", "6"),
            ("WRS_MAX_MESSAGE_RATE", "7"),
            ("WRS_MAX_CREATE_RATE", "8"),
            ("WRS_MAX_CLIENTS_PER_ADDRESS", "9"),
            ("WRS_TRUSTED_PROXIES", "10.0.0.0/8 ::1"),
            ("WRS_HOOKS", "true"),
            ("WRS_HOOKS_ALLOW", "127.0.0.0/8"),
            ("WRS_PING_INTERVAL", "0"),
            ("WRS_HANDSHAKE_TIMEOUT", "11ms"),
            ("WRS_KEEPALIVE_TIMEOUT", "12ms"),
            ("WRS_DRAIN_DELAY", "13ms"),
            ("WRS_DRAIN_TIMEOUT", "14ms"),
            ("WRS_ALLOWED_ORIGINS", "https://a.example"),
            ("WRS_CORS_ORIGINS", "none"),
            ("WRS_DEFLATE", "true"),
            ("WRS_SHARDS", "3"),
            ("WRS_PIN", "true"),
            ("WRS_LOG_FORMAT", "json"),
            ("WRS_SEEDS", "nodes.example"),
            ("WRS_CLUSTER_SIZE", "3"),
            ("WRS_CLUSTER_SECRET", "shh"),
            ("WRS_DATA_DIR", "/data"),
        ],
    );
    let ms = Duration::from_millis;
    assert_eq!((config.api_port, config.public_api_port), (0, Some(443)));
    assert_eq!((config.bind, config.domain.as_str()), ("::".parse::<IpAddr>().unwrap(), "relay.example"));
    assert_eq!((config.token_length, config.id_length), (32, 8));
    let auth = config.auth.unwrap();
    assert!(auth.token.matches(b"hunter2") && auth.rules.guards("DELETE", "/reset") && !auth.rules.guards("GET", "/"));
    let tls = config.tls.unwrap();
    assert_eq!((tls.cert.to_str(), tls.key.to_str()), (Some("/c.pem"), Some("/k.pem")));
    assert!(!config.public_ssl && config.browser_only && config.debug && config.deflate && config.pin);
    assert_eq!(config.readme_path.unwrap().to_str(), Some("/r.md"));
    assert_eq!((config.node_port, config.snapshot_length), (0, 7));
    assert_eq!((config.heartbeat, config.election_timeout_min, config.election_timeout_max), (ms(10), ms(20), ms(20)));
    assert_eq!(config.node_address, NodeAddress::parse("n1:4001"));
    assert_eq!(config.node_tls.unwrap().key.to_str(), Some("/nk.pem"));
    assert_eq!(config.startup_delay_max, Duration::ZERO);
    assert_eq!((config.message_bytes_max, config.body_bytes_max, config.header_bytes_max), (16 << 20, 1 << 10, 2048));
    assert_eq!(config.send_buffer_bytes_max, 64 << 20);
    assert_eq!((config.channels_max, config.clients_max), (5, 6));
    assert_eq!((config.message_rate_max, config.create_rate_max, config.clients_per_address_max), (7, 8, 9));
    assert_eq!(config.trusted_proxies, ["10.0.0.0/8", "::1"].map(|b| AddressBlock::parse(b).unwrap()));
    assert_eq!((config.hooks, &config.hooks_allow[..]), (true, &[AddressBlock::parse("127.0.0.0/8").unwrap()][..]));
    assert_eq!(config.ping_interval, None);
    assert_eq!((config.handshake_timeout, config.keepalive_timeout), (ms(11), ms(12)));
    assert_eq!((config.drain_delay, config.drain_timeout), (ms(13), ms(14)));
    assert!(config.allowed_origins.allows("https://a.example") && !config.allowed_origins.allows("https://b.example"));
    assert_eq!(config.cors_origins, Origins::List(vec![]));
    assert_eq!((config.shards, config.log_format), (3, LogFormat::Json));
    assert_eq!((config.seeds.len(), config.cluster_size), (1, Some(3)));
    assert!(config.cluster_secret.unwrap().matches(b"shh"));
    assert_eq!(config.data_dir.unwrap().to_str(), Some("/data"));
}

#[test]
fn flags_override_variables_and_later_flags_override_earlier_ones() {
    let env = [("WRS_API_PORT", "1000"), ("WRS_DEBUG", "true")];
    assert_eq!(config(&["-p", "2000"], &env).api_port, 2000);
    assert_eq!(config(&["-p", "2000", "--api-port=3000"], &env).api_port, 3000);
    assert!(!config(&["--debug", "false"], &env).debug);
    for unset in [&["--api-port="][..], &["--api-port", ""], &["--api-port", " \r\n"], &[""]] {
        assert_eq!(config(unset, &env).api_port, 1000, "an empty flag counts as not given: {unset:?}");
    }
    assert_eq!(config(&[], &[("WRS_API_PORT", "")]).api_port, 8080);
    let guarded = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", "x")];
    for empty in [&["--auth="][..], &["--auth", ""], &["--auth=", "--token="]] {
        assert!(config(empty, &guarded).auth.is_some(), "{empty:?}");
    }
}

#[test]
fn whitespace_and_quotes_around_a_value_are_stripped() {
    for text in ["/var/lib/wrs", "\"/var/lib/wrs\"", "'/var/lib/wrs'\r", "/var/lib/wrs\r\n", "\u{feff}/var/lib/wrs "] {
        assert_eq!(config(&[], &[("WRS_DATA_DIR", text)]).data_dir.unwrap().to_str(), Some("/var/lib/wrs"), "{text:?}");
        assert_eq!(config(&["--data-dir", text], &[]).data_dir.unwrap().to_str(), Some("/var/lib/wrs"), "{text:?}");
    }
    let saved = [("WRS_AUTH", "\"yes\"\r"), ("WRS_AUTH_TOKEN", "s3cret\n"), ("WRS_AUTH_RESOURCES", "'manage'\r")];
    let auth = config(&[], &saved).auth.unwrap();
    assert!(auth.token.matches(b"s3cret") && auth.rules.guards("DELETE", "/reset") && !auth.rules.guards("GET", "/"));
}

#[test]
fn nodes_that_read_quotes_as_part_of_the_secret_can_still_link() {
    let secrets = |env: &[(&str, &str)]| {
        let config = config(&[], env);
        let shown = |secret: Option<Secret>| secret.map(|secret| String::from_utf8(secret.expose().to_vec()).unwrap());
        (shown(config.cluster_secret).unwrap(), shown(config.cluster_secret_old))
    };
    let quoted = ("WRS_CLUSTER_SECRET", "\"s3cret\"\n");
    assert_eq!(secrets(&[quoted]), ("s3cret".into(), Some("\"s3cret\"\n".into())));
    assert_eq!(secrets(&[("WRS_CLUSTER_SECRET", "s3cret")]), ("s3cret".into(), None));
    assert_eq!(secrets(&[quoted, ("WRS_CLUSTER_SECRET_OLD", "'before'")]), ("s3cret".into(), Some("before".into())));
}

#[cfg(unix)]
#[test]
fn a_value_that_is_not_utf8_is_refused_by_name() {
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;
    // As a terminal that is set to Latin-1 sends them: a byte for each letter.
    let latin = |text: &str| OsString::from_vec(text.chars().map(|letter| letter as u8).collect());
    let run = |args: &[&str], env: &[(&str, &str)]| {
        let env = env.iter().map(|(name, value)| (latin(name), latin(value)));
        Options::parse_os(args.iter().map(|arg| latin(arg)), env, &HostFacts::default()).map(|(parsed, _)| parsed)
    };
    for (args, env, name) in [
        (&[][..], &[("WRS_AUTH", "true\u{e4}")][..], "WRS_AUTH is"),
        (&[], &[("WRS_DATA_DIR", "/d\u{e4}ta")], "WRS_DATA_DIR is"),
        (&["--data-dir", "/d\u{e4}ta"], &[], "the value of --data-dir is"),
        (&["--data-dir=/d\u{e4}ta"], &[], "the value of --data-dir is"),
        (&["-t", "s3cret\u{e4}"], &[], "the value of --auth-token is"),
        (&["--token=s3cret", "\u{e4}"], &[], "argument 2 is"),
        (&["pub", "ID", "s3cret", "gr\u{fc}n"], &[], "argument 4 is"),
        (&["\u{e4}"], &[], "argument 1 is"),
    ] {
        let error = run(args, env).unwrap_err().to_string();
        assert!(error.starts_with(name) && error.ends_with("not UTF-8 text") && !error.contains("s3cret"), "{error}");
    }
    let others = [("PATH", "\u{e4}"), ("\u{e4}", "x"), ("WRS_X\u{e4}", "\u{e4}")];
    assert_eq!(run(&[], &others).unwrap().warnings, ["unknown variable \"WRS_X\u{fffd}\""]);
    assert_eq!(run(&["--help"], &[("WRS_AUTH", "\u{e4}")]).unwrap().command, Command::Help);
}

#[test]
fn every_spelling_of_a_flag_works() {
    for spelling in [
        &["-p", "81"][..],
        &["-p81"],
        &["-p=81"],
        &["--port", "81"],
        &["--port-api", "81"],
        &["--portAPI=81"],
        &["--api_port", "81"],
    ] {
        assert_eq!(config(spelling, &[]).api_port, 81, "{spelling:?}");
    }
    assert_eq!(config(&["-n", "82"], &[]).node_port, 82);
    assert_eq!(config(&["--portNode", "82"], &[]).node_port, 82);
    assert_eq!(config(&["--max-message-size", "2KiB"], &[]).message_bytes_max, 2048);
    assert_eq!(config(&["serve", "--shards", "2"], &[]).shards, 2);
    let auth = config(&["-a", "-t", "abc", "--auth-ressources", "GET:/x"], &[]).auth.unwrap();
    assert!(auth.token.matches(b"abc") && auth.rules.guards("GET", "/x") && !auth.rules.guards("GET", "/"));
}

#[test]
fn a_boolean_flag_takes_an_optional_value() {
    let paths = ["--ssl-cert-path", "c", "--ssl-key-path", "k"];
    for (given, expected) in [
        (&["--ssl"][..], true),
        (&["--ssl", "true"], true),
        (&["--ssl", "false"], false),
        (&["--ssl=false"], false),
        (&["-s", "FALSE"], false),
        (&["-s=1"], true),
        (&["-s", "--pin"], true),
        (&["--SSL", "On"], true),
        (&["--ssl", "no"], false),
    ] {
        assert_eq!(config(&[given, &paths].concat(), &[]).tls.is_some(), expected, "{given:?}");
    }
}

#[test]
fn the_port_follows_tls_unless_it_is_set() {
    let tls = [("WRS_SSL", "true"), ("WRS_SSL_CERT_PATH", "c"), ("WRS_SSL_KEY_PATH", "k")];
    let config_tls = config(&[], &tls);
    assert_eq!(config_tls.api_port, 8443);
    assert!(config_tls.public_ssl, "links follow the service");
    assert_eq!(config(&["-p", "443"], &tls).api_port, 443);
    assert!(config(&["--public-ssl"], &[]).public_ssl, "a proxy may terminate TLS");
}

#[test]
fn commands_are_read_and_their_arguments_are_left_alone() {
    let command = |args: &[&str]| run(args, &[]).unwrap().command;
    assert_eq!(command(&["serve"]), Command::Serve);
    let rest = vec!["--pattern".to_owned(), "echo".to_owned(), "--help".to_owned()];
    assert_eq!(command(&["create", "--pattern", "echo", "--help"]), Command::Client(Subcommand::Create, rest));
    for (expected, name, _) in Subcommand::TABLE.iter().copied() {
        assert_eq!(command(&[name]), Command::Client(expected, vec![]));
    }
    for (given, expected) in [
        ("Sub", Subcommand::Sub),
        ("LIST", Subcommand::List),
        ("publish", Subcommand::Pub),
        ("subscribe", Subcommand::Sub),
    ] {
        assert_eq!(command(&[given]), Command::Client(expected, vec![]));
    }
    assert_eq!(config(&["-p", "9000", "health"], &[]).api_port, 9000, "flags before a command are the node's");
    for help in [&["--help"][..], &["-h"], &["help"], &["serve", "--help"], &["-p", "1", "--help"]] {
        assert_eq!(command(help), Command::Help, "{help:?}");
    }
    for version in [&["--version"][..], &["-V"], &["version"]] {
        assert_eq!(command(version), Command::Version, "{version:?}");
    }
    for help in [&["help", "serve"][..], &["help", "help"], &["help", "--help"]] {
        assert_eq!(command(help), Command::Help, "{help:?}");
    }
    let broken = [("WRS_API_PORT", "rubbish")];
    let completions = Command::Client(Subcommand::Completions, vec!["bash".to_owned()]);
    assert_eq!(run(&["completions", "bash"], &broken).unwrap().command, completions, "a text needs no configuration");
    assert_eq!(run(&["--help"], &broken).unwrap().command, Command::Help, "the environment may be broken");
    for help in [&["help", "sub"][..], &["sub", "--help"], &["help", "subscribe"]] {
        let asked = run(help, &broken).unwrap().command;
        assert_eq!(asked, Command::Client(Subcommand::Sub, vec!["--help".to_owned()]), "{help:?}");
    }
    assert_eq!(refusal(&["help", "sud"], &[]), r#"Unknown command "sud". Did you mean "sub"?"#);
}

#[test]
fn an_invalid_value_is_reported_with_the_allowed_values() {
    assert_eq!(
        refusal(&[], &[("WRS_API_PORT", "80a")]),
        r#"WRS_API_PORT="80a": must be a whole number from 0 to 65535"#
    );
    for (name, value) in [
        ("WRS_API_PORT", "65536"),
        ("WRS_BIND", "localhost"),
        ("WRS_PUBLIC_API_PORT", "0"),
        ("WRS_DOMAIN", "http://x"),
        ("WRS_TOKEN_LENGTH", "7"),
        ("WRS_TOKEN_LENGTH", "129"),
        ("WRS_ID_LENGTH", "0"),
        ("WRS_DRAIN_CLOSE_CODE", "1000"),
        ("WRS_ID_LENGTH", "17"),
        ("WRS_AUTH", "yes please"),
        ("WRS_AUTH_RESOURCES", "GET:("),
        ("WRS_MAX_MESSAGE_SIZE", "0"),
        ("WRS_MAX_MESSAGE_SIZE", "1TB"),
        ("WRS_MAX_HEADER_SIZE", "1"),
        ("WRS_MAX_CLIENTS", "0"),
        ("WRS_PING_INTERVAL", "1"),
        ("WRS_HANDSHAKE_TIMEOUT", "0"),
        ("WRS_SHARDS", "0"),
        ("WRS_SHARDS", "1025"),
        ("WRS_LOG_FORMAT", "xml"),
        ("WRS_TRUSTED_PROXIES", "proxy"),
        ("WRS_ALLOWED_ORIGINS", "app.example"),
        ("WRS_SEEDS", "a:b"),
        ("WRS_NODE_ADDRESS", "::1"),
    ] {
        let text = refusal(&[], &[(name, value)]);
        assert!(text.starts_with(&format!("{name}={value:?}: ")), "{text}");
    }
    let long = "x".repeat(100_000);
    assert!(refusal(&[], &[("WRS_DOMAIN", &long)]).len() < 200);
}

#[test]
fn conflicting_settings_are_refused() {
    for (env, why) in [
        (&[("WRS_AUTH", "true")][..], "WRS_AUTH_TOKEN"),
        (&[("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", "")], "WRS_AUTH_TOKEN"),
        (&[("WRS_SSL", "true")], "WRS_SSL_CERT_PATH"),
        (&[("WRS_SSL", "true"), ("WRS_SSL_CERT_PATH", "c")], "WRS_SSL_KEY_PATH"),
        (&[("WRS_AUTH_RESOURCES", "manage")], "WRS_AUTH_TOKEN"),
        (&[("WRS_SSL_CERT_PATH", "c")], "WRS_SSL_KEY_PATH"),
        (&[("WRS_SSL_KEY_PATH", "k")], "WRS_SSL_CERT_PATH"),
        (&[("WRS_NODE_SSL_CERT_PATH", "c")], "WRS_NODE_SSL_KEY_PATH"),
        (&[("WRS_SEND_BUFFER", "2097151")], "WRS_SEND_BUFFER"),
        (&[("WRS_MAX_MESSAGE_SIZE", "4MiB"), ("WRS_SEND_BUFFER", "4MiB")], "WRS_SEND_BUFFER"),
        (&[("WRS_NODE_MIN_ELECTION_TIMEOUT", "3001")], "WRS_NODE_MIN_ELECTION_TIMEOUT"),
        (&[("WRS_NODE_HEARTBEAT", "2000")], "WRS_NODE_HEARTBEAT"),
        (&[("WRS_NODE_PORT", "8080")], "WRS_NODE_PORT"),
        (&[("WRS_SEEDS", "nodes.example")], "WRS_CLUSTER_SIZE"),
        (&[("WRS_SEEDS", "a:1 b:1"), ("WRS_CLUSTER_SIZE", "3")], "WRS_CLUSTER_SIZE"),
    ] {
        let text = refusal(&[], env);
        assert!(text.contains(why), "{text}");
    }
    assert_eq!(config(&[], &[("WRS_SEND_BUFFER", "2MiB")]).send_buffer_bytes_max, 2 << 20);
    assert_eq!(config(&[], &[("WRS_MAX_MESSAGE_SIZE", "16MiB")]).send_buffer_bytes_max, 64 << 20);
    assert_eq!(config(&[], &[("WRS_API_PORT", "0"), ("WRS_NODE_PORT", "0")]).node_port, 0);
}

#[test]
fn an_unknown_flag_or_command_is_refused_with_a_hint() {
    assert_eq!(refusal(&["--prot-api", "1"], &[]), r#"Unknown flag "--prot-api". Did you mean "--port-api"?"#);
    assert_eq!(refusal(&["--host", "::"], &[]), r#"Unknown flag "--host". Did you mean "--bind"?"#);
    assert_eq!(
        refusal(&["--frobnicate"], &[]),
        r#"Unknown flag "--frobnicate". The command "settings" lists the flags."#
    );
    assert_eq!(refusal(&["creat"], &[]), r#"Unknown command "creat". Did you mean "create"?"#);
    assert_eq!(refusal(&["pbu"], &[]), r#"Unknown command "pbu". Did you mean "pub"?"#);
    assert_eq!(refusal(&["publsh"], &[]), r#"Unknown command "publsh". Did you mean "publish"?"#);
    assert_eq!(refusal(&["85E997E815B3C6DA"], &[]), "Unknown command in argument 1. Use --help to list the commands.");
    assert_eq!(refusal(&["-p", "1", "creat"], &[]), r#"Unknown command "creat". Did you mean "create"?"#);
    assert_eq!(refusal(&["start"], &[]), r#"Unknown command "start". Use --help to list the commands."#);
    assert_eq!(
        refusal(&["--seeds", "a:1", "b:1"], &[]),
        "Unexpected argument 3: it is not a command, and --seeds takes one value (quote a value that contains spaces)."
    );
    assert_eq!(
        refusal(&["-s", "cert.pem"], &[]),
        "Unexpected argument 2: it is not a command, and --ssl takes true or false."
    );
    assert_eq!(
        refusal(&["serve", "serve"], &[]),
        r#"Unexpected command "serve" after "serve". Give only one command."#
    );
    assert_eq!(refusal(&["--domain"], &[]), "--domain requires a value");
    assert_eq!(refusal(&["--domain", "--ssl"], &[]), "--domain requires a value");
    assert!(refusal(&["--"], &[]).contains("Unknown flag") && refusal(&["--p=1"], &[]).contains("Unknown flag"));
    assert!(refusal(&["-é"], &[]).contains("Unknown flag"));
}

#[test]
fn an_unknown_variable_is_a_warning_with_a_hint() {
    assert_eq!(warnings(&[("WRS_API_PROT", "1")]), [r#"unknown variable "WRS_API_PROT"; did you mean WRS_API_PORT?"#]);
    assert!(warnings(&[("WRS_BIN", "/usr/bin/wrs"), ("WRS_TEST_API_TOKEN", "x")]).is_empty());
    assert_eq!(warnings(&[("WRS_FROBNICATE", "1"), ("PATH", "/bin")]), [r#"unknown variable "WRS_FROBNICATE""#]);
}

#[test]
fn kubernetes_service_links_cause_no_warning() {
    let links = [
        ("WRS_SERVICE_HOST", "10.0.0.1"),
        ("WRS_SERVICE_PORT", "80"),
        ("WRS_SERVICE_PORT_API", "80"),
        ("WRS_PORT", "tcp://10.0.0.1:80"),
        ("WRS_PORT_80_TCP", "tcp://10.0.0.1:80"),
        ("WRS_PORT_80_TCP_ADDR", "10.0.0.1"),
    ];
    assert_eq!(warnings(&links), Vec::<String>::new());
    assert_eq!(warnings(&[("WRS_PORT", "80")]).len(), 1);
}

#[test]
fn both_spellings_of_a_variable_work_and_the_right_one_wins() {
    assert_eq!(config(&[], &[("WRS_NODE_SNAPSHOT_LENGHT", "5")]).snapshot_length, 5);
    let both = [("WRS_NODE_SNAPSHOT_LENGHT", "5"), ("WRS_NODE_SNAPSHOT_LENGTH", "6")];
    assert_eq!(config(&[], &both).snapshot_length, 6);
    assert_eq!(warnings(&both), ["WRS_NODE_SNAPSHOT_LENGHT is ignored because WRS_NODE_SNAPSHOT_LENGTH is also set"]);
    assert_eq!(config(&[], &[("wrs_api_port", "81")]).api_port, 81);
    let emptied = [("WRS_NODE_SNAPSHOT_LENGHT", "5"), ("WRS_NODE_SNAPSHOT_LENGTH", "")];
    assert_eq!(config(&[], &emptied).snapshot_length, 5);
    let rules = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", "x"), ("WRS_AUTH_RESSOURCES", "GET:/a")];
    assert!(!config(&[], &rules).auth.unwrap().rules.guards("GET", "/b"));
}

#[test]
fn a_certificate_turns_tls_on_unless_that_is_false() {
    let certificate = [("WRS_SSL_CERT_PATH", "c"), ("WRS_SSL_KEY_PATH", "k")];
    let tls = |config: Config| (config.tls.is_some(), config.public_ssl, config.api_port);
    assert_eq!(tls(config(&[], &certificate)), (true, true, 8443));
    assert_eq!(tls(config(&["--ssl", "false"], &certificate)), (false, false, 8080));
}

#[test]
fn a_node_beyond_loopback_needs_a_token_or_an_explicit_false() {
    let binds = ["0.0.0.0", "::", "192.0.2.1", "::ffff:192.0.2.1", "fe80::1"].map(|address| ("WRS_BIND", address));
    for bind in binds.into_iter().chain([("WRS_TRUSTED_PROXIES", "127.0.0.1")]) {
        for command in [&[][..], &["serve"], &["check"]] {
            let text = refusal(command, &[bind, ("WRS_AUTH_TOKEN", ""), ("WRS_AUTH", "")]);
            assert!(text.ends_with("set WRS_AUTH_TOKEN, or WRS_AUTH=false to allow that"), "{text}");
            assert!(!config(command, &[bind, ("WRS_AUTH_TOKEN", "x")]).is_open());
            assert!(config(command, &[bind, ("WRS_AUTH", "false")]).is_open());
        }
        // The image sets the address for its client commands too.
        for command in ["health", "init", "settings", "restore", "test-server"] {
            assert!(run(&[command], &[bind]).is_ok(), "{command}");
        }
    }
    for address in ["127.0.0.2", "::1", "::ffff:127.0.0.1"] {
        assert!(!config(&["--bind", address], &[]).is_open());
    }
}

#[test]
fn a_node_with_a_token_needs_a_secret_for_its_seeds() {
    let [token, seeds] = [("WRS_AUTH_TOKEN", "x"), ("WRS_SEEDS", "127.0.0.1:4000")];
    for command in ["serve", "check"] {
        assert!(refusal(&[command], &[token, seeds]).contains("set WRS_CLUSTER_SECRET"));
    }
    assert!(run(&["health"], &[token, seeds]).is_ok() && run(&[], &[seeds]).is_ok());
    assert!(run(&[], &[token, seeds, ("WRS_CLUSTER_SECRET", "s")]).is_ok());
    assert_eq!(config(&["-p", "4000"], &[token]).api_port, 4000, "the cluster port's number is free");
}

#[test]
fn risky_settings_get_a_warning() {
    let declined = ("WRS_AUTH", "false");
    assert!(warnings(&[("WRS_BIND", "0.0.0.0"), declined])[0].contains("with WRS_AUTH=false"));
    assert_eq!(warnings(&[("WRS_BIND", "0.0.0.0"), ("WRS_AUTH_TOKEN", "x")]), Vec::<String>::new());
    for idle in ["WRS_AUTH_TOKEN", "WRS_AUTH_RESOURCES"] {
        assert_eq!(
            warnings(&[(idle, "*:/x"), declined]),
            [format!("{idle} protects nothing because WRS_AUTH is false")]
        );
    }
    for idle in ["WRS_SSL_CERT_PATH", "WRS_SSL_KEY_PATH"] {
        assert_eq!(
            warnings(&[(idle, "x"), ("WRS_SSL", "false")]),
            [format!("{idle} is ignored because WRS_SSL is false: serving plain HTTP")]
        );
    }
    assert!(warnings(&[("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", "a/b")])[0].contains("subprotocol"));
    assert!(warnings(&[("WRS_ID_LENGTH", "1")])[0].contains("WRS_MAX_CHANNELS"));
    assert!(warnings(&[("WRS_MAX_CLIENTS", "20000")])[0].contains("ulimit"));
    assert!(warnings(&[("WRS_CLUSTER_SIZE", "3")])[0].contains("WRS_SEEDS"));
}

#[test]
fn the_nodes_own_origin_is_allowed_when_others_are_listed() {
    let public = ["--domain", "relay.example", "--public-ssl", "--public-api-port", "443"];
    let listed = config(&public, &[("WRS_ALLOWED_ORIGINS", "https://a.example"), ("WRS_CORS_ORIGINS", "none")]);
    assert!(
        listed.allowed_origins.allows("https://relay.example") && listed.allowed_origins.allows("https://a.example")
    );
    assert!(
        !listed.allowed_origins.allows("http://relay.example") && !listed.cors_origins.allows("https://relay.example")
    );
}

#[test]
fn a_client_command_has_the_token_of_the_environment_or_the_flag() {
    let token = |args: &[&str]| config(args, &[("WRS_AUTH_TOKEN", "variable")]).api_token.unwrap();
    assert!(token(&["health"]).matches(b"variable") && token(&["-t", "flag", "health"]).matches(b"flag"));
}

#[test]
fn no_error_or_warning_shows_a_token() {
    let token = "s3cr3t t0ken";
    for (args, env) in [
        (&["-t", token][..], &[][..]),
        (&["--tokken", token], &[]),
        (&["--tokken=s3cr3t t0ken"], &[]),
        (&["-xs3cr3t t0ken"], &[]),
        (&["-a", token], &[]),
        (&[token], &[]),
        (&["help", "s3cr3t"], &[]),
        (&["-ts3cr3t", "t0ken"], &[]),
        (&[], &[("WRS_AUTH_TOKEN", token)]),
        (&[], &[("WRS_AUTH_TOKENS", token), ("WRS_SHARDS", "0")]),
        (&["--cluster-secret", "ok"], &[("WRS_SHARDS", "x")]),
    ] {
        let text = refusal(args, env);
        assert!(!text.contains("s3cr3t") && !text.contains("t0ken"), "{text}");
    }
    let parsed = run(&["-a", "-t", "s3cr3t", "--cluster-secret=s3cr3t"], &[("WRS_TOKEN", "s3cr3t")]).unwrap();
    assert!(!format!("{parsed:?}").contains("s3cr3t"));
}

#[test]
fn the_client_limit_leaves_files_for_the_node() {
    use crate::settings::open_files::{CLIENTS_MAX_UNLIMITED, clients_max_by_open_files};
    assert_eq!(clients_max_by_open_files(Some(1024), 2), 1024 - 48 - (32 + 3 * 16) - 64);
    assert_eq!(clients_max_by_open_files(Some(0), 1024), 1, "never none");
    assert_eq!(clients_max_by_open_files(None, 2), CLIENTS_MAX_UNLIMITED);
    assert!(clients_max_by_open_files(Some(u64::MAX), 2) < u64::MAX);
}

proptest! {
    #[test]
    fn no_command_line_or_environment_panics(
        args in proptest::collection::vec("(-{0,2}[a-zA-Z=-]{0,8}|.{0,8})", 0..6),
        env in proptest::collection::vec(("WRS_[A-Z_]{0,12}", ".{0,12}"), 0..6),
        picks in proptest::collection::vec((any::<prop::sample::Index>(), "[0-9a-zA-Z:/*. ]{0,12}"), 0..6),
    ) {
        let rows: Vec<_> = table::rows().collect();
        let picked = picks.iter().map(|(row, text)| (row.get(&rows).name.to_owned(), text.clone()));
        let env = env.into_iter().chain(picked).map(|(name, value)| (name.into(), value.into()));
        let outcome = Options::parse_os(args.into_iter().map(Into::into), env, &HostFacts::default());
        if let Err(error) = outcome {
            prop_assert!(!error.to_string().contains('\n'));
        }
    }
}
