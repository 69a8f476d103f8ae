//! Counts the round trips between the servers, or to their engine, for publishes that a client sends at once.

use serde_json::{Value, json};

use super::connection::Connection;
use super::{DEADLINE, Deployment, Fault, Plan, Run, SECOND};
use crate::kit::client::Piece;
use crate::shared_sim::connection::API_TOKEN;

const ROUND_TRIP: u64 = 70;

/// Servers with one channel. Each count is the highest of any server that the client uses.
pub struct Bursts(Run);

impl Bursts {
    /// Starts the servers, and creates the channel.
    pub fn start(deployment: Deployment, channel: &'static str) -> Bursts {
        let plan = Plan {
            deployment,
            channel,
            latency: ROUND_TRIP / 2,
            consumers: Vec::new(),
            fault: Fault::Burst,
            ..Plan::of(0)
        };
        let mut run = Run::start(0, plan).unwrap();
        // The storage adds its other replicas.
        run.servers.advance(5 * SECOND).unwrap();
        Bursts(run)
    }

    /// Publishes the messages in one `POST /messages`.
    pub fn post(&mut self, messages: &[Value]) -> u64 {
        let mut messages = messages.to_vec();
        for message in &mut messages {
            message["channels"] = json!([self.0.plan.channel]);
        }
        self.on_each_server(|bursts, connection, _| {
            connection.request(&mut bursts.0.servers, "POST /messages", &json!({"messages": messages}).to_string());
            bursts.wait_for(connection, 1, |response| response["failed"] == 0)
        })
    }

    /// Publishes the messages like `wrs.js`: in a pipeline, with numbered keys, and each in its own packet.
    pub fn pipeline(&mut self, messages: &[Value]) -> u64 {
        self.on_each_server(|bursts, connection, server| {
            connection.upgrade(&mut bursts.0.servers, API_TOKEN, "/connect?keys=strict", "");
            bursts.wait_for(connection, 1, |frame| frame["event"] == "hello");
            for (id, message) in messages.iter().enumerate() {
                let (channel, key) = (bursts.0.plan.channel, format!("~{server:022}.{id}.0"));
                let mut operation = json!({"op": "publish", "id": id, "channel": channel, "pipeline": 1, "key": key});
                operation.as_object_mut().unwrap().extend(message.as_object().unwrap().clone());
                connection.send(&mut bursts.0.servers, &operation.to_string());
            }
            bursts.wait_for(connection, messages.len(), |frame| frame["event"] == "ok")
        })
    }

    fn on_each_server(&mut self, measure: impl Fn(&mut Self, &mut Connection, usize) -> u64) -> u64 {
        let counts = (0..self.0.plan.deployment.servers()).map(|server| {
            let mut connection = Connection::open(&mut self.0.servers, server).unwrap();
            measure(self, &mut connection, server)
        });
        counts.max().unwrap()
    }

    /// Returns the round trips until so many responses or frames have arrived.
    fn wait_for(&mut self, connection: &mut Connection, mut missing: usize, is_right: fn(&Value) -> bool) -> u64 {
        let servers = &mut self.0.servers;
        let start = servers.now();
        while missing > 0 {
            assert!(servers.now() < start + DEADLINE, "{missing} responses are missing");
            servers.advance(ROUND_TRIP / 10).unwrap();
            for piece in connection.pieces(servers) {
                let value: Value = match piece {
                    Piece::Response(response) => serde_json::from_slice(&response.body).unwrap(),
                    Piece::Frame(_, payload) => serde_json::from_slice(&payload).unwrap(),
                };
                assert!(is_right(&value), "{value}");
                missing -= 1;
            }
        }
        (servers.now() - start).div_ceil(ROUND_TRIP)
    }
}
