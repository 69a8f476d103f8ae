//! `GET /readyz` from the outbox's forwarder. A ready node responds with its [`Installation`], or with an empty text if it may own no table.

use super::{Management, Pending};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::base::versions::INSTALLATIONS_SINCE;
use crate::model::catalogue::Command;
use crate::model::installation::Installation;
use crate::protocol::io::Io;
use crate::transport::http1::StreamId;

impl Management {
    /// The node is ready. Proposes an id if it needs one, and calls this again with the outcome.
    pub(super) fn respond_with_installation(&mut self, io: &mut Io, stream: StreamId) -> Result<(), Problem> {
        let may_own = io.broker.namespaces().may_own_outbox(io.cx.config);
        let installation = io.broker.catalogue().installation().filter(|_| may_own);
        if may_own && installation.is_none() && io.broker.members().all_support(INSTALLATIONS_SINCE) {
            let new = Some(Installation::new(io.cx.env.random.bits(), false));
            return self.propose(io, stream, Pending::Identify, Command::Identify { old: None, new });
        }
        let text = installation.map(|installation| installation.to_string()).unwrap_or_default();
        io.respond(stream, Ok(Response::uncached("text/plain", text.into())));
        Ok(())
    }
}
