//! Names that the first release had elsewhere, so that programs written against it still build.
//!
//! Each module here stands for the module of this crate with the same name, which takes its part in with one line. New code names
//! the places on the right.

use crate::action::Actions;
use crate::id::ClientId;
use crate::refusal::Refusal;
use crate::roster::{Receiver, Roster};
use crate::router::Router;
use crate::session::{Request, Session, Step};
use crate::time::Time;
use crate::wire::http::Limits;

pub mod cluster {
    pub use crate::operator::{Done, JoinRefusal, Refused};

    pub mod wire {
        pub use crate::operator::JoinRefusal;
    }
}

pub mod links {
    //! What is under way to peers: [`Windows`](crate::windows::Windows).

    pub use crate::windows::{Credit, Windows as Links};
}

pub mod peer {
    pub use crate::admission::Verdict;
    pub use crate::operator::{Operation, Standing};
}

pub mod rest {
    pub use crate::operator::{ClusterView, LinkView, NodeView};
}

pub mod roster {
    pub use crate::roster::Receiver as Member;
}

pub mod wire {
    pub mod peer {
        //! Bytes of [`Mail`], with which links and the first release's programs carry what crosses nodes.

        use bytes::{Bytes, BytesMut};

        pub use crate::peer::{LIST_MAX, Payload};
        use crate::peer::{Mail, PeerMessage};
        use crate::time::Time;

        /// See [`Mail::encode`]. `None` too for what stays within its node.
        pub fn encode<'a>(message: &'a PeerMessage, now: Time, version: u8, out: &mut BytesMut) -> Option<Payload<'a>> {
            match message {
                PeerMessage::Mail(mail) => mail.encode(now, version, out),
                PeerMessage::Order(_) => None,
            }
        }

        /// See [`Mail::decode`].
        pub fn decode(bytes: Bytes, now: Time, version: u8) -> Option<PeerMessage> {
            Mail::decode(bytes, now, version).map(PeerMessage::Mail)
        }
    }
}

impl Roster {
    /// A client of this shard, whatever its channel.
    #[deprecated = "it is `receiver` now"]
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

impl Router {
    /// At the sender's shard: its reply reached nobody.
    #[deprecated = "`refused` names such senders now"]
    pub fn origin_gone(&mut self, client: ClientId, _: &mut Actions) {
        self.refused.push((client, Refusal::OriginGone));
    }
}
