//! One connection to a Redis server, with `redis`. With RESP3 it can both subscribe and publish.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Cmd, Pipeline, ProtocolVersion, PushInfo, PushKind, RedisConnectionInfo, RedisError, Value,
};
use rustls::pki_types::ServerName;
use smol::future::or;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::task::AbortHandle;
use tokio_rustls::TlsConnector;
use wrs_core::bridge::Headers;
use wrs_core::config::BridgeServer;

use super::driver::{Driver, PING_INTERVAL, connecting, until};
use super::traffic::Traffic;
use crate::services::tls;

/// A server that neither sends nor takes data for this many seconds is considered dead. It is pinged several times meanwhile.
const SILENT_SECONDS_MAX: u32 = 19;
/// The delay between two attempts to find a primary at one URL. It doubles with each.
const SEARCH_DELAY_MIN: Duration = Duration::from_millis(100);
const SEARCH_DELAY_MAX: Duration = Duration::from_secs(5);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Returns `Ok` if the node stops, and otherwise why the connection has ended.
pub(super) async fn run(driver: &Driver, server: &BridgeServer) -> Result<(), String> {
    let (connection, pushes) = connecting(connect(server, None)).await?;
    driver.on_connected(None);
    let ended = or(leave_replica(driver), until_silent(pushes.traffic()));
    let outgoing = or(subscribe(driver, connection.clone()), publish(driver, connection.clone()));
    or(receive(driver, pushes), or(or(outgoing, ping(driver, connection)), ended)).await
}

/// What a server sends without being asked. Dropping it closes the connection, even if replies are outstanding.
pub(crate) struct Pushes {
    receiver: UnboundedReceiver<PushInfo>,
    io: AbortHandle,
    traffic: Traffic,
}

impl Pushes {
    /// The traffic of the whole connection.
    pub(crate) fn traffic(&self) -> Traffic {
        self.traffic.clone()
    }

    pub(crate) async fn recv(&mut self) -> Option<PushInfo> {
        self.receiver.recv().await
    }
}

impl Drop for Pushes {
    fn drop(&mut self) {
        self.io.abort();
    }
}

/// `timeout` limits each pipeline, however large it is. Without one, the caller must watch [`Pushes::traffic`].
pub(crate) async fn connect(
    server: &BridgeServer,
    timeout: Option<Duration>,
) -> Result<(MultiplexedConnection, Pushes), String> {
    // `CLIENT SETINFO` would be refused at each connection of a user with only the necessary permissions.
    let mut info = RedisConnectionInfo::default().set_protocol(ProtocolVersion::RESP3).set_skip_set_lib_name();
    if let Some(user) = server.user() {
        info = info.set_username(user);
    }
    if let Some(password) = server.password() {
        info = info.set_password(String::from_utf8_lossy(password.expose()));
    }
    // The library reads at most 128 times before the driver empties this queue.
    let (sender, receiver) = mpsc::unbounded_channel();
    let config = AsyncConnectionConfig::new().set_push_sender(sender).set_response_timeout(timeout);
    let traffic = Traffic::default();
    let connected = MultiplexedConnection::new_with_config(&info, open(server, &traffic).await?, config).await;
    let (connection, io) = connected.map_err(describe)?;
    Ok((connection, Pushes { receiver, io: tokio::spawn(io).abort_handle(), traffic }))
}

/// The library's own TLS would not fall back to the built-in certificate authorities.
async fn open(server: &BridgeServer, traffic: &Traffic) -> Result<Box<dyn Stream>, String> {
    if !server.is_tls() {
        return Ok(Box::new(traffic.observe(open_tcp(server).await?)));
    }
    let connector = TlsConnector::from(Arc::new(tls::client_config(wrs_client::trusted_roots())?));
    let mut failure = String::new();
    for name in server.certificate_names() {
        let name = ServerName::try_from(name.to_owned()).map_err(|error| error.to_string())?;
        let error = match connector.connect(name, traffic.observe(open_tcp(server).await?)).await {
            Ok(stream) => return Ok(Box::new(stream)),
            Err(error) => error,
        };
        failure = tls::describe(&error).unwrap_or_else(|| format!("TLS: {error}"));
        if !tls::is_wrong_name(&error) {
            break;
        }
    }
    Err(failure)
}

async fn open_tcp(server: &BridgeServer) -> Result<TcpStream, String> {
    let addresses = tokio::net::lookup_host((server.host(), server.port())).await.map_err(|error| error.to_string())?;
    let no_address = std::io::Error::other("the host name has no address");
    let connected = wrs_client::first_connected(addresses.map(TcpStream::connect), no_address).await;
    let tcp = connected.map_err(|error| error.to_string())?;
    tcp.set_nodelay(true).map_err(|error| error.to_string())?;
    Ok(tcp)
}

fn describe(error: RedisError) -> String {
    error.to_string()
}

/// Asks for the server's role. Unlike `ROLE`, this needs no permission.
fn hello() -> Cmd {
    redis::cmd("HELLO").arg(3).clone()
}

/// Reads the response to [`hello`]. In a Redis Cluster, a replica passes messages on like any other node.
fn is_replica(response: &Value) -> bool {
    let has = |name: &str, value: &str| {
        let is =
            |field: &Value, text: &str| redis::from_redis_value_ref::<String>(field).is_ok_and(|actual| actual == text);
        response.as_map_iter().is_some_and(|mut fields| fields.any(|field| is(field.0, name) && is(field.1, value)))
    };
    has("role", "replica") && !has("mode", "cluster")
}

/// Any response shows that the server is alive, even a refusal.
async fn check_role(driver: &Driver, connection: &mut MultiplexedConnection) -> Result<(), String> {
    if is_replica(&connection.send_packed_command(&hello()).await.map_err(describe)?) {
        driver.link().on_replica();
    }
    Ok(())
}

async fn send(connection: &mut MultiplexedConnection, commands: &Pipeline) -> Result<Vec<Value>, String> {
    connection.send_packed_commands(commands, 0, commands.len()).await.map_err(describe)
}

/// Logs a refusal.
fn is_accepted(driver: &Driver, response: Value) -> bool {
    response.extract_error().map_err(|error| driver.link().on_error(&describe(error))).is_ok()
}

async fn subscribe(driver: &Driver, mut connection: MultiplexedConnection) -> Result<(), String> {
    loop {
        let changes = driver.next_changes().await;
        let mut commands = Pipeline::new();
        // One channel per command, because the library expects one response for each.
        for channel in &changes.subscribe {
            commands.cmd("SUBSCRIBE").arg(&**channel);
        }
        for channel in &changes.unsubscribe {
            commands.cmd("UNSUBSCRIBE").arg(&**channel);
        }
        for (index, response) in send(&mut connection, &commands).await?.into_iter().enumerate() {
            let is_accepted = is_accepted(driver, response);
            if let Some(channel) = changes.subscribe.get(index) {
                driver.on_subscription(channel, is_accepted);
            }
        }
    }
}

async fn receive(driver: &Driver, mut pushes: Pushes) -> Result<(), String> {
    while let Some(PushInfo { kind, data }) = pushes.recv().await {
        if let (PushKind::Message, [Value::BulkString(channel), Value::BulkString(payload)]) = (kind, &data[..]) {
            driver.on_message(&String::from_utf8_lossy(channel), Headers::default(), payload);
        }
    }
    Err("the connection was closed or carried invalid data".to_owned())
}

async fn publish(driver: &Driver, mut connection: MultiplexedConnection) -> Result<(), String> {
    check_role(driver, &mut connection).await?;
    while let Some(publications) = driver.next_publications().await {
        let mut commands = Pipeline::new();
        for publication in &publications {
            for (_, payload) in publication.messages() {
                commands.cmd("PUBLISH").arg(publication.subject()).arg(&payload[..]);
            }
        }
        // A primary can become a replica at any time, and still accepts `PUBLISH`.
        let mut responses = send(&mut connection, commands.add_command(hello())).await?;
        let refused = if responses.pop().is_some_and(|response| is_replica(&response)) {
            driver.link().on_replica();
            responses.len()
        } else {
            responses.into_iter().map(|response| is_accepted(driver, response)).filter(|is_ok| !is_ok).count()
        };
        driver.link().on_published(refused as u64);
    }
    Ok(())
}

async fn ping(driver: &Driver, mut connection: MultiplexedConnection) -> Result<(), String> {
    loop {
        tokio::time::sleep(PING_INTERVAL).await;
        check_role(driver, &mut connection).await?;
    }
}

/// Counts checks instead of time, so that a pause of this process is not blamed on the server.
async fn until_silent(traffic: Traffic) -> Result<(), String> {
    let mut silent_seconds = 0;
    while silent_seconds < SILENT_SECONDS_MAX {
        tokio::time::sleep(Duration::from_secs(1)).await;
        silent_seconds = if traffic.take() { 0 } else { silent_seconds + 1 };
    }
    Err("timed out".to_owned())
}

/// Ends a connection to a replica once a primary responds. That may be at the same URL, after a promotion or a change in DNS.
async fn leave_replica(driver: &Driver) -> Result<(), String> {
    until(|| driver.link().is_on_replica().then_some(())).await;
    let servers = driver.link().servers().to_vec();
    let ((), index, _) = select_all(servers.iter().map(|server| Box::pin(until_primary(server)))).await;
    driver.link().on_primary_found(index);
    Err("leaving a replica for a primary".to_owned())
}

async fn until_primary(server: &BridgeServer) {
    let ask = || async {
        let (mut connection, _pushes) = connect(server, None).await?;
        connection.send_packed_command(&hello()).await.and_then(Value::extract_error).map_err(describe)
    };
    let mut delay = SEARCH_DELAY_MIN;
    while !connecting(ask()).await.is_ok_and(|response| !is_replica(&response)) {
        tokio::time::sleep(delay).await;
        delay = SEARCH_DELAY_MAX.min(delay * 2);
    }
}
