//! A TCP or TLS connection whose reads and writes time out.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::PATIENCE;

/// A client's connection to a server.
pub enum Stream {
    /// TCP.
    Plain(TcpStream),
    /// TLS.
    Encrypted(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    /// Connects to a loopback port.
    pub fn plain(port: u16) -> Stream {
        Stream::Plain(tcp(port))
    }

    /// Connects to a loopback port, and completes the TLS handshake.
    pub fn encrypted(port: u16, config: Arc<ClientConfig>) -> io::Result<Stream> {
        let name = ServerName::try_from("localhost").unwrap();
        let mut socket = tcp(port);
        let mut connection = ClientConnection::new(config, name).unwrap();
        while connection.is_handshaking() {
            connection.complete_io(&mut socket)?;
        }
        Ok(Stream::Encrypted(Box::new(StreamOwned::new(connection, socket))))
    }

    /// The TCP socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Stream::Plain(socket) => socket,
            Stream::Encrypted(stream) => &stream.sock,
        }
    }

    /// Waits for bytes from the server, and leaves them unread. Returns `false` if the connection has closed instead.
    pub fn wait_for_bytes(&self) -> io::Result<bool> {
        retry_interrupted(|| self.socket().peek(&mut [0])).map(|count| count > 0)
    }

    /// Shuts down the sending side of the socket.
    pub fn finish(&self) {
        self.socket().shutdown(Shutdown::Write).unwrap();
    }
}

fn tcp(port: u16) -> TcpStream {
    let socket = TcpStream::connect_timeout(&SocketAddr::from(([127, 0, 0, 1], port)), PATIENCE).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.set_write_timeout(Some(PATIENCE)).unwrap();
    socket.set_nodelay(true).unwrap();
    socket
}

/// Linux does not restart a call on a socket with a timeout after a signal, such as the `SIGCHLD` of another test's server.
pub(super) fn retry_interrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        retry_interrupted(|| match self {
            Stream::Plain(socket) => socket.read(buffer),
            Stream::Encrypted(stream) => stream.read(buffer),
        })
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        retry_interrupted(|| match self {
            Stream::Plain(socket) => socket.write(bytes),
            Stream::Encrypted(stream) => stream.write(bytes),
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Stream::Plain(socket) => socket.flush(),
            Stream::Encrypted(stream) => stream.flush(),
        }
    }
}
