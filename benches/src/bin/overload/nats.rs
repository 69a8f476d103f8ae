//! A minimal client of `nats-server`.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use wrs_benches::load::driver::{connect, number, unexpected};

pub(crate) const COMMAND: &str = "nats-server --addr 127.0.0.1 --port {port} --log /dev/null";
/// The subject of all responses.
pub(crate) const INBOX: &str = "inbox";

pub(crate) fn publication(subject: &str, payload: &str) -> Vec<u8> {
    format!("PUB {subject} {}\r\n{payload}\r\n", payload.len()).into_bytes()
}

/// A publication that JetStream stores once per key, and acknowledges.
pub(crate) fn keyed_publication(subject: &str, key: &str, payload: &str) -> Vec<u8> {
    let head = format!("NATS/1.0\r\nNats-Msg-Id: {key}\r\n\r\n");
    format!("HPUB {subject} {INBOX} {} {}\r\n{head}{payload}\r\n", head.len(), head.len() + payload.len()).into_bytes()
}

/// A blocking connection.
pub(crate) struct Nats(BufReader<TcpStream>);

impl Nats {
    /// Connects, and waits until the server has the subscription to `subject`.
    pub(crate) fn connect(address: SocketAddr, subject: &str) -> io::Result<Self> {
        let mut client = Nats(BufReader::new(connect(address)?));
        client.write(
            format!("CONNECT {{\"verbose\":false,\"headers\":true}}\r\nSUB {subject} 1\r\nPING\r\n").as_bytes(),
        )?;
        while client.line()? != "PONG\r\n" {}
        Ok(client)
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    /// Sends a request to JetStream. The connection must be subscribed to [`INBOX`].
    pub(crate) fn call(&mut self, subject: &str, body: &str) -> io::Result<()> {
        self.write(&publication(&format!("{subject} {INBOX}"), body))?;
        self.response()
    }

    /// Reads a response of JetStream, and fails if it is an error.
    pub(crate) fn response(&mut self) -> io::Result<()> {
        let (_, body) = self.message()?;
        if String::from_utf8_lossy(&body).contains(r#""error""#) { Err(unexpected(&body)) } else { Ok(()) }
    }

    /// Reads the next message, and returns its subject and its content.
    pub(crate) fn message(&mut self) -> io::Result<(String, Vec<u8>)> {
        let line = self.line()?;
        let ["MSG" | "HMSG", subject, .., size] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(unexpected(line.as_bytes()));
        };
        let size = number(size.as_bytes()).ok_or_else(|| unexpected(line.as_bytes()))?;
        let mut content = vec![0; size + 2];
        self.0.read_exact(&mut content)?;
        Ok((subject.to_owned(), content))
    }

    fn line(&mut self) -> io::Result<String> {
        loop {
            let mut line = String::new();
            self.0.read_line(&mut line)?;
            match line.as_str() {
                "" => return Err(io::ErrorKind::UnexpectedEof.into()),
                "PING\r\n" => self.write(b"PONG\r\n")?,
                _ => return Ok(line),
            }
        }
    }
}
