//! The `Date` header of a response (RFC 9110 §6.6.1).
//!
//! This module reads no clock. The host supplies the time, and the header line is formatted once per update, so that a response
//! only copies it. As the RFC requires, the header is omitted while the time is unknown.

use std::time::{Duration, UNIX_EPOCH};

use bytes::{BufMut, BytesMut};

use super::ResponseFraming;

/// The length of `Date: Sun, 06 Nov 1994 08:49:37 GMT` plus CRLF.
const LINE_BYTES: usize = 37;
/// The Unix time from which `httpdate` panics.
const YEAR_10000: Duration = Duration::from_secs(253_402_300_800);

/// A preformatted `Date` header.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Date(Option<[u8; LINE_BYTES]>);

impl Date {
    /// The time is unknown, so responses have no `Date` header.
    pub(crate) const UNKNOWN: Date = Date(None);

    /// Formats a Unix time. The result is unknown if the year has more than four digits.
    pub(crate) fn at(since_epoch: Duration) -> Date {
        if since_epoch >= YEAR_10000 {
            return Date::UNKNOWN;
        }
        Date(format!("Date: {}\r\n", httpdate::fmt_http_date(UNIX_EPOCH + since_epoch)).into_bytes().try_into().ok())
    }

    /// The header line, which is empty if the time is unknown.
    pub(super) fn line(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |line| line.as_slice())
    }

    /// Inserts the header at the end of the complete response head in `out`. Does nothing if the head is incomplete.
    pub(crate) fn add_to_head(&self, out: &mut BytesMut) {
        if let Some(fields) = out.len().checked_sub(2).filter(|_| out.ends_with(b"\r\n\r\n")) {
            out.truncate(fields);
            out.put_slice(self.line());
            out.put_slice(b"\r\n");
        }
    }
}

/// The framing and date of a response. Converting from [`ResponseFraming`] gives a response without a date.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dated<'d> {
    /// The framing that the request determines.
    pub terms: ResponseFraming,
    /// The time of the response.
    pub date: &'d Date,
}

impl From<ResponseFraming> for Dated<'static> {
    fn from(framing: ResponseFraming) -> Self {
        Dated { terms: framing, date: &Date::UNKNOWN }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_date_header_is_present_only_if_the_time_is_known() {
        let date = Date::at(Duration::from_secs(784_111_777));
        assert_eq!(date.line(), b"Date: Sun, 06 Nov 1994 08:49:37 GMT\r\n");
        assert_eq!(Date::UNKNOWN.line(), b"");
        assert_eq!(Date::at(Duration::MAX), Date::UNKNOWN, "the year has more digits than the field");
    }

    #[test]
    fn a_head_that_is_complete_stays_complete() {
        let date = Date::at(Duration::ZERO);
        let mut out = BytesMut::from(&b"HTTP/1.1 101 Switching Protocols\r\nA: b\r\n\r\n"[..]);
        date.add_to_head(&mut out);
        let expected = "HTTP/1.1 101 Switching Protocols\r\nA: b\r\nDate: Thu, 01 Jan 1970 00:00:00 GMT\r\n\r\n";
        assert_eq!(std::str::from_utf8(&out).unwrap(), expected);
        let mut half = BytesMut::from(&b"HTTP/1.1 101 Switching Protocols\r\n"[..]);
        date.add_to_head(&mut half);
        assert!(half.ends_with(b"Protocols\r\n"), "an incomplete head is unchanged");
    }
}
