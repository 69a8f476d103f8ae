//! Messages keep their order and their backpressure when they pass through a channel's directory.

use serde_json::{Value, json};
use wrs_core::config::Config;
use wrs_tests::kit::client::frame;
use wrs_tests::kit::cluster::Cluster;

use super::clients::{Channel, multiplexed, pusher_client, pusher_subscribe, pusher_trigger};

fn pub_sub() -> Value {
    json!({"pattern": "pub-sub"})
}

#[test]
fn a_subscription_waits_until_every_publisher_knows_of_it() {
    // The first subscriber's shard, the directories of both nodes, and shard 0 of both.
    for slow in [(0, 1), (0, 2), (1, 2), (0, 0), (1, 0)] {
        let cluster = &mut Cluster::start(2, 4);
        let channel = Channel::with_directory(cluster, &pub_sub(), 2);
        let (first, second) = (channel.connect(cluster, (0, 1)), multiplexed(cluster, (1, 3)));
        cluster.stop(slow);
        channel.subscribe(cluster, second);
        assert_eq!(cluster.messages(second), [Value::Null; 0], "{slow:?}");
        cluster.resume(slow);
        assert_eq!(cluster.messages(second)[0]["event"], "open");
        cluster.write_text(first, "1");
        assert_eq!(cluster.messages(second).len(), 1);
    }
}

#[test]
fn a_multiplexed_publisher_keeps_its_order_when_it_subscribes() {
    let cluster = &mut Cluster::start(1, 4);
    let channel = Channel::with_directory(cluster, &pub_sub(), 2);
    let subscribers = [0, 1, 3].map(|shard| channel.connect(cluster, (0, shard)));
    let publisher = multiplexed(cluster, (0, 1));
    let publish = |data: &str| json!({"op": "publish", "channel": channel.id, "token": channel.token, "data": data});
    cluster.stop((0, 2));
    cluster.write_text(publisher, &publish("1").to_string());
    channel.subscribe(cluster, publisher);
    assert_eq!(cluster.messages(publisher)[0]["event"], "open");
    cluster.write_text(publisher, &publish("2").to_string());
    cluster.resume((0, 2));
    for conn in subscribers {
        assert_eq!(cluster.messages(conn), [1, 2]);
    }
}

#[test]
fn triggers_on_different_shards_keep_their_order() {
    for slow in 0..4 {
        let cluster = &mut Cluster::start(1, 4);
        let subscriber = pusher_client(cluster, (0, 1));
        pusher_subscribe(cluster, subscriber, "news");
        cluster.stop((0, slow));
        let backends = [3, 2, 1, 0].into_iter().filter(|shard| *shard != slow);
        for shard in backends.clone() {
            pusher_trigger(cluster, (0, shard), "news", &shard.to_string());
        }
        cluster.resume((0, slow));
        let received: Vec<Value> = cluster.messages(subscriber).iter().map(|event| event["data"].clone()).collect();
        assert_eq!(received, backends.map(|shard| shard.to_string()).collect::<Vec<_>>());
    }
}

#[test]
fn directories_that_relay_to_each_other_pause_and_resume_their_publishers() {
    let cluster = &mut Cluster::with(1, 3, Config { peer_window_bytes: 1_000, ..Config::default() });
    // Each channel has its publisher and its subscriber on the directory of the other.
    let routes = [(1, 2), (2, 1)].map(|(directory, shard)| {
        let channel = Channel::with_directory(cluster, &pub_sub(), directory);
        let publish = json!({"op": "publish", "channel": channel.id, "token": channel.token, "data": "1"}).to_string();
        let subscribers = [0, shard].map(|shard| channel.connect(cluster, (0, shard)));
        (multiplexed(cluster, (0, shard)), publish, subscribers)
    });
    cluster.stop((0, 0));
    let mut sent = [0, 0];
    for _ in 0..100 {
        for ((publisher, publish, _), sent) in routes.iter().zip(&mut sent) {
            if !cluster.is_paused(*publisher) {
                cluster.write_text(*publisher, publish);
                *sent += 1;
            }
        }
    }
    assert!(sent.iter().all(|sent| *sent < 30), "{sent:?}");
    cluster.resume((0, 0));
    for ((publisher, _, subscribers), sent) in routes.into_iter().zip(sent) {
        assert!(!cluster.is_paused(publisher));
        for conn in subscribers {
            assert_eq!(cluster.messages(conn).len(), sent);
        }
    }
}

#[test]
fn each_waiting_poll_takes_one_job_of_a_burst_and_the_others_return() {
    // One of the producers is on the channel's owner.
    for at in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let cluster = &mut Cluster::start(2, 2);
        let channel = Channel::with_directory(cluster, &json!({"pattern": "push-pull"}), 1);
        let target = |resource: &str| format!("/channels/{}/{resource}&token={}", channel.id, channel.token);
        let producer = cluster.websocket(at, &target("connect?pull=false"));
        let polls = [(0, 1), (1, 0)].map(|at| cluster.send(at, &format!("GET {}", target("messages?wait=9s")), ""));
        let mut burst = Vec::new();
        (1..=5).for_each(|job: u8| frame(&mut burst, 0x81, job.to_string().as_bytes(), [0; 4]));
        cluster.write(producer, &burst);
        let pages = polls.map(|poll| serde_json::from_slice::<Value>(&cluster.response(poll).unwrap().body).unwrap());
        assert_eq!(pages.map(|page| page["data"][0]["data"].clone()), ["1", "2"]);
        assert_eq!(cluster.messages(producer), [3, 4, 5]);
    }
}

#[test]
fn the_jobs_of_one_request_are_assigned_together_or_not_at_all() {
    for at in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let cluster = &mut Cluster::start(2, 2);
        let channel = Channel::with_directory(cluster, &json!({"pattern": "push-pull"}), 1);
        let target = format!("/channels/{}/messages?token={}", channel.id, channel.token);
        let polls = [(0, 1), (1, 0)].map(|at| cluster.send(at, &format!("GET {target}&wait=9s"), ""));
        for (jobs, status) in [("1\n2\n3\n", 503), ("4\n5\n", 200)] {
            let (conn, length) = (cluster.open(at), jobs.len());
            let head = format!("Host: a\r\nContent-Type: application/x-ndjson\r\nContent-Length: {length}");
            cluster.write(conn, format!("POST {target} HTTP/1.1\r\n{head}\r\n\r\n{jobs}").as_bytes());
            assert_eq!(cluster.response(conn).unwrap().status, status);
        }
        let pages = polls.map(|poll| serde_json::from_slice::<Value>(&cluster.response(poll).unwrap().body).unwrap());
        assert_eq!(pages.map(|page| page["data"][0]["data"].clone()), ["4", "5"]);
    }
}
