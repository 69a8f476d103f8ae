//! Message metadata: the verified sender and the event name.
//!
//! Metadata travels inside a batch, as the annotation of each message's frame (see [`frame::encode_annotated`]). A message is
//! therefore still one frame, and routing, replication and trimming need not know about it. The messages of a batch are either all
//! annotated or all plain. A page of a history can mix both.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::frame::{self, OpCode};
use super::json::put_string;
use crate::base::name::{CHARACTERS, invalid_rest};

/// The longest user id, in bytes.
pub(crate) const USER_BYTES_MAX: usize = 255;
/// The longest event name, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 100;
/// The event name of the message that reports a dead letter.
pub(crate) const DEAD_LETTER_NAME: &str = "wrs.dead";

/// The metadata of a message. It is empty by default.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct MessageMeta {
    pub(crate) user: Option<Arc<str>>,
    pub(crate) name: Option<Arc<str>>,
}

/// A borrowed [`MessageMeta`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct MetaRef<'a> {
    /// The sender. It must pass [`is_valid_user`].
    pub(crate) user: Option<&'a str>,
    /// The event name. It must pass [`is_valid_name`].
    pub(crate) name: Option<&'a str>,
}

impl<'a> MetaRef<'a> {
    pub(crate) fn is_empty(self) -> bool {
        self.user.is_none() && self.name.is_none()
    }

    /// The size of what [`MetaRef::encode`] appends for a payload of `length` bytes.
    #[inline]
    pub(crate) fn encoded_len(self, length: usize) -> usize {
        let plain = frame::encoded_len(length);
        if self.is_empty() {
            return plain;
        }
        frame::encoded_len(2 + self.user.map_or(0, str::len) + self.name.map_or(0, str::len) + plain)
    }

    /// Appends a message to a batch. Without metadata this is a plain server frame.
    pub(crate) fn encode(self, out: &mut BytesMut, opcode: OpCode, payload: &[u8]) {
        if self.is_empty() {
            return frame::encode(out, opcode, payload);
        }
        debug_assert!(
            self.user.is_none_or(is_valid_user)
                && self.name.is_none_or(|name| is_valid_name(name) || name == DEAD_LETTER_NAME),
            "{self:?}"
        );
        let (user, name) = (self.user.unwrap_or_default(), self.name.unwrap_or_default());
        frame::encode_annotated(out, [user.as_bytes(), name.as_bytes(), &[]], opcode, payload);
    }

    #[inline]
    pub(super) fn decode([user, name, _]: frame::Annotation<'a>) -> Self {
        let text = |bytes: &'a [u8]| if bytes.is_empty() { None } else { std::str::from_utf8(bytes).ok() };
        MetaRef { user: text(user), name: text(name) }
    }

    /// Appends `user` and `name` as fields of a JSON object, each after a comma. Unset fields are omitted.
    #[inline]
    pub(super) fn put_members(self, out: &mut BytesMut) {
        for (member, value) in [(&b",\"user\":"[..], self.user), (b",\"name\":", self.name)] {
            if let Some(value) = value {
                out.put_slice(member);
                put_string(out, value);
            }
        }
    }
}

/// Returns whether `user` has 1 to 255 bytes and no control characters.
pub(crate) fn is_valid_user(user: &str) -> bool {
    (1..=USER_BYTES_MAX).contains(&user.len()) && !user.contains(char::is_control)
}

/// Returns whether a publisher may choose this event name. It has the characters of a group, so that it can contain any id, as the name of a
/// schedule does. `EventSource` uses `open` and `error`, and the relay uses `wrs.…`.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let is_reserved = matches!(name, "open" | "error") || name.starts_with("wrs.");
    (1..=NAME_BYTES_MAX).contains(&name.len()) && invalid_rest(name).is_none() && !is_reserved
}

/// Describes [`is_valid_name`] for an error message, after the word "have".
pub(crate) fn name_rule() -> String {
    format!(
        "1 to {NAME_BYTES_MAX} of the characters : {CHARACTERS}. It must not be \"open\" or \"error\", or start with \"wrs.\""
    )
}

/// Returns whether any message of a page has metadata. For a single batch, [`frame::is_annotated`] is enough.
pub(crate) fn any_in(frames: &[u8]) -> bool {
    frame::ranges(frames).any(|range| frames.get(range).is_some_and(frame::is_annotated))
}

/// Returns the messages as plain server frames, without their metadata. A single message is not copied.
#[cold]
pub(crate) fn strip(frames: &Bytes) -> Bytes {
    let mut plain = frame::ranges(frames).filter_map(|range| Some(frame::without_annotation(frames.get(range)?)));
    match (plain.next(), plain.next()) {
        (None, _) => Bytes::new(),
        (Some(only), None) => frames.slice_ref(only),
        (Some(first), Some(second)) => [first, second].into_iter().chain(plain).collect::<Vec<_>>().concat().into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn reserved_and_malformed_names_are_invalid() {
        assert!(
            ["chat", "a", "order:created", "A-b_c.9", "wrs", "Open", "a@b|c=d+e~", "jos!C3!A9", &"x".repeat(100)]
                .into_iter()
                .all(is_valid_name)
        );
        for name in ["", "open", "error", "wrs.gap", "wrs.", "a b", "a\nb", "é", "a!", "a!c3", &"x".repeat(101)] {
            assert!(!is_valid_name(name), "{name:?}");
        }
    }

    proptest! {
        #[test]
        fn metadata_round_trips_and_can_be_stripped(
            messages in prop::collection::vec(
                (prop::option::of("[a-zé\" ]{1,127}"), prop::option::of("[A-Z]{1,64}"), prop_oneof![0..300_usize, 65_200..65_600_usize]),
                0..4,
            ),
        ) {
            let (mut batch, mut plain, mut expected) = (BytesMut::new(), BytesMut::new(), Vec::new());
            for (user, name, size) in &messages {
                let (meta, payload) = (MetaRef { user: user.as_deref(), name: name.as_deref() }, vec![0x83; *size]);
                meta.encode(&mut batch, OpCode::Binary, &payload);
                frame::encode(&mut plain, OpCode::Binary, &payload);
                expected.push((meta, payload));
            }
            let batch = batch.freeze();
            let decoded = frame::annotated(&batch).map(|(annotation, _, payload)| (MetaRef::decode(annotation), payload.to_vec()));
            prop_assert_eq!(&decoded.collect::<Vec<_>>(), &expected);
            prop_assert_eq!(frame::count(&batch), messages.len());
            prop_assert_eq!(any_in(&batch), expected.iter().any(|(meta, _)| !meta.is_empty()));
            prop_assert_eq!(strip(&batch), plain.freeze());
        }
    }
}
