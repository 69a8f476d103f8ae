//! A minimal client of `nats-server`.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use wrs_benches::load::driver::{connect, number, unexpected};

pub const COMMAND: &str = "nats-server --addr 127.0.0.1 --port {port} --log /dev/null";

pub fn publication(subject: &str, payload: &str) -> Vec<u8> {
    format!("PUB {subject} {}\r\n{payload}\r\n", payload.len()).into_bytes()
}

/// A blocking connection.
pub struct Nats(BufReader<TcpStream>);

impl Nats {
    /// Connects, and waits until the server has the subscription to `subject`, if there is one.
    pub fn connect(address: SocketAddr, subject: Option<&str>) -> io::Result<Self> {
        let mut client = Nats(BufReader::new(connect(address)?));
        let subscription = subject.map(|subject| format!("SUB {subject} 1\r\n")).unwrap_or_default();
        client.write(format!("CONNECT {{\"verbose\":false}}\r\n{subscription}PING\r\n").as_bytes())?;
        while client.line()? != "PONG\r\n" {}
        Ok(client)
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    /// Reads the next message, and returns its subject.
    pub fn message(&mut self) -> io::Result<String> {
        let line = self.line()?;
        let ["MSG", subject, _, size] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(unexpected(line.as_bytes()));
        };
        let size = number(size.as_bytes()).ok_or_else(|| unexpected(line.as_bytes()))?;
        self.0.read_exact(&mut vec![0; size + 2])?;
        Ok(subject.to_owned())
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
