//! A connection's output queue: under any sequence of partial writes and truncations, the peer receives whole frames in order,
//! and none that were discarded.

use bytes::{Bytes, BytesMut};
use wrs_core::unstable::codec::frame::{self, OpCode};
use wrs_core::wire::line::Line;

/// Each pair of bytes is one step. The first selects the operation and a unit of up to 128 bytes, and the second is the amount
/// in that unit. These sizes reach both chunks that are written on their own and full write buffers.
pub(crate) fn run(data: &[u8]) {
    let (mut line, mut scratch) = (Line::plain(), Vec::new());
    let (mut written, mut expected, mut serial) = (Vec::<u8>::new(), Vec::<u8>::new(), 0u8);
    for step in data.as_chunks::<2>().0.iter().take(400) {
        let amount = usize::from(step[1]) << (step[0] >> 5);
        match step[0] & 0x0F {
            0..=4 => {
                let chunk: Bytes = (0..1 + usize::from(step[0] & 3)).flat_map(|_| one(&mut serial, amount)).collect();
                expected.extend_from_slice(&chunk);
                line.push(chunk);
            }
            5 => {
                line.truncate();
                // Truncation keeps what has been written, and the rest of the frame in flight.
                let end = frame::boundary_after(&expected, written.len());
                expected.truncate(end);
            }
            _ => {
                let piece = line.piece(&mut scratch);
                let (taken, offered) = (amount.min(piece.len()), piece.len());
                written.extend_from_slice(&piece[..taken]);
                line.wrote(taken);
                if taken < offered {
                    line.hold_up();
                }
            }
        }
        assert_eq!(line.unsent(), expected.len() - written.len(), "the count of unsent bytes is wrong");
    }
    line.finish();
    while line.unsent() > 0 {
        let piece = line.piece(&mut scratch).to_vec();
        assert!(!piece.is_empty(), "unsent bytes are never written");
        written.extend_from_slice(&piece);
        line.wrote(piece.len());
    }
    assert!(line.is_finished());
    assert!(written == expected, "the peer receives different bytes");
}

/// Encodes a binary frame whose payload repeats the next serial number `bytes` times.
fn one(serial: &mut u8, bytes: usize) -> Bytes {
    *serial = serial.wrapping_add(1);
    let mut out = BytesMut::new();
    frame::encode(&mut out, OpCode::Binary, &vec![*serial; bytes]);
    out.freeze()
}
