//! One connection to a NATS server, with `async-nats`.

mod barrier;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use async_nats::client::PublishErrorKind;
use async_nats::connection::State;
use async_nats::{Client, ConnectOptions, Event, HeaderMap, HeaderName, Subject, Subscriber};
use barrier::{Barrier, Outcome};
use futures_util::StreamExt;
use futures_util::stream::{AbortHandle, Abortable, ReadyChunks, SelectAll, abortable};
use smol::future::{or, yield_now};
use tokio::sync::mpsc::{self, UnboundedReceiver};
use wrs_core::bridge::Headers;
use wrs_core::config::BridgeServer;

use super::driver::{Driver, PING_INTERVAL, connecting, until};
use crate::services::tls;

/// The library reads at most 128 times before the driver runs, so this limits what it holds.
const READ_BYTES: u16 = 16 << 10;
/// More messages than usually fit into those reads. The library drops further ones, which ends the connection.
const UNREAD_MESSAGES_MAX: usize = 1 << 18;
/// The messages that are taken from one subscription at a time.
const CHUNK_MESSAGES: usize = 64;
const CLOSED: &str = "the connection was closed, timed out or carried invalid data";

type Subscribers = RefCell<SelectAll<Abortable<ReadyChunks<Subscriber>>>>;

/// Returns `Ok` if the node stops, and otherwise why the connection has ended.
pub(super) async fn run(driver: &Driver, server: &BridgeServer) -> Result<(), String> {
    let (client, events) = connecting(connect(server)).await?;
    driver.on_connected(Some(client.max_payload()));
    let (subscribers, barrier) = (Subscribers::default(), Barrier::new(&client));
    // `receive` comes after `subscribe`, so that it polls a new subscriber at once.
    let incoming = or(subscribe(driver, &client, &subscribers, &barrier), receive(driver, &subscribers));
    // `watch_events` comes before `subscribe`, which must know of all errors before it confirms a subscription.
    let traffic = or(incoming, publish(driver, &client, &barrier));
    or(watch_events(driver, events, &barrier), or(traffic, watch_state(&client))).await
}

async fn connect(server: &BridgeServer) -> Result<(Client, UnboundedReceiver<Event>), String> {
    // The library holds at most 128 events, and the driver empties this queue each time that it has passed them on.
    let (sender, events) = mpsc::unbounded_channel();
    let mut options = ConnectOptions::new()
        .name("wrs")
        .ignore_discovered_servers()
        .max_reconnects(1)
        .ping_interval(PING_INTERVAL)
        .read_buffer_capacity(READ_BYTES)
        .subscription_capacity(UNREAD_MESSAGES_MAX)
        .event_callback(move |event| std::future::ready(_ = sender.send(event)));
    if server.is_tls() {
        options = options.require_tls(true).tls_client_config(tls::client_config(wrs_client::trusted_roots())?);
    }
    let password = server.password().map(|password| String::from_utf8_lossy(password.expose()).into_owned());
    options = match (server.user(), password) {
        (Some(user), password) => options.user_and_password(user.to_owned(), password.unwrap_or_default()),
        (None, Some(token)) => options.token(token),
        (None, None) => options,
    };
    let client = options.connect(server.url()).await.map_err(|error| {
        let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
        cause.and_then(tls::describe).unwrap_or_else(|| error.to_string())
    })?;
    Ok((client, events))
}

async fn subscribe(
    driver: &Driver,
    client: &Client,
    subscribers: &Subscribers,
    barrier: &Barrier,
) -> Result<(), String> {
    let mut handles = BTreeMap::<Arc<str>, AbortHandle>::new();
    loop {
        let changes = driver.next_changes().await;
        // A retry replaces its subscriber. Unsubscribing first makes room under the server's limit.
        let ended = changes.unsubscribe.iter().chain(&changes.subscribe);
        if ended.filter_map(|subject| handles.remove(subject)).map(|handle| handle.abort()).count() > 0 {
            // `receive` now drops the subscribers, which unsubscribes them.
            yield_now().await;
        }
        if changes.subscribe.is_empty() {
            continue;
        }
        barrier.begin().await;
        for subject in &changes.subscribe {
            let subscriber = client.subscribe(subject.to_string()).await.map_err(|_| CLOSED)?;
            let (messages, handle) = abortable(subscriber.ready_chunks(CHUNK_MESSAGES));
            subscribers.borrow_mut().push(messages);
            handles.insert(subject.clone(), handle);
        }
        // Without a barrier, a subscription is confirmed by its first message.
        if let outcome @ (Outcome::Accepted | Outcome::Doubtful) = barrier.pass().await {
            for subject in &changes.subscribe {
                driver.on_subscription(subject, outcome == Outcome::Accepted);
            }
        }
    }
}

async fn receive(driver: &Driver, subscribers: &Subscribers) -> Result<(), String> {
    poll_fn(|cx| {
        while let Poll::Ready(Some(messages)) = subscribers.borrow_mut().poll_next_unpin(cx) {
            for message in messages {
                let all = message.headers.iter().flat_map(HeaderMap::iter);
                let headers = all.filter_map(|(name, values)| Some((name.as_ref(), values.first()?.as_str())));
                driver.on_message(&message.subject, Headers::read(headers), &message.payload);
            }
        }
        Poll::Pending
    })
    .await
}

async fn publish(driver: &Driver, client: &Client, barrier: &Barrier) -> Result<(), String> {
    while let Some(publications) = driver.next_publications().await {
        let mut refused = 0;
        for publication in &publications {
            let subject = Subject::from(publication.subject());
            for (headers, payload) in publication.messages() {
                let mut map = HeaderMap::new();
                for (name, value) in headers.iter() {
                    map.insert(HeaderName::from_static(name), value);
                }
                match client.publish_with_headers(subject.clone(), map, payload).await {
                    Ok(()) => {}
                    Err(error) if error.kind() == PublishErrorKind::MaxPayloadExceeded => refused += 1,
                    Err(_) => return Err(CLOSED.to_owned()),
                }
            }
        }
        client.flush().await.map_err(|_| CLOSED)?;
        driver.link().on_published(refused);
    }
    // Closing a socket with unread input could discard what the server has not read yet.
    barrier.pass().await;
    Ok(())
}

async fn watch_events(driver: &Driver, mut events: UnboundedReceiver<Event>, barrier: &Barrier) -> Result<(), String> {
    loop {
        match events.recv().await {
            None | Some(Event::Disconnected | Event::Closed) => return Err(CLOSED.to_owned()),
            Some(Event::SlowConsumer(_)) => return Err("the client library has dropped messages".to_owned()),
            Some(Event::ServerError(error)) => {
                let error = error.to_string();
                driver.link().on_error(&error);
                barrier.on_error(&error);
                // The server also sends this error when a reload of its configuration ends a subscription.
                if let Some(subject) = denied_subject(&error) {
                    driver.on_subscription(subject, false);
                }
            }
            Some(_) => {}
        }
    }
}

/// The subject in `Permissions Violation for Subscription to "subject"`.
fn denied_subject(error: &str) -> Option<&str> {
    error.split_once("for Subscription to \"")?.1.split('"').next()
}

/// The library drops events while many are pending, and would then reconnect unnoticed.
async fn watch_state(client: &Client) -> Result<(), String> {
    let statistics = client.statistics();
    let is_lost = || client.connection_state() != State::Connected || statistics.connects.load(Ordering::Relaxed) > 1;
    until(|| is_lost().then(|| Err(CLOSED.to_owned()))).await
}
