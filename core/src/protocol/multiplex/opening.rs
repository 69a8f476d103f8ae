//! The state of `GET /events` or `GET /stream` before its response starts.
//!
//! The response waits until every channel of the URL is *settled*: subscribed or refused. Messages that arrive meanwhile are buffered.

use super::event::{Event, Failure, Start};
use super::output::Piece;
use crate::api::problem::Problem;
use crate::base::cursor::Since;
use crate::broker::bus::interface::{Key, Replay};
use crate::client_memory::{Charge, ClientMemory, Exhausted};
use crate::protocol::streaming::EventSource;
use crate::transport::http1::StreamId;

/// Whether a channel was subscribed, and where it starts.
pub(super) type Outcome = Result<Start, Problem>;

/// The request that waits.
#[derive(Debug)]
pub(super) struct StreamRequest {
    pub(super) stream: StreamId,
    pub(super) event_source: Option<EventSource>,
    pub(super) heartbeat_events: bool,
    /// Whether the client retries single channels, so that the stream may start without one that has failed temporarily.
    pub(super) is_partial: bool,
}

/// Output that waits for the response to start.
#[derive(Debug)]
pub(super) enum Held {
    /// Messages or gaps of a subscription, or other events.
    Pieces(Option<Key>, Vec<Piece>),
    /// A page of a history, with its channel's label. It is encoded when it is sent, so that readers can share it.
    Page(String, Replay),
}

impl Held {
    fn bytes(&self) -> usize {
        let content = match self {
            Held::Pieces(_, pieces) => pieces.iter().map(|piece| piece.bytes.len() + size_of::<Piece>()).sum(),
            Held::Page(_, Replay { page, .. }) => page.frames.len() + size_of_val(page.batches.as_slice()),
        };
        size_of::<Held>() + content
    }
}

#[derive(Debug)]
pub(super) struct Opening {
    request: StreamRequest,
    /// The label and the outcome of each channel, in the order of the URL.
    outcomes: Vec<(String, Option<Outcome>)>,
    held: Vec<Held>,
    /// How many channels resume from the end of a closed stream, and how many have reached one.
    resumed_at_end: usize,
    ended: usize,
    is_publish_only: bool,
    charge: Charge,
}

impl Opening {
    pub(super) fn new(request: StreamRequest, labels: impl Iterator<Item = String>, memory: &ClientMemory) -> Self {
        let outcomes = labels.map(|label| (label, None)).collect();
        Opening {
            request,
            outcomes,
            held: Vec::new(),
            resumed_at_end: 0,
            ended: 0,
            is_publish_only: false,
            charge: memory.empty_charge(),
        }
    }

    pub(super) fn request(&self) -> &StreamRequest {
        &self.request
    }

    /// Records a channel's outcome, and its label if that differs from what the client wrote.
    pub(super) fn settle(&mut self, index: usize, label: Option<String>, outcome: Outcome) {
        if let Some((known, slot)) = self.outcomes.get_mut(index) {
            *slot = Some(outcome);
            *known = label.unwrap_or_else(|| std::mem::take(known));
        }
    }

    pub(super) fn settle_as_publish_only(&mut self, index: usize) {
        self.settle(index, None, Ok(Start::new(Since::Now, None)));
        self.is_publish_only = true;
    }

    /// Whether the response must end if it has no subscription. False if the client only publishes, or has listed no channel.
    pub(super) fn needs_subscription(&self) -> bool {
        !self.is_publish_only && !self.outcomes.is_empty()
    }

    pub(super) fn is_settled(&self) -> bool {
        self.outcomes.iter().all(|(_, outcome)| outcome.is_some())
    }

    pub(super) fn outcomes(&self) -> impl Iterator<Item = (&str, &Outcome)> {
        self.outcomes.iter().filter_map(|(label, outcome)| Some((label.as_str(), outcome.as_ref()?)))
    }

    /// One `open` or `error` per channel.
    pub(super) fn events(&self) -> impl Iterator<Item = Event<'_>> {
        self.outcomes().map(|(channel, outcome)| match outcome {
            Ok(start) => Event::Open { id: None, channel, start: start.clone() },
            Err(problem) => Event::Error { id: None, channel: Some(channel), failure: Failure::new(problem) },
        })
    }

    /// The first channel's problem, if no channel was subscribed.
    pub(super) fn refusal(&self) -> Option<&Problem> {
        let first = self.outcomes().next()?.1.as_ref().err();
        first.filter(|_| self.outcomes().all(|(_, outcome)| outcome.is_err()))
    }

    pub(super) fn count_resumed_at_end(&mut self) {
        self.resumed_at_end += 1;
    }

    pub(super) fn count_ended(&mut self) {
        self.ended += 1;
    }

    /// Whether a subscription has reached the end of a closed stream.
    pub(super) fn has_ended(&self) -> bool {
        self.ended > 0
    }

    /// Whether every channel resumes from the end of a closed stream, or is refused permanently. Always false with `is_partial`, because
    /// that client needs the outcome of each channel.
    pub(super) fn has_nothing_to_send(&self) -> bool {
        let open = self.outcomes().filter(|(_, outcome)| outcome.as_ref().err().is_none_or(Problem::is_temporary));
        !self.request.is_partial && self.resumed_at_end > 0 && self.resumed_at_end == open.count()
    }

    /// Keeps output until the response starts. Returns false if it exceeds one send buffer per channel.
    pub(super) fn hold(&mut self, output: Held, send_buffer: usize) -> Result<bool, Exhausted> {
        self.charge.try_grow(output.bytes())?;
        self.held.push(output);
        Ok(self.charge.bytes() <= send_buffer.saturating_mul(self.outcomes.len()))
    }

    pub(super) fn held(&self) -> &[Held] {
        &self.held
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::ConnId;
    use crate::codec::http::ResponseFraming;

    fn opening(channels: usize, is_partial: bool, memory: &ClientMemory) -> Opening {
        let stream = StreamId::new(ConnId { index: 0, generation: 0 }, ResponseFraming::UNREADABLE);
        let request = StreamRequest { stream, event_source: None, heartbeat_events: false, is_partial };
        Opening::new(request, (0..channels).map(|index| format!("room:{index}")), memory)
    }

    fn settled(is_partial: bool, outcomes: Vec<Outcome>) -> Opening {
        let mut opening = opening(outcomes.len(), is_partial, &ClientMemory::new(1 << 20));
        for (index, outcome) in outcomes.into_iter().enumerate().rev() {
            opening.settle(index, None, outcome);
        }
        opening
    }

    fn subscribed() -> Outcome {
        Ok(Start::new(Since::Now, None))
    }

    fn forbidden() -> Outcome {
        Err(Problem::forbidden("No."))
    }

    #[test]
    fn outcomes_are_reported_in_the_order_of_the_url() {
        let mut opening = opening(2, false, &ClientMemory::new(1 << 20));
        opening.settle(1, Some("room:canonical".to_owned()), subscribed());
        assert!(!opening.is_settled());
        opening.settle(0, None, forbidden());
        assert!(opening.is_settled());
        assert!(matches!(
            opening.events().collect::<Vec<_>>()[..],
            [Event::Error { channel: Some("room:0"), .. }, Event::Open { channel: "room:canonical", .. }]
        ));
    }

    #[test]
    fn the_request_gets_the_first_status_if_all_channels_are_refused() {
        let status = |outcomes| settled(false, outcomes).refusal().map(|problem| problem.status.as_u16());
        assert_eq!(status(vec![Err(Problem::no_channel()), forbidden()]), Some(404));
        assert_eq!(status(vec![forbidden(), subscribed()]), None);
        assert_eq!(status(vec![subscribed(), forbidden()]), None);
    }

    #[test]
    fn there_is_nothing_to_send_if_every_channel_has_ended_or_is_refused_for_good() {
        let with_one_at_end = |is_partial, other| {
            let mut opening = settled(is_partial, vec![subscribed(), other]);
            opening.count_resumed_at_end();
            opening.has_nothing_to_send()
        };
        assert!(with_one_at_end(false, forbidden()));
        assert!(!with_one_at_end(false, subscribed()));
        assert!(!with_one_at_end(false, Err(Problem::unavailable("Later.", 1))));
        assert!(!with_one_at_end(true, forbidden()));
        assert!(!settled(false, vec![forbidden()]).has_nothing_to_send());
    }

    #[test]
    fn held_output_is_limited_to_one_send_buffer_per_channel_and_to_the_client_memory() {
        let output = |bytes| Held::Pieces(None, vec![Piece { bytes: vec![0; bytes].into(), cursor: None }]);
        let memory = ClientMemory::new(1 << 20);
        let mut opening = opening(2, false, &memory);
        assert_eq!([(); 3].map(|()| opening.hold(output(9_000), 10_000).ok()), [Some(true), Some(true), Some(false)]);
        assert!(memory.used() >= 27_000);
        assert!(opening.hold(output(1 << 20), usize::MAX).is_err());
        drop(opening);
        assert_eq!(memory.used(), 0);
    }
}
