//! Tells HTTP/2 from HTTP/1.1 by a connection's first bytes. Clients that have negotiated it in TLS start with the same preface.

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// What a socket speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    /// The socket's bytes go to the shard.
    Other,
    /// The peer has sent this many bytes, which all match the preface and are withheld.
    Undecided(u8),
    Http2,
}

/// The result of looking at more input.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Detected {
    Nothing,
    /// Both carry the bytes that were withheld before this input.
    Other(&'static [u8]),
    Http2(&'static [u8]),
}

impl Protocol {
    pub(crate) fn detect(&mut self, input: &[u8]) -> Detected {
        let Protocol::Undecided(matched) = *self else { return Detected::Nothing };
        let (withheld, rest) = PREFACE.split_at(usize::from(matched).min(PREFACE.len()));
        if input.starts_with(rest) {
            *self = Protocol::Http2;
            Detected::Http2(withheld)
        } else if rest.starts_with(input) {
            *self = Protocol::Undecided(matched + input.len() as u8);
            Detected::Nothing
        } else {
            *self = Protocol::Other;
            Detected::Other(withheld)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preface_may_be_split_anywhere() {
        for split in 0..PREFACE.len() {
            let (mut protocol, (first, second)) = (Protocol::Undecided(0), PREFACE.split_at(split));
            assert_eq!(protocol.detect(first), Detected::Nothing);
            assert_eq!(protocol.detect(&[second, b"more"].concat()), Detected::Http2(first));
        }
    }

    #[test]
    fn a_request_that_starts_like_the_preface_loses_no_byte() {
        let mut protocol = Protocol::Undecided(0);
        assert_eq!(protocol.detect(b"P"), Detected::Nothing);
        assert_eq!((protocol.detect(b"OST /"), protocol), (Detected::Other(b"P"), Protocol::Other));
    }
}
