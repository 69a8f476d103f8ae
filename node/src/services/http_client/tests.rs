//! Tests of the client and its thread, against servers on the loopback interface.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;

use wrs_core::host::CallId;
use wrs_core::id::ShardId;
use wrs_core::input::Input;

use super::*;
use crate::services::completion::{Completion, Notifier};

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
    let webhooks = WebhookSender::with_roots(Callable { allowed, own_ports }, || roots).unwrap();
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
    let call = || smol::block_on(client.call(&request, Filter::Strict, true, TIMEOUT)).map(|response| response.status);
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

/// An id that a shard gives to the request for a task.
const TASK: CallId = CallId(1 << 60);

/// Leaves `count` connections to the listener in the sender's pool, and returns their other ends.
fn fill_pool(
    listener: &TcpListener,
    count: u64,
    send: impl Fn(CallId),
    completions: &mpsc::Receiver<Completion>,
) -> Vec<TcpStream> {
    (0..count).for_each(|number| send(CallId(number)));
    let mut streams: Vec<_> = (0..count).map(|_| listener.accept().unwrap().0).collect();
    for stream in &mut streams {
        assert!(stream.read(&mut [0; 4_096]).unwrap() > 0);
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        assert_eq!(next(completions).1.unwrap().status, 204);
    }
    streams
}

#[test]
fn a_request_that_kills_its_handler_is_resent_once_and_a_task_never() {
    for (call, expected) in [(TASK, 1), (CallId(9), 2)] {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let (webhooks, notifier, completions) = on_loopback();
        let send = |call| webhooks.send(ShardId(0), call, challenge(address.port()), notifier.clone());
        let pooled = fill_pool(&listener, 5, send, &completions);
        let (received, requests) = mpsc::channel();
        let die = move |mut stream: TcpStream| {
            if stream.read(&mut [0; 4_096]).is_ok_and(|length| length > 0) {
                received.send(()).unwrap();
            }
        };
        for (stream, die) in pooled.into_iter().zip(std::iter::repeat(die.clone())) {
            thread::spawn(move || die(stream));
        }
        let accept = thread::spawn(move || die(listener.accept().unwrap().0));
        send(call);
        assert_eq!(next(&completions).1.unwrap_err(), "the connection closed before the response");
        assert_eq!(requests.try_iter().count(), expected, "{call:?}");
        drop(TcpStream::connect(address));
        join(accept);
    }
}

#[test]
fn a_task_is_not_written_to_a_connection_that_the_receiver_has_closed() {
    a_task_needs_a_new_connection(Vec::clear);
}

#[test]
fn a_task_is_not_written_to_a_connection_that_the_receiver_may_close_soon() {
    a_task_needs_a_new_connection(|_| thread::sleep(Duration::from_millis(1_500)));
}

fn a_task_needs_a_new_connection(after: impl FnOnce(&mut Vec<TcpStream>)) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let (webhooks, notifier, completions) = on_loopback();
    let send = |call| webhooks.send(ShardId(0), call, challenge(port), notifier.clone());
    let mut pooled = fill_pool(&listener, 3, send, &completions);
    after(&mut pooled);
    let serve = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        assert!(stream.read(&mut [0; 4_096]).unwrap() > 0);
        stream.write_all(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n").unwrap();
    });
    send(TASK);
    assert_eq!(next(&completions).1.unwrap().status, 202);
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
    let call = |client: &Client, filter| smol::block_on(client.call(&challenge(port), filter, true, WITHIN));
    let shared = client(Vec::new());
    assert_eq!(call(&shared, Filter::Configured).unwrap().status, 204);
    assert!(call(&shared, Filter::Strict).unwrap_err().contains("not public"));
    assert!(call(&client(vec![port]), Filter::Configured).unwrap_err().contains("relay itself"));
    drop(shared);
    join(serve);
}

#[cfg(target_os = "linux")]
#[test]
fn an_early_error_response_is_kept_whether_or_not_the_receiver_closes() {
    for (status, closes) in [(413, true), (429, true), (503, false), (200, true)] {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let url = Url::parse(&format!("http://{}/", listener.local_addr().unwrap())).unwrap();
        let (webhooks, notifier, completions) = on_loopback();
        webhooks.send(ShardId(0), CallId(1), UrlRequest::post(&url, &[], bytes::BytesMut::zeroed(16 << 20)), notifier);
        let (mut stream, _) = listener.accept().unwrap();
        stream.read_exact(&mut [0; 4]).unwrap();
        let response = format!("HTTP/1.1 {status} Early\r\nRetry-After: 60\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).unwrap();
        let _open = (!closes).then_some(stream);
        let response = next(&completions).1.ok().map(|response| (response.status, response.retry_after));
        // A success does not count for a body that has not arrived.
        assert_eq!(response, (status != 200).then(|| (status, Some("60".to_owned()))));
    }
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
    assert!(held.write_all(&[0; 1 << 20]).is_err() || held.write_all(&[0; 1 << 20]).is_err(), "the connection is open");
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
