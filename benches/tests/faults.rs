//! Runs the load generator against deliberately faulty servers, to check that it detects loss, duplication and
//! reordering.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic in the mock server fails the test")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use wrs_benches::cell::{Outcome, Timing, Work, echo::Echo, fanout::Fanout};
use wrs_benches::load::service::Service;
use wrs_benches::load::wire::Wire;
use wrs_tests::real::until;

/// The payload size in bytes. It fits the shortest frame header.
const SIZE: usize = 64;
/// The fault affects one in this many messages.
const EVERY: u64 = 50;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// A message is not sent.
    Drop,
    /// A message is sent twice.
    Double,
    /// A message is sent after the next one.
    Swap,
}

/// Starts a server for `/echo` and `/pub`. The fault affects every echo client, and the first client of `/pub`.
/// The server sets `has_occurred` before it affects a message.
fn serve(fault: Fault, has_occurred: Arc<AtomicBool>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let audience = Arc::new(Mutex::new(Vec::new()));
    thread::spawn(move || {
        for socket in listener.incoming() {
            let (socket, audience, has_occurred) = (socket.unwrap(), audience.clone(), has_occurred.clone());
            thread::spawn(move || client(socket, fault, &audience, &has_occurred));
        }
    });
    address
}

fn client(mut socket: TcpStream, fault: Fault, audience: &Mutex<Vec<TcpStream>>, has_occurred: &AtomicBool) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte).unwrap();
        head.push(byte[0]);
    }
    let echo = head.starts_with(b"GET /echo ");
    let own = Mutex::new(vec![socket.try_clone().unwrap()]);
    if !echo {
        audience.lock().unwrap().push(socket.try_clone().unwrap());
    }
    let accept = "HTTP/1.1 101 Switching Protocols\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n";
    socket.write_all(accept.as_bytes()).unwrap();
    let (mut count, mut late) = (0, Vec::new());
    let mut frame = [0; 6 + SIZE];
    while socket.read_exact(&mut frame).is_ok() {
        let key = [frame[2], frame[3], frame[4], frame[5]];
        let payload = frame[6..].iter().zip(key.iter().cycle()).map(|(byte, key)| byte ^ key);
        let echoed: Vec<u8> = [0x81, SIZE as u8].into_iter().chain(payload).collect();
        count += 1;
        has_occurred.fetch_or(count == EVERY, Ordering::SeqCst);
        let wrong = match fault {
            _ if count % EVERY != 0 => vec![std::mem::take(&mut late), echoed.clone()],
            Fault::None => vec![echoed.clone()],
            Fault::Drop => Vec::new(),
            Fault::Double => vec![echoed.clone(), echoed.clone()],
            Fault::Swap => {
                late = echoed.clone();
                Vec::new()
            }
        };
        // Send the delayed message after its successor.
        let wrong = if fault == Fault::Swap { wrong.into_iter().rev().collect() } else { wrong };
        let receivers = if echo { own.lock() } else { audience.lock() };
        for (index, mut receiver) in receivers.unwrap().iter().enumerate() {
            let frames = if index == 0 { wrong.concat() } else { echoed.clone() };
            // A client disconnects only when its run has ended.
            let _ = receiver.write_all(&frames);
        }
    }
}

/// Runs all workloads concurrently, so that their timeouts for lost messages overlap. Each must give the expected outcome.
fn run_all(fault: Fault, is_expected: fn(&Outcome) -> bool) {
    let works = [
        Work::Fanout(Fanout::plain(3, SIZE, 16)),
        Work::Echo(Echo { clients: 3, size: SIZE, window: 16, wire: Wire::Plain }),
    ];
    let start = |work: Work| {
        thread::spawn(move || {
            // On a busy machine, a run can end before its fault. The first run that reaches it decides.
            let outcome = until("a run has reached its fault", || run(work, fault));
            assert!(is_expected(&outcome), "{work:?}: {} lost", outcome.lost);
        })
    };
    let runs = works.map(start);
    until("the loads have ended", || runs.iter().all(JoinHandle::is_finished).then_some(()));
    for run in runs {
        run.join().unwrap();
    }
}

/// Returns `None` if the run has ended too early to prove anything.
fn run(work: Work, fault: Fault) -> Option<Outcome> {
    let timing = Timing { warm_up: Duration::from_millis(50), length: Duration::from_millis(200) };
    let has_occurred = Arc::new(AtomicBool::new(false));
    let outcome = work.run(Service::Peer(serve(fault, has_occurred.clone())), None, timing).unwrap();
    let is_conclusive = match fault {
        Fault::None => outcome.lost > 0 || outcome.score > 0.0 && outcome.times.total() > 0,
        _ => has_occurred.load(Ordering::SeqCst),
    };
    is_conclusive.then_some(outcome)
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_correct_server_loses_nothing_and_gets_a_result() {
    run_all(Fault::None, |outcome| outcome.lost == 0);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_missing_message_counts_as_lost() {
    run_all(Fault::Drop, |outcome| outcome.lost > 0);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_duplicate_message_is_detected() {
    run_all(Fault::Double, |outcome| outcome.lost > 0);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_reordered_message_is_detected() {
    run_all(Fault::Swap, |outcome| outcome.lost > 0);
}
