//! Sends a request on a pooled or new connection, and reads its response within a timeout.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

use rustls::RootCertStore;
use smol::Timer;
use smol::future::or;
use smol::io::{AsyncReadExt, AsyncWriteExt};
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
        let send = async {
            for piece in request.bytes.iter().flat_map(|bytes| bytes.chunks(CALL_PROGRESS_BYTES)) {
                stream.write_all(piece).await?;
                if piece.len() == CALL_PROGRESS_BYTES {
                    progress.set(Instant::now());
                }
            }
            stream.flush().await
        };
        let mut response = Response::new(self.body_max)?;
        if let Err(error) = send.await {
            // A receiver may refuse a large body with 413, and close the connection before it has read all of it.
            let _ = or(receive(&mut stream, &mut response, Response::has_head), drain_timeout()).await;
            let refusal = Some(response.into_head()).filter(|head| head.status == 413);
            return Ok(refusal.ok_or_else(|| describe_io_error(&error)));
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

async fn drain_timeout() -> Result<(), String> {
    Timer::after(DRAIN_TIMEOUT).await;
    Ok(())
}

/// Reads from the connection until the response meets a condition.
async fn receive(stream: &mut Stream, response: &mut Response, until: fn(&Response) -> bool) -> Result<(), String> {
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
