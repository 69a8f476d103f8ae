//! Tests of the ring with real sockets.

use std::io::{Read, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Instant;

use glommio::{LocalExecutorBuilder, Placement};
use wrs_node::shard::mesh::ShardWaker as _;

use super::buffers::{BUFFER, BUFFERS, BUFFERS_MIN};
use super::*;

const ID: ConnId = ConnId { index: 7, generation: 3 };
const SOON: Option<Duration> = Some(Duration::from_secs(5));
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough for the shard to start waiting.
const MOMENT: Duration = Duration::from_millis(10);

/// Runs a test on a ring.
fn with_ring<F: Future<Output = ()>>(test: impl FnOnce(Ring, Buffers, Arc<EventFdWaker>) -> F) {
    probe().expect("this test needs io_uring");
    let executor = LocalExecutorBuilder::new(Placement::Unbound).io_memory(1 << 16).ring_depth(32).make().unwrap();
    executor.run(async {
        let waker = EventFdWaker::new().unwrap();
        let (ring, buffers) = Ring::new(waker.clone()).unwrap();
        test(ring, buffers, waker).await;
    });
}

fn pair() -> (TcpStream, Socket) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    // The threads that use the client are joined, so they must not block forever.
    client.set_read_timeout(Some(CLIENT_TIMEOUT)).unwrap();
    client.set_write_timeout(Some(CLIENT_TIMEOUT)).unwrap();
    let socket = Socket::from(listener.accept().unwrap().0);
    socket.set_nonblocking(true).unwrap();
    (client, socket)
}

fn wait_for(ring: &Ring, events: &mut Vec<Event>, timeout: Option<Duration>) {
    let now = wrs_node::process::clock::now();
    ring.wait(events, now, Some(timeout.map_or(Time::MAX, |timeout| now + timeout))).unwrap();
}

fn next(ring: &Ring) -> Vec<Event> {
    let mut events = Vec::new();
    let start = Instant::now();
    while events.is_empty() && start.elapsed() < Duration::from_secs(5) {
        wait_for(ring, &mut events, SOON);
    }
    events
}

fn write<'a>(socket: &'a Socket, bytes: &'a [u8]) -> Write<'a> {
    Write { socket, bytes, is_finishing: false }
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn buffer_count_adapts_to_the_load() {
    with_ring(async |ring, mut buffers, _| {
        let (mut client, socket) = pair();
        let _watched = ring.watch(socket, ID).unwrap();
        let mut receive = |buffers: &mut Buffers, byte: u8| {
            client.write_all(&[byte]).unwrap();
            let filled = next(&ring).remove(0).filled.unwrap();
            assert_eq!(buffers.bytes(&filled), [byte]);
            filled
        };
        for byte in 0..=u8::MAX {
            let filled = receive(&mut buffers, byte);
            buffers.adapt(1);
            buffers.give_back(filled);
        }
        assert_eq!(buffers.in_use(), BUFFERS_MIN);
        buffers.adapt(BUFFERS_MIN);
        let held: Vec<FilledBuffer> = (0..BUFFERS as u8).map(|byte| receive(&mut buffers, byte)).collect();
        assert!(held.iter().zip(0..).all(|(filled, byte)| buffers.bytes(filled) == [byte]), "none was offered twice");
    });
}

/// The kernel counts iowait only per CPU, so this reads the flags of the system call in which the thread waits.
#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn a_wait_is_not_counted_as_iowait_if_the_kernel_supports_that() {
    with_ring(async |ring, _buffers, _| {
        let path = format!("/proc/self/task/{}/syscall", rustix::thread::gettid().as_raw_nonzero());
        let observer = thread::spawn(move || {
            let (start, enter) = (Instant::now(), libc::SYS_io_uring_enter.to_string());
            while start.elapsed() < CLIENT_TIMEOUT {
                let call = std::fs::read_to_string(&path).unwrap();
                if let [number, _, _, "0x1", flags, ..] = call.split(' ').collect::<Vec<_>>().as_slice()
                    && *number == enter
                {
                    return u32::from_str_radix(flags.trim_start_matches("0x"), 16).ok();
                }
                thread::sleep(MOMENT);
            }
            None
        });
        while !observer.is_finished() {
            wait_for(&ring, &mut Vec::new(), Some(10 * MOMENT));
        }
        let is_supported = ring.0.uring.borrow().params().is_feature_no_iowait();
        let flags = observer.join().unwrap().unwrap();
        assert_eq!(flags & io_uring::EnterFlags::NO_IOWAIT.bits() != 0, is_supported);
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn receive_fills_a_buffer_and_stays_armed() {
    with_ring(|ring, mut buffers, _| async move {
        let (mut client, socket) = pair();
        let _watched = ring.watch(socket, ID).unwrap();
        // Use more rounds than there are buffers.
        for round in 0..u32::from(BUFFERS) * 2 {
            let sent = round.to_ne_bytes();
            client.write_all(&sent).unwrap();
            for mut event in next(&ring) {
                assert!(event.is_for(ID) && event.key() == 7);
                assert!(matches!(event.kind, EventKind::Received { more: true }), "round {round}");
                let filled = event.filled.take().unwrap();
                assert_eq!(buffers.bytes(&filled), sent);
                buffers.give_back(filled);
            }
        }
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn receive_stops_without_buffers_and_resumes() {
    with_ring(|ring, mut buffers, _| async move {
        let (mut client, socket) = pair();
        let mut watched = ring.watch(socket, ID).unwrap();
        let bytes = BUFFER * (usize::from(BUFFERS) + 8);
        let writer = thread::spawn(move || client.write_all(&vec![1; bytes]).map(|()| client));
        let (mut held, mut taken, mut stopped) = (Vec::new(), 0, false);
        while taken < bytes {
            for mut event in next(&ring) {
                watched.on_event(event.kind);
                stopped |= matches!(event.kind, EventKind::Stopped);
                held.extend(event.filled.take());
            }
            // Return the buffers only after they have run out.
            if stopped || held.len() == usize::from(BUFFERS) {
                for filled in held.drain(..) {
                    taken += buffers.bytes(&filled).len();
                    buffers.give_back(filled);
                }
            }
            watched.want(true, false).unwrap();
            if taken + held.iter().map(|filled| filled.len).sum::<usize>() == bytes {
                break;
            }
        }
        assert!(writer.join().unwrap().is_ok());
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn eof_is_reported_once() {
    with_ring(|ring, _, _| async move {
        let (client, socket) = pair();
        let mut watched = ring.watch(socket, ID).unwrap();
        drop(client);
        let events = next(&ring);
        assert!(matches!(events.first().map(|event| event.kind), Some(EventKind::Ended)));
        watched.on_event(EventKind::Ended);
        watched.want(false, false).unwrap();
        let mut events = Vec::new();
        wait_for(&ring, &mut events, Some(Duration::from_millis(20)));
        assert!(events.is_empty());
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn a_socket_without_a_request_closes_before_the_next_wait() {
    with_ring(async |ring, _, _| {
        let (mut client, socket) = pair();
        let mut watched = ring.watch(socket, ID).unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        watched.on_event(next(&ring)[0].kind);
        drop(watched);
        client.set_read_timeout(SOON).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn paused_socket_reports_a_reset() {
    with_ring(|ring, _, _| async move {
        let (client, socket) = pair();
        let mut watched = ring.watch(socket, ID).unwrap();
        watched.want(false, false).unwrap();
        socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        let mut dead = false;
        while !dead {
            let events = next(&ring);
            assert!(!events.is_empty(), "no event arrived");
            for event in events {
                dead |= matches!(event.kind, EventKind::Ready { dead: true } | EventKind::Closed);
                watched.on_event(event.kind);
            }
            watched.want(false, false).unwrap();
        }
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn writability_is_reported_after_eof() {
    with_ring(|ring, _, _| async move {
        let (mut client, socket) = pair();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        let mut watched = ring.watch(socket, ID).unwrap();
        assert!(matches!(next(&ring)[0].kind, EventKind::Ended));
        watched.on_event(EventKind::Ended);
        let huge = vec![3; 64 << 20];
        while ring.write(&[write(watched.socket(), &huge)])[0] > 0 {}
        watched.want(false, true).unwrap();
        let mut events = Vec::new();
        wait_for(&ring, &mut events, Some(Duration::from_millis(20)));
        assert!(events.is_empty(), "the socket is not writable yet");
        let reader = thread::spawn(move || client.read_exact(&mut vec![0; 1 << 20]).map(|()| client));
        assert!(matches!(next(&ring)[0].kind, EventKind::Ready { dead: false }));
        assert!(ring.write(&[write(watched.socket(), &huge)])[0] > 0);
        assert!(reader.join().unwrap().is_ok());
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn batched_write_allows_partial_writes() {
    with_ring(|ring, _, _| async move {
        let pairs: Vec<_> = (0..100).map(|_| pair()).collect();
        let huge = vec![2; 64 << 20];
        let texts: Vec<String> = (0..100).map(|index| format!("to {index}")).collect();
        let mut writes: Vec<(&Socket, &[u8])> =
            pairs.iter().zip(&texts).map(|((_, socket), text)| (socket, text.as_bytes())).collect();
        let (_reader, full) = pair();
        writes.push((&full, &huge));
        writes.push((&full, &huge));
        writes.push((&full, &[]));
        let taken = ring.write(&writes.iter().map(|(socket, bytes)| write(socket, bytes)).collect::<Vec<_>>());
        assert!((1..huge.len()).contains(&taken[100]), "{}", taken[100]);
        assert!(taken[101] < huge.len());
        assert_eq!(taken[102], 0);
        for (((mut client, _), text), taken) in pairs.into_iter().zip(texts).zip(taken) {
            let mut read = vec![0; text.len()];
            client.read_exact(&mut read).unwrap();
            assert_eq!((read.as_slice(), taken), (text.as_bytes(), text.len()));
        }
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn waker_interrupts_every_wait() {
    with_ring(|ring, _, waker| async move {
        let mut late = 0;
        for _ in 0..20 {
            let from = waker.clone();
            let waking_thread = thread::spawn(move || {
                thread::sleep(MOMENT);
                from.ring();
            });
            let (start, mut events) = (Instant::now(), Vec::new());
            wait_for(&ring, &mut events, SOON);
            assert!(events.is_empty());
            late += u32::from(start.elapsed() >= WAIT_MAX);
            waking_thread.join().unwrap();
        }
        assert!(late < 10, "{late} of 20 waits timed out");
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn wakeup_before_the_wait_is_not_lost() {
    with_ring(|ring, _, waker| async move {
        waker.ring();
        let (start, mut events) = (Instant::now(), Vec::new());
        wait_for(&ring, &mut events, SOON);
        assert!(start.elapsed() < WAIT_MAX);
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn wait_ends_at_its_deadline_or_the_maximum() {
    with_ring(|ring, _, _| async move {
        let times = [0, 1, 30].map(Duration::from_millis).map(|wait| (Some(wait), wait));
        for (wait, least) in times.into_iter().chain([(SOON, WAIT_MAX), (None, WAIT_MAX)]) {
            let (start, mut events) = (Instant::now(), Vec::new());
            wait_for(&ring, &mut events, wait);
            assert!(events.is_empty() && start.elapsed() >= least && start.elapsed() < Duration::from_secs(4));
        }
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn a_socket_wakes_a_shard_that_waits() {
    with_ring(|ring, mut buffers, _| async move {
        let (mut client, socket) = pair();
        let _watched = ring.watch(socket, ID).unwrap();
        for _ in 0..5 {
            let writer = thread::spawn(move || {
                thread::sleep(MOMENT);
                client.write_all(b"awake").unwrap();
                client
            });
            let filled = next(&ring).pop().unwrap().filled.unwrap();
            assert_eq!(buffers.bytes(&filled), b"awake");
            buffers.give_back(filled);
            client = writer.join().unwrap();
        }
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn socket_dropped_before_submission_does_not_read_from_its_successor() {
    const NEXT: ConnId = ConnId { generation: ID.generation + 1, ..ID };
    with_ring(|ring, mut buffers, _| async move {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let accept = || {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            (client, Socket::from(listener.accept().unwrap().0))
        };
        // The next socket would reuse the dropped socket's descriptor, unless a parallel test takes it first.
        for round in 0..100 {
            let (_first, ended) = accept();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            client.write_all(b"first").unwrap();
            drop(ring.watch(ended, ID).unwrap());
            let _watched = ring.watch(Socket::from(listener.accept().unwrap().0), NEXT).unwrap();
            let mut read = Vec::new();
            while read.is_empty() {
                let events = next(&ring);
                assert!(!events.is_empty(), "round {round}: the next socket is not read");
                for mut event in events {
                    let Some(filled) = event.filled.take() else { continue };
                    assert!(event.is_for(NEXT), "round {round}: read for the dropped socket");
                    read.extend_from_slice(buffers.bytes(&filled));
                    buffers.give_back(filled);
                }
            }
            assert_eq!(read, b"first");
        }
    });
}

#[test]
fn event_does_not_match_a_reused_slot() {
    let event = Event { user_data: user_data(ID, RECEIVE), kind: EventKind::Ended, filled: None };
    assert!(event.is_for(ID));
    assert!(!event.is_for(ConnId { generation: ID.generation + 1, ..ID }));
    assert!(!event.is_for(ConnId { index: ID.index + 1, ..ID }));
}
