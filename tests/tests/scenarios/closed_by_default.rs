//! A node opens its API to other machines, and its cluster port to other processes, only where the settings ask for that.

use std::net::TcpListener;

use serde_json::Value;
use wrs_tests::real::{Certificate, Scratch, Server, exit_of, scenario, until};

const TOKEN: &str = "WRS_AUTH_TOKEN=s3cret-api";
const MANAGE: &str = "WRS_AUTH_RESOURCES=manage";
const SECRET: &str = "WRS_CLUSTER_SECRET=s3cret-cluster";
const AUTH: &str = "?auth=s3cret-api";

fn nodes(server: &Server) -> Vec<Value> {
    server.get(&format!("/cluster{AUTH}")).json()["data"]["nodes"].as_array().unwrap().clone()
}

fn data_dir(scratch: &Scratch) -> String {
    format!("WRS_DATA_DIR={}", scratch.path().display())
}

#[test]
fn a_token_alone_turns_authentication_on() {
    scenario(|runtime| {
        let server = runtime.start(&[TOKEN]);
        server.delete("/reset").problem(401);
        assert_eq!(server.delete(&format!("/reset{AUTH}")).status, 200);
        assert_eq!(runtime.start(&[TOKEN, "WRS_AUTH=false"]).delete("/reset").status, 200);
    });
}

#[test]
fn a_certificate_alone_turns_tls_on() {
    scenario(|runtime| {
        let certificate = Certificate::new();
        let server = runtime.start(&[&certificate.cert_setting(), &certificate.key_setting()]);
        assert_eq!(server.get("/healthz").status, 400);
        assert_eq!(server.trusting(&certificate).get("/healthz").status, 200);
    });
}

#[test]
fn serving_beyond_loopback_needs_a_token_or_an_explicit_false() {
    scenario(|runtime| {
        let bind = "WRS_BIND=0.0.0.0";
        let (code, out, err) = exit_of(*runtime, &[bind, "-p", "0", "-n", "0"]);
        assert_eq!((code, out.as_str()), (Some(2), ""), "{err}");
        assert!(err.lines().count() == 1 && err.contains("set WRS_AUTH_TOKEN, or WRS_AUTH=false"), "{err}");

        let open = runtime.start(&[bind, "WRS_AUTH=false"]);
        assert!(open.logged("WRS_AUTH=false").contains("warn"));
        assert!(open.get("/").text().contains("WRS_AUTH"), "the landing page shows the warning");
        for quiet in [runtime.start(&[bind, TOKEN]), runtime.start(&["WRS_AUTH=false"])] {
            assert!(!quiet.log().iter().any(|line| line.contains("WRS_AUTH")), "{:?}", quiet.log());
        }
    });
}

#[test]
fn a_node_with_a_token_and_no_secret_stays_alone() {
    scenario(|runtime| {
        // The start would fail if the node tried to open this port.
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Server::start_on(*runtime, &[TOKEN], 0, taken.local_addr().unwrap().port()).unwrap();
        server.logged("other nodes cannot join without a cluster secret");
        let node = until("the node lists itself", || nodes(&server).pop());
        assert_eq!(node["address"], Value::Null);

        // Joining a node without secrets would hand over just as much as being joined by it.
        let other = runtime.start(&[]);
        let refused = server.post(&format!("/cluster/join/127.0.0.1:{}{AUTH}&force=true", other.node_port), "");
        refused.problem(409);
        assert!(refused.text().contains("WRS_CLUSTER_SECRET"), "{}", refused.text());
    });
}

#[test]
fn a_single_node_grows_into_a_cluster_and_then_needs_its_secret() {
    scenario(|runtime| {
        let directories = [Scratch::new(), Scratch::new()];
        let [first_dir, second_dir] = directories.each_ref().map(data_dir);
        let alone = runtime.start(&[TOKEN, MANAGE, &first_dir]);
        until("the node is ready", || (alone.get("/readyz").status == 200).then_some(()));
        let created = alone.post(&format!("/channels{AUTH}"), r#"{"pattern":"echo"}"#).json();
        let channel = format!("/channels/{}", created["data"]["id"].as_str().unwrap());
        drop(alone);

        let first = runtime.start(&[TOKEN, MANAGE, &first_dir, SECRET]);
        let seeds = format!("WRS_SEEDS=127.0.0.1:{}", first.node_port);
        let second = runtime.start(&[TOKEN, MANAGE, &second_dir, SECRET, &seeds]);
        until("the second node has the channel", || (second.get(&channel).status == 200).then_some(()));
        drop((first, second));

        for directory in [first_dir, second_dir] {
            let (code, _, err) = exit_of(*runtime, &[TOKEN, &directory, "-p", "0"]);
            assert_eq!(code, Some(1), "{err}");
            assert!(err.contains("it lists other nodes") && err.contains("set WRS_CLUSTER_SECRET"), "{err}");
        }
    });
}

#[test]
fn a_cluster_that_has_shrunk_to_one_node_needs_no_secret() {
    scenario(|runtime| {
        let directory = Scratch::new();
        let (first, second) = (runtime.start(&[TOKEN, SECRET, &data_dir(&directory)]), runtime.start(&[TOKEN, SECRET]));
        let is_ready = |server: &Server| (server.get("/readyz").status == 200).then_some(());
        until("both are ready", || is_ready(&first).and(is_ready(&second)));
        assert_eq!(second.post(&format!("/cluster/join/127.0.0.1:{}{AUTH}", first.node_port), "").status, 200);
        let id = second.get(&format!("/cluster{AUTH}")).json()["data"]["id"].as_str().unwrap().to_owned();
        assert_eq!(first.delete(&format!("/cluster/{id}{AUTH}")).status, 200);
        // The next entry also stores that the removal is committed.
        assert_eq!(first.post(&format!("/channels{AUTH}"), r#"{"pattern":"echo"}"#).status, 201);
        drop((first, second));

        let alone = runtime.start(&[TOKEN, &data_dir(&directory)]);
        until("the node is ready", || is_ready(&alone));
    });
}
