//! Long runs that check a cluster against fixed bounds, as measured by its clients.
//!
//! They are ignored by default, because they take minutes and need an idle machine. `tests/README.md` has the command.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use wrs_tests::real::{Channel, Cluster, PATIENCE, Received, Server, Stream, Ws, attempt, scenario, until};

use crate::load::{Creator, DEFAULT_TIMES, Load, ids};

/// How many times the leader is killed.
const KILLS: usize = 20;
/// The default of `WRS_NODE_MAX_ELECTION_TIMEOUT`.
const ELECTION_MAX: Duration = Duration::from_millis(3_000);
/// The default of `WRS_NODE_MIN_ELECTION_TIMEOUT`.
const ELECTION_MIN: Duration = Duration::from_millis(2_000);
/// The time that a failover may take beyond the election timeout.
const MARGIN: Duration = Duration::from_millis(500);
/// How long the load runs before and after a kill.
const WHILE: Duration = Duration::from_millis(700);
/// The interval between an echo client's messages.
const PACE: Duration = Duration::from_millis(2);

/// A client of an echo channel that measures the longest gap between two responses.
struct Echo {
    stop: Arc<AtomicBool>,
    work: JoinHandle<Duration>,
}

impl Echo {
    fn start(mut ws: Ws) -> Echo {
        let stop = Arc::new(AtomicBool::new(false));
        let stopping = stop.clone();
        let work = move || {
            let (mut gap, mut last, mut count) = (Duration::ZERO, Instant::now(), 0_u64);
            while !stopping.load(Ordering::Relaxed) {
                ws.send(&count.to_string());
                assert_eq!(ws.text(), count.to_string());
                gap = gap.max(last.elapsed());
                last = Instant::now();
                count += 1;
                thread::sleep(PACE);
            }
            gap
        };
        Echo { stop, work: thread::spawn(work) }
    }

    fn end(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        self.work.join().unwrap()
    }
}

/// The measurements of one kill.
#[derive(Clone, Copy)]
struct Kill {
    /// The time until both surviving nodes could create channels again.
    created: Duration,
    /// The longest gap between two messages for the survivors' echo clients. `pub_sub` is the same for their
    /// subscribers.
    echo: Duration,
    pub_sub: Duration,
    /// The longest gap on push-pull channels. Their messages need the channel's owner, which may have been the killed
    /// node.
    push_pull: Duration,
    /// The number of push-pull senders that were disconnected.
    senders_closed: usize,
}

fn loads(cluster: &Cluster, stays: &[usize], channels: &[Channel], more: &str) -> Vec<Load> {
    let load = |channel: &Channel| {
        let mut load = Load::default();
        for index in stays {
            load.receiver(cluster.node(*index).join(channel));
        }
        for index in stays {
            load.sender(&index.to_string(), cluster.node(*index).join_as(channel, more));
        }
        load
    };
    channels.iter().map(load).collect()
}

/// Kills the leader under load, and starts a new node in its place.
fn kill_leader(cluster: &mut Cluster, acknowledged: &mut BTreeSet<String>) -> Kill {
    let victim = cluster.leader();
    let stays: Vec<usize> = (0..3).filter(|index| *index != victim).collect();
    let make = |cluster: &Cluster, pattern: &str| -> Vec<Channel> {
        (0..3).map(|number| cluster.node(number).channel(pattern)).collect()
    };
    let (shared, pulled) = (make(cluster, "pub-sub"), make(cluster, "push-pull"));
    let mut shared_loads = loads(cluster, &stays, &shared, "&echo=false");
    let mut pulled_loads = loads(cluster, &stays, &pulled, "&pull=false");
    let echo = cluster.node(stays[0]).channel("echo");
    let echoes: Vec<Echo> = stays.iter().map(|index| Echo::start(cluster.node(*index).join(&echo))).collect();
    let creators: Vec<Creator> = stays.iter().map(|index| Creator::start(cluster.node(*index))).collect();
    thread::sleep(WHILE);
    let killed = Instant::now();
    cluster.kill(victim);
    let ports: Vec<u16> = stays.iter().map(|index| cluster.node(*index).port).collect();
    let waits: Vec<JoinHandle<Duration>> =
        ports.into_iter().map(|port| thread::spawn(move || creates(port, killed))).collect();
    let created = waits.into_iter().map(|wait| wait.join().unwrap()).max().unwrap();
    // Keep the senders running until the cluster is ready. One that left earlier could not learn the outcome of its
    // last messages.
    cluster.ready();
    thread::sleep(WHILE);
    let mut kill =
        Kill { created, echo: Duration::ZERO, pub_sub: Duration::ZERO, push_pull: Duration::ZERO, senders_closed: 0 };
    kill.echo = echoes.into_iter().map(Echo::end).max().unwrap();
    for creator in creators {
        let created = creator.end();
        assert!(created.refused.keys().all(|status| matches!(status, 503 | 504)), "{:?}", created.refused);
        acknowledged.extend(created.ids);
    }
    let server = cluster.node(stays[0]);
    for (load, channel) in shared_loads.iter_mut().zip(&shared) {
        let sent = load.stop();
        load.await_all_received(&sent);
        for received in load.end(server, channel) {
            assert_eq!(received.code, Some(4404), "a survivor's client was closed");
            received.assert_in_order();
            for (name, sent) in &sent {
                assert_eq!(sent.closed, None, "a survivor's client was closed");
                received.assert_complete(name, sent.count);
            }
            kill.pub_sub = kill.pub_sub.max(received.gap);
        }
    }
    for (load, channel) in pulled_loads.iter_mut().zip(&pulled) {
        let sent = load.stop();
        load.await_all_taken(&sent);
        let mut all = BTreeSet::new();
        for received in load.end(server, channel) {
            assert_eq!(received.code, Some(4404), "a survivor's worker was closed");
            kill.push_pull = kill.push_pull.max(received.gap);
            for message in received.all() {
                assert!(all.insert(message.clone()), "{message:?} was delivered twice");
            }
        }
        for (name, sent) in &sent {
            kill.senders_closed += usize::from(sent.closed.is_some());
            let whole = (0..sent.count).all(|number| all.contains(&(name.clone(), number)));
            assert!(whole || sent.closed.is_some(), "messages of {name} were lost silently");
        }
    }
    cluster.start(victim);
    cluster.ready();
    kill
}

/// Waits until a node can create a channel, and returns the time elapsed since `since`.
fn creates(port: u16, since: Instant) -> Duration {
    until("creation resumes", || {
        let response = attempt(port, "POST", "/channels", r#"{"pattern":"echo"}"#)?;
        (response.status == 201).then(|| since.elapsed())
    })
}

/// Kills the leader with SIGKILL under load, twenty times.
///
/// Channel creation must resume within `WRS_NODE_MAX_ELECTION_TIMEOUT` + 500 ms in 19 cases, and within twice that in
/// all. The same bounds apply to channels that the killed node owned. Pub-sub and echo traffic on the other nodes must
/// not stall, and no acknowledged channel may be lost.
#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn twenty_leaders_are_killed_load_test() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &DEFAULT_TIMES);
        let mut acknowledged = BTreeSet::new();
        let mut kills = Vec::new();
        for number in 0..KILLS {
            let kill = kill_leader(&mut cluster, &mut acknowledged);
            let Kill { created, echo, pub_sub, push_pull, senders_closed } = kill;
            println!(
                "kill {number}: created again after {created:?}, gaps: echo {echo:?}, pub-sub {pub_sub:?}, push-pull {push_pull:?}; \
                 {senders_closed} of 6 push-pull senders closed"
            );
            kills.push(kill);
        }
        for server in cluster.running() {
            let known = ids(server);
            assert!(acknowledged.is_subset(&known), "lost: {:?}", acknowledged.difference(&known));
        }
        let limit = ELECTION_MAX + MARGIN;
        let late = |of: fn(&Kill) -> Duration| kills.iter().filter(|kill| of(kill) > limit).count();
        let most = |of: fn(&Kill) -> Duration| kills.iter().map(of).max().unwrap();
        println!(
            "{KILLS} kills: creation resumed within {:?}, {} later than {limit:?}; largest gaps: echo {:?}, pub-sub {:?}, push-pull {:?} \
             ({} later); {} channels acknowledged, none lost",
            most(|kill| kill.created),
            late(|kill| kill.created),
            most(|kill| kill.echo),
            most(|kill| kill.pub_sub),
            most(|kill| kill.push_pull),
            late(|kill| kill.push_pull),
            acknowledged.len(),
        );
        assert!(
            late(|kill| kill.created) <= KILLS / 20 && most(|kill| kill.created) <= 2 * limit,
            "creation resumed too late"
        );
        assert!(
            late(|kill| kill.push_pull) <= KILLS / 20 && most(|kill| kill.push_pull) <= 2 * limit,
            "owners moved too late"
        );
        // This bound tolerates scheduling delays, but not a wait for an election.
        assert!(most(|kill| kill.echo).max(most(|kill| kill.pub_sub)) < ELECTION_MIN, "survivors' messages stopped");
    });
}

/// The number of racing clients on the surviving nodes. `CLIENT_LIMIT` is the client limit, and `RACES` the total number of
/// attempts.
const RACERS: usize = 24;
const CLIENT_LIMIT: u64 = 10;
const RACES: u64 = 10_000;
/// How long an admitted client stays connected.
const HOLD: Duration = Duration::from_millis(2);

/// The client limit is never exceeded while 10,000 connection attempts race on three nodes, one of which is killed.
///
/// A client increments the counter after its 101 and decrements it before closing, so the counter never exceeds the
/// number of admitted clients.
#[test]
#[ignore = "needs an idle machine: scripts/test-long load"]
fn ten_thousand_joins_race_for_a_client_limit_of_ten_load_test() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &[]);
        let channel = cluster.node(0).create(&format!(r#"{{"pattern":"pub-sub","clientLimit":{CLIENT_LIMIT}}}"#));
        let victim = cluster.follower();
        let stays: Vec<usize> = (0..3).filter(|index| *index != victim).collect();
        let (tried, admitted) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let connected = Arc::new(AtomicU64::new(0));
        let race = |index: usize| {
            let (port, path) = (cluster.node(index).port, channel.path(""));
            let (tried, admitted, connected) = (tried.clone(), admitted.clone(), connected.clone());
            thread::spawn(move || race(port, &path, &tried, &admitted, &connected))
        };
        let racers: Vec<_> = (0..RACERS).map(|number| race(stays[number % 2])).collect();
        let doomed: Vec<_> = (0..RACERS / 2).map(|_| race(victim)).collect();
        until("the race has started", || (tried.load(Ordering::Relaxed) > RACES / 4).then_some(()));
        cluster.kill(victim);
        let mut statuses = BTreeMap::new();
        for racer in racers.into_iter().chain(doomed) {
            for (what, count) in racer.join().unwrap() {
                *statuses.entry(what).or_insert(0_u64) += count;
            }
        }
        cluster.ready();
        println!(
            "{} joins: {statuses:?}, {} admitted",
            tried.load(Ordering::Relaxed),
            admitted.load(Ordering::Relaxed)
        );
        assert!(admitted.load(Ordering::Relaxed) > RACES / 100, "the clients did not race for the limit");
        // No slot has leaked: the channel still admits exactly as many clients as its limit.
        let mut clients: Vec<Ws> = Vec::new();
        until("every client slot is free", || {
            let response = cluster.node(stays[0]).channel_data(&channel)?;
            (response["clients"] == 0).then_some(())
        });
        for slot in 0..CLIENT_LIMIT {
            let server = cluster.node(stays[slot as usize % 2]);
            let path = channel.path("");
            clients.push(until("a client is admitted", || Ws::try_connect(server.stream(), server.port, &path).ok()));
        }
        assert_eq!(cluster.node(stays[0]).ask(&channel.path(""), &[]).status, 429);
    });
}

/// Connects and disconnects until all attempts are used up. Returns the number of responses by status, with 0 for no
/// response.
fn race(port: u16, path: &str, tried: &AtomicU64, admitted: &AtomicU64, connected: &AtomicU64) -> BTreeMap<u16, u64> {
    let mut statuses = BTreeMap::new();
    while tried.load(Ordering::Relaxed) < RACES {
        let Ok(stream) = std::net::TcpStream::connect(("127.0.0.1", port)) else { break };
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        match Ws::try_connect(Stream::Plain(stream), port, path) {
            Ok(mut ws) => {
                let now = connected.fetch_add(1, Ordering::SeqCst) + 1;
                assert!(now <= CLIENT_LIMIT, "{now} clients are admitted with a limit of {CLIENT_LIMIT}");
                tried.fetch_add(1, Ordering::Relaxed);
                admitted.fetch_add(1, Ordering::Relaxed);
                *statuses.entry(101).or_insert(0) += 1;
                thread::sleep(HOLD);
                connected.fetch_sub(1, Ordering::SeqCst);
                // The node may have been killed, so a failed close is not an error.
                let _ = ws.socket.close(None);
            }
            Err(status) => {
                *statuses.entry(status).or_insert(0) += 1;
                match status {
                    429 => drop(tried.fetch_add(1, Ordering::Relaxed)),
                    // The channel's owner is unavailable. Retry without counting the attempt.
                    _ => thread::sleep(Duration::from_millis(20)),
                }
            }
        }
    }
    statuses
}

/// A rolling restart under load loses no channel. The clients of the stopping node are closed with 1001, and all others
/// stay connected.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_rolling_restart_under_load_notifies_every_client() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &[]);
        let mut acknowledged = BTreeSet::new();
        for index in 0..3 {
            let channels: Vec<Channel> = (0..3).map(|number| cluster.node(number).channel("pub-sub")).collect();
            let mut clients: Vec<Vec<Ws>> = channels.iter().map(|channel| cluster.spread(channel, 12, "")).collect();
            let creator = Creator::start(cluster.node((index + 1) % 3));
            thread::sleep(WHILE);
            let mut stopped = cluster.take(index);
            stopped.signal("TERM");
            let mut codes: BTreeMap<u16, u32> = BTreeMap::new();
            for clients in &mut clients {
                // Clients are spread round-robin, so every third one is on the stopping node.
                for client in clients.iter_mut().skip(index).step_by(3) {
                    match client.recv() {
                        Received::Closed(code, _) => *codes.entry(code).or_default() += 1,
                        other => panic!("{other:?} is not a close frame"),
                    }
                }
            }
            assert_eq!(codes, BTreeMap::from([(1001, 12)]));
            assert_eq!(stopped.wait().code(), Some(0), "{:#?}", stopped.log());
            cluster.start(index);
            cluster.ready();
            for (number, clients) in clients.iter_mut().enumerate() {
                let sender = (index + 1) % 3;
                clients[sender].send(&number.to_string());
                for (place, client) in clients.iter_mut().enumerate().filter(|(place, _)| place % 3 != index) {
                    assert_eq!(
                        client.recv(),
                        Received::Text(number.to_string()),
                        "client {place} of node {}",
                        place % 3
                    );
                }
            }
            let created = creator.end();
            println!(
                "node {index} restarted: close codes {codes:?}, {} channels created, refused {:?}",
                created.ids.len(),
                created.refused
            );
            acknowledged.extend(created.ids);
            acknowledged.extend(channels.into_iter().map(|channel| channel.id));
        }
        let running: Vec<&Server> = cluster.running().collect();
        for server in running {
            let known = ids(server);
            assert!(acknowledged.is_subset(&known), "lost: {:?}", acknowledged.difference(&known));
        }
    });
}
