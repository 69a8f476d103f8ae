//! Released methods of internal types that the core no longer has.

use crate::base::time::Time;
use crate::broker::router::table::{Receiver, SubscriptionTable};
use crate::codec::http::Limits;
use crate::transport::session::{Request, Session, Step};

impl SubscriptionTable {
    /// Returns a client of this shard, in any channel.
    #[deprecated = "use `receiver`"]
    pub fn member(&self, serial: u64) -> Option<&Receiver> {
        self.receiver(serial)
    }
}

impl Session {
    /// As [`Session::read_request`], with one limit for all bodies and every header field in a map.
    pub fn next_request(&mut self, now: Time, bytes: &[u8], limits: &Limits) -> (usize, Step) {
        let (used, step) = self.read_request(now, bytes, limits, |_| limits.body_bytes_max);
        let step = match step {
            Step::More => Step::More,
            Step::Continue => Step::Continue,
            Step::Refused(fault) => Step::Refused(fault),
            Step::Request(request) => match request.head.with_map() {
                Ok(head) => Step::Request(Box::new(Request { head, body: request.body })),
                Err(fault) => Step::Refused(fault),
            },
        };
        (used, step)
    }
}
