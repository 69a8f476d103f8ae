//! Bytes through a WebSocket-to-TCP tunnel of wrs and of websockify. This program is both the client and the target.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use wrs_benches::load::server::Process;
use wrs_benches::load::service::Room;
use wrs_benches::load::{conn, driver, frame};
use wrs_benches::payload;

use crate::run::{API_TOKEN, Run, print_ratio};

const BINARY: u8 = 2;
/// The bytes that are sent before the sender waits for their arrival.
const TRANSFER_SIZE: usize = 8 << 20;

#[derive(Clone, Copy)]
enum Proxy {
    Wrs,
    Websockify,
}

#[derive(Clone, Copy)]
enum Direction {
    ToClient,
    ToTarget { message_size: usize },
}

const WORKLOADS: [(&str, Direction); 3] = [
    ("to the client", Direction::ToClient),
    ("to the target, messages of 64 KiB", Direction::ToTarget { message_size: 64 << 10 }),
    ("to the target, messages of 1 KiB", Direction::ToTarget { message_size: 1 << 10 }),
];

pub fn run(run: &Run) -> io::Result<()> {
    if !run.wants("tunnel") {
        return Ok(());
    }
    let data = payload::text(TRANSFER_SIZE).into_bytes();
    for (name, direction) in WORKLOADS {
        let [wrs, peer] = run.rotate([Proxy::Wrs, Proxy::Websockify], |proxy| measure(run, proxy, direction, &data))?;
        print_ratio(&format!("Tunnel ÷ websockify, {name}"), "≥ 3", "MB", &wrs, &peer)?;
    }
    Ok(())
}

/// Returns megabytes per CPU-second.
fn measure(run: &Run, proxy: Proxy, direction: Direction, data: &[u8]) -> io::Result<f64> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let server = match proxy {
        Proxy::Wrs => run.start_relay(&[("WRS_TUNNELS", &format!("bench={address}"))])?,
        Proxy::Websockify => run.start_peer(&format!("websockify 127.0.0.1:{{port}} {address} 2>/dev/null"))?,
    };
    let mut client = driver::connect(server.address)?;
    conn::upgrade(&mut client, &Room::plain(server.address, format!("/tunnels/bench?auth={API_TOKEN}")))?;
    let (target, _) = listener.accept()?;
    target.set_nodelay(true)?;
    target.set_read_timeout(client.read_timeout()?)?;
    target.set_write_timeout(client.write_timeout()?)?;

    let (sender, receiver, encoded) = match direction {
        Direction::ToClient => (&target, &client, data.to_vec()),
        Direction::ToTarget { message_size } => (&client, &target, binary_messages(data, message_size)),
    };
    let transfer_for = |duration| {
        let (start, mut bytes) = (Instant::now(), 0);
        while start.elapsed() < duration {
            transfer(sender, &encoded, || receive(receiver, direction, data))?;
            bytes += data.len();
        }
        io::Result::Ok(bytes)
    };
    transfer_for(run.warm_up())?;
    let before = cpu_with_children(server.process())?;
    let bytes = transfer_for(run.duration())?;
    Ok(bytes as f64 / 1e6 / cpu_with_children(server.process())?.saturating_sub(before).as_secs_f64())
}

fn binary_messages(data: &[u8], size: usize) -> Vec<u8> {
    let mut frames = Vec::new();
    for message in data.chunks(size) {
        frame::control(BINARY, message, &mut frames);
    }
    frames
}

/// Writes `bytes` while another thread runs `receive`.
fn transfer(mut sender: &TcpStream, bytes: &[u8], receive: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    thread::scope(|scope| {
        let receiver = scope.spawn(receive);
        let sent = sender.write_all(bytes);
        receiver.join().map_err(|_| io::Error::other("the receiver panicked"))?.and(sent)
    })
}

/// Reads until all of `expected` has arrived, and compares every byte.
fn receive(mut socket: &TcpStream, direction: Direction, expected: &[u8]) -> io::Result<()> {
    let (mut buffer, mut filled, mut missing) = (vec![0; conn::READ_SIZE], 0, Some(expected));
    while missing.is_some_and(|missing| !missing.is_empty()) {
        match socket.read(buffer.get_mut(filled..).unwrap_or_default())? {
            0 => return Err(io::Error::other("the tunnel closed")),
            length => filled += length,
        }
        let input = buffer.get(..filled).unwrap_or_default();
        let mut check = |bytes: &[u8]| missing = missing.and_then(|missing| missing.strip_prefix(bytes));
        let used = match direction {
            Direction::ToClient => frame::scan(input, |_, message| check(message))?,
            Direction::ToTarget { .. } => {
                check(input);
                filled
            }
        };
        buffer.copy_within(used..filled, 0);
        filled -= used;
    }
    missing.map(drop).ok_or_else(|| io::Error::other("the tunnel delivered other bytes than were sent"))
}

/// The CPU time of a process and its running descendants. websockify forks a process for each connection.
fn cpu_with_children(process: Process) -> io::Result<Duration> {
    let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", process.0))?;
    let children = children.split_whitespace().filter_map(|id| id.parse().ok()).map(Process);
    children.map(cpu_with_children).chain([process.cpu()]).sum()
}
