//! One connection to a Redis server, with `redis`. With RESP3 it can both subscribe and publish.

use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Pipeline, ProtocolVersion, PushInfo, PushKind, RedisConnectionInfo, RedisError, Value,
};
use rustls::pki_types::ServerName;
use smol::future::or;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio_rustls::TlsConnector;
use wrs_core::bridge::Headers;
use wrs_core::config::BridgeServer;

use super::driver::{Driver, PING_INTERVAL, connecting};
use crate::calls::tls;

/// A server that takes longer to respond is considered dead.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Returns `Ok` if the node stops, and otherwise why the connection has ended.
pub(super) async fn run(driver: &Driver, server: &BridgeServer) -> Result<(), String> {
    let (connection, pushes) = connecting(connect(server)).await?;
    driver.on_connected(None);
    let outgoing = or(subscribe(driver, connection.clone()), publish(driver, connection.clone()));
    or(receive(driver, pushes), or(outgoing, ping(connection))).await
}

async fn connect(server: &BridgeServer) -> Result<(MultiplexedConnection, UnboundedReceiver<PushInfo>), String> {
    let password = server.password().map(|password| String::from_utf8_lossy(password.expose()).into_owned());
    let username = server.user().map(str::to_owned);
    let info = RedisConnectionInfo { db: 0, username, password, protocol: ProtocolVersion::RESP3 };
    // The library reads at most 128 times before the driver empties this queue.
    let (sender, pushes) = mpsc::unbounded_channel();
    let config = AsyncConnectionConfig::new().set_push_sender(sender).set_response_timeout(RESPONSE_TIMEOUT);
    let connected = MultiplexedConnection::new_with_config(&info, open(server).await?, config).await;
    let (connection, io) = connected.map_err(describe)?;
    tokio::spawn(io);
    Ok((connection, pushes))
}

/// The library's own TLS would not fall back to the built-in certificate authorities.
async fn open(server: &BridgeServer) -> Result<Box<dyn Stream>, String> {
    let tcp = TcpStream::connect((server.host(), server.port())).await.map_err(|error| error.to_string())?;
    tcp.set_nodelay(true).map_err(|error| error.to_string())?;
    if !server.is_tls() {
        return Ok(Box::new(tcp));
    }
    let name = ServerName::try_from(server.host().to_owned()).map_err(|error| error.to_string())?;
    let connector = TlsConnector::from(Arc::new(tls::client_config(tls::trusted())?));
    let failed = |error| tls::describe(&error).unwrap_or_else(|| format!("TLS: {error}"));
    Ok(Box::new(connector.connect(name, tcp).await.map_err(failed)?))
}

fn describe(error: RedisError) -> String {
    error.to_string()
}

/// Sends commands, and logs those that the server refuses. Returns whether each has succeeded.
async fn send(driver: &Driver, connection: &mut MultiplexedConnection, all: &Pipeline) -> Result<Vec<bool>, String> {
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let responses = connection.send_packed_commands(all, 0, all.len()).await.map_err(describe)?;
    let check = |response: Value| response.extract_error().map_err(|error| driver.link().on_error(&describe(error)));
    Ok(responses.into_iter().map(|response| check(response).is_ok()).collect())
}

async fn subscribe(driver: &Driver, mut connection: MultiplexedConnection) -> Result<(), String> {
    loop {
        let (changes, mut commands) = (driver.next_changes().await, Pipeline::new());
        // One channel per command, because the library expects one response for each.
        changes.subscribe.iter().for_each(|channel| _ = commands.cmd("SUBSCRIBE").arg(&**channel));
        changes.unsubscribe.iter().for_each(|channel| _ = commands.cmd("UNSUBSCRIBE").arg(&**channel));
        let results = send(driver, &mut connection, &commands).await?;
        for (channel, _) in changes.subscribe.iter().zip(results).filter(|(_, is_ok)| *is_ok) {
            driver.link().on_subscribed(channel);
        }
    }
}

async fn receive(driver: &Driver, mut pushes: UnboundedReceiver<PushInfo>) -> Result<(), String> {
    while let Some(PushInfo { kind, data }) = pushes.recv().await {
        if let (PushKind::Message, [Value::BulkString(channel), Value::BulkString(payload)]) = (kind, &data[..]) {
            driver.on_message(&String::from_utf8_lossy(channel), Headers::default(), payload);
        }
    }
    Err("the connection was closed or carried invalid data".to_owned())
}

async fn publish(driver: &Driver, mut connection: MultiplexedConnection) -> Result<(), String> {
    while let Some(publications) = driver.next_publications().await {
        let mut commands = Pipeline::new();
        for publication in &publications {
            for (_, payload) in publication.messages() {
                commands.cmd("PUBLISH").arg(publication.subject()).arg(&payload[..]);
            }
        }
        let results = send(driver, &mut connection, &commands).await?;
        driver.link().on_published(results.iter().filter(|is_ok| !**is_ok).count() as u64);
    }
    Ok(())
}

/// Any response shows that the server is alive, even a refusal.
async fn ping(mut connection: MultiplexedConnection) -> Result<(), String> {
    loop {
        tokio::time::sleep(PING_INTERVAL).await;
        connection.send_packed_command(&redis::cmd("PING")).await.map_err(describe)?;
    }
}
