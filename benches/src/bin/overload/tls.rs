//! The load in which thousands of users make a TLS handshake and log in at once.

use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use serde_json::{Value, json};
use wrs_benches::load::poll::Poll;
use wrs_benches::load::server::{Process, Server};
use wrs_benches::load::tokens::Es256;
use wrs_benches::load::wire::{self, Wire};

use crate::app::{API_TOKEN, AUTH, Scratch, wait_until};
use crate::client::Client;
use crate::probe::measure_over;
use crate::setup::{Outcome, Setup};
use crate::storms::{ES256_USERS, ROOM};
use crate::transport::Transport;

/// The load fails if no handshake makes progress for this long.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// A client that sends its login as soon as its handshake is complete.
struct Login {
    tls: ClientConnection,
    hello: Vec<u8>,
}

impl Login {
    fn prepare(config: Arc<ClientConfig>, request: &[u8]) -> io::Result<Login> {
        let name = ServerName::IpAddress(Ipv4Addr::LOCALHOST.into());
        let (mut tls, mut hello) = (ClientConnection::new(config, name).map_err(io::Error::other)?, Vec::new());
        tls.write_tls(&mut hello)?;
        tls.writer().write_all(request)?;
        Ok(Login { tls, hello })
    }

    /// Reads from a socket that is ready. Returns whether the login has been sent.
    fn advance(&mut self, mut socket: &TcpStream) -> io::Result<bool> {
        if self.tls.read_tls(&mut socket)? == 0 {
            return Err(io::Error::other("the server closed a connection during its handshake"));
        }
        self.tls.process_new_packets().map_err(io::Error::other)?;
        while self.tls.wants_write() {
            self.tls.write_tls(&mut socket)?;
        }
        Ok(!self.tls.is_handshaking())
    }
}

/// Completes all handshakes and sends the logins. `poll` must watch each socket under its index.
fn log_in(users: &mut [(TcpStream, Login)], poll: &mut Poll) -> io::Result<()> {
    for (socket, login) in &mut *users {
        socket.write_all(&login.hello)?;
    }
    let (mut remaining, mut ready) = (users.len(), Vec::new());
    while remaining > 0 {
        poll.wait(SILENCE_MAX, &mut ready)?;
        if ready.is_empty() {
            return Err(io::Error::other(format!("{remaining} handshakes did not complete")));
        }
        for &index in &ready {
            let Some((socket, login)) = users.get_mut(index) else { continue };
            if login.advance(socket)? {
                poll.remove(&*socket)?;
                remaining -= 1;
            }
        }
    }
    Ok(())
}

fn start(setup: &Setup, scratch: &Scratch, jwt_keys: &str) -> io::Result<Server> {
    let (certificate, key) = (scratch.path("cert.pem"), scratch.path("key.pem"));
    wire::write_certificate(Path::new(&certificate), Path::new(&key))?;
    let allow = json!([{"channels": "room:*", "may": ["receive"]}]);
    let namespaces = json!({"room": {"pattern": "pub-sub", "allow": allow}}).to_string();
    let own = [
        ("WRS_NAMESPACES", namespaces.as_str()),
        ("WRS_JWT_KEYS", jwt_keys),
        ("WRS_SSL", "true"),
        ("WRS_SSL_CERT_PATH", &certificate),
        ("WRS_SSL_KEY_PATH", &key),
        ("WRS_MAX_STARTUP_DELAY", "0"),
    ];
    let server = Server::start(&setup.command, None, true, &setup.environment(&[&AUTH[..], &own].concat()))?;
    let is_ready = || Ok(Client::connect_over(server.address, Wire::Tls)?.call("GET", "/readyz", b"").is_ok());
    wait_until("the server is ready", is_ready).map(|()| server)
}

/// 9,000 users with new ES256 tokens make full TLS 1.3 handshakes, and subscribe on `/connect`. The certificate has a P-256 key.
///
/// The generator shares its cores with the server. So it prepares the ClientHellos beforehand, and does no public-key operation.
pub(crate) fn reconnect_es256(setup: &Setup) -> Outcome {
    let (scratch, count) = (Scratch::new()?, setup.scaled(ES256_USERS));
    let path = scratch.path("keys.json");
    let (key, config) = (Es256::generate(&path)?, wire::with_free_key_exchange()?);
    let prepare = |user| {
        Login::prepare(config.clone(), &Transport::Connect.subscription(&key.jwt(&format!("user{user}"))?, ROOM, None))
    };
    let logins: Vec<Login> = (0..count).map(prepare).collect::<io::Result<_>>()?;
    let server = start(setup, &scratch, &path)?;
    let (mut admin, room) =
        (Client::connect_over(server.address, Wire::Tls)?, format!("/channels/{ROOM}?auth={API_TOKEN}"));
    admin.call("PUT", &room, b"")?;
    let (mut poll, mut users) = (Poll::new()?, Vec::new());
    for login in logins {
        let socket = TcpStream::connect(server.address)?;
        socket.set_nodelay(true)?;
        poll.add(&socket, users.len())?;
        users.push((socket, login));
    }
    measure_over(&server, Wire::Tls, setup.shards, API_TOKEN, || {
        let generator = Process(std::process::id());
        let (start, server_before, generator_before) = (Instant::now(), server.process().cpu()?, generator.cpu()?);
        log_in(&mut users, &mut poll)?;
        wait_until("all users are subscribed", || {
            let channel: Value = serde_json::from_slice(&admin.call("GET", &room, b"")?)?;
            Ok(channel.pointer("/data/clients") == Some(&json!(count)))
        })?;
        Ok(format!(
            "all {count} were subscribed after {:.1?}, with {:.1?} of CPU time in the server and {:.1?} in the generator",
            start.elapsed(),
            server.process().cpu()?.saturating_sub(server_before),
            generator.cpu()?.saturating_sub(generator_before),
        ))
    })
}
