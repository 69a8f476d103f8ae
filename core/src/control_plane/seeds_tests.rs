//! Tests of identifying and counting seeds, using [`harness`](super::harness).

use std::net::IpAddr;

use super::harness::{Sim, millis};
use super::*;
use crate::link::LinkFault;
use crate::settings::Secret;

const NAME: &str = "nodes.example";

fn ipv6(n: usize) -> IpAddr {
    format!("fd00::{}", n + 1).parse().unwrap()
}

fn ipv4(n: usize) -> IpAddr {
    Sim::address(n).host.parse().unwrap()
}

/// Nodes behind one DNS name, each with an IPv4 and an IPv6 address. `responds` is whether they respond at the IPv6
/// address.
fn with_two_addresses(seed: u64, count: usize, responds: bool) -> Sim {
    let mut sim = Sim::new(seed);
    sim.config.seeds = vec![NodeAddress { host: NAME.to_owned(), port: None }];
    sim.config.cluster_size = Some(count as u16);
    sim.names.insert(NAME.to_owned(), (0..count).flat_map(|n| [ipv6(n), ipv4(n)]).collect());
    for n in (0..count).filter(|_| responds) {
        sim.aliases.insert(NodeAddress { host: ipv6(n).to_string(), port: Some(4000) }, n);
    }
    sim
}

fn log_lines(sim: &Sim, n: usize, name: &str) -> Vec<String> {
    let reports = sim.nodes[&n].reports.iter().filter(|event| event.name() == name);
    reports.map(|event| crate::telemetry::event::LogEvent(event.clone()).text(4).to_string()).collect()
}

fn explanation(sim: &Sim, n: usize) -> String {
    let cluster = &sim.nodes[&n].cluster;
    cluster.not_ready().map(|why| cluster.explain(why)).unwrap_or_default()
}

#[test]
fn a_node_with_an_ipv4_and_an_ipv6_address_counts_once() {
    for seed in 0..12 {
        let mut sim = with_two_addresses(seed, 3, seed % 2 == 0);
        sim.start();
        sim.run_for(millis(5_000));
        assert_eq!(sim.bootstrapped.len(), 0, "one of three is not a majority");
        sim.start();
        sim.converge_within(millis(10_000));
        sim.start();
        sim.converge_within(millis(10_000));
        assert_eq!(sim.bootstrapped.len(), 1);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn nodes_with_two_addresses_never_bootstrap_two_clusters() {
    for seed in 0..20 {
        let mut sim = with_two_addresses(seed, 3 + (seed % 3) as usize, seed % 2 == 0);
        let count = sim.config.cluster_size.map_or(0, usize::from);
        for n in 0..count {
            sim.add(n, None);
        }
        for _ in 0..12 {
            let (a, b) = (sim.random.below(count as u64) as usize, sim.random.below(count as u64) as usize);
            if a == b {
                sim.isolate(a)
            } else {
                sim.cut(a, b)
            }
            let pause = sim.random.below(900);
            sim.run_for(millis(pause));
            if sim.random.below(3) == 0 {
                sim.heal();
            }
            assert!(sim.bootstrapped.len() <= 1, "seed {seed}: two clusters were bootstrapped");
        }
        sim.heal();
        sim.converge_within(millis(40_000));
        assert_eq!(sim.bootstrapped.len(), 1, "seed {seed}");
    }
}

#[test]
fn localhost_with_two_addresses_is_one_node() {
    let mut sim = Sim::new(1);
    sim.config.seeds = vec![NodeAddress { host: "localhost".to_owned(), port: None }];
    sim.config.cluster_size = Some(1);
    let local = ["::1", "10.0.0.1", "fe80::1"].map(|ip| ip.parse().unwrap());
    sim.names.insert("localhost".to_owned(), local.to_vec());
    sim.start();
    sim.converge_within(millis(5_000));
}

#[test]
fn a_seed_that_is_listed_under_two_names_counts_once() {
    let alias = NodeAddress { host: "node-0.example".to_owned(), port: Some(4000) };
    for twice in [Sim::address(0), alias.clone()] {
        let mut sim = Sim::new(3);
        sim.aliases.insert(alias.clone(), 0);
        sim.config.seeds = vec![Sim::address(0), Sim::address(1), twice, Sim::address(2)];
        sim.start();
        sim.start();
        sim.converge_within(millis(10_000));
    }
}

#[test]
fn a_node_logs_its_missing_seeds_soon_and_then_periodically() {
    let mut sim = Sim::new(2);
    sim.config.seeds = (0..3).map(Sim::address).collect();
    let n = sim.start();
    sim.run_for(millis(4_000));
    assert!(log_lines(&sim, n, "not-ready").is_empty(), "others may only be slow to start");
    sim.run_for(millis(3_000));
    let expected = "warn not-ready why=\"the node has not joined a cluster yet: it reaches 1 of 3 seeds and needs 2; \
                    start the other seeds, or correct WRS_SEEDS; 10.0.0.2:4000: nobody; 10.0.0.3:4000: nobody\"";
    assert_eq!(log_lines(&sim, n, "not-ready"), [expected]);
    sim.run_for(millis(600_000));
    assert_eq!(log_lines(&sim, n, "not-ready").len(), 11, "one line a minute");
    assert!(log_lines(&sim, n, "ready").is_empty());
    sim.start();
    sim.converge_within(millis(10_000));
    assert_eq!(log_lines(&sim, n, "ready").len(), 1);
    assert_eq!(explanation(&sim, n), "");
}

#[test]
fn a_node_explains_why_its_seeds_do_not_respond() {
    let explain = |prepare: &dyn Fn(&mut Sim)| {
        let mut sim = Sim::new(5);
        sim.config.seeds = (0..3).map(Sim::address).collect();
        prepare(&mut sim);
        let n = sim.start();
        sim.run_for(millis(6_000));
        let why = explanation(&sim, n);
        assert!(log_lines(&sim, n, "not-ready")[0].contains(&why.replace('"', "\\\"")), "{why}");
        why
    };
    let unknown = explain(&|sim| {
        sim.config.seeds = vec![NodeAddress { host: NAME.to_owned(), port: None }];
        sim.config.cluster_size = Some(3);
    });
    assert!(unknown.contains("0 of 3 seeds") && unknown.contains("nodes.example: no such name"), "{unknown}");
    let stranger = explain(&|sim| sim.config.seeds = vec![Sim::address(7), Sim::address(8)]);
    assert!(stranger.contains("this node is not among the seeds that responded"), "{stranger}");
    let secret = explain(&|sim| sim.refusal = Some(LinkFault::Secret));
    assert!(secret.contains("10.0.0.2:4000: the other node rejected the connection and reported: the peer has a different WRS_CLUSTER_SECRET"));
    let open = explain(&|sim| sim.config.cluster_secret = None::<Secret>);
    assert!(open.contains("without WRS_CLUSTER_SECRET"), "{open}");
    let ipv6 = explain(&|sim| sim.config.seeds = vec![NodeAddress { host: ipv6(0).to_string(), port: Some(4000) }]);
    assert!(ipv6.contains("with WRS_BIND=127.0.0.1, nodes do not listen on IPv6 addresses"), "{ipv6}");
    let many = explain(&|sim| sim.config.seeds = (0..30).map(Sim::address).collect());
    assert!(many.contains("1 of 30 seeds and needs 16") && many.ends_with("; and 24 more"), "{many}");
}

#[test]
fn a_node_explains_why_a_seed_rejects_its_join() {
    let mut sim = Sim::new(6);
    sim.config.seeds = vec![Sim::address(0)];
    sim.start();
    sim.converge_within(millis(5_000));
    sim.config.id_length = 5;
    let n = sim.start();
    sim.run_for(millis(8_000));
    let why = explanation(&sim, n);
    assert!(
        why.contains("10.0.0.1:4000 rejected the join: the other node refused: its WRS_ID_LENGTH is different"),
        "{why}"
    );
}

#[test]
fn a_node_reports_that_its_seed_has_lost_its_majority_and_suggests_recovery() {
    let mut sim = Sim::new(7);
    sim.config.seeds = (0..3).map(Sim::address).collect();
    for n in 0..3 {
        sim.start_with_disk(n);
    }
    sim.converge_within(millis(10_000));
    sim.create(0);
    sim.run_for(millis(1_000));
    for n in [1, 2] {
        sim.kill(n);
        sim.disks.remove(&n);
    }
    sim.start_with_disk(1);
    sim.run_for(millis(40_000));
    let lines = log_lines(&sim, 1, "not-ready");
    let last = lines.last().unwrap();
    assert!(
        last.contains("10.0.0.1:4000") && last.contains("no leader") && last.contains("wrs cluster recover"),
        "{last}"
    );
    assert!(
        lines.len() < 4 && !lines.iter().any(|line| line.contains("30 s") || line.contains("needs 2")),
        "{lines:?}"
    );
}

#[test]
fn a_new_reason_for_waiting_is_logged_within_seconds() {
    let mut sim = Sim::new(8);
    sim.config.seeds = (0..3).map(Sim::address).collect();
    sim.start_with_disk(0);
    sim.run_for(millis(7_000));
    sim.start_with_disk(1);
    sim.run_for(millis(12_000));
    let [first, second] = &log_lines(&sim, 0, "not-ready")[..] else { panic!("{:?}", log_lines(&sim, 0, "not-ready")) };
    assert!(first.contains("1 of 3 seeds and needs 2; start the other seeds"), "{first}");
    assert!(second.contains("2 of 3 seeds; with a data directory it waits up to 30 s"), "{second}");
}
