//! The fuzz targets' entry to the decoders of unicasts and broadcasts.

use bytes::Bytes;

use super::field::Tagged;
use super::table::{Broadcast, Unicast};

/// Panics if `bytes` decode to a message that changes when it is forwarded, or whose size flow control would miscount.
pub fn check_tagged(bytes: &Bytes) {
    check::<Unicast>(bytes);
    check::<Broadcast>(bytes);
}

fn check<T: Tagged>(bytes: &Bytes) {
    let Some(message) = T::from_bytes(bytes) else { return };
    // JSON and postcard accept several encodings of a value, so this can differ from the input.
    let encoded = message.to_bytes();
    assert_eq!(encoded.len(), message.encoded_len());
    assert_eq!(T::from_bytes(&encoded).map(|again| again.to_bytes()), Some(encoded));
}
