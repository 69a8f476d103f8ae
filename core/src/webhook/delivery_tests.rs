//! Tests of the delivery state machine: batching, retries and failover.

use proptest::prelude::*;

use super::*;
use crate::base::cursor::LogId;
use crate::webhook::{Batch, HookId, KEY_BYTES, Key, Url};

fn hook(batch: Option<Batch>) -> Hook {
    Hook {
        url: Url::parse("http://a/b").unwrap(),
        key: Key([1; KEY_BYTES]),
        old_key: None,
        batch,
        start: at(0),
        version: 0,
        turn: 0,
        is_disabled: false,
        options: Default::default(),
    }
}

fn at(offset: u64) -> Cursor {
    Cursor { log_id: LogId::of_bits(7), offset }
}

fn secs(secs: u64) -> Time {
    Time::from_millis(secs * 1_000)
}

/// A history with messages up to `last`, of which those after `evicted` are retained.
#[derive(Clone, Copy, Default)]
struct History {
    evicted: u64,
    last: u64,
}

impl History {
    fn ahead(self, delivery: &Delivery, hook: &Hook) -> Ahead {
        let place = delivery.consumer_offset.at.offset;
        let lost = self.evicted.saturating_sub(place);
        let resume = if lost > 0 { Resume::Gap(Some(lost)) } else { Resume::Exact };
        let (before, reach) = (place + lost, delivery.lookahead(hook));
        let end = self.last.min(before + reach);
        Ahead { resume, before: at(before), end: at(end), more: end < self.last }
    }

    fn next_step(self, now: Time, delivery: &mut Delivery, hook: &Hook) -> Step {
        let ahead = self.ahead(delivery, hook);
        delivery.next_step(now, hook, &ahead)
    }

    /// Returns the next step, with a replica that acknowledges offsets immediately.
    fn step(self, now: Time, delivery: &mut Delivery, hook: &Hook) -> Step {
        loop {
            match self.next_step(now, delivery, hook) {
                Step::ReplicateOffset => delivery.on_offset_replicated(),
                step => return step,
            }
        }
    }
}

fn messages(end: u64) -> Step {
    Step::Call(DeliveryRange { end: at(end), what: Contents::Messages })
}

#[test]
fn messages_are_sent_one_at_a_time_after_the_replica_has_the_offset() {
    let (hook, now) = (hook(None), secs(1));
    let mut delivery = Delivery::resume(&hook, None);
    let history = History { evicted: 0, last: 2 };
    assert_eq!(history.next_step(now, &mut delivery, &hook), Step::ReplicateOffset);
    assert_eq!(
        history.next_step(now, &mut delivery, &hook),
        Step::Rest(None),
        "the replica has not acknowledged the offset"
    );
    delivery.on_offset_replicated();
    assert_eq!(history.next_step(now, &mut delivery, &hook), messages(1));
    assert_eq!(history.next_step(now, &mut delivery, &hook), Step::Rest(None), "a request is in flight");
    assert_eq!(delivery.on_response(now, 1, RequestOutcome::Status(204, None), 0), Step::Rest(None));
    assert_eq!(delivery.consumer_offset.at, at(1));
    assert_eq!(history.step(now, &mut delivery, &hook), messages(2));
    delivery.on_response(now, 1, RequestOutcome::Status(200, None), 0);
    assert_eq!(
        history.next_step(now, &mut delivery, &hook),
        Step::ReplicateOffset,
        "the final offset is replicated too"
    );
    delivery.on_offset_replicated();
    assert_eq!(history.next_step(now, &mut delivery, &hook), Step::Rest(None));
    assert_eq!((delivery.consumer_offset.at, delivery.consumer_offset.next), (at(2), None));
}

#[test]
fn a_failed_request_is_retried_with_backoff_for_a_day() {
    let hook = hook(None);
    let mut delivery = Delivery::resume(&hook, None);
    let history = History { evicted: 0, last: 1 };
    let (mut now, mut waits) = (secs(0), Vec::new());
    let began = 5_000_000;
    let end = loop {
        assert_eq!(history.step(now, &mut delivery, &hook), messages(1), "{waits:?}");
        let wall = began + now.as_nanos() / 1_000_000;
        match delivery.on_response(now, wall, RequestOutcome::Status(500, None), 20) {
            Step::Rest(Some(until)) => {
                assert_eq!(
                    history.next_step(now, &mut delivery, &hook),
                    Step::Rest(Some(until)),
                    "the retry is not due yet"
                );
                assert_eq!(delivery.next_try(), Some(until));
                waits.push(until.since(now).as_secs());
                now = until;
            }
            step => break step,
        }
    };
    assert_eq!(waits[..11], [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]);
    assert_eq!(end, Step::Disable);
    assert!(now >= secs(86_400) && now < secs(86_400 + 300), "{now:?}");
    assert_eq!(delivery.last.error.as_deref(), Some("the endpoint responded with 500"));
}

#[test]
fn jitter_changes_a_delay_by_at_most_a_fifth() {
    let waits: Vec<u128> = (0..1_000).map(|random| back_off(4, random).as_millis()).collect();
    assert_eq!((waits.iter().min(), waits.iter().max()), (Some(&6_400), Some(&9_600)));
    assert_eq!(back_off(u32::MAX, 20), RETRY.max);
}

#[test]
fn a_receiver_can_delay_retries_and_delete_the_webhook() {
    let (hook, now) = (hook(None), secs(10));
    let history = History { evicted: 0, last: 1 };
    let mut delivery = Delivery::resume(&hook, None);
    history.step(now, &mut delivery, &hook);
    let wait = |seconds| RequestOutcome::Status(429, Some(Duration::from_secs(seconds)));
    assert_eq!(delivery.on_response(now, 1, wait(60), 20), Step::Rest(Some(secs(70))));
    history.step(secs(70), &mut delivery, &hook);
    assert_eq!(
        delivery.on_response(secs(70), 1, wait(1), 20),
        Step::Rest(Some(secs(72))),
        "a Retry-After shorter than the backoff is ignored"
    );
    history.step(secs(72), &mut delivery, &hook);
    assert_eq!(delivery.on_response(secs(72), 1, RequestOutcome::Status(410, None), 0), Step::Delete);
    assert_eq!(history.next_step(secs(99), &mut delivery, &hook), Step::Rest(None));
    delivery.retry_after_failed_removal(secs(100));
    assert_eq!(history.step(secs(100), &mut delivery, &hook), messages(1), "delivery resumes if the deletion fails");
}

#[test]
fn a_redirect_is_a_failure() {
    let (hook, now) = (hook(None), secs(10));
    let mut delivery = Delivery::resume(&hook, None);
    History { evicted: 0, last: 1 }.step(now, &mut delivery, &hook);
    assert!(matches!(delivery.on_response(now, 1, RequestOutcome::Status(307, None), 0), Step::Rest(Some(_))));
    assert_eq!(delivery.last.status, Some(307));
    assert!(delivery.last.error.as_deref().is_some_and(|why| why.contains("not followed")));
}

#[test]
fn a_batch_waits_for_its_delay_or_until_it_is_full() {
    let hook = hook(Some(Batch { size: 3, delay_ms: 2_000 }));
    let mut delivery = Delivery::resume(&hook, None);
    let few = History { evicted: 0, last: 2 };
    assert_eq!(few.step(secs(1), &mut delivery, &hook), Step::Rest(Some(secs(3))));
    assert_eq!(
        few.step(secs(2), &mut delivery, &hook),
        Step::Rest(Some(secs(3))),
        "the delay starts with the first message"
    );
    assert_eq!(few.step(secs(3), &mut delivery, &hook), messages(2));
    delivery.on_response(secs(3), 1, RequestOutcome::Status(200, None), 0);
    assert_eq!(History { evicted: 0, last: 9 }.step(secs(3), &mut delivery, &hook), messages(5));
    delivery.on_response(secs(3), 1, RequestOutcome::Status(200, None), 0);
    assert_eq!(History { evicted: 0, last: 9 }.step(secs(3), &mut delivery, &hook), messages(8));
}

#[test]
fn a_retry_keeps_its_range_when_more_messages_arrive() {
    let hook = hook(Some(Batch { size: 10, delay_ms: 0 }));
    let mut delivery = Delivery::resume(&hook, None);
    assert_eq!(History { evicted: 0, last: 2 }.step(secs(1), &mut delivery, &hook), messages(2));
    delivery.on_response(secs(1), 1, RequestOutcome::Nothing("no response".to_owned()), 20);
    let more = History { evicted: 0, last: 9 };
    assert_eq!(more.step(secs(2), &mut delivery, &hook), messages(2));
    // The primary fails, and the replica takes over.
    let mut replica = Delivery::resume(&hook, Some(delivery.consumer_offset));
    assert_eq!(more.step(secs(2), &mut replica, &hook), messages(2));
}

#[test]
fn evicted_messages_are_reported_as_a_gap() {
    let hook = hook(None);
    let mut delivery = Delivery::resume(&hook, None);
    History { evicted: 0, last: 2 }.step(secs(1), &mut delivery, &hook);
    delivery.on_response(secs(1), 1, RequestOutcome::Status(500, None), 20);
    let gap = Step::Call(DeliveryRange { end: at(5), what: Contents::Gap(Some(5)) });
    assert_eq!(History { evicted: 5, last: 7 }.step(secs(2), &mut delivery, &hook), gap);
    delivery.on_response(secs(2), 1, RequestOutcome::Status(500, None), 20);
    assert_eq!(
        History { evicted: 6, last: 7 }.step(secs(4), &mut delivery, &hook),
        gap,
        "a retry keeps its range and its id"
    );
    delivery.on_response(secs(4), 1, RequestOutcome::Status(200, None), 0);
    let rest = Step::Call(DeliveryRange { end: at(6), what: Contents::Gap(Some(1)) });
    assert_eq!(History { evicted: 6, last: 7 }.step(secs(4), &mut delivery, &hook), rest);
}

#[test]
fn a_new_start_cursor_discards_the_stored_offset() {
    let mut hook = hook(None);
    let offset = ConsumerOffset { at: at(5), ..ConsumerOffset::initial(&hook) };
    assert_eq!(Delivery::resume(&hook, Some(offset)).consumer_offset.at, at(5));
    hook.turn = 1;
    hook.start = at(2);
    assert_eq!(Delivery::resume(&hook, Some(offset)).consumer_offset.at, at(2));
    hook.is_disabled = true;
    let step = History { evicted: 0, last: 9 }.step(secs(1), &mut Delivery::resume(&hook, None), &hook);
    assert_eq!(step, Step::Rest(None));
}

/// An event in a webhook's delivery.
#[derive(Clone, Copy, Debug)]
enum Event {
    Arrive(u64),
    Expire(u64),
    Respond(u16),
    /// The receiver has processed the request, but its response is lost.
    Lose,
    /// The primary fails. The flag says whether the latest offset has reached the replica.
    Die(bool),
    Time,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => (1..5u64).prop_map(Event::Arrive),
        1 => (0..3u64).prop_map(Event::Expire),
        5 => prop::sample::select(vec![200, 200, 204, 302, 429, 500]).prop_map(Event::Respond),
        1 => Just(Event::Lose),
        1 => any::<bool>().prop_map(Event::Die),
        3 => Just(Event::Time),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    /// The receiver gets every message, or a gap that covers it, in order. Only the previous request is ever repeated, and it keeps
    /// its id. A gap replaces it only if the history has evicted some of its messages in the meantime.
    #[test]
    #[ignore = "long: scripts/test-long"]
    fn nothing_is_skipped_and_only_the_last_request_is_repeated(
        events in prop::collection::vec(event(), 1..120), size in 0..4u64,
    ) {
        let hook = hook((size > 0).then_some(Batch { size, delay_ms: 500 }));
        let mut delivery = Delivery::resume(&hook, None);
        let mut history = History::default();
        let mut now = secs(1);
        // The replica's offset, and the offset that is in flight to it.
        let mut replica = delivery.consumer_offset;
        let mut sent = None;
        // The offset that the receiver has reached, and the last request.
        let mut known = 0;
        let mut last = None::<(String, DeliveryRange)>;
        let mut began = 0;
        let mut calling = None;
        let quiet = [Event::Respond(200), Event::Time];
        let events = events.into_iter().chain(quiet.into_iter().cycle().take(400));
        for event in events {
            match event {
                Event::Arrive(count) => history.last += count,
                Event::Expire(count) => history.evicted = (history.evicted + count).min(history.last),
                Event::Respond(_) | Event::Lose => if let Some(range) = calling.take() {
                    let name = delivery.consumer_offset.name(HookId(1), &range);
                    let place = delivery.consumer_offset.at.offset;
                    let is_repeat = last.as_ref() == Some(&(name.clone(), range));
                    let is_replacement = range.what != Contents::Messages && place == began;
                    prop_assert!(is_repeat || is_replacement || place == known, "{:?} after {}", range, known);
                    prop_assert!(last.as_ref().is_none_or(|(other, was)| (*other == name) == (*was == range)));
                    let outcome = match event {
                        Event::Respond(status) => RequestOutcome::Status(status, None),
                        _ => RequestOutcome::Nothing("the connection ended".to_owned()),
                    };
                    // A receiver that responds with an error may still have processed the request.
                    if !matches!(event, Event::Respond(302..)) {
                        known = range.end.offset;
last = Some((name, range));
began = place;
                    }
                    delivery.on_response(now, 1, outcome, 7);
                },
                Event::Die(arrives) => {
                    replica = sent.take().filter(|_| arrives).unwrap_or(replica);
                    delivery = Delivery::resume(&hook, Some(replica));
calling = None;
                }
                Event::Time => {
                    now = now + Duration::from_secs(301);
                    if let Some(offset) = sent.take() {
                        replica = offset;
                        delivery.on_offset_replicated();
                    }
                }
            }
            match history.next_step(now, &mut delivery, &hook) {
                Step::ReplicateOffset => sent = Some(delivery.consumer_offset),
                Step::Call(range) => {
                    prop_assert_eq!(replica, delivery.consumer_offset, "the replica lacks the offset of the request");
                    prop_assert!(calling.is_none());
                    calling = Some(range);
                }
                Step::Rest(_) => {}
                step => prop_assert!(false, "{step:?}"),
            }
        }
        prop_assert_eq!(known, history.last, "some messages were never delivered");
    }
}
