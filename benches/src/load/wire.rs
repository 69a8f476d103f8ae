//! What lies between a client's frames and its socket: nothing, TLS, or compression.

use crate::tls_client;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::str::FromStr;

/// How messages travel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wire {
    /// As they are.
    Plain,
    /// Encrypted.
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

/// A connection to a server.
pub enum Stream {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS.
    Secure(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    /// Connects. The handshake of TLS follows with the first write.
    ///
    /// # Errors
    /// Nobody listens there.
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

    /// The socket below.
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
