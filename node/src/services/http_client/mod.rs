//! Sends the webhook requests of all shards and the requests for rights, on one dedicated thread.
//!
//! `response` decodes HTTP and `tls` configures rustls. A complete HTTP client would bring redirects, cookies and a
//! second runtime, none of which is wanted here. Invariants: the resolved addresses are checked before anything is
//! sent, the connection goes to one of those addresses, and every request has a timeout.

mod response;
mod tunnel;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use futures_rustls::TlsConnector;
use rustls::RootCertStore;
use rustls::pki_types::ServerName;
use smol::channel::{Receiver, Sender, bounded, unbounded};
use smol::future::or;
use smol::io::{AsyncReadExt, AsyncWriteExt};
use smol::lock::Semaphore;
use smol::{Async, LocalExecutor, Task, Timer};
use wrs_client::{Stream, trusted_roots};
use wrs_core::access::AUTHORIZE_BYTES_MAX;
use wrs_core::config::{AddressBlock, Proxy};
use wrs_core::host::{CallId, UrlRequest, UrlResponse};
use wrs_core::id::ShardId;
use wrs_core::input::Input;
use wrs_core::unstable::webhook::{CALL_PROGRESS_BYTES, Callable, RESPONSE_BYTES_MAX, Url};

use self::response::Response;
use crate::net::descriptors::{Purpose, outgoing_socket};
use crate::net::tcp::limit_unsent;
use crate::services::completion::Notifier;
use crate::services::tls;

/// How many addresses of a host are tried, and the timeout for each.
const ADDRESSES_MAX: usize = 4;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on concurrent DNS lookups. Each occupies a thread until the system's resolver returns.
const LOOKUPS_MAX: usize = 64;
/// How long resolved addresses are cached, and for how many hosts.
const DNS_CACHE_TTL: Duration = Duration::from_secs(30);
const DNS_CACHE_ENTRIES_MAX: usize = 4_096;
/// How long an idle connection is kept, and how many are. Many servers close an idle connection after five seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const IDLE_MAX: usize = 256;
/// How long to wait for a response body that is only read to reuse the connection.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The size of the read buffer.
const READ_BYTES: usize = 4 << 10;

/// A command for the thread. The shards limit how many requests are in flight.
enum Command {
    Send { from: ShardId, call: CallId, request: UrlRequest, notifier: Notifier },
    Cancel { from: ShardId, call: CallId },
    UseProxy(Proxy),
}

/// The handle of the webhook thread, which ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct WebhookSender {
    commands: Sender<Command>,
}

impl WebhookSender {
    /// Starts the thread. HTTPS receivers must present a certificate that this machine trusts.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(callable: Callable) -> io::Result<Self> {
        WebhookSender::with(callable, trusted_roots)
    }

    fn with(callable: Callable, roots: impl FnOnce() -> RootCertStore + Send + 'static) -> io::Result<Self> {
        let (commands, receiver) = unbounded();
        let run = move || {
            let roots = roots();
            let for_rights = Client::new(callable.clone(), roots.clone(), AUTHORIZE_BYTES_MAX + 1);
            let client = Client::new(callable, roots, RESPONSE_BYTES_MAX);
            smol::block_on(serve(&receiver, &Rc::new(client), &Rc::new(for_rights)));
        };
        thread::Builder::new().name("hooks".to_owned()).spawn(run)?;
        Ok(WebhookSender { commands })
    }

    /// Makes all later connections through a proxy.
    pub(crate) fn use_proxy(&self, proxy: Proxy) {
        let _ = self.commands.try_send(Command::UseProxy(proxy));
    }

    /// Sends a request. `notifier` receives `Input::UrlAnswered` with the response, an error or a timeout.
    pub fn send(&self, from: ShardId, call: CallId, request: UrlRequest, notifier: Notifier) {
        // The thread runs as long as this sender exists.
        let _ = self.commands.try_send(Command::Send { from, call, request, notifier });
    }

    /// Cancels a request.
    pub fn cancel(&self, from: ShardId, call: CallId) {
        let _ = self.commands.try_send(Command::Cancel { from, call });
    }
}

/// Downloads the first `body_max` bytes of a URL that the operator has configured, which may therefore be private. It blocks.
pub(crate) fn download(url: &str, body_max: usize, timeout: Duration) -> Result<Vec<u8>, String> {
    let request = UrlRequest::get(&Url::parse(url).map_err(|why| format!("the URL {why}"))?);
    let allowed = ["0.0.0.0/0", "::/0"].into_iter().filter_map(AddressBlock::parse).collect();
    let roots = if request.is_tls { trusted_roots() } else { RootCertStore::empty() };
    let client = Client::new(Callable { allowed, own_ports: Vec::new() }, roots, body_max);
    match smol::block_on(client.call(&request, Filter::Strict, timeout))? {
        UrlResponse { status: 200, body, .. } => Ok(body),
        UrlResponse { status: status @ 300..400, .. } => {
            Err(format!("HTTP status {status}; redirects are not followed"))
        }
        UrlResponse { status, .. } => Err(format!("HTTP status {status}")),
    }
}

/// The requests in flight.
type Tasks = Rc<RefCell<BTreeMap<(ShardId, CallId), Task<()>>>>;

/// Requests for rights have a client of their own, so they use no proxy and never wait for the lookups of webhooks.
async fn serve(commands: &Receiver<Command>, client: &Rc<Client>, for_rights: &Rc<Client>) {
    let (executor, tasks) = (LocalExecutor::new(), Tasks::default());
    let receive_commands = async {
        while let Ok(command) = commands.recv().await {
            match command {
                Command::Send { from, call, request, notifier } => {
                    let (client, others) =
                        (if call.is_authorization() { for_rights } else { client }.clone(), tasks.clone());
                    let task = executor.spawn(async move {
                        let filter = if call.is_configured() { Filter::Configured } else { Filter::Strict };
                        let response = client.call(&request, filter, call.timeout()).await;
                        if let Some(task) = others.borrow_mut().remove(&(from, call)) {
                            task.detach();
                        }
                        notifier.notify_input(Input::UrlAnswered { call, answer: response });
                    });
                    tasks.borrow_mut().insert((from, call), task);
                }
                // Dropping the task cancels it and closes its connection.
                Command::Cancel { from, call } => drop(tasks.borrow_mut().remove(&(from, call))),
                Command::UseProxy(proxy) => drop(client.proxy.set(proxy)),
            }
        }
    };
    executor.run(or(receive_commands, or(client.evict_idle(), for_rights.evict_idle()))).await;
}

/// The state that all requests share.
struct Client {
    callable: Callable,
    proxy: OnceCell<Proxy>,
    /// The most bytes of a body that are read.
    body_max: usize,
    tls: Result<TlsConnector, String>,
    dns_cache: RefCell<BTreeMap<String, (Instant, Vec<IpAddr>)>>,
    lookups: Semaphore,
    /// The connection pool. Each connection is stored with its expiry time.
    idle: RefCell<BTreeMap<PoolKey, Vec<(Instant, Stream)>>>,
    /// Signals that the pool is not empty.
    has_idle: (Sender<()>, Receiver<()>),
}

/// The address filter that applies to a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Filter {
    Strict,
    /// For a URL from the node's settings.
    Configured,
}

/// Whether TLS is used, the host, the port, and the filter that the connection has passed.
type PoolKey = (bool, String, u16, Filter);

impl Client {
    fn new(callable: Callable, roots: RootCertStore, body_max: usize) -> Self {
        Client {
            callable,
            proxy: OnceCell::new(),
            body_max,
            tls: tls::connector(roots),
            dns_cache: RefCell::default(),
            lookups: Semaphore::new(LOOKUPS_MAX),
            idle: RefCell::default(),
            has_idle: bounded(1),
        }
    }

    /// The timeout restarts after each `CALL_PROGRESS_BYTES` of the body, so that a large message also reaches a distant receiver.
    async fn call(&self, request: &UrlRequest, filter: Filter, timeout: Duration) -> Result<UrlResponse, String> {
        let progress = Cell::new(Instant::now());
        let respond = async {
            // The server may have closed a pooled connection just as the request was sent. The request is then retried.
            while let Some(stream) = self.take_idle(request, filter) {
                if let Ok(response) = self.exchange(request, filter, stream, &progress).await? {
                    return Ok(response);
                }
            }
            let stream = self.connect(request, filter).await?;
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
            self.keep_idle(request, filter, stream);
        }
        Ok(Ok(if request.wants_body { response.into_response() } else { response.into_head() }))
    }

    /// Takes a pooled connection to the request's receiver.
    fn take_idle(&self, request: &UrlRequest, filter: Filter) -> Option<Stream> {
        let mut idle = self.idle.borrow_mut();
        let (until, stream) = idle.get_mut(&pool_key(request, filter))?.pop()?;
        (until > Instant::now()).then_some(stream)
    }

    fn keep_idle(&self, request: &UrlRequest, filter: Filter, stream: Stream) {
        let mut idle = self.idle.borrow_mut();
        if idle.values().map(Vec::len).sum::<usize>() < IDLE_MAX {
            idle.entry(pool_key(request, filter)).or_default().push((Instant::now() + IDLE_TIMEOUT, stream));
            // A full channel means that the signal is already pending.
            let _ = self.has_idle.0.try_send(());
        }
    }

    /// Closes pooled connections when they expire.
    async fn evict_idle(&self) {
        while self.has_idle.1.recv().await.is_ok() {
            Timer::after(IDLE_TIMEOUT).await;
            let now = Instant::now();
            let mut idle = self.idle.borrow_mut();
            for streams in idle.values_mut() {
                streams.retain(|(until, _)| *until > now);
            }
            idle.retain(|_, streams| !streams.is_empty());
            if !idle.is_empty() {
                let _ = self.has_idle.0.try_send(());
            }
        }
    }

    async fn connect(&self, request: &UrlRequest, filter: Filter) -> Result<Stream, String> {
        let addresses = self.resolve(&request.host).await?;
        let mut why = "the host name has no address".to_owned();
        for address in alternate_families(addresses).into_iter().take(ADDRESSES_MAX) {
            let to = SocketAddr::new(address, request.port);
            if let Err(refusal) = self.check(to, filter) {
                why = refusal;
                continue;
            }
            let opened = match self.proxy.get().filter(|proxy| proxy.applies_to(address)) {
                Some(proxy) => self.open_tunnel(proxy, to).await,
                None => open_tcp(to).await.map_err(|error| format!("cannot connect: {error}")),
            };
            match opened {
                Ok(tcp) => return self.secure(request, tcp).await,
                Err(error) => why = error,
            }
        }
        Err(why)
    }

    /// The operator has chosen the proxy, so the address filter does not apply to it.
    async fn open_tunnel(&self, proxy: &Proxy, to: SocketAddr) -> Result<Async<TcpStream>, String> {
        let unreachable = |why| format!("cannot connect to the proxy: {why}");
        let addresses = self.resolve(proxy.host()).await.map_err(unreachable)?;
        let mut why = "the host name has no address".to_owned();
        for address in alternate_families(addresses).into_iter().take(ADDRESSES_MAX) {
            match open_tcp(SocketAddr::new(address, proxy.port())).await {
                Ok(mut tcp) => {
                    let timed_out = async {
                        Timer::after(CONNECT_TIMEOUT).await;
                        Err(format!("the proxy opened no tunnel within {} s", CONNECT_TIMEOUT.as_secs()))
                    };
                    or(tunnel::open(&mut tcp, proxy, to), timed_out).await?;
                    return Ok(tcp);
                }
                Err(error) => why = error.to_string(),
            }
        }
        Err(unreachable(why))
    }

    /// Applies the address filter. The system is asked only about addresses that the filter would otherwise permit.
    fn check(&self, to: SocketAddr, filter: Filter) -> Result<(), String> {
        let check = match filter {
            Filter::Strict => Callable::check,
            Filter::Configured => Callable::check_configured,
        };
        check(&self.callable, to, false)?;
        check(&self.callable, to, is_local_address(to).map_err(|error| format!("cannot connect: {error}"))?)
    }

    async fn secure(&self, request: &UrlRequest, tcp: Async<TcpStream>) -> Result<Stream, String> {
        if !request.is_tls {
            return Ok(Stream::Plain(tcp));
        }
        let name = ServerName::try_from(request.host.clone()).map_err(|error| error.to_string())?;
        let tls = self.tls.as_ref().map_err(Clone::clone)?;
        let failed = |error| tls::describe(&error).unwrap_or_else(|| format!("TLS: {error}"));
        let stream = tls.connect(name, tcp).await.map_err(failed)?;
        Ok(Stream::Tls(Box::new(stream)))
    }

    async fn resolve(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let now = Instant::now();
        if let Some((until, addresses)) = self.dns_cache.borrow().get(host)
            && *until > now
        {
            return Ok(addresses.clone());
        }
        let permit = self.lookups.acquire().await;
        let name = host.to_owned();
        let found = smol::unblock(move || {
            (&name[..], 0).to_socket_addrs().map(|found| found.map(|found| found.ip()).collect::<Vec<_>>())
        });
        let mut addresses = found.await.map_err(|error| format!("cannot resolve the host name: {error}"))?;
        drop(permit);
        addresses.dedup();
        let mut dns_cache = self.dns_cache.borrow_mut();
        if dns_cache.len() >= DNS_CACHE_ENTRIES_MAX {
            dns_cache.retain(|_, (until, _)| *until > now);
        }
        if dns_cache.len() < DNS_CACHE_ENTRIES_MAX {
            dns_cache.insert(host.to_owned(), (now + DNS_CACHE_TTL, addresses.clone()));
        }
        Ok(addresses)
    }
}

/// Whether an address belongs to this machine, in which case it is also the source address for packets to it. Nothing
/// is sent.
fn is_local_address(to: SocketAddr) -> io::Result<bool> {
    let address = to.ip().to_canonical();
    // Linux would choose the interface's primary IPv4 address as the source for a secondary one, so the source is named.
    // Binding alone proves nothing where `ip_nonlocal_bind` is set.
    let source = if address.is_ipv4() { address } else { [0; 16].into() };
    match UdpSocket::bind((source, 0)) {
        Ok(socket) => Ok(socket.connect((address, to.port())).is_ok() && socket.local_addr()?.ip() == address),
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(false),
        Err(error) => Err(error),
    }
}

/// The key under which a request finds a pooled connection.
fn pool_key(request: &UrlRequest, filter: Filter) -> PoolKey {
    (request.is_tls, request.host.clone(), request.port, filter)
}

/// Does what `Async::connect` does, but on a socket that leaves the node its own file descriptors.
async fn connect_tcp(to: SocketAddr) -> io::Result<Async<TcpStream>> {
    let socket = outgoing_socket(to, Purpose::Request)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&to.into()) {
        #[cfg(unix)]
        Err(error) if rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::INPROGRESS) => {}
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        result => result?,
    }
    let tcp = Async::new_nonblocking(TcpStream::from(socket))?;
    tcp.writable().await?;
    tcp.get_ref().take_error()?.map_or(Ok(tcp), Err)
}

async fn open_tcp(to: SocketAddr) -> io::Result<Async<TcpStream>> {
    let timed_out = async {
        Timer::after(CONNECT_TIMEOUT).await;
        Err(io::ErrorKind::TimedOut.into())
    };
    let tcp = or(connect_tcp(to), timed_out).await?;
    // The head and the body are separate writes. If this fails, the body is only delayed briefly.
    let _ = tcp.get_ref().set_nodelay(true);
    // The timeout cannot see the progress of bytes that wait in the kernel.
    limit_unsent(&socket2::SockRef::from(tcp.get_ref()));
    Ok(tcp)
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

/// Alternates IPv6 and IPv4 addresses, starting with the resolver's first choice (RFC 8305 section 4). Otherwise an unreachable family
/// could use up all connection attempts.
fn alternate_families(addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    let preferred = addresses.first().map(IpAddr::is_ipv4);
    let (first, second): (Vec<_>, Vec<_>) = addresses.iter().partition(|address| Some(address.is_ipv4()) == preferred);
    (0..addresses.len()).flat_map(|index| [first.get(index), second.get(index)]).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::sync::{Arc, mpsc};

    use wrs_core::config::AddressBlock;
    use wrs_core::unstable::webhook::Url;

    use super::*;
    use crate::services::completion::Completion;

    const WITHIN: Duration = Duration::from_secs(10);

    #[track_caller]
    fn join<T>(thread: std::thread::JoinHandle<T>) -> T {
        let start = std::time::Instant::now();
        while !thread.is_finished() {
            assert!(start.elapsed() < WITHIN, "the receiver still waits");
            std::thread::sleep(Duration::from_millis(2));
        }
        thread.join().unwrap()
    }

    /// Starts a sender, and returns it with a notifier and the receiver of its completions.
    fn start_sender(
        own_ports: Vec<u16>,
        allowed: &str,
        roots: RootCertStore,
    ) -> (WebhookSender, Notifier, mpsc::Receiver<Completion>) {
        let allowed = AddressBlock::parse(allowed).into_iter().collect();
        let webhooks = WebhookSender::with(Callable { allowed, own_ports }, || roots).unwrap();
        let (sender, completions) = mpsc::channel();
        (webhooks, Notifier::new(move |completion| drop(sender.send(completion))), completions)
    }

    fn on_loopback() -> (WebhookSender, Notifier, mpsc::Receiver<Completion>) {
        start_sender(Vec::new(), "127.0.0.1", RootCertStore::empty())
    }

    fn next(completions: &mpsc::Receiver<Completion>) -> (CallId, Result<UrlResponse, String>) {
        match completions.recv_timeout(WITHIN).unwrap() {
            Completion::Fact(Input::UrlAnswered { call, answer: response }) => (call, response),
            other => panic!("{other:?}"),
        }
    }

    /// Starts a server that sends the next response on each connection. Its thread returns the requests.
    fn receiver(responses: Vec<&'static str>) -> (u16, thread::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let run = move || {
            let respond = |response: &str| {
                let (mut stream, _) = listener.accept().unwrap();
                let mut bytes = vec![0; 4_096];
                let length = stream.read(&mut bytes).unwrap();
                stream.write_all(response.as_bytes()).unwrap();
                String::from_utf8(bytes[..length].to_vec()).unwrap()
            };
            responses.into_iter().map(respond).collect()
        };
        (port, thread::spawn(run))
    }

    fn challenge(port: u16) -> UrlRequest {
        UrlRequest::challenge(&Url::parse(&format!("http://127.0.0.1:{port}/x")).unwrap(), "word")
    }

    #[test]
    fn responses_are_reported_for_every_framing() {
        let (port, received) = receiver(vec![
            "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nword",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nword\r\n0\r\n\r\n",
            "HTTP/1.0 200 OK\r\n\r\nword",
            "HTTP/1.1 302 Found\r\nLocation: /elsewhere\r\nretry-after: 7\r\nContent-Length: 0\r\n\r\n",
            "SSH-2.0-x\r\n",
        ]);
        let (webhooks, notifier, completions) = on_loopback();
        for (number, status) in [(1, 200), (2, 200), (3, 200), (4, 302)] {
            webhooks.send(ShardId(0), CallId(number), challenge(port), notifier.clone());
            let (call, response) = next(&completions);
            let response = response.unwrap();
            assert_eq!((call, response.status), (CallId(number), status));
            assert_eq!(&response.body[..], if status == 200 { &b"word"[..] } else { b"" });
            assert_eq!(response.retry_after.as_deref(), (status == 302).then_some("7"));
        }
        webhooks.send(ShardId(0), CallId(5), challenge(port), notifier);
        assert!(next(&completions).1.unwrap_err().contains("not valid HTTP"));
        let received = join(received);
        assert_eq!(received.len(), 5, "redirects are not followed");
        assert!(received[0].starts_with("GET /x?challenge=word HTTP/1.1\r\n"));
    }

    #[test]
    #[cfg(target_os = "linux")]
    #[ignore = "long: scripts/test-long"]
    fn the_timeout_measures_the_silence_of_a_slow_receiver() {
        const TIMEOUT: Duration = Duration::from_secs(2);
        const BODY_BYTES: usize = 4 << 20;
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        socket2::SockRef::from(&listener).set_recv_buffer_size(64 << 10).unwrap();
        let url = Url::parse(&format!("http://{}/", listener.local_addr().unwrap())).unwrap();
        let request = UrlRequest::post(&url, &[], bytes::BytesMut::zeroed(BODY_BYTES));
        let head_bytes = request.bytes[0].len();
        let serve = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut vec![0; head_bytes]).unwrap();
            for _ in 0..64 {
                stream.read_exact(&mut vec![0; BODY_BYTES / 64]).unwrap();
                thread::sleep(TIMEOUT / 40);
            }
            stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").unwrap();
            // The next request is never read.
            listener.accept().unwrap()
        });
        let allowed = AddressBlock::parse("127.0.0.1").into_iter().collect();
        let client = Client::new(Callable { allowed, own_ports: Vec::new() }, RootCertStore::empty(), 0);
        let call = || smol::block_on(client.call(&request, Filter::Strict, TIMEOUT)).map(|response| response.status);
        assert_eq!(call(), Ok(204));
        assert_eq!(call(), Err("no response within 2 s".to_owned()));
        join(serve);
    }

    #[test]
    fn connection_is_reused_and_reopened_after_a_close() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        // Each connection serves two requests, and is then closed without `Connection: close`.
        let serve = thread::spawn(move || {
            for _ in 0..2 {
                let (mut stream, _) = listener.accept().unwrap();
                for _ in 0..2 {
                    assert!(stream.read(&mut [0; 4_096]).unwrap() > 0);
                    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n").unwrap();
                    stream.write_all(b"word").unwrap();
                }
            }
        });
        let (webhooks, notifier, completions) = on_loopback();
        for number in 1..=4 {
            webhooks.send(ShardId(0), CallId(number), challenge(port), notifier.clone());
            assert_eq!(next(&completions).1.unwrap().status, 200, "request {number}");
        }
        join(serve);
    }

    #[test]
    fn chunks_many_headers_and_early_hints_keep_the_connection_and_retry_after() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let busy = "HTTP/1.1 429 Too Many Requests\r\nRetry-After: 7\r\n";
        let responses = [
            format!("{busy}Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"),
            format!("{busy}{}Content-Length: 0\r\n\r\n", "Set-Cookie: a=b\r\n".repeat(100)),
            format!("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n{busy}Content-Length: 0\r\n\r\n"),
            // A malformed body does not invalidate the status.
            format!("{busy}Transfer-Encoding: chunked\r\n\r\nnot a chunk\r\n"),
        ];
        let serve = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            drop(listener);
            for response in responses {
                assert!(stream.read(&mut [0; 4_096]).unwrap() > 0);
                stream.write_all(response.as_bytes()).unwrap();
            }
        });
        let (webhooks, notifier, completions) = on_loopback();
        for number in 1..=4 {
            webhooks.send(
                ShardId(0),
                CallId(number),
                UrlRequest { wants_body: false, ..challenge(port) },
                notifier.clone(),
            );
            let received = next(&completions).1.unwrap();
            assert_eq!((received.status, received.retry_after.as_deref()), (429, Some("7")), "request {number}");
        }
        join(serve);
    }

    #[test]
    fn address_families_alternate() {
        let list = |text: &str| text.split_whitespace().map(|address| address.parse().unwrap()).collect::<Vec<_>>();
        for (resolved, wanted) in [
            ("::1 ::2 ::3 ::4 127.0.0.1 127.0.0.2", "::1 127.0.0.1 ::2 127.0.0.2 ::3 ::4"),
            ("127.0.0.1 ::1 ::2", "127.0.0.1 ::1 ::2"),
            ("", ""),
        ] {
            assert_eq!(alternate_families(list(resolved)), list(wanted));
        }
    }

    #[test]
    fn forbidden_address_is_never_connected_to() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        // The cases: an address that is not allowed, a port of this node, and a name that resolves to an address that
        // is not allowed.
        for (own, allowed, host) in [
            (vec![], "10.0.0.0/8", "127.0.0.1"),
            (vec![port], "127.0.0.0/8", "127.0.0.1"),
            (vec![], "10.0.0.0/8", "localhost"),
        ] {
            let (webhooks, notifier, completions) = start_sender(own, allowed, RootCertStore::empty());
            let url = Url::parse(&format!("http://{host}:{port}/")).unwrap();
            webhooks.send(ShardId(0), CallId(1), UrlRequest::challenge(&url, "word"), notifier);
            let why = next(&completions).1.unwrap_err();
            assert!(why.contains("not public") || why.contains("relay itself"), "{why}");
            assert_eq!(listener.accept().map(drop).map_err(|error| error.kind()), Err(io::ErrorKind::WouldBlock));
        }
    }

    #[test]
    fn a_configured_url_may_be_private_but_its_connection_is_not_shared() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let serve = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            while stream.read(&mut [0; 4_096]).is_ok_and(|count| count > 0) {
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
            }
        });
        let client = |own_ports| Client::new(Callable { allowed: Vec::new(), own_ports }, RootCertStore::empty(), 64);
        let call = |client: &Client, filter| smol::block_on(client.call(&challenge(port), filter, WITHIN));
        let shared = client(Vec::new());
        assert_eq!(call(&shared, Filter::Configured).unwrap().status, 204);
        assert!(call(&shared, Filter::Strict).unwrap_err().contains("not public"));
        assert!(call(&client(vec![port]), Filter::Configured).unwrap_err().contains("relay itself"));
        drop(shared);
        join(serve);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_413_is_read_although_the_receiver_closes_during_the_body() {
        let (port, received) = receiver(vec!["HTTP/1.1 413 Content Too Large\r\nContent-Length: 0\r\n\r\n"]);
        let url = Url::parse(&format!("http://127.0.0.1:{port}/")).unwrap();
        let (webhooks, notifier, completions) = on_loopback();
        webhooks.send(ShardId(0), CallId(1), UrlRequest::post(&url, &[], bytes::BytesMut::zeroed(16 << 20)), notifier);
        assert_eq!(next(&completions).1.unwrap().status, 413);
        join(received);
    }

    #[test]
    fn unresponsive_receiver_blocks_no_other_and_can_be_cancelled() {
        let silent = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let (webhooks, notifier, completions) = on_loopback();
        for number in 1..=200 {
            webhooks.send(ShardId(1), CallId(number), challenge(silent.local_addr().unwrap().port()), notifier.clone());
        }
        let (mut held, _) = join(std::thread::spawn({
            let silent = silent.try_clone().unwrap();
            move || silent.accept().unwrap()
        }));
        let (port, received) = receiver(vec!["HTTP/1.1 204 No Content\r\n\r\n"]);
        // Call ids are only unique within a shard.
        webhooks.send(ShardId(0), CallId(1), challenge(port), notifier);
        assert_eq!(next(&completions).1.unwrap().status, 204);
        join(received);
        for number in 1..=200 {
            webhooks.cancel(ShardId(1), CallId(number));
        }
        held.set_read_timeout(Some(WITHIN)).unwrap();
        let mut sent = Vec::new();
        // The connection ends with either EOF or a reset.
        let _ = held.read_to_end(&mut sent);
        assert!(
            held.write_all(&[0; 1 << 20]).is_err() || held.write_all(&[0; 1 << 20]).is_err(),
            "the connection is open"
        );
        assert!(completions.try_recv().is_err(), "a cancelled request is not reported");
    }

    #[test]
    fn certificate_must_be_trusted_and_match_the_host() {
        let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let (cert, key) = (made.cert.der().clone(), made.signing_key.serialize_der());
        let config = rustls::ServerConfig::builder_with_provider(wrs_core::unstable::codec::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![cert.clone()], rustls::pki_types::PrivatePkcs8KeyDer::from(key).into())
            .unwrap();
        let config = Arc::new(config);
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            for stream in listener.incoming().take(3) {
                let connection = rustls::ServerConnection::new(config.clone()).unwrap();
                let mut tls = rustls::StreamOwned::new(connection, stream.unwrap());
                if tls.read(&mut [0; 4_096]).is_ok() {
                    tls.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi").unwrap();
                }
            }
        });
        let mut roots = RootCertStore::empty();
        roots.add(cert).unwrap();
        for (roots, host, wanted) in [
            (roots.clone(), "localhost", "hi"),
            (roots, "127.0.0.1", "TLS: the certificate is not valid for the URL's host"),
            (trusted_roots(), "localhost", "TLS: the certificate is not from a trusted authority"),
        ] {
            let (webhooks, notifier, completions) = start_sender(Vec::new(), "127.0.0.1", roots);
            let url = Url::parse(&format!("https://{host}:{port}/")).unwrap();
            webhooks.send(ShardId(0), CallId(1), UrlRequest::challenge(&url, "word"), notifier);
            let (_, response) = next(&completions);
            let text = response.map_or_else(|why| why, |response| String::from_utf8(response.body).unwrap());
            assert!(text.starts_with(wanted), "{host}: {text}");
        }
        assert!(!trusted_roots().is_empty());
    }
}
