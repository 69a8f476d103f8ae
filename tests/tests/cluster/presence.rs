//! Pusher presence when a node dies. Clients, nodes and the app's backend must all agree on the remaining members.

use std::collections::BTreeSet;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};
use wrs_core::config::PusherApp;
use wrs_core::unstable::pusher::sign;
use wrs_tests::real::{Cluster, ELECTION_MAX, Received, Receiver, Runtime, Server, Stream, attempt, scenario, until};

const APP: &str = "shop:key:secret";
const ROOM: &str = "presence-room";
/// The time beyond the maximum election timeout in which a node's death must be noticed, on a busy machine.
const MARGIN: Duration = Duration::from_secs(4);

/// The members of the channel, as one client sees them.
type Users = Arc<Mutex<BTreeSet<String>>>;

/// A user's client, which reads on its own thread.
struct Member {
    user: String,
    /// The index of its node.
    node: usize,
    users: Users,
    socket: TcpStream,
    reader: JoinHandle<()>,
}

impl Member {
    /// Subscribes to the channel.
    fn join(app: &PusherApp, cluster: &Cluster, node: usize, user: String) -> Member {
        let mut ws = cluster.node(node).connect("/app/key?protocol=7", &[]);
        let data = |message: &Value| -> Value { serde_json::from_str(message["data"].as_str().unwrap()).unwrap() };
        let name = data(&ws.json())["socket_id"].as_str().unwrap().to_owned();
        let who = json!({ "user_id": user }).to_string();
        let auth = format!("{}:{}", app.key, sign(app, &[&name, ":", ROOM, ":", &who]));
        let wanted = json!({ "channel": ROOM, "auth": auth, "channel_data": who });
        ws.send(&json!({ "event": "pusher:subscribe", "data": wanted }).to_string());
        let response = ws.json();
        assert_eq!(response["event"], "pusher_internal:subscription_succeeded", "{response}");
        let ids = data(&response)["presence"]["ids"].as_array().unwrap().clone();
        let users: Users = Arc::new(Mutex::new(ids.iter().map(|id| id.as_str().unwrap().to_owned()).collect()));
        let Stream::Plain(socket) = ws.socket.get_ref() else { panic!("TLS is off") };
        let (socket, shared_users) = (socket.try_clone().unwrap(), users.clone());
        let reader = thread::spawn(move || {
            while let Received::Text(text) = ws.recv() {
                let message: Value = serde_json::from_str(&text).unwrap();
                let Some(user) = data(&message)["user_id"].as_str().map(str::to_owned) else { continue };
                let mut users = shared_users.lock().unwrap();
                match message["event"].as_str().unwrap() {
                    "pusher_internal:member_added" => assert!(users.insert(user), "{text}: was there"),
                    "pusher_internal:member_removed" => {
                        assert!(users.remove(&user), "{text}: the user was not a member")
                    }
                    _ => panic!("{text}"),
                }
            }
        });
        Member { user, node, users, socket, reader }
    }

    fn leave(self) {
        // The node may have closed it first.
        drop(self.socket.shutdown(Shutdown::Both));
        self.reader.join().unwrap();
    }
}

/// Returns the members according to a node's HTTP API, or `None` if the request fails.
fn users_of(app: &PusherApp, server: &Server) -> Option<BTreeSet<String>> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let path = format!("/apps/{}/channels/{ROOM}/users", app.id);
    let query = format!("auth_key={}&auth_timestamp={now}&auth_version=1.0", app.key);
    let signature = sign(app, &["GET\n", &path, "\n", &query]);
    let response = attempt(server.port, "GET", &format!("{path}?{query}&auth_signature={signature}"), "")?;
    (response.status == 200).then_some(())?;
    Some(response.json()["users"].as_array()?.iter().map(|user| user["id"].as_str().unwrap().to_owned()).collect())
}

/// The state that the app's backend derives from webhooks.
#[derive(Default, Debug)]
struct Backend {
    users: BTreeSet<String>,
    is_occupied: bool,
}

impl Backend {
    /// Applies a webhook event, and checks that it is neither a duplicate nor inconsistent with earlier events.
    fn on_event(&mut self, event: &Value) {
        let user = || event["user_id"].as_str().unwrap().to_owned();
        let fits = match event["name"].as_str().unwrap() {
            "member_added" => self.users.insert(user()),
            "member_removed" => self.users.remove(&user()),
            "channel_occupied" => !std::mem::replace(&mut self.is_occupied, true),
            "channel_vacated" => std::mem::replace(&mut self.is_occupied, false),
            _ => false,
        };
        assert!(fits && event["channel"] == ROOM, "{event} after {self:?}");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn clients_and_the_backend_agree_on_the_members_after_a_node_dies() {
    scenario(|runtime| survives_node_loss(runtime, 45));
}

#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn a_thousand_members_and_a_death_load_test() {
    scenario(|runtime| survives_node_loss(runtime, 1_000));
}

fn survives_node_loss(runtime: &Runtime, count: usize) {
    let app = PusherApp::parse(APP).unwrap();
    let backend = Arc::new(Mutex::new(Backend::default()));
    let (shared_backend, signer) = (backend.clone(), app.clone());
    let receiver = Receiver::start(move |call| {
        let signature = sign(&signer, &[&call.body.to_string()]);
        assert_eq!(call.signed, Some((signer.key.clone(), signature)));
        let mut backend = shared_backend.lock().unwrap();
        for event in call.body["events"].as_array().unwrap() {
            backend.on_event(event);
        }
        Some("204 No Content")
    });
    let (apps, url) = (format!("WRS_PUSHER_APP={APP}"), format!("WRS_PUSHER_HOOK={}/app", receiver.url));
    let mut cluster = Cluster::of(runtime, 3, &[&apps, &url, "WRS_HOOKS_ALLOW=127.0.0.1"]);
    let join = |number: usize| Member::join(&app, &cluster, number % 3, format!("u{number}"));
    let members: Vec<Member> = (0..count).map(join).collect();
    let everybody: BTreeSet<String> = members.iter().map(|member| member.user.clone()).collect();
    let all_know = |cluster: &Cluster, members: &[Member], wanted: &BTreeSet<String>| {
        let know = cluster.running().all(|server| users_of(&app, server).as_ref() == Some(wanted))
            && members.iter().all(|member| *member.users.lock().unwrap() == *wanted);
        know.then_some(())
    };
    until("every client knows all members", || all_know(&cluster, &members, &everybody));
    until("the backend knows all members", || (backend.lock().unwrap().users == everybody).then_some(()));

    let victim = cluster.leader();
    cluster.kill(victim);
    let killed = Instant::now();
    let (gone, stay): (Vec<Member>, Vec<Member>) = members.into_iter().partition(|member| member.node == victim);
    let rest = stay.iter().map(|member| member.user.clone()).collect();
    until("the dead node's users have gone", || all_know(&cluster, &stay, &rest));
    let known = killed.elapsed();
    assert!(known < ELECTION_MAX + MARGIN, "{known:?} until all knew");
    until("the backend knows which users have left", || (backend.lock().unwrap().users == rest).then_some(()));
    println!("{} of {count} users had gone, and all others knew within {known:?}", gone.len());

    for member in gone.into_iter().chain(stay) {
        member.leave();
    }
    until("the backend knows that all users have left", || {
        let backend = backend.lock().unwrap();
        (!backend.is_occupied && backend.users.is_empty()).then_some(())
    });
}
