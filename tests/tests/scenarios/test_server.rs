//! `wrs test-server`, driven directly by a parent process instead of through a client package.
#![cfg(unix)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Http, Response, Runtime, Scratch, Stream, process, scenario, until};

/// A production configuration. The first three settings would prevent a start if they were used.
const PRODUCTION: &str = r#"
auth-token-file = "missing"
engine = "${UNSET_ENGINE}"
max-storage = "${UNSET_STORAGE}"
max-message-size = "${WRS_LOG_SIZE}MiB"
escapes = true

[namespaces]
chat = { pattern = "pub-sub", shared = true }
news = { pattern = "pub-sub", bridge = "both" }
log = { pattern = "pub-sub", durable = true, history = { size = "${WRS_LOG_SIZE}" } }
"#;

/// Builds the command for a test server with its directory in `temporary`. The invalid `WRS_SHARDS` must have no effect.
fn command(runtime: &Runtime, temporary: &Scratch, arguments: &[&str]) -> Command {
    let mut command = Command::new(runtime.kind.binary());
    command.env_clear().env("TMPDIR", temporary.path()).env("WRS_SHARDS", "nonsense");
    command.arg("test-server").args(arguments);
    command
}

fn is_empty(directory: &Scratch) -> bool {
    fs::read_dir(directory.path()).unwrap().next().is_none()
}

/// A test server that is ready. If a test fails, dropping this closes the server's input.
struct TestServer {
    child: Child,
    printed: Value,
}

impl TestServer {
    fn start(command: &mut Command) -> Self {
        let mut child =
            process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped())).unwrap();
        let line = process::lines(child.stdout.take().unwrap()).next();
        let line = line.unwrap_or_else(|| panic!("{:?}", process::finish(&mut child)));
        TestServer { child, printed: serde_json::from_str(&line).unwrap() }
    }

    fn field(&self, name: &str) -> &str {
        self.printed[name].as_str().unwrap()
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Response {
        let port = self.field("url").strip_prefix("http://127.0.0.1:").unwrap().parse().unwrap();
        let mut http = Http::new(Stream::plain(port));
        http.send(method, path, &[("Authorization", &format!("Bearer {}", self.field("apiToken")))], body);
        http.read_to(method)
    }

    fn history(&self, channel: &str) -> Value {
        let page = self.request("GET", &format!("/channels/{channel}/messages"), "").json();
        page["data"].as_array().unwrap().iter().map(|message| message["data"].clone()).collect()
    }

    /// Closes its standard input, and returns its log.
    fn close(mut self) -> String {
        drop(self.child.stdin.take());
        let output = process::finish(&mut self.child);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }
}

#[test]
fn it_takes_only_the_rules_of_its_file_and_restarts_from_its_directory() {
    scenario(|runtime| {
        let project = Scratch::new();
        let temporary = Scratch::new();
        let config = project.path().join("wrs.toml");
        fs::write(&config, PRODUCTION).unwrap();
        let mut first = TestServer::start(
            command(runtime, &temporary, &["--config", config.to_str().unwrap()]).env("WRS_LOG_SIZE", "2"),
        );
        for channel in ["chat:1", "news:1", "log:1"] {
            for text in ["a", "b", "c"] {
                assert!(
                    first.request("POST", &format!("/channels/{channel}/messages"), text).status < 300,
                    "{channel}"
                );
            }
        }
        assert_eq!(first.history("chat:1"), json!(["a", "b", "c"]));
        let large = "x".repeat(3 << 19);
        assert!(first.request("POST", "/channels/news:1/messages", &large).status < 300);

        let directory = first.field("dir").to_owned();
        let second = process::output(&mut command(runtime, &temporary, &["--dir", &directory])).unwrap();
        assert!(!second.status.success() && Path::new(&directory).exists(), "the directory is in use: {second:?}");

        // A restart needs neither the file nor its variable.
        first.child.kill().unwrap();
        let log = String::from_utf8(process::finish(&mut first.child).stderr).unwrap();
        assert!(!log.contains("bridge") && !log.contains("WRS_SHARDS"), "{log}");
        assert!(log.contains("UNSET_STORAGE"), "{log}");
        fs::remove_file(config).unwrap();
        let restarted = TestServer::start(&mut command(runtime, &temporary, &["--dir", &directory]));
        assert_eq!(restarted.printed, first.printed);
        assert_eq!(restarted.history("log:1"), json!(["b", "c"]));
        assert!(restarted.request("POST", "/channels/chat:jos!C3!A9/messages", "a").status < 300);
        assert!(restarted.request("POST", "/channels/news:1/messages", &large).status < 300);

        assert!(restarted.close().contains("listening on"));
        assert!(is_empty(&temporary));
    });
}

#[test]
fn it_says_why_it_stops_without_input() {
    scenario(|runtime| {
        let temporary = Scratch::new();
        let output = process::output(command(runtime, &temporary, &[]).stdin(Stdio::null())).unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("standard input was closed"), "{output:?}");
        assert!(output.status.success() && is_empty(&temporary), "{output:?}");
    });
}

#[test]
fn it_refuses_foreign_directories_and_leaves_nothing_after_an_error() {
    scenario(|runtime| {
        let temporary = Scratch::new();
        let error_of = |arguments: &[&str]| {
            let output = process::output(&mut command(runtime, &temporary, arguments)).unwrap();
            assert!(output.status.code() == Some(2) && output.stdout.is_empty(), "{output:?}");
            String::from_utf8(output.stderr).unwrap()
        };
        let project = Scratch::new();
        let config = project.path().join("wrs.toml");
        fs::write(&config, "auth = true\n\n[namespaces.room]\nhistroy = true\n").unwrap();
        assert!(error_of(&["--config", config.to_str().unwrap()]).contains("wrs.toml:4"));
        assert!(is_empty(&temporary));

        let server = TestServer::start(&mut command(runtime, &temporary, &[]));
        let state = PathBuf::from(server.field("dir")).join("test-server.json");
        let foreign = ["--dir", project.path().to_str().unwrap()];
        assert!(error_of(&foreign).contains("was not created by test-server"));
        fs::copy(state, project.path().join("test-server.json")).unwrap();
        assert!(error_of(&foreign).contains("belongs to another directory"));
        assert!(config.exists());
        server.close();

        // Here the parent is gone before the server is ready.
        let output = process::output(&mut command(runtime, &temporary, &[])).unwrap();
        assert!(output.status.success() && is_empty(&temporary), "{output:?}");
    });
}

#[test]
fn its_reset_deletes_stored_schedules() {
    scenario(|runtime| {
        let (project, temporary) = (Scratch::new(), Scratch::new());
        let config = project.path().join("wrs.toml");
        fs::write(&config, r#"namespaces.jobs.pattern = "work-queue""#).unwrap();
        let server = TestServer::start(&mut command(runtime, &temporary, &["--config", config.to_str().unwrap()]));
        for _ in 0..2 {
            for path in ["/schedules/a", "/schedules/b"] {
                assert_eq!(server.request("PUT", path, r#"{"queue":"jobs:a","cron":"@daily"}"#).status, 201);
            }
            assert_eq!(server.request("DELETE", "/reset", "").status, 200);
            assert_eq!(server.request("GET", "/schedules", "").json()["data"], json!([]));
        }
        server.close();
    });
}

#[test]
fn only_its_reset_lifts_revocations() {
    scenario(|runtime| {
        let temporary = Scratch::new();
        let test_server = TestServer::start(&mut command(runtime, &temporary, &[]));
        let revocations_after_reset = |request: &(dyn Fn(&str, &str, &str) -> Response + Sync)| {
            // Each revocation responds at the next whole second.
            std::thread::scope(|scope| {
                for user in ["ada", "bob"] {
                    let body = json!({ "user": user }).to_string();
                    scope.spawn(move || assert_eq!(request("POST", "/revocations", &body).status, 200));
                }
            });
            assert_eq!(request("DELETE", "/reset", "").status, 200);
            request("GET", "/revocations", "").json()["data"].as_array().unwrap().len()
        };
        assert_eq!(revocations_after_reset(&|method, path, body| test_server.request(method, path, body)), 0);

        let secret = format!("WRS_JWT_SECRET={}", test_server.field("jwtSecret"));
        let server = runtime.start(&[
            "WRS_AUTH=true",
            &format!("WRS_AUTH_TOKEN={API_TOKEN}"),
            "WRS_AUTH_RESOURCES=manage",
            &secret,
        ]);
        until("the server is ready", || (server.get("/readyz").status == 200).then_some(()));
        let request =
            |method: &str, path: &str, body: &str| server.send(method, &format!("{path}?auth={API_TOKEN}"), &[], body);
        assert_eq!(revocations_after_reset(&request), 2);
        test_server.close();
    });
}
