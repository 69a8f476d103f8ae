//! Routine operations lose no history: subscribers on every transport see each message once and in order, without a
//! gap.

use std::thread;
use std::time::Duration;

use wrs_tests::real::{Channel, Cluster, Runtime, scenario, until, view};

use crate::load::DEFAULT_TIMES;
use crate::resume::{CHANNEL, Ports, Random, THE_END, post, reader};

/// With this many channels, a given pair of five nodes holds both copies of some history in 99 % of runs.
const CHANNELS: usize = 44;

/// Configures five nodes, and starts three of them.
fn three_of_five(runtime: &Runtime) -> Cluster {
    let mut cluster = Cluster::places(runtime, 5, &DEFAULT_TIMES);
    cluster.seed(3);
    for index in 0..3 {
        cluster.start(index);
    }
    cluster.ready();
    cluster
}

/// Starts a node and waits only for its `/readyz`, as an orchestrator does.
fn start(cluster: &mut Cluster, ports: &Ports, index: usize) {
    cluster.start(index);
    until("the node is ready", || (cluster.node(index).get("/readyz").status == 200).then_some(()));
    ports.set(index, cluster.node(index).port);
}

/// Sends SIGTERM to the nodes at the same time and waits until they have exited.
fn stop(cluster: &mut Cluster, ports: &Ports, indexes: &[usize]) {
    for index in indexes {
        ports.set(*index, 0);
        cluster.node(*index).signal("TERM");
    }
    for index in indexes {
        assert!(cluster.nodes[*index].as_mut().unwrap().wait().success());
        let log = cluster.take(*index).log().join("\n");
        assert!(!log.contains("history-handover-incomplete"), "{log}");
    }
}

/// Runs `operate` while each channel has a publisher and a subscriber, and checks that every history is complete
/// afterwards.
fn without_a_gap(mut cluster: Cluster, operate: impl FnOnce(&mut Cluster, &Ports) + Send) {
    let channels: Vec<Channel> = (0..CHANNELS).map(|_| cluster.node(0).create(CHANNEL)).collect();
    let cursor = |channel| cluster.node(0).channel_data(channel).unwrap()["cursor"].as_str().unwrap().to_owned();
    let starts: Vec<String> = channels.iter().map(cursor).collect();
    let ports = Ports::of(&cluster);
    let mut published = vec![Vec::new(); CHANNELS];
    let (outcome, seen) = thread::scope(|scope| {
        let subscribe = |at: usize| {
            let (ports, channel, start) = (&ports, &channels[at], &starts[at]);
            scope.spawn(move || reader(at as u64, ports, channel, start))
        };
        let subscribers: Vec<_> = (0..CHANNELS).map(subscribe).collect();
        let operator = scope.spawn(|| operate(&mut cluster, &ports));
        let mut random = Random::of(1);
        for round in 0.. {
            let is_last = operator.is_finished();
            let text = if is_last { THE_END.to_owned() } else { format!("message-{round}") };
            for (channel, published) in channels.iter().zip(&mut published) {
                post(&ports, &mut random, channel, &text);
                published.push(text.clone());
                thread::sleep(Duration::from_millis(2));
            }
            if is_last {
                break;
            }
        }
        (operator.join(), subscribers.into_iter().map(|subscriber| subscriber.join().unwrap()).collect::<Vec<_>>())
    });
    outcome.unwrap();
    for (at, (seen, published)) in seen.iter().zip(&published).enumerate() {
        assert!(seen.faults.is_empty(), "channel {at}: {:#?}\n{}", seen.faults, cluster.logs());
        assert_eq!(&seen.texts, published, "channel {at}");
        assert_eq!(&reader(at as u64, &ports, &channels[at], &starts[at]).texts, published, "history {at}");
    }
    println!("{CHANNELS} histories of {} messages, read without a gap", published[0].len());
}

#[test]
#[ignore = "long: scripts/test-long"]
fn readers_see_no_gap_through_a_pause_a_rolling_restart_and_a_scale_down() {
    scenario(|runtime| {
        without_a_gap(three_of_five(runtime), |cluster, ports| {
            // Longer than a lease, and shorter than an election timeout.
            let leader = cluster.leader();
            cluster.node(leader).signal("STOP");
            thread::sleep(Duration::from_millis(1_850));
            cluster.node(leader).signal("CONT");
            cluster.node(leader).logged("node-stalled");
            thread::sleep(Duration::from_secs(2));
            cluster.ready();
            for index in 0..3 {
                stop(cluster, ports, &[index]);
                start(cluster, ports, index);
            }
            for index in 3..5 {
                start(cluster, ports, index);
            }
            stop(cluster, ports, &[3, 4]);
        });
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn readers_see_no_gap_when_two_nodes_are_removed_at_once() {
    scenario(|runtime| {
        let mut cluster = three_of_five(runtime);
        for index in 3..5 {
            cluster.start(index);
        }
        cluster.ready();
        without_a_gap(cluster, |cluster, ports| {
            thread::scope(|scope| {
                for index in 3..5 {
                    ports.set(index, 0);
                    let path = format!("/cluster/{}", view(cluster.node(index))["id"].as_str().unwrap());
                    let port = cluster.node(0).port;
                    scope.spawn(move || {
                        assert_eq!(wrs_tests::real::attempt(port, "DELETE", &path, "").unwrap().status, 200)
                    });
                }
            });
            for index in 3..5 {
                cluster.kill(index);
            }
        });
    });
}
