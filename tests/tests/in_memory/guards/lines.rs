//! Timeouts and memory on `lines://` listeners, which need a simulated clock.

use std::time::Duration;

use super::transport::Transport::Lines;
use super::world::{OWNER, World};

#[test]
fn an_idle_client_gets_no_heartbeat_and_stays_connected() {
    let mut world = World::new(Lines, &[]);
    let clients = [(); 2].map(|()| world.connect(&world.identity()));
    world.node.write(world.conn(clients[0]), b"unfin");
    world.wait(Duration::from_secs(300));
    world.publish(clients[0], "ished");
    assert_eq!(clients.map(|client| world.received(client)), ["", "unfinished\n"]);
}

#[test]
fn unfinished_lines_count_towards_client_memory() {
    let mut world = World::new(Lines, &[]);
    let used = |world: &mut World| {
        let metrics = String::from_utf8(world.manage("GET", "/metrics", "").body).unwrap();
        metrics.lines().find_map(|line| line.strip_prefix("wrs_client_memory_bytes ")?.parse::<usize>().ok()).unwrap()
    };
    let client = world.connect(&world.identity());
    let before = used(&mut world);
    for _ in 0..10 {
        world.node.write(world.conn(client), &[b'a'; 50_000]);
    }
    assert!(used(&mut world) >= before + 500_000);
    world.publish(client, "<end>");
    assert!(world.received(OWNER).contains("a<end>"));
    assert_eq!(used(&mut world), before);
}

#[test]
fn clients_that_never_finish_their_lines_are_disconnected_when_memory_runs_out() {
    let mut world = World::new(Lines, &["WRS_MAX_MESSAGE_SIZE=256KiB", "WRS_CLIENT_MEMORY=4MiB"]);
    let stalled: Vec<_> = (0..32).map(|_| world.connect(&world.identity())).collect();
    for client in &stalled {
        for _ in 0..4 {
            world.node.write(world.conn(*client), &[b'a'; 64 << 10]);
        }
    }
    world.wait(Duration::from_secs(45));
    let connected = stalled.iter().filter(|client| !world.node.has_ended(world.conn(**client))).count();
    assert!((1..=16).contains(&connected), "{connected} clients hold 256 KiB each");
    let pair = [(); 2].map(|()| world.connect(&world.identity()));
    assert!(world.delivers(pair[0], pair[1]));
}
