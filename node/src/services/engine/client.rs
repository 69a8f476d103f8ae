//! Keeps the link's sessions open with the `redis` crate. The connections are opened like the bridge's.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::panic::AssertUnwindSafe;
use std::task::Poll;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use redis::aio::MultiplexedConnection;
use redis::{Pipeline, PushInfo, PushKind, Value};
use smol::future::{FutureExt, or};
use tokio::runtime::Runtime;
use tokio::time::MissedTickBehavior;
use wrs_core::config::BridgeServer;
use wrs_core::shared::{Call, Link, Push, Reply, SessionId};
use wrs_core::time::Time;

use crate::process::clock::now;
use crate::services::bridge::driver::{connecting, until};
use crate::services::bridge::redis::{Pushes, connect};
use crate::services::bridge::traffic::Traffic;

/// How often the link's timers run if nothing else happens.
const TICK: Duration = Duration::from_millis(100);
/// Limits the wait for the replies to a pipeline of subscriptions. The link watches only their pushes.
const SUBSCRIPTIONS_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Client(Runtime);

impl Client {
    pub(super) fn new() -> io::Result<Self> {
        // The sessions run after every task of the library, and so take each notification that the task has read.
        tokio::runtime::Builder::new_current_thread().enable_all().event_interval(1).build().map(Client)
    }

    /// Runs the link until `exchange` returns a result. That is called after each input, and when `waker` is woken.
    pub(super) fn run<T>(self, link: Link, waker: &AtomicWaker, mut exchange: impl FnMut(&mut Link) -> Option<T>) -> T {
        let link = &RefCell::new(link);
        let result = self.0.block_on(async {
            let (mut sessions, mut tick) = (BTreeMap::new(), tokio::time::interval(TICK));
            tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
            tokio::task::unconstrained(poll_fn(|cx| {
                while tick.poll_tick(cx).is_ready() {}
                waker.register(cx.waker());
                link.borrow_mut().tick(now());
                if let Some(result) = exchange(&mut link.borrow_mut()) {
                    return Poll::Ready(result);
                }
                for (id, server) in link.borrow().sessions() {
                    let start = |id: &SessionId| Box::pin(Session { link, waker, id: id.clone() }.run(server.clone()));
                    sessions.entry(id).or_insert_with_key(start);
                }
                sessions.retain(|id, session| {
                    let is_current = link.borrow().is_current(id);
                    is_current && session.as_mut().poll(cx).is_pending()
                });
                exchange(&mut link.borrow_mut()).map_or(Poll::Pending, Poll::Ready)
            }))
            .await
        });
        // A name lookup may still be running.
        self.0.shutdown_background();
        result
    }
}

/// The connections to one server.
struct Session<'a> {
    /// The link is never borrowed across an `await`.
    link: &'a RefCell<Link>,
    /// Woken after an input that may give another connection something to send.
    waker: &'a AtomicWaker,
    id: SessionId,
}

impl Session<'_> {
    async fn run(self, server: BridgeServer) {
        let ended = AssertUnwindSafe(self.serve(&server)).catch_unwind().await;
        if let Err(reason) = ended.unwrap_or_else(|_| Err("the client library has panicked".to_owned())) {
            self.link.borrow_mut().on_disconnected(now(), &self.id, &reason);
            self.waker.wake();
        }
    }

    /// Returns why the connections have ended.
    async fn serve(&self, server: &BridgeServer) -> Result<(), String> {
        let open = async {
            let first = connect(server, None).await?;
            let second =
                if self.id.subscribes() { Some(connect(server, Some(SUBSCRIPTIONS_TIMEOUT)).await?) } else { None };
            Ok((first, second))
        };
        let ((scripts, closed), second) = connecting(open).await?;
        self.link.borrow_mut().on_connected(&self.id);
        let watching = or(self.report_traffic(closed.traffic()), self.receive(closed));
        let calling = or(self.call(scripts, Link::take_calls, Link::on_replies), watching);
        let Some((subscriptions, pushes)) = second else { return calling.await };
        let subscribing = self.call(subscriptions, Link::take_subscriptions, Link::on_subscribed);
        or(self.receive(pushes), or(calling, subscribing)).await
    }

    /// Never ends.
    async fn report_traffic(&self, traffic: Traffic) -> Result<(), String> {
        loop {
            until(|| traffic.take().then_some(())).await;
            self.link.borrow_mut().on_traffic(now(), &self.id);
        }
    }

    /// Sends one pipeline after another.
    async fn call(
        &self,
        mut connection: MultiplexedConnection,
        take: fn(&mut Link, Time, &SessionId) -> Option<Vec<Call>>,
        report: fn(&mut Link, Time, &SessionId, Vec<Reply>),
    ) -> Result<(), String> {
        loop {
            let mut pipeline = Pipeline::new();
            let mut expected = 0;
            for call in until(|| take(&mut self.link.borrow_mut(), now(), &self.id)).await {
                let mut command = redis::Cmd::new();
                for argument in call.arguments() {
                    command.arg(&argument[..]);
                }
                pipeline.add_command(command);
                // The library passes this confirmation on only as a push. Waiting for a reply would end in a timeout.
                expected += usize::from(call.arguments().first().is_some_and(|name| name[..] != *b"SUNSUBSCRIBE"));
            }
            let values = connection.send_packed_commands(&pipeline, 0, expected).await;
            let replies = values.map_err(|error| error.to_string())?.into_iter().map(reply).collect();
            report(&mut self.link.borrow_mut(), now(), &self.id, replies);
            self.waker.wake();
        }
    }

    async fn receive(&self, mut pushes: Pushes) -> Result<(), String> {
        while let Some(PushInfo { kind, data }) = pushes.recv().await {
            let bytes = |index| match data.get(index) {
                Some(Value::BulkString(bytes)) => &bytes[..],
                _ => &[],
            };
            let key = str::from_utf8(bytes(0)).unwrap_or_default();
            let push = match kind {
                PushKind::SMessage => Push::Message(key, bytes(1)),
                PushKind::SSubscribe => Push::Subscribed(key),
                PushKind::SUnsubscribe => Push::Unsubscribed(key),
                PushKind::Unsubscribe => Push::Fence,
                PushKind::Disconnection => break,
                _ => continue,
            };
            self.link.borrow_mut().on_push(now(), &self.id, push);
            if matches!(push, Push::Fence) {
                self.waker.wake();
            }
        }
        Err("the connection was closed or carried invalid data".to_owned())
    }
}

fn reply(value: Value) -> Reply {
    match value {
        Value::Int(number) => Reply::Integer(number),
        Value::BulkString(bytes) => Reply::Bytes(bytes.into()),
        Value::Array(items) => Reply::Array(items.into_iter().map(reply).collect()),
        Value::Map(pairs) => {
            Reply::Array(pairs.into_iter().flat_map(|(key, value)| [reply(key), reply(value)]).collect())
        }
        Value::ServerError(error) => Reply::Error(format!("{} {}", error.code(), error.details().unwrap_or_default())),
        _ => Reply::Other,
    }
}
