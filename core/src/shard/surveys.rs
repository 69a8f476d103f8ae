//! What takes all shards to answer: how many clients channels have and when they were last used, and the figures of the node.

use std::collections::BTreeMap;

use super::Shard;
use crate::action::{Action, Actions};
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ConnId, GATE, Life};
use crate::base::time::Time;
use crate::model::catalogue::Channel;
use crate::peer::{Mail, Order, PeerId, Tally, Ticket};
use crate::rest::{Answer, ChannelView};
use crate::telemetry::metrics::Metrics;
use crate::wire::http::Terms;

/// What a survey is for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    /// `GET /channels/{id}`.
    Get { conn: ConnId, terms: Terms, has_history: bool },
    /// A piece of `GET /channels`.
    List { conn: ConnId },
    /// A request has sent messages, and is told how many clients there are.
    Post(u64),
    /// The countdown of a channel is at zero as far as this shard knows, since this time.
    Expire(Time),
    /// A sibling asks about this node's gate and other nodes, or another node about this one.
    Peer { peer: PeerId, ticket: Ticket },
}

/// A survey under way.
#[derive(Debug)]
pub(super) struct Survey {
    purpose: Purpose,
    channels: Vec<ChannelId>,
    tallies: Vec<Tally>,
    /// Which channels each peer was asked about, as indexes.
    questions: BTreeMap<PeerId, Vec<usize>>,
}

impl Survey {
    /// Who waits for its end, and is owed a whole answer.
    pub(super) fn asker(&self) -> Option<(ConnId, Terms)> {
        match self.purpose {
            Purpose::Get { conn, terms, .. } => Some((conn, terms)),
            Purpose::List { .. } | Purpose::Post(_) | Purpose::Expire(_) | Purpose::Peer { .. } => None,
        }
    }
}

/// What shows a channel.
#[derive(Debug)]
pub(super) enum Shown {
    /// The answer to a survey.
    Surveyed(Survey),
    /// The answer to its creator.
    Created { conn: ConnId, terms: Terms, id: ChannelId, channel: Channel, token: String },
}

/// Channels that are about to be shown, and where the histories of those end that have one.
#[derive(Debug)]
pub(super) struct View {
    shown: Shown,
    ends: BTreeMap<ChannelId, Cursor>,
    /// How many homes have not said where theirs ends.
    left: usize,
}

impl View {
    /// Who waits for it, and is owed a whole answer.
    pub(super) fn asker(&self) -> Option<(ConnId, Terms)> {
        match &self.shown {
            Shown::Surveyed(survey) => survey.asker(),
            Shown::Created { conn, terms, .. } => Some((*conn, *terms)),
        }
    }
}

/// The figures of all shards and of the process, as far as they have come.
#[derive(Debug)]
pub(super) struct Figures {
    conn: ConnId,
    terms: Terms,
    sum: Box<Metrics>,
    /// How many have not told theirs.
    left: usize,
}

impl Figures {
    /// Who waits for them.
    pub(super) fn asker(&self) -> (ConnId, Terms) {
        (self.conn, self.terms)
    }
}

impl Shard {
    /// What this shard itself knows of a channel.
    pub(super) fn tally(&self, channel: ChannelId) -> Tally {
        match (self.router.roster.get(channel), self.catalogue.get(channel)) {
            (Some(local), _) => Tally { clients: local.receivers.len() as u64, active: local.active },
            (None, Some(entry)) => Tally { clients: 0, active: entry.since },
            (None, None) => Tally { clients: 0, active: Time::ZERO },
        }
    }

    /// Asks everybody that has clients on these channels. The answer comes later, also where this shard knows it all:
    /// whoever asks may hold the session that is to be answered.
    pub(super) fn survey(&mut self, purpose: Purpose, channels: Vec<ChannelId>, out: &mut Actions) {
        let (siblings, nodes) = match purpose {
            Purpose::Peer { peer: PeerId::Shard(_), .. } => (false, true),
            Purpose::Peer { peer: PeerId::Node(_), .. } => (true, false),
            Purpose::Get { .. } | Purpose::List { .. } | Purpose::Post(_) if mutant!(CountsOnlyHere) => (true, false),
            Purpose::Expire(_) if mutant!(ExpiresByOwnClockAlone) => (false, false),
            Purpose::Get { .. } | Purpose::List { .. } | Purpose::Post(_) | Purpose::Expire(_) => (true, true),
        };
        // Who has left, or can go on no longer, may be counted out already and get no answer.
        let nodes = nodes && !self.left;
        let tallies = channels.iter().map(|channel| self.tally(*channel)).collect();
        let mut questions: BTreeMap<PeerId, Vec<usize>> = BTreeMap::new();
        // The gate knows when a channel was used where nobody has clients on it. A list does without: it may hold a million channels.
        let is_for_use = matches!(purpose, Purpose::Get { .. } | Purpose::Expire(_));
        let asks_gate = is_for_use && siblings && !self.router.is_gate();
        for (index, channel) in channels.iter().enumerate() {
            let mut ask = |peer| questions.entry(peer).or_default().push(index);
            let Some(local) = self.router.roster.get(*channel) else {
                if asks_gate {
                    ask(PeerId::Shard(GATE));
                }
                continue;
            };
            if siblings {
                local.elsewhere.iter().for_each(|shard| ask(PeerId::Shard(*shard)));
            }
            let is_gate_left = !(siblings && local.elsewhere.contains(&GATE));
            match &local.nodes {
                None if asks_gate && is_gate_left => ask(PeerId::Shard(GATE)),
                _ if !nodes => {}
                Some(known) => known.interested.iter().for_each(|life| ask(PeerId::Node(*life))),
                None if local.abroad && is_gate_left => ask(PeerId::Shard(GATE)),
                None => {}
            }
        }
        let survey = Survey { purpose, channels, tallies, questions };
        let asked: Vec<(PeerId, Vec<ChannelId>)> = survey
            .questions
            .iter()
            .map(|(peer, indexes)| {
                (*peer, indexes.iter().filter_map(|index| survey.channels.get(*index).copied()).collect())
            })
            .collect();
        let ticket = self.tickets.draw();
        self.tickets.surveys.insert(ticket, survey);
        if asked.is_empty() {
            self.say(self.here, Mail::Surveyed { ticket, tallies: Vec::new() }, out);
        }
        for (peer, channels) in asked {
            self.router.forward(peer, Mail::Survey { ticket, channels }, None, out);
        }
    }

    /// A peer asks: the gate answers a sibling for the other nodes too, and another node for its siblings too.
    pub(super) fn asked_for_tallies(
        &mut self,
        peer: PeerId,
        ticket: Ticket,
        channels: Vec<ChannelId>,
        out: &mut Actions,
    ) {
        if self.router.is_gate() {
            return self.survey(Purpose::Peer { peer, ticket }, channels, out);
        }
        let tallies = channels.into_iter().map(|channel| self.tally(channel)).collect();
        self.router.forward(peer, Mail::Surveyed { ticket, tallies }, None, out);
    }

    /// A peer has answered a survey.
    pub(super) fn surveyed(&mut self, now: Time, ticket: Ticket, from: PeerId, tallies: &[Tally], out: &mut Actions) {
        let Some(survey) = self.tickets.surveys.get_mut(&ticket) else { return };
        let indexes = survey.questions.remove(&from).unwrap_or_default();
        for (index, tally) in indexes.into_iter().zip(tallies) {
            if let Some(sum) = survey.tallies.get_mut(index) {
                sum.clients += tally.clients;
                sum.active = sum.active.max(tally.active);
            }
        }
        if survey.questions.is_empty()
            && let Some(survey) = self.tickets.surveys.remove(&ticket)
        {
            self.survey_done(now, survey, out);
        }
    }

    /// Nodes whose lives have ended answer no more, and have no clients.
    pub(super) fn forget_dead_surveyed(&mut self, now: Time, out: &mut Actions) {
        let members = self.router.members.clone();
        self.forget_surveyed(now, |life| members.node_of(life).is_none(), out);
    }

    /// Who answers no more: whom this node has asked, or all once its own life has ended.
    pub(super) fn forget_surveyed(&mut self, now: Time, is_dead: impl Fn(Life) -> bool, out: &mut Actions) {
        let mut silent: Vec<(Ticket, PeerId)> = Vec::new();
        for (ticket, survey) in &self.tickets.surveys {
            let dead = survey.questions.keys().filter(|peer| match peer {
                PeerId::Node(life) => is_dead(*life),
                PeerId::Shard(_) => false,
            });
            silent.extend(dead.map(|peer| (*ticket, *peer)));
        }
        for (ticket, peer) in silent {
            self.surveyed(now, ticket, peer, &[], out);
        }
    }

    fn survey_done(&mut self, now: Time, survey: Survey, out: &mut Actions) {
        let Survey { purpose, ref channels, ref tallies, .. } = survey;
        match purpose {
            Purpose::Get { has_history: false, .. } => self.show(now, Shown::Surveyed(survey), Vec::new(), out),
            Purpose::Get { .. } | Purpose::List { .. } => {
                let kept = channels.iter().copied().filter(|channel| self.retention(*channel).is_some()).collect();
                self.show(now, Shown::Surveyed(survey), kept, out);
            }
            Purpose::Post(serial) => {
                let clients = tallies.first().map_or(0, |tally| tally.clients);
                self.audience_is_known(now, serial, clients, out);
            }
            Purpose::Peer { peer, ticket } => {
                let tallies = survey.tallies;
                self.router.forward(peer, Mail::Surveyed { ticket, tallies }, None, out);
            }
            Purpose::Expire(asked) => {
                if let (Some(channel), Some(tally)) = (channels.first(), tallies.first()) {
                    self.expire(asked, *channel, tally.active, out);
                }
            }
        }
    }

    /// Shows channels, once the homes of these histories have said where each ends.
    pub(super) fn show(&mut self, now: Time, shown: Shown, kept: Vec<ChannelId>, out: &mut Actions) {
        let view = View { shown, ends: BTreeMap::new(), left: kept.len() };
        if kept.is_empty() {
            return self.view_is_complete(now, view, out);
        }
        let ticket = self.tickets.draw();
        self.tickets.views.insert(ticket, view);
        for channel in kept {
            self.ask_for_end(channel, ticket, out);
        }
    }

    /// The home of a history has said where it ends; `None` if the channel has gone meanwhile.
    pub(super) fn end_is_known(
        &mut self,
        now: Time,
        ticket: Ticket,
        channel: ChannelId,
        end: Option<Cursor>,
        out: &mut Actions,
    ) {
        let Some(view) = self.tickets.views.get_mut(&ticket) else { return };
        view.ends.extend(end.map(|end| (channel, end)));
        view.left = view.left.saturating_sub(1);
        if view.left == 0
            && let Some(view) = self.tickets.views.remove(&ticket)
        {
            self.view_is_complete(now, view, out);
        }
    }

    fn view_is_complete(&mut self, now: Time, View { shown, ends, .. }: View, out: &mut Actions) {
        match shown {
            Shown::Surveyed(Survey { purpose: Purpose::List { conn }, channels, tallies, .. }) => {
                self.list_piece(now, conn, &channels, (&tallies, &ends), out);
            }
            Shown::Surveyed(Survey { purpose: Purpose::Get { conn, terms, .. }, channels, tallies, .. }) => {
                if let (Some(channel), Some(tally)) = (channels.first(), tallies.first()) {
                    self.answer_get(now, conn, terms, *channel, (*tally, ends.get(channel).copied()), out);
                }
            }
            Shown::Surveyed(_) => {}
            Shown::Created { conn, terms, id, channel, token } => {
                let view = view(now, id, &channel, (Tally { clients: 0, active: now }, ends.get(&id).copied()));
                let answer = Answer::created(&view, &token, self.rendering());
                self.answer_later(now, conn, terms, Ok(answer), out);
            }
        }
    }

    /// Asks all shards for their figures, this one too, and the host for those of the process.
    pub(super) fn measure(&mut self, conn: ConnId, terms: Terms, out: &mut Actions) {
        let left = usize::from(self.config.shards.max(1)) + usize::from(self.measures);
        let ticket = self.tickets.draw();
        self.tickets.figures.insert(ticket, Figures { conn, terms, sum: Box::default(), left });
        if self.measures {
            out.push(Action::Measure { ticket });
        }
        self.say(self.here, Order::Measure(ticket), out);
        self.say_to_others(|| Order::Measure(ticket), out);
    }

    /// A shard has told its figures, or the host those of the process.
    pub(super) fn measured(&mut self, now: Time, ticket: Ticket, metrics: &Metrics, out: &mut Actions) {
        let Some(figures) = self.tickets.figures.get_mut(&ticket) else { return };
        figures.sum.merge(metrics);
        figures.left = figures.left.saturating_sub(1);
        if figures.left == 0
            && let Some(Figures { conn, terms, sum, .. }) = self.tickets.figures.remove(&ticket)
        {
            self.answer_metrics(now, conn, terms, &sum, out);
        }
    }
}

/// A channel as an answer shows it.
pub(super) fn view(now: Time, id: ChannelId, channel: &Channel, (tally, end): (Tally, Option<Cursor>)) -> ChannelView {
    let countdown_ms = channel.timeout_ms.map(|timeout| {
        let idle = u64::try_from(now.since(tally.active).as_millis()).unwrap_or(u64::MAX);
        timeout.saturating_sub(idle)
    });
    ChannelView {
        id,
        pattern: channel.pattern,
        timeout_ms: channel.timeout_ms,
        countdown_ms,
        client_limit: channel.client_limit,
        clients: tally.clients,
        history: channel.history.map(|retention| (retention, end)),
    }
}
