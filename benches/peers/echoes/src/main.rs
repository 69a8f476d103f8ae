//! Well-tuned echo servers on three WebSocket libraries: one thread, a task per client, and one write per batch.
//!
//! `peer-echoes sockudo-ws|wtx|tokio-websockets PORT` returns every message to its sender, on any path.

use futures_util::{FutureExt as _, Sink, SinkExt as _, Stream, StreamExt as _};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use wtx::web_socket::{OpCode, WebSocketAcceptor, WebSocketPayloadOrigin};

const USAGE: &str = "usage: peer-echoes sockudo-ws|wtx|tokio-websockets PORT";

type Ended = Result<(), Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Ended {
    let mut words = std::env::args().skip(1);
    let (library, port) = words.next().zip(words.next()).ok_or(USAGE)?;
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(([127, 0, 0, 1], port.parse()?).into())?;
    let (listener, tasks) = (socket.listen(4096)?, tokio::task::LocalSet::new());
    match library.as_str() {
        "sockudo-ws" => tasks.run_until(accept(listener, by_sockudo)).await,
        "wtx" => tasks.run_until(accept(listener, by_wtx)).await,
        "tokio-websockets" => tasks.run_until(accept(listener, by_tokio_websockets)).await,
        _ => Err(USAGE.into()),
    }
}

async fn accept<F: Future<Output = Ended> + 'static>(listener: TcpListener, serve: fn(TcpStream) -> F) -> Ended {
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        tokio::task::spawn_local(serve(socket));
    }
}

/// Echoes data messages, and flushes when no further message is ready.
async fn echo<M, E>(
    mut socket: impl Stream<Item = Result<M, E>> + Sink<M, Error = E> + Unpin,
    is_data: impl Fn(&M) -> bool,
) -> Result<(), E> {
    // Read all available messages before feeding any, because tokio-websockets flushes on every read.
    let (mut batch, mut next) = (Vec::new(), socket.next().await);
    while let Some(message) = next.transpose()? {
        batch.extend(Some(message).filter(&is_data));
        next = match socket.next().now_or_never() {
            Some(arrived) => arrived,
            None => {
                for message in batch.drain(..) {
                    socket.feed(message).await?;
                }
                socket.flush().await?;
                socket.next().await
            }
        };
    }
    socket.flush().await
}

async fn by_tokio_websockets(socket: TcpStream) -> Ended {
    let builder = tokio_websockets::ServerBuilder::new();
    let (_, socket) = builder.accept(socket).await?;
    // The library writes each frame separately, so buffer its output.
    let socket = builder.serve(tokio::io::BufWriter::with_capacity(16 << 10, socket.into_inner()));

    Ok(echo(socket, |message| message.is_text() || message.is_binary()).await?)
}

async fn by_sockudo(mut socket: TcpStream) -> Ended {
    use sockudo_ws::{Config, WebSocketStream, handshake};
    let mut head = Vec::with_capacity(1024);
    while socket.read_buf(&mut head).await? > 0 {
        let Some((request, _)) = handshake::parse_request(&head)? else { continue };
        socket.write_all(&handshake::build_response(&handshake::generate_accept_key(request.key), None, None)).await?;
        let socket = WebSocketStream::server(socket, Config::default());
        return Ok(echo(socket, |message| message.is_text() || message.is_binary()).await?);
    }
    Ok(())
}

async fn by_wtx(socket: TcpStream) -> Ended {
    let mut corked = Corked { socket, unsent: Vec::new() };
    let mut socket = WebSocketAcceptor::default().accept(&mut corked).await?;
    let mut buffer = wtx::collection::Vector::new();
    let (mut common, mut reader, mut writer) = socket.split_mut();
    loop {
        let mut frame = reader.read_frame(&mut buffer, &mut common, WebSocketPayloadOrigin::Adaptive).await?;
        match frame.op_code() {
            OpCode::Text | OpCode::Binary => writer.write_frame(&mut common, &mut frame).await?,
            OpCode::Close => return Ok(corked.flush().await?),
            _ => {}
        }
    }
}

/// A socket that buffers writes until the next read, because wtx writes each frame separately.
struct Corked {
    socket: TcpStream,
    unsent: Vec<u8>,
}

impl Corked {
    async fn flush(&mut self) -> std::io::Result<()> {
        self.socket.write_all(&self.unsent).await?;
        self.unsent.clear();
        Ok(())
    }
}

impl wtx::stream::StreamReader for Corked {
    async fn read(&mut self, bytes: &mut [u8]) -> wtx::Result<usize> {
        self.flush().await?;
        Ok(AsyncReadExt::read(&mut self.socket, bytes).await?)
    }
}

impl wtx::stream::StreamWriter for Corked {
    async fn write_all(&mut self, bytes: &[u8]) -> wtx::Result<()> {
        self.write_all_vectored(&[bytes]).await
    }

    async fn write_all_vectored(&mut self, parts: &[&[u8]]) -> wtx::Result<()> {
        for part in parts {
            self.unsent.extend_from_slice(part);
        }
        Ok(())
    }
}
