//! The configuration file: `wrs init`, `wrs check`, client commands and SIGHUP.

use std::fs;
use std::process::Command;

use serde_json::Value;
use wrs_tests::real::{Response, Runtime, Scratch, Server, exit_of, process, scenario, until};

/// A directory with the files from `wrs init`.
struct Project {
    directory: Scratch,
    runtime: Runtime,
    config: String,
    /// What `wrs init` printed.
    instructions: String,
}

impl Project {
    fn new(runtime: &Runtime) -> Self {
        let directory = Scratch::new();
        let (code, instructions, err) = exit_of(*runtime, &["init", directory.path().to_str().unwrap()]);
        assert_eq!(code, Some(0), "{err}");
        let config = directory.path().join("wrs.toml").to_str().unwrap().to_owned();
        Project { directory, runtime: *runtime, config, instructions }
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap()
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.directory.path().join(name), content).unwrap();
    }

    fn start(&self) -> Server {
        let server = self.runtime.start(&["--config", &self.config]);
        until("the server is ready", || (server.get("/readyz").status == 200).then_some(()));
        server
    }

    /// Runs a command with `--config` after it. Returns its output, or its error.
    fn run(&self, server: &Server, command: &[&str]) -> Result<String, String> {
        let port = format!("WRS_API_PORT={}", server.port);
        let (code, out, err) = exit_of(self.runtime, &[&[&*port], command, &["--config", &self.config]].concat());
        if code == Some(0) { Ok(out.trim().to_owned()) } else { Err(err) }
    }
}

#[test]
fn the_file_of_init_refuses_an_id_that_looks_like_the_escaped_one_of_another_user() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let server = project.start();
        let refusal = project.run(&server, &["pub", "user:sam!2024", "hello"]).unwrap_err();
        assert!(refusal.contains("escapes = true"), "{refusal}");
    });
}

#[test]
fn a_check_and_a_start_list_the_errors_of_settings_namespaces_and_files_together() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let files = "ssl-cert-path = 'cert.pem'\nssl-key-path = 'key.pem'\n";
        let toml =
            project.read("wrs.toml").replacen("pub-sub", "pub-sup", 1).replace("auth-token-file", "auth-tokn-file");
        project.write("wrs.toml", &format!("{files}{toml}"));
        for command in ["check", "serve"] {
            let (code, _, err) = exit_of(*runtime, &[command, "--shards=many", "--config", &project.config]);
            let expected = ["auth-tokn-file", "--shards=\"many\"", "pub-sup", "cert.pem", "key.pem"];
            assert_eq!((code, err.lines().count()), (Some(2), expected.len()), "{err}");
            assert!(
                err.lines().zip(expected).all(|(line, part)| line.starts_with("wrs") && line.contains(part)),
                "{err}"
            );
        }
    });
}

#[cfg(unix)]
#[test]
fn the_commands_that_init_prints_work() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let commands: Vec<_> = project.instructions.lines().filter(|line| line.starts_with("  ")).collect();
        assert!(commands[0].ends_with(&format!(" --config {}", project.config)), "{commands:?}");
        let server = project.start();
        let mut shell = Command::new("sh");
        shell.env_clear().env("WRS_API_PORT", server.port.to_string());
        let output = process::output(shell.args(["-ec", &(commands[1..].join("\n") + " --count 1")])).unwrap();
        assert!(output.status.success() && output.stdout == b"hello\n", "{output:?}");

        // The server's banner suggests the same channel, and a command that signs a token for it.
        assert!(server.logged("/client#").ends_with(&format!(":{}/client#id=room:lobby", server.port)));
        let signed = process::output(Command::new("sh").env_clear().args(["-ec", &server.logged(" jwt ada")])).unwrap();
        let jwt = String::from_utf8(signed.stdout).unwrap();
        assert_eq!(server.get(&format!("/channels/room:lobby/messages?token={}", jwt.trim())).status, 200);

        let token = project.read("secrets/api-token");
        let history = server.get(&format!("/channels/room:lobby/messages?since=all&auth={token}"));
        let history: Value = serde_json::from_slice(&history.body).unwrap();
        assert_eq!(history["data"][0]["user"], "ada", "{history}");
        assert!(project.directory.path().join("data").is_dir());
    });
}

#[test]
fn with_the_generated_file_a_user_at_every_quota_does_not_affect_another() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        // All users share one address here, so remove the per-address limit. Lower the storage limit so that the test can reach it.
        project
            .write("wrs.toml", &project.read("wrs.toml").replace("max-create-rate = 100", "").replace("2GiB", "1MiB"));
        let server = project.start();
        let [ada, bob] = ["ada", "bob"].map(|user| project.run(&server, &["jwt", user]).unwrap());
        let post = |channel: &str, credential: &str, body: &str| {
            server.send("POST", &format!("/channels/{channel}/messages?{credential}"), &[], body)
        };
        let (as_ada, as_bob) = (format!("token={ada}"), format!("token={bob}"));
        let as_backend = format!("auth={}", project.read("secrets/api-token"));
        let names_limit = |response: Response, limit: &str| String::from_utf8_lossy(&response.body).contains(limit);

        let _connections: Vec<_> = (0..21).map(|_| server.connect(&format!("/connect?{as_ada}"), &[])).collect();
        server.logged("WRS_MAX_CLIENTS_PER_USER");
        let read = |room: u32| server.get(&format!("/channels/room:{room}/messages?{as_ada}"));
        assert!((0..100).all(|room| read(room).status == 200) && names_limit(read(100), "maxChannelsPerUser"));
        assert!(names_limit(post("room:0", &as_ada, &"x".repeat(65 << 10)), "maxMessageSize"));
        let flood = [("Content-Type", "application/x-ndjson")];
        let target = format!("/channels/room:0/messages?{as_ada}");
        assert_eq!(server.send("POST", &target, &flood, &"1\n".repeat(1_000)).status, 200);
        assert!((0..100).any(|_| names_limit(post("room:0", &as_ada, "more"), "maxMessageRate")));
        assert!((0..3).any(|_| names_limit(post("jobs:a", &as_backend, &"x".repeat(600_000)), "maxStorage")));

        let _other = server.connect(&format!("/connect?{as_bob}"), &[]);
        assert_eq!([post("room:0", &as_bob, "hello").status, post("room:new", &as_bob, "hello").status], [200; 2]);
        assert_eq!(post("user:bob", &as_backend, "hello").status, 200);
        let connections = server.get(&format!("/connections?user=bob&{as_backend}")).json();
        assert_eq!(connections["data"].as_array().unwrap().len(), 1, "{connections}");
    });
}

#[test]
fn update_changes_a_channel_or_a_namespace() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let server = project.start();
        let run = |command: &str| project.run(&server, &command.split(' ').collect::<Vec<_>>());
        for name in ["room:a", "room:b", "user:a"] {
            run(&format!("create pub-sub --name {name} --history-size 5")).unwrap();
        }
        let size = |name: &str| {
            let shown = server.get(&format!("/channels/{name}?auth={}", project.read("secrets/api-token")));
            shown.json()["data"]["history"]["size"].as_u64().unwrap()
        };
        run("update room:a --history-size 7 --history-ttl -1").unwrap();
        assert_eq!(["room:a", "room:b"].map(size), [7, 5]);
        assert_eq!(run("update --namespace room").unwrap(), "channels updated in room: 2");
        assert_eq!(["room:a", "room:b", "user:a"].map(size), [100, 100, 5]);
        assert!(run("update room:a").unwrap_err().contains("nothing to change"));
        assert!(run("update room:a --queue attempts=1").unwrap_err().contains("does not support"));
    });
}

#[test]
fn an_edited_namespace_is_reported_at_startup_and_applied_by_update() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let plain = project.read("wrs.toml") + "\n[namespaces.ledger]\npattern = 'pub-sub'\nhistory = true\n";
        project.write("wrs.toml", &plain);
        let server = project.start();
        let authorization = format!("Bearer {}", project.read("secrets/api-token").trim());
        let put =
            server.send("PUT", "/channels/ledger:a", &[("Authorization", &authorization)], r#"{"durable":false}"#);
        assert_eq!(put.status, 201);
        project.run(&server, &["pub", "ledger:used", "lost"]).unwrap();
        drop(server);

        project.write("wrs.toml", &format!("{plain}durable = true\n"));
        let server = project.start();
        let line = server.logged("namespace-channels-differ");
        assert!(
            ["channels=1", "durable", "wrs update --namespace ledger"].iter().all(|part| line.contains(part)),
            "{line}"
        );
        let run = |command: &str| project.run(&server, &command.split(' ').collect::<Vec<_>>());
        run("pub ledger:a one two").unwrap();
        run("pub ledger:new kept").unwrap();
        run("pub ledger:used kept").unwrap();
        let refusal = run("update --namespace ledger").unwrap_err();
        assert!(
            refusal.contains("With --recreate, 1 would be replaced, and lose their stored messages and tasks (2)"),
            "{refusal}"
        );
        let summary = run("update --namespace ledger --recreate").unwrap();
        assert!(
            summary.contains("ledger: 2, recreated: 1, which lost their stored messages and tasks (2)"),
            "{summary}"
        );
        assert!(run("update ledger:a --recreate").unwrap_err().contains("requires --namespace"));
        run("pub ledger:a kept").unwrap();
        drop(server);

        let server = project.start();
        for channel in ["ledger:a", "ledger:new", "ledger:used"] {
            assert_eq!(project.run(&server, &["history", channel]).unwrap(), "kept");
        }
        assert!(!server.log().concat().contains("namespace-channels-differ"));
    });
}

#[test]
fn with_the_generated_file_the_backend_notifies_many_users_and_streams_to_one() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let server = project.start();
        let as_backend = format!("auth={}", project.read("secrets/api-token"));
        let users: Vec<_> = (0..500).map(|number| format!("user:{number}")).collect();
        let batch = serde_json::json!({"messages": [{"channels": users, "data": "hi"}]}).to_string();
        assert_eq!(server.post(&format!("/messages?{as_backend}"), &batch).json()["failed"], 0);

        assert_eq!(server.post(&format!("/channels/stream:ada:42/close?{as_backend}"), "end").status, 200);
        let read = |user: &str| {
            let token = project.run(&server, &["jwt", user]).unwrap();
            server.get(&format!("/channels/stream:ada:42/messages?since=all&token={token}"))
        };
        assert_eq!((&read("ada").json()["closed"], read("bob").status), (&Value::from(true), 403));
        project.run(&server, &["pub", "room:a", "hi"]).unwrap();
        assert_eq!(server.get(&format!("/channels/room:a?{as_backend}")).json()["data"]["presenceState"], true);
    });
}

#[test]
fn init_keeps_the_data_directory_out_of_git() {
    scenario(|runtime| {
        for (before, after) in
            [(None, "/data/\n"), (Some("target"), "target\n/data/\n"), (Some("/data/\r\n"), "/data/\r\n")]
        {
            let directory = Scratch::new();
            let ignored = directory.path().join(".gitignore");
            if let Some(content) = before {
                fs::write(&ignored, content).unwrap();
            }
            assert_eq!(exit_of(*runtime, &["init", directory.path().to_str().unwrap()]).0, Some(0));
            assert_eq!(fs::read_to_string(ignored).unwrap(), after);
        }
    });
}

#[cfg(unix)]
#[test]
fn sighup_keeps_the_namespaces_of_an_empty_file_or_a_pipe() {
    scenario(|runtime| {
        for (is_pipe, cause) in [(false, "contains no settings"), (true, "it is a pipe")] {
            let project = Project::new(runtime);
            let server = project.start();
            project.write("wrs.toml", "");
            if is_pipe {
                // Without a writer, opening it would block.
                fs::remove_file(&project.config).unwrap();
                assert!(process::output(Command::new("mkfifo").arg(&project.config)).unwrap().status.success());
            }
            server.signal("HUP");
            assert!(server.logged("config-reload-failed").contains(cause));
            let target = format!("/channels/room:a/messages?auth={}", project.read("secrets/api-token"));
            assert_eq!(server.post(&target, "hi").status, 200);
        }
    });
}

#[test]
fn the_generated_file_keeps_users_out_of_jobs_and_management() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let server = project.start();
        server.get("/channels").problem(401);
        let ada = project.run(&server, &["jwt", "ada"]).unwrap();
        for channel in ["user:ada", "user:bob", "jobs:email"] {
            project.run(&server, &["pub", channel, "hi"]).unwrap();
            assert!(project.run(&server, &["pub", channel, &ada, "hi"]).is_err(), "{channel}");
        }
        assert_eq!(project.run(&server, &["history", "user:ada", &ada]).unwrap(), "hi");
        assert!(project.run(&server, &["history", "user:bob", &ada]).unwrap_err().contains("403"));
        server.post(&format!("/channels/jobs:email/leases?token={ada}"), "").problem(403);
        assert!(project.run(&server, &["list"]).unwrap().contains("jobs:email"));
    });
}

#[test]
fn init_writes_private_secrets_and_overwrites_nothing() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let (token, path) = (project.read("secrets/api-token"), project.directory.path());
        assert!(token.len() == 64 && token != project.read("secrets/jwt") && !project.instructions.contains(&token));
        #[cfg(unix)]
        for name in ["secrets/api-token", "secrets/jwt"] {
            use std::os::unix::fs::PermissionsExt;
            assert_eq!(fs::metadata(path.join(name)).unwrap().permissions().mode() & 0o777, 0o600);
        }
        fs::remove_file(&project.config).unwrap();
        let (code, _, err) = exit_of(*runtime, &["init", path.to_str().unwrap()]);
        assert!(code == Some(1) && err.contains("api-token already exists"), "{err}");
        assert!(project.read("secrets/api-token") == token && !path.join("wrs.toml").exists());
    });
}

#[test]
fn check_prints_sources_and_finds_what_would_stop_a_node() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let check = |more: &[&str]| exit_of(*runtime, &[&["check", "--config", &project.config], more].concat());
        let taken = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = taken.local_addr().unwrap().port().to_string();
        let (code, out, err) = check(&["--port", &port, "WRS_DEFLATE=true"]);
        assert_eq!(code, Some(0), "{err}");
        let words = out.split_whitespace().collect::<Vec<_>>().join(" ");
        for row in [
            format!("api-port {port} --api-port"),
            "deflate true WRS_DEFLATE".to_owned(),
            "send-buffer 4MiB default".to_owned(),
            format!("auth true {}:8", project.config),
            "namespaces jobs, room, stream, user".to_owned(),
        ] {
            assert!(words.contains(&row), "{row}: {out}");
        }
        assert!(!out.contains(&project.read("secrets/api-token")) && !out.contains(&project.read("secrets/jwt")));
        assert!(!project.directory.path().join("data").exists());
        let valid = project.read("wrs.toml");
        for (line, expected) in [
            ("ssl-cert-path = 'wrs.toml'\nssl-key-path = 'wrs.toml'\nssl = true", ":1: ssl-cert-path="),
            ("jwt-keys = 'secrets/jwt'", ":1: jwt-keys="),
            ("prot = 1", ":1: unknown key \"prot\""),
        ] {
            project.write("wrs.toml", &format!("{line}\n{valid}"));
            for (code, _, err) in [check(&[]), exit_of(*runtime, &["--config", &project.config, "-p", &port])] {
                assert!(code == Some(2) && err.contains(expected), "{line}: {err}");
            }
        }
    });
}

#[cfg(unix)]
#[test]
fn sighup_reloads_namespaces_and_reports_other_changes() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let (server, first, token) = (project.start(), project.read("wrs.toml"), project.read("secrets/api-token"));
        let with_namespace = |name: &str| {
            format!(
                "{first}\n[namespaces.{name}]\npattern = 'pub-sub'\nallow = [{{ channels = '{name}:a', may = 'send', anonymous = true }}]\n"
            )
        };
        let is_open = |name: &str| server.post(&format!("/channels/{name}:a/messages"), "x").status < 300;
        assert!(!is_open("news"));

        project.write("wrs.toml", &format!("deflate = true\n{}max-channels = 5", with_namespace("news")));
        project.write("secrets/api-token", "changed");
        server.signal("HUP");
        let line = server.logged("config-needs-restart");
        assert!(line.contains("auth-token, deflate") && !line.contains("changed"), "{line}");
        server.logged("max-channels applies only to the namespace");
        until("the new namespace applies", || is_open("news").then_some(()));
        assert_eq!(server.get(&format!("/channels?auth={token}")).status, 200);

        project.write("wrs.toml", &format!("prot = 1\n{}", with_namespace("sports")));
        server.signal("HUP");
        assert!(server.logged("config-reload-failed").contains("wrs.toml:1: unknown key"));
        assert!(is_open("news") && !is_open("sports"));

        project.write("wrs.toml", &first);
        server.signal("HUP");
        until("the namespace is removed", || (!is_open("news")).then_some(()));
    });
}

#[cfg(unix)]
#[test]
fn sighup_adds_no_namespaces_to_a_node_without_authentication() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let guarded = project.read("wrs.toml");
        project.write("wrs.toml", "");
        let server = project.start();
        project.write("wrs.toml", &guarded);
        server.signal("HUP");
        assert!(server.logged("config-reload-failed").contains("the namespaces need a restart"));
    });
}

#[cfg(unix)]
#[test]
fn schedules_are_checked_and_reloaded() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let (server, file) = (project.start(), project.read("wrs.toml"));
        let schedule = "[schedules.nightly]\nqueue = 'jobs:reports'\ncron = '0 3 * * *'\ntimezone = 'Asia/Tokyo'\n";
        for (valid, invalid, line, error) in [
            ("nightly", "'every night'", 1, "invalid name"),
            ("jobs:", "room:", 2, "schedules.nightly.queue: room:reports is not in a namespace of work queues"),
            ("3 * *", "3 31 4", 3, "it never fires"),
            ("Asia/", "", 4, "such as \"Europe/Berlin\""),
        ] {
            project.write("wrs.toml", &(file.clone() + &schedule.replace(valid, invalid)));
            let printed = project.run(&server, &["check"]).unwrap_err();
            assert!(
                printed.contains(error) && printed.contains(&format!("wrs.toml:{}:", file.lines().count() + line)),
                "{printed}"
            );
        }
        let listed = format!("/schedules?auth={}", project.read("secrets/api-token").trim());
        for (text, count) in [(schedule, 1), ("", 0)] {
            project.write("wrs.toml", &(file.clone() + text));
            assert_eq!(project.run(&server, &["check"]).unwrap().matches(" 03:00 +09:00").count(), 3 * count);
            server.signal("HUP");
            until("the schedules are reloaded", || {
                (server.get(&listed).json()["data"].as_array()?.len() == count).then_some(())
            });
            until("the queue exists", || project.run(&server, &["tasks", "list", "jobs:reports"]).ok());
        }
    });
}

#[test]
fn commands_control_a_queue() {
    scenario(|runtime| {
        let project = Project::new(runtime);
        let server = project.start();
        let run = |line: &str| project.run(&server, &line.split(' ').collect::<Vec<_>>());
        let path = format!("/channels/jobs:a?auth={}", project.read("secrets/api-token").trim());
        run("tasks pause jobs:a").unwrap();
        run("update jobs:a --queue concurrency=2,rate=10/s").unwrap();
        for task in ["old", "new", "old"] {
            run(&format!("pub jobs:a {task} --key {task} --group g --replace --delay 1h")).unwrap();
        }
        assert!(run("pub jobs:a one two --key k").unwrap_err().contains("one message"));
        let late = project.run(&server, &["pub", "jobs:a", "one", "--at", "2020-01-01 00:00:00 08:00"]);
        assert!(late.unwrap_err().contains("RFC 3339"));
        assert!(run("pub jobs:a one --replace").unwrap_err().contains("--group"));
        let listed = run("tasks list jobs:a --state delayed").unwrap();
        assert!(listed.ends_with("\tnew"), "{listed}");
        run(&format!("tasks run jobs:a {}", listed.split('\t').next().unwrap())).unwrap();
        let queue = server.get(&path).json()["data"].take();
        assert!(queue["paused"] == true && queue["ready"] == 1 && queue["queue"]["rate"] == "10/1s", "{queue}");
        run("tasks resume jobs:a").unwrap();
        assert_eq!(server.get(&path).json()["data"]["paused"], false);

        assert!(run("pub jobs:a urgent --priority -5 --json").unwrap().contains(r#""priority":-5"#));
        assert!(run("pub jobs:a urgent --priority 101").unwrap_err().contains("-100 to 100"));
        assert_eq!(run("tasks pause jobs:a --group g --for 1h").unwrap(), "");
        let groups = run("tasks groups jobs:a").unwrap();
        assert!(groups.starts_with("g\t1\t0\t0\t1\t0\t0\t") && groups.ends_with("\tpaused"), "{groups}");
        assert_eq!(run("tasks resume jobs:a --group g").unwrap(), "");
        assert_eq!(run("tasks cancel jobs:a all --group g").unwrap(), "1");
        assert_eq!(run("tasks groups jobs:a --group g").unwrap(), "g\t0\t0\t0\t0\t0\t0\t0\t-");
    });
}
