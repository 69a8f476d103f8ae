//! Reads the operations of a multiplexed client that sends WebSocket frames.

use super::Multiplex;
use super::execute::work_since;
use super::session::Frame;
use crate::base::allowance::Allowance;
use crate::base::id::ConnId;
use crate::protocol::frames;
use crate::protocol::io::Io;
use crate::protocol::request::wall_clock;
use crate::transport::websocket::{Incoming, Interrupt};

impl Multiplex {
    /// Returns the number of bytes that were used.
    #[inline]
    pub(super) fn read_frames(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        let (mut incoming, mut allowance) = (Incoming::new(bytes), Allowance::default());
        let interrupt = loop {
            let actions = io.cx.out.len();
            match self.read_frame(io, conn, &mut incoming, &allowance) {
                Ok(Frame::Operation(parsed)) => self.with_session(io, conn, |session| session.submit_or_hold(parsed)),
                Ok(Frame::Unparsed(payload, handle)) => {
                    self.with_session(io, conn, |session| handle(session, &payload))
                }
                Err(Interrupt::Ping(payload)) => frames::send_pong(io, conn, &payload),
                Err(interrupt) => break interrupt,
            }
            if !self.clients.contains_key(&conn) {
                return incoming.length();
            }
            allowance.spend(io.cx.now, work_since(io, actions));
        };
        if !self.start_held(io, conn) {
            return incoming.length();
        }
        frames::end_read(io, conn, &incoming, interrupt, |io, _, code| _ = self.remove_closing(io, conn, code))
    }

    /// Reads the next operation, unless the connection has to wait.
    fn read_frame(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        incoming: &mut Incoming,
        allowance: &Allowance,
    ) -> Result<Frame, Interrupt> {
        let (now, config, clock) = (io.cx.now, io.cx.config, wall_clock(io));
        let client = self.clients.get(&conn).ok_or(Interrupt::End)?;
        let mut reader = io.transport.reader(config, conn).ok_or(Interrupt::End)?.for_documents();
        if let Some(resume) = client.resumes_reading_at(&io.cx, allowance).filter(|_| !incoming.is_empty()) {
            reader.wait_until(resume);
            return Err(Interrupt::End);
        }
        let behavior = client.format.behavior;
        reader.next(now, incoming, |message| behavior.parse_frame(message.kind, &message.payload, config, clock))
    }
}
