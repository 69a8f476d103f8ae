//! A shard's log of refused requests and forced closes, which `GET /refusals` shows, and the caller of the request being handled.

use std::net::IpAddr;
use std::sync::Arc;

use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::bus::interface::Subscribe;
use crate::telemetry::refusals::RefusalLog;

/// What is known about a request beyond its connection. It is kept while the request waits.
#[derive(Clone, Default, Debug)]
pub(super) struct Caller {
    /// The client's address, if a trusted proxy has reported it.
    pub(super) from: Option<IpAddr>,
    pub(super) user: Option<Arc<str>>,
    pub(super) channel: Option<ChannelId>,
}

impl Caller {
    pub(super) fn of(request: &Subscribe) -> Self {
        let user = request.grant.identity().map(|identity| identity.user().clone());
        Caller { from: Some(request.from), user, channel: Some(request.grant.channel()) }
    }
}

#[derive(Debug, Default)]
pub(super) struct Refusals {
    log: RefusalLog,
    summary_timer: Option<Time>,
    /// The request that is being handled.
    current: Option<(ConnId, Caller)>,
}

impl Refusals {
    pub(super) fn log(&self) -> &RefusalLog {
        &self.log
    }

    /// The log, and the slot of the timer for its next summaries.
    pub(super) fn log_mut(&mut self) -> (&mut RefusalLog, &mut Option<Time>) {
        (&mut self.log, &mut self.summary_timer)
    }

    /// Starts or resumes the handling of a connection's request.
    #[inline]
    pub(super) fn set_caller(&mut self, conn: ConnId, caller: Caller) {
        self.current = Some((conn, caller));
    }

    #[inline]
    pub(super) fn caller(&self, conn: ConnId) -> Option<&Caller> {
        self.current.as_ref().filter(|(current, _)| *current == conn).map(|(_, caller)| caller)
    }
}
