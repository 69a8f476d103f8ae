//! The publisher, and the consumers that connect to a server. Like the shipped clients, they reconnect and resume from their cursors.

use std::cell::RefCell;
use std::collections::VecDeque;

use serde_json::{Value, json};

use super::plan::{Consumer, Deployment, QUEUE};
use super::{HOUR, Run, TICK, WORK, setup};
use crate::kit::client::upgrade;
use crate::sim::MILLI;
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::stage::subscription::{PAGE_END, Subscription, Transport};
use crate::sim::stage::{ABORTED, Check, Received, ensure};

const RECONNECT_DELAY: u64 = 500 * MILLI;

/// The backend publishes on the first server at a steady rate, and does not wait for receipts.
pub(super) async fn publish(run: &Run) -> Check {
    let Run { stage, plan, .. } = run;
    let mut next_at = stage.now();
    loop {
        if let Ok(mut socket) = stage.websocket_on(0, "/connect", API_TOKEN).await {
            loop {
                match socket.next(next_at).await {
                    None => {
                        next_at = stage.now() + plan.interval;
                        let (id, data) = run.progress().publish(stage.now());
                        socket.send(&json!({"op": "publish", "id": id, "channel": plan.channel, "data": data}));
                    }
                    Some(Received::Message(event)) if event["event"] == "ok" => {
                        run.progress().confirm(&event, stage.now())?
                    }
                    Some(Received::Message(_)) => {}
                    Some(_) => break,
                }
            }
        }
        stage.sleep(TICK).await;
    }
}

pub(super) struct Client<'a> {
    run: &'a Run,
    index: usize,
    kind: Consumer,
    server: usize,
    cursor: RefCell<String>,
}

impl<'a> Client<'a> {
    /// Returns `None` for a webhook.
    pub(super) fn new(run: &'a Run, index: usize) -> Option<Self> {
        let (kind, servers) = (run.plan.consumers[index], run.plan.deployment.servers());
        // Relays do not share their queues.
        let is_local = run.plan.channel == QUEUE && run.plan.deployment == Deployment::Relays;
        let server = if is_local { 0 } else { servers - 1 - index % servers };
        kind.webhook().is_none().then(|| Client { run, index, kind, server, cursor: RefCell::new("now".to_owned()) })
    }

    pub(super) async fn consume(&self) -> Check {
        let Client { run, kind, .. } = *self;
        loop {
            let code = match kind {
                Consumer::HttpWorker => self.work_over_http().await?,
                Consumer::SocketWorker => self.work_on_socket().await?,
                Consumer::Socket => self.read(Transport::Socket).await?,
                Consumer::Multiplexed | Consumer::Wildcard => self.read(Transport::Multiplexed).await?,
                Consumer::Events => self.read(Transport::Events).await?,
                Consumer::Poll => self.read(Transport::LongPoll).await?,
                _ => self.read(Transport::Lines).await?,
            };
            if code == PAGE_END {
                run.stage.sleep(WORK).await;
                continue;
            }
            // Permitted by docs/errors.md#status-codes: 503 and 504 while a node or the store is unavailable. The consumer must
            // still recover in time, as it must after a close code.
            let is_stream = matches!(kind, Consumer::Events | Consumer::JsonStream | Consumer::Feed);
            ensure!(code == 503 || (code == 504 && !is_stream) || code >= 1_000, "{kind:?} got {code}");
            run.progress().complain(run.stage.now(), self.index, "was disconnected");
            run.stage.sleep(RECONNECT_DELAY).await;
        }
    }

    /// Returns the status or the close code with which the connection has ended, as the workers do.
    async fn read(&self, transport: Transport) -> Check<u16> {
        let Run { stage, plan, .. } = self.run;
        let (channel, token, since) = match self.kind {
            Consumer::Wildcard => (format!("{}:*", plan.namespace()), API_TOKEN.to_owned(), "-1".to_owned()),
            Consumer::Feed => {
                (plan.channel_of(self.kind).to_owned(), API_TOKEN.to_owned(), self.cursor.borrow().clone())
            }
            _ => (plan.channel.to_owned(), setup::user_token(), self.cursor.borrow().clone()),
        };
        let mut subscription = Subscription::start(stage, self.server, transport, &channel, &token, Some(&since));
        loop {
            let frame = match subscription.next(u64::MAX).await {
                Ok(frame) => frame,
                Err(code) => return Ok(code),
            };
            if let Some(cursor) = frame["cursor"].as_str() {
                self.cursor.replace(cursor.to_owned());
            }
            self.run.progress().receive(stage.now(), self.index, &frame)?;
        }
    }

    async fn work_over_http(&self) -> Check<u16> {
        let (stage, line) = (&self.run.stage, format!("POST /channels/{QUEUE}/leases"));
        let mut acks = Vec::<Value>::new();
        loop {
            let body = json!({"acks": std::mem::take(&mut acks), "limit": 4, "wait": "20s", "for": "5s"});
            let response = stage.manage(self.server, &line, &body.to_string()).response(HOUR).await;
            let Some(tasks) = response.body["data"].as_array().filter(|_| response.status == 200) else {
                return Ok(if response.has_failed() { ABORTED } else { response.status });
            };
            for task in tasks {
                self.run.progress().receive(stage.now(), self.index, task)?;
                acks.push(task["lease"].clone());
            }
            stage.sleep(WORK).await;
        }
    }

    async fn work_on_socket(&self) -> Check<u16> {
        let (stage, header) = (&self.run.stage, format!("Authorization: Bearer {API_TOKEN}\r\n"));
        let request = upgrade(&format!("/channels/{QUEUE}/connect?prefetch=4"), &header);
        let Some(mut socket) = stage.open_on(self.server, request) else { return Ok(ABORTED) };
        // The leases that it holds, and when each is done.
        let mut leases = VecDeque::<(u64, Value)>::new();
        loop {
            match socket.next(leases.front().map_or(u64::MAX, |(done_at, _)| *done_at)).await {
                None => socket.send(&json!({"ack": leases.pop_front().unwrap().1})),
                Some(Received::Response(101, _)) => {}
                Some(Received::Response(code, _) | Received::Close(code)) => return Ok(code),
                Some(Received::Message(event)) if event["event"] == "error" => return Ok(ABORTED),
                Some(Received::Message(task)) => {
                    self.run.progress().receive(stage.now(), self.index, &task)?;
                    leases.extend(task.get("lease").map(|lease| (stage.now() + WORK, lease.clone())));
                }
            }
        }
    }
}
