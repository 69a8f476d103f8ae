//! A replica's part in elections: when it campaigns, and what it runs for the term that it has won.

use wrs_raft::{Raft, Role};

use crate::machine::Machine;
use crate::partition::context::Context;
use crate::partition::service::Service;
use crate::partition::supervisor::Supervisor;
use crate::protocol::Leadership;

/// When the control plane reports the leader as gone, the voters campaign one after another at this interval.
const CAMPAIGN_STAGGER_MS: u64 = 150;

/// What lasts for one term of this node's leadership.
struct Leading {
    term: u64,
    supervisor: Supervisor,
    /// Present while the leader accepts requests.
    service: Option<Service>,
}

#[derive(Default)]
pub(super) struct Election {
    campaign_at: Option<u64>,
    leading: Option<Leading>,
}

impl Election {
    /// The term in which this node leads.
    pub(super) fn term(&self) -> Option<u64> {
        self.leading.as_ref().map(|leading| leading.term)
    }

    pub(super) fn supervisor(&self) -> Option<&Supervisor> {
        self.leading.as_ref().map(|leading| &leading.supervisor)
    }

    pub(super) fn supervisor_mut(&mut self) -> Option<&mut Supervisor> {
        self.leading.as_mut().map(|leading| &mut leading.supervisor)
    }

    pub(super) fn service(&self) -> Option<&Service> {
        self.leading.as_ref()?.service.as_ref()
    }

    pub(super) fn service_mut(&mut self) -> Option<&mut Service> {
        self.leading.as_mut()?.service.as_mut()
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        let deadlines =
            [self.campaign_at, self.supervisor().map(Supervisor::deadline), self.service().and_then(Service::deadline)];
        deadlines.into_iter().flatten().min()
    }

    /// Schedules an election without waiting for the election timeout. Raft's pre-vote keeps it from disturbing a live leader.
    pub(super) fn schedule_campaign(&mut self, cx: &Context<'_>, raft: &Raft) {
        let voters = raft.conf().voters.iter();
        let earlier = voters.filter(|node| node.0 < cx.view.node && cx.session_of(node.0).is_some()).count();
        self.campaign_at = Some(cx.now + earlier as u64 * CAMPAIGN_STAGGER_MS);
    }

    /// Returns whether to campaign now. A campaign that is due is dropped if the group has found a leader, or if this node already campaigns.
    pub(super) fn take_campaign(&mut self, now: u64, raft: &Raft) -> bool {
        self.campaign_at.take_if(|at| *at <= now).is_some() && raft.leader().is_none() && raft.role() != Role::Candidate
    }

    /// Keeps the supervisor and the service from outliving their term.
    pub(super) fn follow_role(&mut self, raft: &Raft) {
        let term = (raft.role() == Role::Leader).then(|| raft.term());
        if term != self.term() {
            self.leading = term.map(|term| Leading { term, supervisor: Supervisor::default(), service: None });
        }
    }

    /// The members or this node's session have changed. The service ends with the session.
    pub(super) fn on_view(&mut self, cx: &Context<'_>) {
        let Some(Leading { supervisor, service, .. }) = &mut self.leading else { return };
        service.take_if(|service| service.leadership().session != cx.view.session);
        if let Some(service) = service {
            service.on_view(cx);
        }
        supervisor.probe_now();
    }

    /// Makes the leader accept requests.
    pub(super) fn start_service(&mut self, cx: &Context<'_>, generation: u64, machine: &Machine) {
        let Some(Leading { term, service: service @ None, .. }) = &mut self.leading else {
            return debug_assert!(false, "the node does not lead, or already accepts requests");
        };
        *service = Some(Service::start(cx, Leadership { generation, term: *term, session: cx.view.session }, machine));
    }

    /// Proposes the service's waiting commands. The store may grow to `own_capacity`, provided that a majority has room for it too.
    pub(super) fn propose(&mut self, cx: &mut Context<'_>, raft: &mut Raft, own_capacity: u64) {
        if let Some(Leading { supervisor, service: Some(service), .. }) = &mut self.leading {
            let capacity = own_capacity.min(supervisor.membership().majority_capacity(cx, raft));
            service.propose(cx, raft, supervisor.throttle(), capacity);
        }
    }
}
