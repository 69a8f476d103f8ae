//! Flow control of request bodies, against the client of `h2`.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use h2::SendStream;
use h2::client::{self, ResponseFuture, SendRequest};
use wrs_core::boot::Boot;
use wrs_core::config::{HostFacts, Options};
use wrs_core::host::Machine;
use wrs_core::id::{ConnId, ShardId};
use wrs_core::shard::Shard;

use super::pipe::Pipe;
use super::{Connection, Http2, Stream};

const SOCKET: ConnId = ConnId { index: 0, generation: 0 };
const MIB: usize = 1 << 20;
/// The most input that a connection may hold.
const BUDGET: usize = 8 * MIB;
const STREAMS_MAX: u32 = 128;

/// Both ends of a connection. The server's streams are numbered from 1.
struct Pair {
    pipe: Pipe,
    client: client::Connection<Pipe>,
    requests: SendRequest<Bytes>,
    uploads: Vec<(ResponseFuture, SendStream<Bytes>)>,
    server: Http2,
    accepted: u32,
    /// The server pauses the streams up to this number as they arrive.
    paused: u32,
    /// The bytes that the server has passed on.
    delivered: usize,
}

fn id(index: u32) -> ConnId {
    ConnId { index, generation: 0 }
}

impl Pair {
    fn new(paused: u32) -> Self {
        let (parsed, options) = Options::parse_os(["--http2".into()], [], &HostFacts::default()).unwrap();
        let shard = Shard::new(ShardId(0), Boot::new(parsed.config.into(), [7; 32], 8080, None)).with_options(&options);
        let mut server = Http2::default();
        server.connections.insert(SOCKET, Connection::new(Machine::http2_limits(&shard).unwrap()));
        let pipe = Pipe::default();
        let handshake = pin!(client::handshake(pipe.clone())).poll(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(Ok((requests, client))) = handshake else { panic!("no handshake") };
        let mut pair = Pair { pipe, client, requests, uploads: Vec::new(), server, accepted: 0, paused, delivered: 0 };
        pair.round_trip();
        pair
    }

    fn upload(&mut self, bytes: usize) {
        assert!(self.requests.poll_ready(&mut Context::from_waker(Waker::noop())).is_ready());
        let (response, mut body) =
            self.requests.send_request(http::Request::post("http://a/").body(()).unwrap(), false).unwrap();
        body.send_data(vec![0; bytes].into(), true).unwrap();
        self.uploads.push((response, body));
        self.poll_client();
    }

    fn poll_client(&mut self) {
        assert!(Pin::new(&mut self.client).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }

    fn connection(&mut self) -> &mut Connection {
        self.server.connections.get(SOCKET).unwrap()
    }

    fn held(&mut self) -> usize {
        (1..=self.accepted).filter_map(|index| Some(self.server.streams.get(id(index))?.used_window())).sum()
    }

    /// Delivers all that the client may send, and then the server's frames.
    fn round_trip(&mut self) {
        self.poll_client();
        for slice in self.pipe.take_output().chunks(16 << 10) {
            self.connection().push_input(slice);
            while let Some((request, response)) = self.connection().accept() {
                self.accepted += 1;
                let stream_id = id(self.accepted);
                let waker = self.connection().add_stream(stream_id);
                let mut stream = Stream::new(SOCKET, waker, Some(request.into_body()), response);
                stream.set_paused(self.accepted <= self.paused);
                self.server.streams.insert(stream_id, stream);
            }
            self.serve();
        }
        self.serve();
        let output = self.connection().take_output();
        self.pipe.push_input(&output);
        assert!(self.held() <= BUDGET);
    }

    fn serve(&mut self) {
        for index in 1..=self.accepted {
            if let Some(stream) = self.server.streams.get(id(index)) {
                assert!(stream.poll(), "stream {index} was reset");
                self.delivered += stream.take_input(usize::MAX).map_or(0, |input| input.len());
                stream.take_end();
            }
        }
        self.server.update_windows(SOCKET);
    }

    /// Uploads a body on a further stream, and returns how many round trips that takes.
    fn round_trips_for(&mut self, bytes: usize) -> usize {
        let total = self.delivered + bytes;
        self.upload(bytes);
        let is_done = |_: &usize| {
            self.round_trip();
            self.delivered == total
        };
        (1..100).find(is_done).expect("the upload is blocked")
    }
}

#[test]
fn a_megabyte_takes_few_round_trips_beside_some_paused_streams() {
    for paused in [0, 5] {
        let mut pair = Pair::new(paused);
        for _ in 0..paused {
            pair.upload(MIB);
        }
        for _ in 0..3 {
            pair.round_trip();
        }
        for _ in 0..3 {
            let round_trips = pair.round_trips_for(1_000_000);
            assert!(round_trips < 6, "{round_trips} with {paused} paused");
        }
    }
}

#[test]
fn the_windows_do_not_shrink_after_an_upload() {
    let mut pair = Pair::new(0);
    assert_eq!(pair.round_trips_for(1_000_000), 4);
    pair.round_trip();
    assert_eq!(pair.round_trips_for(1_000_000), 3);
}

#[test]
fn a_stream_that_is_paused_at_once_holds_only_a_normal_window() {
    let mut pair = Pair::new(1);
    pair.upload(MIB);
    for _ in 0..3 {
        pair.round_trip();
    }
    assert_eq!(pair.held(), 64 << 10);
}

#[test]
fn paused_streams_never_block_another_and_the_windows_recover() {
    for is_burst in [true, false] {
        let mut pair = Pair::new(STREAMS_MAX - 2);
        for _ in 0..pair.paused {
            pair.upload(MIB / 2);
            if !is_burst {
                pair.round_trip();
            }
        }
        for _ in 0..10 {
            pair.round_trip();
        }
        assert!(pair.held() > BUDGET / 2);
        pair.round_trips_for(MIB / 2);
        for index in 1..=pair.paused {
            pair.server.remove_stream(id(index));
        }
        for _ in 0..2 {
            pair.round_trip();
        }
        assert_eq!(pair.round_trips_for(1_000_000), 3);
    }
}
