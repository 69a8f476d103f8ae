//! Channels, subscribers and backends of a test cluster.

use md5::{Digest, Md5};
use serde_json::{Value, json};
use wrs_core::unstable::id::ChannelId;
use wrs_core::unstable::owner::owner_shard;
use wrs_core::unstable::pusher::sign;
use wrs_tests::kit::cluster::{At, Cluster, Conn, pusher_app};
use wrs_tests::kit::node::START;

pub(crate) struct Channel {
    pub id: String,
    pub token: String,
}

impl Channel {
    pub(crate) fn create(cluster: &mut Cluster, settings: &Value) -> Self {
        let response = cluster.request((0, 0), "POST /channels", &settings.to_string());
        let body: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!(response.status, 201, "{body}");
        Channel { id: body["data"]["id"].as_str().unwrap().into(), token: body["token"].as_str().unwrap().into() }
    }

    pub(crate) fn pub_sub(cluster: &mut Cluster) -> Self {
        Self::create(cluster, &json!({"pattern": "pub-sub"}))
    }

    /// Creates channels until one has its directory on the `wanted` shard.
    pub(crate) fn with_directory(cluster: &mut Cluster, settings: &Value, wanted: usize) -> Self {
        let shards = cluster.shards().last().unwrap().1 as u16 + 1;
        let directory = |channel: &Channel| {
            let bits = u128::from_str_radix(&channel.id.replace('-', ""), 16).unwrap();
            usize::from(owner_shard(ChannelId::from_bits(bits, ChannelId::GROUP_DIGITS_MAX), shards).0)
        };
        std::iter::repeat_with(|| Self::create(cluster, settings)).find(|channel| directory(channel) == wanted).unwrap()
    }

    /// The target of a request to one of the channel's resources.
    pub(crate) fn target(&self, resource: &str) -> String {
        format!("/channels/{}/{resource}?token={}", self.id, self.token)
    }

    pub(crate) fn connect(&self, cluster: &mut Cluster, at: At) -> Conn {
        cluster.websocket(at, &self.target("connect"))
    }

    /// Subscribes on a multiplexed connection.
    pub(crate) fn subscribe(&self, cluster: &mut Cluster, conn: Conn) {
        cluster.write_text(conn, &json!({"op": "subscribe", "channel": self.id, "token": self.token}).to_string());
    }

    /// Returns the receipt's `clients`.
    pub(crate) fn post(&self, cluster: &mut Cluster, at: At, text: &str) -> i64 {
        cluster.request(at, &format!("POST {}", self.target("messages")), text).number("clients").unwrap()
    }
}

pub(crate) fn multiplexed(cluster: &mut Cluster, at: At) -> Conn {
    let conn = cluster.websocket(at, "/connect");
    cluster.messages(conn);
    conn
}

pub(crate) fn pusher_client(cluster: &mut Cluster, at: At) -> Conn {
    let conn = cluster.websocket(at, "/app/k?protocol=7");
    cluster.messages(conn);
    conn
}

pub(crate) fn pusher_subscribe(cluster: &mut Cluster, conn: Conn, name: &str) {
    cluster.write_text(conn, &json!({"event": "pusher:subscribe", "data": {"channel": name}}).to_string());
    assert_eq!(cluster.messages(conn)[0]["event"], "pusher_internal:subscription_succeeded");
}

pub(crate) fn pusher_trigger(cluster: &mut Cluster, at: At, name: &str, data: &str) {
    let body = json!({"name": "e", "channel": name, "data": data}).to_string();
    let md5: String = Md5::digest(&body).iter().map(|byte| format!("{byte:02x}")).collect();
    let query = format!("auth_key=k&auth_timestamp={START}&auth_version=1.0&body_md5={md5}");
    let signature = sign(&pusher_app(), &["POST\n/apps/3/events\n", &query]);
    let response = cluster.request(at, &format!("POST /apps/3/events?{query}&auth_signature={signature}"), &body);
    assert_eq!(response.status, 200);
}
