//! Sends a request on a pooled or new connection, and reads its response within a timeout.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

use rustls::RootCertStore;
use smol::Timer;
use smol::future::or;
use smol::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use wrs_client::Stream;
use wrs_core::config::Proxy;
use wrs_core::host::{UrlRequest, UrlResponse};
use wrs_core::unstable::webhook::{CALL_PROGRESS_BYTES, Callable};

use super::connector::Connector;
use super::filter::Filter;
use super::pool::Pool;
use super::response::Response;
use crate::services::tls;

/// How long to wait for a response body that is only read to reuse the connection.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The size of the read buffer.
const READ_BYTES: usize = 4 << 10;

/// An HTTP client for the concurrent requests of one thread.
pub(super) struct Client {
    connector: Connector,
    pool: Pool,
    /// The most bytes of a body that are read.
    body_max: usize,
}

impl Client {
    pub(super) fn new(callable: Callable, roots: RootCertStore, body_max: usize) -> Self {
        Client { connector: Connector::new(callable, roots), pool: Pool::new(), body_max }
    }

    pub(super) fn use_proxy(&self, proxy: Proxy) {
        self.connector.use_proxy(proxy);
    }

    /// Closes pooled connections when they expire. It never returns.
    pub(super) async fn evict_idle(&self) {
        self.pool.evict_expired().await;
    }

    /// The timeout restarts after each `CALL_PROGRESS_BYTES` of the body, so that a large message also reaches a distant receiver.
    ///
    /// A pooled connection that ends without a response may have been closed just as the request was sent, or the request may have
    /// killed its handler. With `may_resend`, the request is then sent once more, on a new connection.
    pub(super) async fn call(
        &self,
        request: &UrlRequest,
        filter: Filter,
        may_resend: bool,
        timeout: Duration,
    ) -> Result<UrlResponse, String> {
        let progress = Cell::new(Instant::now());
        let respond = async {
            if let Some(stream) = self.pool.take(request, filter, may_resend).await {
                let response = self.exchange(request, filter, stream, &progress).await?;
                if response.is_ok() || !may_resend {
                    return response;
                }
            }
            let stream = self.connector.connect(request, filter).await?;
            self.exchange(request, filter, stream, &progress).await?
        };
        let timed_out = async {
            while progress.get().elapsed() < timeout {
                Timer::at(progress.get() + timeout).await;
            }
            Err(format!("no response within {} s", timeout.as_secs()))
        };
        or(respond, timed_out).await
    }

    /// Sends a request and reads the response. The inner error means that no byte of a response has arrived.
    async fn exchange(
        &self,
        request: &UrlRequest,
        filter: Filter,
        mut stream: Stream,
        progress: &Cell<Instant>,
    ) -> Result<Result<UrlResponse, String>, String> {
        let mut response = Response::new(self.body_max)?;
        if let Err(why) = send(&mut stream, request, &mut response, progress).await {
            // The write can fail before the response has been read.
            let _ = or(receive(&mut stream, &mut response, Response::has_head), drain_timeout()).await;
            return Ok(if response.is_refusal() { Ok(response.into_head()) } else { Err(why) });
        }
        if let Err(why) = receive(&mut stream, &mut response, Response::has_head).await {
            // An error in the body does not matter if only the status is needed.
            if request.wants_body || !response.has_head() {
                return if response.is_empty() { Ok(Err(why)) } else { Err(why) };
            }
        }
        if request.wants_body {
            receive(&mut stream, &mut response, Response::is_done).await?;
        } else if !response.is_close_delimited() {
            // Only the status matters. If the body arrives promptly, it is read so that the connection can be reused.
            let _ = or(receive(&mut stream, &mut response, Response::is_done), drain_timeout()).await;
        }
        if response.is_reusable() {
            self.pool.put(request, filter, stream);
        }
        Ok(Ok(if request.wants_body { response.into_response() } else { response.into_head() }))
    }
}

/// Writes a request. A receiver may refuse it without reading the body, so an early error response ends the upload (RFC 9112 section 9.5).
async fn send(
    stream: &mut Stream,
    request: &UrlRequest,
    response: &mut Response,
    progress: &Cell<Instant>,
) -> Result<(), String> {
    let (mut reader, mut writer) = smol::io::split(stream);
    let write = async {
        for piece in request.bytes.iter().flat_map(|bytes| bytes.chunks(CALL_PROGRESS_BYTES)) {
            writer.write_all(piece).await?;
            if piece.len() == CALL_PROGRESS_BYTES {
                progress.set(Instant::now());
            }
        }
        writer.flush().await
    };
    let refused = async {
        receive(&mut reader, response, Response::has_head).await?;
        if response.is_refusal() { Err("the request was refused".to_owned()) } else { smol::future::pending().await }
    };
    or(async { write.await.map_err(|error| describe_io_error(&error)) }, refused).await
}

async fn drain_timeout() -> Result<(), String> {
    Timer::after(DRAIN_TIMEOUT).await;
    Ok(())
}

/// Reads from the connection until the response meets a condition.
async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    response: &mut Response,
    until: fn(&Response) -> bool,
) -> Result<(), String> {
    let mut buffer = vec![0; READ_BYTES];
    while !until(response) {
        match stream.read(&mut buffer).await {
            Ok(0) => response.close()?,
            Ok(count) => response.push(buffer.get(..count).unwrap_or_default())?,
            // Many servers close a TLS connection without a closure alert.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => response.close()?,
            Err(error) => return Err(describe_io_error(&error)),
        }
    }
    Ok(())
}

fn describe_io_error(error: &io::Error) -> String {
    tls::describe(error).unwrap_or_else(|| format!("the connection failed: {error}"))
}
