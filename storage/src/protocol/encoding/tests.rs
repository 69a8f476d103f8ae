//! The choice of a layout, and the storage format that follows from it. The numbers are those of 0.11.

use std::num::NonZeroU32;

use crate::protocol::*;

const QUEUE: QueueSettings = QueueSettings::new(1_000, None, 0);
const QUOTA: Option<Quota> = Some(Quota { group: 1, bytes_max: 2 });
const NONE: AppendOptions = AppendOptions::NONE;

fn settings(queue: QueueSettings) -> Settings {
    Settings { size: 1, bytes: 1, kind: Kind::Queue(queue) }
}

fn append(queue: QueueSettings) -> Append {
    Append::new(settings(queue), 1, 2, vec![Message { size: 1, frame: Blob("x".into()) }; 2].into())
}

#[track_caller]
fn check(operation: Operation, layout: u8, format: u32) {
    let bytes = encode(&operation);
    assert_eq!((bytes[0], operation.format()), (layout, format), "{operation:?}");
    assert_eq!(decode(&bytes), Some(operation));
}

#[test]
fn an_append_gets_the_oldest_layout_that_holds_its_options() {
    check(Operation::Append(append(QUEUE).with(NONE)), 0, 1);
    check(Operation::Append(Append { quota: QUOTA, ..append(QUEUE) }), 12, 1);

    let groups = || vec![GroupRun { group: Some("g".to_owned()), count: 2 }];
    let feeds = || Some(Feeds { name: "source".to_owned(), keys: vec![ChannelKey(1)] });
    let records = |queue| {
        let (feed, settings) = (ChannelKey(1), settings(queue));
        let targets = [Target { feed, channel: feed, settings, quota: None, is_grouped: true }].into();
        AppendOptions { feeds: feeds(), records: Some(Records { records: Default::default(), targets }), ..NONE }
    };
    let (now, timer) = (Terms::default(), Terms { wait: Wait::Until(9), identity: None });
    let replacement = Terms { identity: Some(7), ..now };
    let tasks =
        |terms: [Terms; 2]| AppendOptions { groups: groups(), terms: TaskTerms::new(terms.into(), &groups()), ..NONE };
    let run = |run| AppendOptions { run: Some(Box::new(run)), ..tasks([replacement; 2]) };
    let offer = Offer { due: 1, definition: 2, since: 3, resets: None };
    let run_offer = RunOffer { run: offer, upcoming: [4, 5], settlement: None };
    let forbidden_schedules = Some(ForbiddenSchedules { names: vec!["a".to_owned()], queue: "jobs".to_owned() });
    for (options, layout, format) in [
        (AppendOptions { groups: groups(), ..NONE }, 13, 1),
        (AppendOptions { feeds: feeds(), ..NONE }, 19, 1),
        (AppendOptions { feeds: feeds(), groups: groups(), ..NONE }, 23, 1),
        (AppendOptions { keys: vec![1, 2], ..NONE }, 23, 1),
        (records(QueueSettings { keep_ms: 1, ..QUEUE }), 23, 1),
        (records(QueueSettings { is_unordered: true, ..QUEUE }), 23, 7),
        (AppendOptions { strict: Some(StrictKeys::default()), ..records(QUEUE) }, 24, 1),
        (tasks([replacement; 2]), 25, 4),
        (run(ScheduledRun::InQueue(offer)), 25, 4),
        (run(ScheduledRun::Configured(run_offer)), 30, 5),
        (tasks([now, replacement]), 33, 6),
        (AppendOptions { terms: TaskTerms::Each(vec![replacement; 2]), ..NONE }, 33, 6),
        (tasks([now, timer]), 34, 7),
        (tasks([Terms { identity: Some(7), ..timer }; 2]), 34, 7),
        (AppendOptions { owner: Some("user".to_owned()), ..tasks([replacement; 2]) }, 34, 7),
        (AppendOptions { forbidden_schedules, ..tasks([now; 2]) }, 34, 7),
        (run(ScheduledRun::Stored(run_offer, 6)), 39, 7),
        (AppendOptions { priorities: vec![0, -1], ..NONE }, 41, 8),
        (AppendOptions { priorities: vec![1, 1], ..tasks([replacement; 2]) }, 41, 8),
    ] {
        for quota in [None, QUOTA] {
            check(Operation::Append(Append { quota, ..append(QUEUE) }.with(options.clone())), layout, format);
        }
    }
}

#[test]
fn a_nack_gets_the_oldest_layout_that_holds_its_fields() {
    let lease = Lease { task: Cursor { log: 1, offset: 2 }, serial: 3 };
    let nack = Nack { wait: Some(Wait::For(4)), ..Nack::new(lease) };
    check(Operation::Nack(nack.clone()), 2, 1);
    let nack = Nack { error: Some("error".to_owned()), ..nack };
    check(Operation::Nack(nack.clone()), 14, 1);
    let nack = Nack { failure: Some(Failure::default()), ..nack };
    check(Operation::Nack(nack.clone()), 26, 4);
    let nack = Nack { quota: QUOTA, ..nack };
    check(Operation::Nack(nack.clone()), 31, 5);
    let nack = Nack { wait: Some(Wait::Until(5)), ..nack };
    check(Operation::Nack(nack.clone()), 36, 7);

    // The layout with a time cannot make a dead letter, which needs no time.
    let dead = |wait| encode(&Operation::Nack(Nack { wait, is_dead: true, ..nack.clone() }));
    assert_eq!(dead(nack.wait), dead(None));
}

#[test]
fn the_settings_of_a_queue_get_the_oldest_layout_that_holds_them() {
    let limits = LeaseLimits { concurrency: NonZeroU32::new(1), rate: None };
    for (queue, layout, format) in [
        (QUEUE, 1, 1),
        (QueueSettings { group_limit: 2, ..QUEUE }, 2, 1),
        (QueueSettings { report_as: Some(1), ..QUEUE }, 2, 1),
        (QueueSettings { limits, ..QUEUE }, 3, 4),
        (QueueSettings { keep_ms: 1, limits, ..QUEUE }, 4, 5),
        (QueueSettings { is_unordered: true, ..QUEUE }, 5, 7),
        (QueueSettings { group_size: NonZeroU32::new(1), keep_ms: 1, ..QUEUE }, 5, 7),
    ] {
        assert_eq!(encode(&Kind::Queue(queue))[0], layout);
        check(Operation::Append(append(queue)), 0, format);
        check(Operation::Configure { revision: 1, settings: settings(queue) }, 10, format);
        check(samples::pause(settings(queue)), 27, format.max(4));
    }
}

/// The logs in `tests/released` have the other operations of 0.11.
#[test]
fn the_rare_operations_keep_their_layouts() {
    check(Operation::Disconnect(Vec::new()), 4, 1);
    check(Operation::CloseIfEmpty, 9, 1);
    check(Operation::Resume(None), 28, 4);
}

#[test]
fn every_layout_round_trips() {
    crate::protocol::round_trips::check::<Operation>();
}
