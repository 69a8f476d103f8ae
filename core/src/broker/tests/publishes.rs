//! Publishes with a receipt.

use super::*;
use crate::broker::router::assignments::LOOKUPS;
use crate::model::channel::Properties;
use crate::peer_message::Turns;

#[test]
fn an_assignment_looks_only_at_the_receipts_of_its_publisher() {
    const PUBLISHERS: usize = 200;
    let mut rig = Rig::new(2);
    // The other node owns the channel, so every publish waits for its assignment.
    let id = (1..)
        .map(|bits| ChannelId::from_bits(bits, 4))
        .find(|id| !rig.broker.shared.router.membership.is_owner(*id))
        .unwrap();
    let (pattern, token) = (Pattern::PushPull, TokenHash::of("secret"));
    let channel = Channel::from(Properties { token, ..Properties::new(pattern) });
    rig.apply(Command::create(id, channel));
    for _ in 0..PUBLISHERS {
        assert!(rig.publish(Grant::configured(id, May::ALL), "task").is_empty());
    }

    LOOKUPS.set(0);
    let (to, epoch) = (rig.broker.addr(), rig.broker.members().epoch());
    for number in 1..=PUBLISHERS as u64 {
        let turns = Mail::Turns { to, number, epoch, turns: Turns::Gone };
        rig.call(|broker, cx| broker.on_mail(cx, PeerId::Node(NodeSession(2)), turns));
        assert!(matches!(rig.notifications()[..], [Notification::Published { .. }]), "receipt {number}");
    }
    assert_eq!(LOOKUPS.get(), PUBLISHERS);
}

#[test]
fn the_delay_of_a_publish_that_adds_no_batch_does_not_apply_to_another() {
    let mut rig = Rig::new(1);
    let grant = rig.create(Pattern::PubSub, None, HISTORY);
    let deleted = Grant::configured(ChannelId::from_bits(0xDEAD, 4), May::ALL);
    for (grant, delay_ms) in [(grant.clone(), 0), (deleted, 60_000), (grant.clone(), 5)] {
        rig.call(|broker, cx| {
            let publisher =
                Publisher { tag: Tag { adapter: ADAPTER, key: broker.next_key(cx) }, grant, conn: conn(1), from: FROM };
            let options = BatchOptions { delay_ms, ..BatchOptions::default() };
            broker.publish_batch(
                cx,
                &publisher,
                options,
                MetaRef::default(),
                std::iter::once((Kind::Text, &b"task"[..])),
            );
        });
    }
    let outgoing = &rig.broker.shared.router.outgoing;
    let delays = outgoing.open().into_iter().map(|(channel, number)| outgoing.delay_ms(channel, number));
    assert_eq!(delays.collect::<Vec<_>>(), [0, 5]);
}
