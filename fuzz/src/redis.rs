//! Arbitrary replies of Redis, passed directly to the decoders. `relay` reaches the code behind them, but is much slower.

use bytes::Bytes;
use wrs_core::shared::Reply;
use wrs_core::unstable::fuzzing::check_reply;

use crate::input::Input;

/// No decoder looks deeper.
const DEPTH_MAX: usize = 5;

/// The input is one [`reply`].
pub(crate) fn run(data: &[u8]) {
    check_reply(&reply(&mut Input::new(data), 0));
}

/// Takes one byte for the type, and then the value.
pub(crate) fn reply(input: &mut Input<'_>, depth: usize) -> Reply {
    match input.byte() % 8 {
        0 => Reply::Integer(input.byte().cast_signed().into()),
        1 => Reply::Integer(i64::from_le_bytes(std::array::from_fn(|_| input.byte()))),
        2 => Reply::Integer(i64::MAX.wrapping_add(input.byte().cast_signed().into())),
        3 => Reply::Bytes(Bytes::copy_from_slice(input.long())),
        4 => Reply::Error(String::from_utf8_lossy(input.long()).into_owned()),
        5 if depth < DEPTH_MAX => Reply::Array((0..input.byte() % 16).map(|_| reply(input, depth + 1)).collect()),
        _ => Reply::Other,
    }
}
