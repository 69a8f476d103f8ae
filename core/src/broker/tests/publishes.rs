//! Publishes with a receipt.

use super::*;
use crate::broker::router::assignments::LOOKUPS;
use crate::model::channel::Properties;
use crate::peer_message::AssignmentResult;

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
        assert!(rig.publish(Grant::configured(id, Permissions::ALL), "task").is_empty());
    }

    LOOKUPS.set(0);
    let (to, epoch) = (rig.broker.addr(), rig.broker.members().epoch());
    for number in 1..=PUBLISHERS as u64 {
        let result = LinkMessage::Assigned { to, number, epoch, result: AssignmentResult::Gone };
        rig.call(|broker, cx| broker.on_link_message(cx, PeerId::Node(NodeSession(2)), result));
        assert!(matches!(rig.notifications()[..], [Notification::Published { .. }]), "receipt {number}");
    }
    assert_eq!(LOOKUPS.get(), PUBLISHERS);
}
