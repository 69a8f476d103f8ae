//! The WebSocket frame reader: for any input, the items and the fault do not depend on how it is split into reads.

use wrs_core::unstable::codec::deflate::Inflate;
use wrs_core::unstable::codec::frame::{self, Fault, REASON_BYTES_MAX};
use wrs_core::unstable::codec::message::{Input, Item, Limits, Reader};

/// Small enough for typical fuzzer inputs to exceed.
const LIMITS: Limits = Limits { message_bytes_max: 300 };

/// The first byte of `data` selects compression and the read size. The rest is what the client sends.
pub(crate) fn run(data: &[u8]) {
    let Some((&how, stream)) = data.split_first() else { return };
    let (compression, step) = (how & 1 != 0, usize::from(how >> 1) + 1);
    let whole = read(stream, stream.len().max(1), compression);
    assert_eq!(read(stream, step, compression), whole, "the result depends on the read size");
    assert!(frame::boundary_after(stream, step) <= stream.len());
}

/// Parses `stream` in reads of `step` bytes. Returns the `Debug` output of each item, and the fault if there is one.
fn read(stream: &[u8], step: usize, compression: bool) -> (Vec<String>, Option<Fault>) {
    let (mut reader, mut inflate) = (Reader::new(), compression.then(Inflate::new));
    let (mut items, mut ended) = (Vec::new(), None);
    for part in stream.chunks(step) {
        let mut part = part.to_vec();
        let mut input = Input::new(&mut part);
        loop {
            match reader.next(&mut input, &LIMITS, inflate.as_mut()) {
                Ok(Some(item)) => {
                    assert!(ended.is_none(), "output follows an error");
                    check(&item);
                    items.push(format!("{item:?}"));
                }
                Ok(None) => break,
                Err(fault) => {
                    assert!(ended.is_none() && fault.reason.len() <= REASON_BYTES_MAX);
                    ended = Some(fault);
                }
            }
        }
        assert!(input.is_empty(), "input was not consumed");
    }
    (items, ended)
}

/// Checks that the item respects its size limit, and that a close code is valid.
fn check(item: &Item<'_>) {
    match item {
        Item::Message { payload, .. } => assert!(payload.len() as u64 <= LIMITS.message_bytes_max),
        Item::Ping(payload) | Item::Pong(payload) => assert!(payload.len() <= frame::CONTROL_BYTES_MAX),
        Item::Close { code, .. } => assert!(code.is_none_or(|code| code.may_be_received())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A text message in two fragments with a ping between them, a compressed binary message and a close frame. All masks are
    /// zero.
    const SEED: &[u8] = b"\x01\x82\0\0\0\0\xe2\x82\x89\x81\0\0\0\0?\x80\x81\0\0\0\0\xac\
        \xc2\x87\0\0\0\0\xf2\x48\xcd\xc9\xc9\x07\x00\x88\x85\0\0\0\0\x03\xe8bye";

    #[test]
    fn the_seed_is_parsed_up_to_its_close_frame() {
        let (items, fault) = read(SEED, 3, true);
        assert_eq!((items.len(), fault), (4, None), "{items:?}");
    }

    #[test]
    fn the_seed_passes_with_any_one_byte_changed() {
        for how in [0, 1, 2, 3, 15, 255] {
            for at in 0..SEED.len() {
                for byte in 0..=255 {
                    let mut data = vec![how];
                    data.extend_from_slice(SEED);
                    data[at + 1] = byte;
                    run(&data);
                }
            }
        }
    }
}
