//! One connection to a NATS server, with `async-nats`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use async_nats::client::PublishErrorKind;
use async_nats::connection::State;
use async_nats::{
    Client, ConnectOptions, Event, HeaderMap, HeaderName, Request, RequestErrorKind, Subject, Subscriber,
};
use futures_util::StreamExt;
use futures_util::stream::{Abortable, ReadyChunks, SelectAll, abortable};
use smol::future::or;
use tokio::sync::mpsc::{self, Receiver};
use wrs_core::bridge::Headers;
use wrs_core::config::BridgeServer;

use super::driver::{Driver, PING_INTERVAL, connecting, until};
use crate::calls::tls;

/// The library reads at most 128 times before the driver runs, so this limits what it holds.
const READ_BYTES: u16 = 16 << 10;
/// More messages than usually fit into those reads. The library drops further ones, which ends the connection.
const UNREAD_MESSAGES_MAX: usize = 1 << 18;
/// The messages that are taken from one subscription at a time.
const CHUNK_MESSAGES: usize = 64;
const EVENTS_MAX: usize = 16;
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSED: &str = "the connection was closed, timed out or carried invalid data";

type Subscribers = RefCell<SelectAll<Abortable<ReadyChunks<Subscriber>>>>;

/// Returns `Ok` if the node stops, and otherwise why the connection has ended.
pub(super) async fn run(driver: &Driver, server: &BridgeServer) -> Result<(), String> {
    let (client, events) = connecting(connect(server)).await?;
    driver.on_connected(Some(client.max_payload()));
    let subscribers = Subscribers::default();
    // `receive` comes after `subscribe`, so that it polls a new subscriber at once.
    let incoming = or(subscribe(driver, &client, &subscribers), receive(driver, &subscribers));
    or(or(incoming, publish(driver, &client)), or(watch_events(driver, events), watch_state(&client))).await
}

async fn connect(server: &BridgeServer) -> Result<(Client, Receiver<Event>), String> {
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    let mut options = ConnectOptions::new()
        .name("wrs")
        .no_echo()
        .ignore_discovered_servers()
        .max_reconnects(1)
        .ping_interval(PING_INTERVAL)
        .read_buffer_capacity(READ_BYTES)
        .subscription_capacity(UNREAD_MESSAGES_MAX)
        .event_callback(move |event| {
            let sender = sender.clone();
            async move { _ = sender.send(event).await }
        });
    if server.is_tls() {
        options = options.require_tls(true).tls_client_config(tls::client_config(tls::trusted())?);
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

/// Returns whether the server has processed all earlier commands. The library does not report the response to a `PING`, so this
/// sends a request to a subject that has no subscribers.
async fn round_trip(client: &Client) -> bool {
    let request = Request::new().inbox(client.new_inbox()).timeout(Some(ROUND_TRIP_TIMEOUT));
    let response = client.send_request(client.new_inbox(), request).await;
    response.map_or_else(|error| error.kind() == RequestErrorKind::NoResponders, |_| true)
}

async fn subscribe(driver: &Driver, client: &Client, subscribers: &Subscribers) -> Result<(), String> {
    let mut handles = BTreeMap::new();
    loop {
        let changes = driver.next_changes().await;
        for subject in &changes.subscribe {
            let subscriber = client.subscribe(subject.to_string()).await.map_err(|_| CLOSED)?;
            let (messages, handle) = abortable(subscriber.ready_chunks(CHUNK_MESSAGES));
            subscribers.borrow_mut().push(messages);
            handles.insert(subject.clone(), handle);
        }
        // A subscriber unsubscribes when it is dropped.
        changes.unsubscribe.iter().filter_map(|subject| handles.remove(subject)).for_each(|handle| handle.abort());
        // Without a response, a subscription is confirmed by its first message.
        if !changes.subscribe.is_empty() && round_trip(client).await {
            changes.subscribe.iter().for_each(|subject| driver.link().on_subscribed(subject));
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

async fn publish(driver: &Driver, client: &Client) -> Result<(), String> {
    while let Some(publications) = driver.next_publications().await {
        let mut refused = 0;
        for publication in &publications {
            let subject = Subject::from(publication.subject());
            for (headers, payload) in publication.messages() {
                let mut map = HeaderMap::new();
                headers.iter().for_each(|(name, value)| map.insert(HeaderName::from_static(name), value));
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
    round_trip(client).await;
    Ok(())
}

async fn watch_events(driver: &Driver, mut events: Receiver<Event>) -> Result<(), String> {
    loop {
        match events.recv().await {
            None | Some(Event::Disconnected | Event::Closed) => return Err(CLOSED.to_owned()),
            Some(Event::SlowConsumer(_)) => return Err("the client library has dropped messages".to_owned()),
            Some(Event::ServerError(error)) => driver.link().on_error(&error.to_string()),
            Some(_) => {}
        }
    }
}

/// The library drops events while many are pending, and would then reconnect unnoticed.
async fn watch_state(client: &Client) -> Result<(), String> {
    let statistics = client.statistics();
    let is_lost = || client.connection_state() != State::Connected || statistics.connects.load(Ordering::Relaxed) > 1;
    until(|| is_lost().then(|| Err(CLOSED.to_owned()))).await
}
