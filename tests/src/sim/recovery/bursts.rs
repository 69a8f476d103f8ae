//! Counts the round trips between the servers, or to their engine, for publishes that a client sends at once.

use serde_json::{Value, json};

use super::{DEADLINE, Deployment, Plan, setup};
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::stage::{Check, Scheduler, Stage, ensure};
use crate::sim::{MILLI, SECOND};

const LATENCY: u64 = 35 * MILLI;

/// Servers with one channel. Each count is the highest of any server that the client uses.
pub struct Bursts {
    stage: Stage,
    plan: Plan,
}

impl Bursts {
    /// Starts the servers, and creates the channel.
    pub fn start(deployment: Deployment, channel: &'static str) -> Bursts {
        let plan = Plan::without_load(deployment, LATENCY, channel);
        let stage = setup::start(0, &plan).unwrap();
        // The storage adds its other replicas.
        Scheduler::new(&stage).run_for(5 * SECOND).unwrap();
        Bursts { stage, plan }
    }

    /// Publishes the messages in one `POST /messages`.
    pub fn post(&self, messages: &[Value]) -> u64 {
        let mut messages = messages.to_vec();
        for message in &mut messages {
            message["channels"] = json!([self.plan.channel]);
        }
        let body = json!({"messages": messages}).to_string();
        self.on_each_server(async |server| {
            let response = self.stage.manage(server, "POST /messages", &body).response(DEADLINE).await;
            ensure!(response.body["failed"] == 0, "{response:?}");
            Ok(())
        })
    }

    /// Publishes the messages like `wrs.js`: in a pipeline, with numbered keys, and each in its own packet.
    pub fn pipeline(&self, messages: &[Value]) -> u64 {
        self.on_each_server(async |server| {
            let mut socket = self.stage.websocket_on(server, "/connect?keys=strict", API_TOKEN).await?;
            let deadline = self.stage.now() + DEADLINE;
            socket.expect_event("hello", deadline).await?;
            for (id, message) in messages.iter().enumerate() {
                let (channel, key) = (self.plan.channel, format!("~{server:022}.{id}.0"));
                let mut operation = json!({"op": "publish", "id": id, "channel": channel, "pipeline": 1, "key": key});
                operation.as_object_mut().unwrap().extend(message.as_object().unwrap().clone());
                socket.send(&operation);
            }
            for _ in messages {
                socket.expect_event("ok", deadline).await?;
            }
            Ok(())
        })
    }

    fn on_each_server(&self, script: impl AsyncFn(usize) -> Check) -> u64 {
        let count = |server| setup::count_round_trips(&self.stage, LATENCY, script(server)).unwrap();
        (0..self.plan.deployment.servers()).map(count).max().unwrap()
    }
}
