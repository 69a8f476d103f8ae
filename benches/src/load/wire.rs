//! A client's byte stream, which is plain or uses TLS, and the choice of compression.

use crate::tls_client;
use rustls::client::Resumption;
use rustls::crypto::{ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, NamedGroup, StreamOwned};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::sync::Arc;
use wrs_core::unstable::codec::tls::provider;

/// How messages are encoded on a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wire {
    /// Neither encrypted nor compressed.
    Plain,
    /// Encrypted with TLS.
    Tls,
    /// The server compresses what it sends. Clients do not.
    Deflate,
}

impl FromStr for Wire {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "plain" => Ok(Wire::Plain),
            "tls" => Ok(Wire::Tls),
            "deflate" => Ok(Wire::Deflate),
            _ => Err("not plain, tls or deflate".into()),
        }
    }
}

/// Writes a self-signed certificate for 127.0.0.1 and its P-256 key.
///
/// # Errors
/// `openssl` is missing or fails.
pub fn write_certificate(certificate: &Path, key: &Path) -> io::Result<()> {
    let mut command = Command::new("openssl");
    command.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2".split(' '));
    command.args(["-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"]);
    command.arg("-out").arg(certificate).arg("-keyout").arg(key).stdout(Stdio::null()).stderr(Stdio::null());
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        _ => Err(io::Error::other("openssl could not generate a certificate")),
    }
}

/// A TLS client that always makes full handshakes, without any public-key operation of its own. Its connections are not secret.
///
/// # Errors
/// rustls refuses the configuration.
pub fn with_free_key_exchange() -> io::Result<Arc<ClientConfig>> {
    let mut config =
        tls_client::with_provider(CryptoProvider { kx_groups: vec![&BasePoint], ..Arc::unwrap_or_clone(provider()) })?;
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// X25519 with the base point as the client's public key. The shared secret is then the server's public key, which the client
/// only has to copy. The server does its usual work.
#[derive(Debug)]
struct BasePoint;

impl SupportedKxGroup for BasePoint {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        Ok(Box::new(BasePoint))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

impl ActiveKeyExchange for BasePoint {
    fn complete(self: Box<Self>, server_key: &[u8]) -> Result<SharedSecret, rustls::Error> {
        Ok(server_key.into())
    }

    fn pub_key(&self) -> &[u8] {
        &[9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

/// A connection to a server.
pub enum Stream {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS.
    Secure(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    /// Connects. The TLS handshake takes place on the first write.
    ///
    /// # Errors
    /// Fails if the connection is refused.
    pub fn connect(address: SocketAddr, wire: Wire) -> io::Result<Self> {
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        if wire != Wire::Tls {
            return Ok(Stream::Plain(socket));
        }
        let name = ServerName::IpAddress(address.ip().into());
        let client = ClientConnection::new(tls_client::trusting_anyone()?, name).map_err(io::Error::other)?;
        Ok(Stream::Secure(Box::new(StreamOwned::new(client, socket))))
    }

    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Stream::Plain(socket) => socket,
            Stream::Secure(stream) => &stream.sock,
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => socket.read(buffer),
            Stream::Secure(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(socket) => socket.write(bytes),
            Stream::Secure(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Stream::Plain(_) => Ok(()),
            Stream::Secure(stream) => stream.flush(),
        }
    }
}
