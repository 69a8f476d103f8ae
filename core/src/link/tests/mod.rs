//! Tests of `PeerLinks` on a simulated network with connection failures.

mod harness;
mod limits;
mod secrets;

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;

use super::frame::PING;
use super::*;
use super::{hello::VERSION_MIN, view::LinkView};
use crate::settings::PROTOCOL;
use crate::telemetry::event::LogEvent;
use harness::{Harness, address, introduction, links, session};

/// Returns two linked nodes that expect each other.
fn pair(seed: u64) -> Harness {
    let mut harness = Harness::new(2, seed);
    harness.expect(1, &[2]);
    harness.expect(2, &[1]);
    harness.run_until(500);
    assert_eq!((harness.link_events(1), harness.link_events(2)), (vec![(true, session(2))], vec![(true, session(1))]));
    harness
}

fn posts(harness: &Harness, n: usize) -> Vec<Bytes> {
    let post = |link_event: &LinkEvent| match link_event {
        LinkEvent::Post(_, bytes) => Some(bytes.clone()),
        _ => None,
    };
    harness.reported[n - 1].iter().filter_map(post).collect()
}

#[test]
fn expected_peers_open_exactly_one_connection() {
    let harness = pair(1);
    assert_eq!(harness.sent.keys().filter(|(_, end)| *end == 0).count(), 1, "one connection");
    for links in &harness.nodes {
        let view: Vec<_> = links.views().collect();
        assert!(view.len() == 1 && view[0].up.as_ref().is_some_and(|up| up.version == VERSION), "{view:?}");
    }
    assert!(harness.events.iter().all(|event| matches!(event, Event::LinkUp { .. })), "{:?}", harness.events);
}

#[test]
fn both_message_classes_arrive_and_reliable_ones_are_acknowledged() {
    let mut harness = pair(1);
    assert!(harness.at(1, |links, _, _| links.post(session(2), &Bytes::from_static(b"once"))));
    for number in 0..100 {
        harness.write(1, 2, number);
    }
    assert!(harness.nodes[0].unacknowledged(session(2)) > 0);
    harness.run_until(600);
    assert_eq!(posts(&harness, 2), [&b"once"[..]]);
    assert_eq!(harness.numbers(1, 2), (0..100).collect::<Vec<_>>());
    assert_eq!(harness.nodes[0].unacknowledged(session(2)), 0);
    let view = harness.nodes[0].views().next().unwrap().up.unwrap();
    assert!(view.round_trip.is_some_and(|time| time <= Duration::from_millis(6)), "{view:?}");
    assert_eq!(view.messages_out, 101);
}

#[test]
fn without_a_link_best_effort_messages_are_dropped_and_reliable_ones_wait() {
    let mut harness = Harness::new(2, 1);
    assert!(!harness.at(1, |links, _, _| links.post(session(2), &Bytes::from_static(b"lost"))));
    harness.write(1, 2, 7);
    harness.expect(1, &[2]);
    harness.run_until(500);
    assert!(posts(&harness, 2).is_empty());
    assert_eq!(harness.numbers(1, 2), [7]);
}

#[test]
fn messages_of_newer_versions_are_queued_without_a_link() {
    for was_linked in [false, true] {
        let mut harness = if was_linked { pair(1) } else { Harness::new(2, 1) };
        if was_linked {
            harness.run_until(1_000);
            let wire = harness.open_wires()[0];
            harness.cut(wire, false);
            let down = (1_000..2_000).find(|ms| {
                harness.run_until(*ms);
                !harness.nodes[0].is_up(session(2))
            });
            assert!(down.is_some());
        }
        // Older protocol versions do not have this message.
        let addr = (session(2), crate::base::id::ShardId(0));
        let trip = LinkMessage::Barrier { to: addr, origin: addr, ticket: crate::peer_message::Ticket(7) };
        assert!(harness.at(1, |links, now, _| links.send_message(now, session(2), &trip)));
        harness.expect(1, &[2]);
        harness.run_until(5_000);
        assert_eq!(harness.messages.get(&(2, session(1))), Some(&vec![trip]));
    }
}

#[test]
fn a_broken_link_is_reconnected() {
    let mut harness = pair(1);
    for at in [1_000, 5_000] {
        harness.run_until(at);
        let wire = harness.open_wires()[0];
        harness.cut(wire, false);
        harness.run_until(at + 3_000);
        assert_eq!(harness.open_wires().len(), 1);
    }
    let (up, down) = ((true, session(2)), (false, session(2)));
    assert_eq!(harness.link_events(1), [up, down, up, down, up]);
}

#[test]
fn a_silent_link_is_closed_and_reconnected() {
    let mut harness = pair(1);
    let wire = harness.open_wires()[0];
    harness.cut(wire, true);
    harness.run_until(500 + 2_000 - 300);
    assert_eq!(harness.link_events(1).len(), 1, "not yet");
    harness.run_until(500 + 2_000 + 1_000);
    assert_eq!(harness.link_events(1), [(true, session(2)), (false, session(2)), (true, session(2))]);
    assert!(
        harness
            .events
            .iter()
            .any(|event| matches!(event, Event::LinkDown { why, .. } if why.contains("stopped responding")))
    );
}

#[test]
fn a_stalled_node_does_not_time_out_its_peers() {
    let mut harness = pair(1);
    let links = &mut harness.nodes[0];
    let (mut now, mut out) = (Time::from_millis(60_000), Actions::new());
    links.timeout(now, &mut out);
    links.flush(now, &mut out);
    assert!(links.is_up(session(2)));
    while links.is_up(session(2)) {
        now = links.deadline().unwrap();
        links.timeout(now, &mut out);
        links.flush(now, &mut out);
    }
    assert_eq!(now, Time::from_millis(62_000), "the silence timeout restarts after the stall");
}

#[test]
fn an_idle_link_stays_up() {
    let mut harness = pair(1);
    harness.run_until(60_000);
    assert_eq!((harness.link_events(1).len(), harness.link_events(2).len()), (1, 1));
    let sent: usize = harness.sent.values().map(Vec::len).sum();
    assert!(sent < 16_000, "{sent} bytes in a minute");
}

#[test]
fn a_new_connection_replaces_a_half_open_one() {
    for loser in [1, 2] {
        let mut harness = pair(1);
        harness.run_until(2_000);
        let (wire, end) = (harness.open_wires()[0], loser - 1);
        harness.cut(wire, true);
        // One node notices the failure immediately and redials. The other still considers the connection alive.
        let conn = ConnId { index: wire, generation: end as u32 };
        assert!(harness.nodes[end].has(conn));
        harness.at(loser, |links, now, out| links.broken(now, conn, "reset".to_owned(), out));
        harness.forget_socket(wire, end);
        harness.run_until(3_900);
        for n in [1, 2] {
            assert_eq!(harness.link_events(n), [true, false, true].map(|up| (up, session(3 - n))), "node {n}");
        }
    }
}

#[test]
fn simultaneous_dials_result_in_one_link_per_pair() {
    for seed in 0..50 {
        let mut harness = Harness::new(4, seed);
        for n in 1..=4 {
            for other in (1..=4).filter(|other| *other != n) {
                harness.at(n, |links, _, _| links.meet(address(other)));
            }
        }
        harness.run_until(1_500);
        assert_eq!(harness.open_wires().len(), 6, "one connection per pair of nodes");
        for n in 1..=4 {
            let met =
                harness.reported[n - 1].iter().filter(|link_event| matches!(link_event, LinkEvent::Met { .. })).count();
            assert_eq!(met, 3, "{:?}", harness.reported[n - 1]);
            assert_eq!(harness.link_events(n).len(), 3, "no link flaps: {:?}", harness.link_events(n));
        }
    }
}

#[test]
fn discovering_a_linked_node_keeps_the_link() {
    for n in [1, 2] {
        let mut harness = pair(1);
        harness.run_until(3_000);
        let dial = harness.at(n, |links, _, _| links.meet(address(3 - n)));
        harness.run_until(5_000);
        let met = |link_event: &LinkEvent| matches!(link_event, LinkEvent::Met { dial: of, session: met, .. } if *of == dial && *met == session(3 - n));
        assert!(harness.reported[n - 1].iter().any(met), "{:?}", harness.reported[n - 1]);
        assert_eq!((harness.link_events(1).len(), harness.link_events(2).len(), harness.open_wires().len()), (1, 1, 1));
        assert!(harness.events.iter().all(|event| matches!(event, Event::LinkUp { .. })), "{:?}", harness.events);
    }
}

#[test]
fn an_unreachable_peer_is_redialed_with_backoff_while_it_is_expected() {
    let mut harness = Harness::new(1, 1);
    harness.at(1, |links, now, _| links.expect(now, vec![(NodeSession(900), address(9))]));
    harness.run_until(1_000);
    let early = harness.nodes[0].last_dial;
    harness.run_until(60_000);
    let late = harness.nodes[0].last_dial - early;
    assert!((3..=6).contains(&early) && (20..=50).contains(&late), "{early}, then {late}");
    harness.expect(1, &[]);
    harness.run_until(120_000);
    assert_eq!(harness.nodes[0].last_dial, early + late);
    assert!(harness.nodes[0].deadline().is_none() && harness.nodes[0].peers.is_empty());
}

#[test]
fn a_failed_discovery_reports_its_reason() {
    let mut harness = Harness::with(vec![links(1, "secret"), links(2, "another")], 1);
    let dials: Vec<DialId> = [1, 2, 9].map(|n| harness.at(1, |links, _, _| links.meet(address(n)))).into();
    harness.run_until(2_000);
    let unmet = |dial: DialId| {
        harness.reported[0].iter().find_map(|link_event| match link_event {
            LinkEvent::Unmet { dial: of, why } if *of == dial => Some(why.clone()),
            _ => None,
        })
    };
    assert_eq!(unmet(dials[0]), None, "it is this node itself");
    assert_eq!(unmet(dials[1]), Some(LinkEnd::Refused(LinkFault::Secret)));
    assert_eq!(unmet(dials[2]), Some(LinkEnd::Unreachable("nobody is there".to_owned())));
    assert!(harness.reported[1].is_empty(), "{:?}", harness.reported[1]);
    assert!(harness.open_wires().is_empty());
}

#[test]
fn a_duplicate_node_id_is_a_fault_but_dialing_oneself_is_not() {
    let mut harness = Harness::new(2, 1);
    harness.at(1, |links, _, _| links.meet(address(1)));
    harness.run_until(2_000);
    assert!(harness.events.is_empty(), "{:?}", harness.events);
    let oneself = |link_event: &LinkEvent| matches!(link_event, LinkEvent::Met { introduction: own, .. } if *own == introduction(1));
    assert!(harness.reported[0].len() == 1 && oneself(&harness.reported[0][0]), "{:?}", harness.reported[0]);
    assert!(harness.nodes[0].conns.is_empty() && harness.nodes[0].peers.is_empty());
    harness
        .at(2, |links, now, out| links.set_introduction(now, Introduction { node: NodeId(1), ..introduction(2) }, out));
    harness.at(1, |links, _, _| links.meet(address(2)));
    harness.run_until(4_000);
    let fault = LinkEnd::Fault(LinkFault::Double);
    assert!(
        matches!(&harness.reported[0][..], [_, LinkEvent::Unmet { why, .. }] if *why == fault),
        "{:?}",
        harness.reported[0]
    );
    assert_eq!(harness.events.len(), 2, "{:?}", harness.events);
}

#[test]
fn incompatible_versions_and_id_lengths_are_rejected() {
    let mut other = links(2, "secret");
    other.versions = Versions { oldest: PROTOCOL + 1, newest: PROTOCOL + 2 };
    let mut harness = Harness::with(vec![links(1, "secret"), other], 1);
    harness.at(1, |links, _, _| links.meet(address(2)));
    harness.run_until(2_000);
    let fault = LinkEnd::Fault(LinkFault::Version { oldest: PROTOCOL + 1, newest: PROTOCOL + 2 });
    assert!(
        matches!(&harness.reported[0][..], [LinkEvent::Unmet { why, .. }] if *why == fault),
        "{:?}",
        harness.reported[0]
    );

    let mut harness = Harness::new(2, 1);
    harness.at(2, |links, now, out| links.set_introduction(now, Introduction { id_length: 8, ..introduction(2) }, out));
    harness.at(1, |links, _, _| links.meet(address(2)));
    harness.run_until(2_000);
    let fault = LinkEnd::Fault(LinkFault::IdLength { theirs: 8 });
    assert!(
        matches!(&harness.reported[0][..], [LinkEvent::Unmet { why, .. }] if *why == fault),
        "{:?}",
        harness.reported[0]
    );
}

/// Every release has sent its versions in the same two bytes, and logs the peer's if it supports none of them.
#[test]
fn both_nodes_log_why_an_older_one_is_refused_whichever_dials() {
    for (dialer, acceptor) in [(1, 2), (2, 1)] {
        let mut older = links(2, "secret");
        older.versions = Versions { oldest: 1, newest: VERSION_MIN - 1 };
        let mut harness = Harness::with(vec![links(1, "secret"), older], 1);
        harness.at(dialer, |links, _, _| links.meet(address(acceptor)));
        harness.run_until(2_000);
        assert!(harness.nodes.iter().all(|links| links.views().all(|view| view.up.is_none())));
        let log = format!("{:?}", harness.events);
        assert!(log.contains("(protocol version 13)") && log.contains("upgrade all nodes to 0.12 first"), "{log}");
        assert!(log.contains(&format!("the peer supports protocol versions 14 to {PROTOCOL}")), "{log}");
    }
}

#[test]
fn the_newest_common_version_is_negotiated() {
    let mut other = links(2, "secret");
    other.versions = Versions { oldest: 1, newest: PROTOCOL + 1 };
    let mut harness = Harness::with(vec![links(1, "secret"), other], 1);
    harness.expect(1, &[2]);
    harness.run_until(500);
    assert!(harness.nodes.iter().all(|links| links.views().next().unwrap().up.unwrap().version == PROTOCOL));
}

#[test]
fn any_modified_handshake_byte_fails_authentication() {
    let harness = pair(1);
    let secrets = [hmac::Key::new(hmac::HMAC_SHA256, b"secret")];
    assert!(harness.sent.values().all(|sent| sent.len() > 100));
    use super::hello::{Handshake, Role};
    let shake = |flip: Option<(usize, usize)>| -> bool {
        let (mut to_acceptor, mut to_dialer) = (BytesMut::new(), BytesMut::new());
        let mut dialer = Handshake::new(Role::Dialer, Versions::OURS, introduction(1), 1, [1; 32], &mut to_acceptor);
        let mut acceptor = Handshake::new(Role::Acceptor, Versions::OURS, introduction(2), 1, [2; 32], &mut to_dialer);
        let mut frames = [frame::Decoder::default(), frame::Decoder::default()];
        let mut seen = [0, 0];
        let mut proven = [false, false];
        for _ in 0..4 {
            for (direction, handshake) in [(0, &mut acceptor), (1, &mut dialer)] {
                let bytes = if direction == 0 { &mut to_acceptor } else { &mut to_dialer };
                let mut bytes = bytes.split();
                if let Some((flipped, at)) = flip
                    && flipped == direction
                    && (seen[direction]..seen[direction] + bytes.len()).contains(&at)
                {
                    bytes[at - seen[direction]] ^= 1;
                }
                seen[direction] += bytes.len();
                frames[direction].push(&bytes);
                let response = if direction == 0 { &mut to_dialer } else { &mut to_acceptor };
                loop {
                    match frames[direction].next(hello::FRAME_BYTES_MAX) {
                        Ok(Some((kind, body))) => match handshake.on_frame(kind, body, &secrets, response) {
                            Ok(now) => proven[direction] |= now,
                            Err(_) => return false,
                        },
                        Ok(None) => break,
                        Err(_) => return false,
                    }
                }
            }
        }
        assert!(flip.is_some_and(|(direction, at)| at >= seen[direction]) || flip.is_none() || proven != [true; 2]);
        proven == [true; 2]
    };
    assert!(shake(None));
    for direction in 0..2 {
        for at in 0..110 {
            assert!(!shake(Some((direction, at))), "byte {at} in direction {direction}");
        }
    }
}

#[test]
fn an_unauthenticated_peer_gets_a_hello_but_no_proof() {
    let mut links = links(1, "secret");
    let (conn, mut out) = (ConnId { index: 0, generation: 0 }, Actions::new());
    let from = SocketAddr::from(([192, 0, 2, 9], 9));
    links.linked(Time::ZERO, conn, from, None, &mut out);
    // A valid hello from another node.
    let mut hello = BytesMut::new();
    let _ = hello::Handshake::new(hello::Role::Dialer, Versions::OURS, introduction(2), 1, [3; 32], &mut hello);
    links.received(Time::ZERO, conn, &hello, &mut out);
    let sent: usize =
        out.drain_effects().map(|action| if let Effect::Send { bytes, .. } = action { bytes.len() } else { 0 }).sum();
    assert!(sent < 100, "{sent}");
    // A proof without the secret.
    let mut proof = BytesMut::new();
    frame::put(&mut proof, frame::PROOF, &[0; 32]);
    links.received(Time::ZERO, conn, &proof, &mut out);
    let actions: Vec<Effect> = out.drain_effects().collect();
    assert!(
        matches!(&actions[..], [
            Effect::Send { .. },
            Effect::Finish { .. },
            Effect::Log(LogEvent(Event::LinkRefused { why, .. }))
        ] if why == "the peer has a different WRS_CLUSTER_SECRET"),
        "{actions:?}"
    );
    assert!(links.next_event().is_none());
    // The connection lingers so that the peer can read the reason, and is then closed.
    links.timeout(Time::from_millis(1_000), &mut out);
    assert!(matches!(out.drain_effects().next(), Some(Effect::Close { .. })) && !links.has(conn));
}

#[test]
fn a_reflected_handshake_is_rejected() {
    let (mut peer_links, mut out) = (links(1, "secret"), Actions::new());
    let (conn, from) = (ConnId { index: 0, generation: 0 }, SocketAddr::from(([192, 0, 2, 9], 9)));
    let dial = peer_links.meet(address(9));
    peer_links.linked(Time::ZERO, conn, from, Some(dial), &mut out);
    for _ in 0..3 {
        let sent: Vec<Bytes> = out
            .drain_effects()
            .filter_map(|action| if let Effect::Send { bytes, .. } = action { Some(bytes) } else { None })
            .collect();
        peer_links.received(Time::ZERO, conn, &sent.concat(), &mut out);
    }
    let link_event = peer_links.next_event();
    assert!(
        matches!(link_event, Some(LinkEvent::Unmet { why: LinkEnd::Fault(LinkFault::Secret), .. })),
        "{link_event:?}"
    );
}

#[test]
fn unauthenticated_connections_are_limited_and_time_out() {
    let (mut peer_links, mut out) = (links(1, "secret"), Actions::new());
    let max = peer_links.config.unproven_links_max as u32;
    for index in 0..max + 3 {
        let (conn, from) = (ConnId { index, generation: 0 }, SocketAddr::from(([192, 0, 2, index as u8], 9)));
        peer_links.linked(Time::from_millis(index.into()), conn, from, None, &mut out);
        peer_links.received(Time::from_millis(index.into()), conn, b"wrs-l", &mut out);
    }
    assert_eq!(peer_links.conns.len() as u32, max);
    assert!(!peer_links.has(ConnId { index: 2, generation: 0 }) && peer_links.has(ConnId { index: 3, generation: 0 }));
    let lines = out.drain_effects().filter(|action| matches!(action, Effect::Log(_))).count();
    assert_eq!(lines, 3);
    peer_links.timeout(Time::from_millis(11_000), &mut out);
    let lines = out.drain_effects().filter(|action| matches!(action, Effect::Log(_))).count();
    assert_eq!(lines, 8, "the log is not flooded");
    peer_links.timeout(Time::from_millis(20_000), &mut out);
    assert!(peer_links.conns.is_empty() && peer_links.deadline().is_none());
}

#[test]
fn an_ended_session_exchanges_only_best_effort_messages() {
    let mut harness = pair(1);
    harness.write(1, 2, 1);
    harness.write(2, 1, 1);
    harness.run_until(600);
    harness.at(1, |links, now, out| links.forget(now, session(2), out));
    assert!(!harness.at(1, |links, now, _| links.send_message(
        now,
        session(2),
        &LinkMessage::Interest { channel: crate::base::id::ChannelId::from_bits(1, 4) }
    )));
    harness.write(2, 1, 2);
    harness.run_until(5_000);
    assert!(harness.nodes.iter().enumerate().all(|(n, links)| links.is_up(session(2 - n))), "it dials again");
    assert_eq!((harness.numbers(1, 2), harness.numbers(2, 1)), (vec![1], vec![1]));
    assert!(harness.at(1, |links, _, _| links.post(session(2), &Bytes::from_static(b"you are out"))));
    harness.run_until(5_100);
    assert_eq!(posts(&harness, 2), [&b"you are out"[..]]);
}

#[test]
fn a_new_session_resets_links_and_reliable_messages() {
    let mut harness = pair(1);
    harness.write(1, 2, 1);
    harness.run_until(600);
    let new = Introduction { session: NodeSession(500), ..introduction(1) };
    harness.at(1, |links, now, out| links.set_introduction(now, new, out));
    harness.run_until(3_000);
    assert!(
        harness.nodes[0].is_up(session(2))
            && harness.nodes[1].is_up(NodeSession(500))
            && !harness.nodes[1].is_up(session(1))
    );
    let interest = LinkMessage::Interest { channel: crate::base::id::ChannelId::from_bits(1, 4) };
    assert!(harness.at(1, |links, now, _| links.send_message(now, session(2), &interest)));
    harness.run_until(3_100);
    assert_eq!(harness.messages[&(2, NodeSession(500))].len(), 1);
    // A dial for the old session finds the new one.
    let succeeded = harness.reported[1]
        .iter()
        .any(|link_event| matches!(link_event, LinkEvent::Succeeded { session: old, .. } if *old == session(1)));
    assert!(succeeded, "{:?}", harness.reported[1]);
}

#[test]
fn an_updated_introduction_is_sent_to_peers() {
    let mut harness = pair(1);
    let new = Introduction { cluster: Some(9), channels: true, ..introduction(1) };
    harness.at(1, |links, now, out| links.set_introduction(now, new.clone(), out));
    harness.run_until(600);
    let announced = harness.reported[1].iter().find_map(|link_event| match link_event {
        LinkEvent::Reintroduced { session, introduction } => Some((*session, introduction.clone())),
        _ => None,
    });
    assert_eq!(announced, Some((session(1), new)));
    assert_eq!(harness.link_events(2).len(), 1, "the link stays");
}

#[test]
fn hang_up_delivers_queued_best_effort_messages() {
    let mut harness = Harness::new(2, 1);
    harness.at(1, |links, _, _| links.meet(address(2)));
    harness.run_until(500);
    harness.at(2, |links, now, out| {
        assert!(links.post(session(1), &Bytes::from_static(b"no")));
        links.hang_up(now, session(1), out);
    });
    harness.run_until(5_000);
    assert_eq!(posts(&harness, 1), [&b"no"[..]]);
    assert_eq!(harness.link_events(1), [(true, session(2)), (false, session(2))]);
    assert!(
        harness
            .nodes
            .iter()
            .all(|links| links.conns.is_empty() && links.peers.is_empty() && links.deadline().is_none())
    );
}

#[test]
fn output_to_a_peer_that_does_not_read_is_bounded() {
    let mut harness = pair(1);
    harness.unsent_max = u64::MAX - 1;
    harness.random = Random::from_key([1; 32]);
    let conn = ConnId { index: 0, generation: 0 };
    harness.at(1, |links, now, out| {
        let large = Bytes::from(vec![0; 3 << 20]);
        let posted = (0..10).filter(|_| links.post(session(2), &large)).count();
        assert_eq!(posted, 6, "best-effort messages beyond the limit are dropped");
        links.flush(now, out);
        assert!(!links.flushed(conn, 18 << 20));
        let mut before = 0;
        for turn in 0..1_000 {
            links.on_frame(now, session(2), PING, Bytes::from_static(&[5])).unwrap();
            links.flush(now, out);
            let sent: usize = out.drain_effects().filter(|action| matches!(action, Effect::Send { .. })).count();
            before += if turn == 0 { 0usize } else { sent };
        }
        assert_eq!(before, 0, "no pong is queued while the connection is full");
        assert!(links.flushed(conn, 0), "the latest ping gets its pong");
        assert!(!links.flushed(conn, 0));
    });
}

#[test]
fn best_effort_and_urgent_messages_overtake_large_ones() {
    let mut harness = Harness::new(2, 1);
    harness.expect(1, &[2]);
    harness.run_until(1_000);
    let from = |serial| crate::base::id::ClientId { session: session(2), shard: crate::base::id::FIRST_SHARD, serial };
    let (channel, frames) = (crate::base::id::ChannelId::from_bits(7, 4), Bytes::from(vec![1; 3 << 20]));
    harness.at(1, |links, now, _| {
        links.send_message(now, session(2), &LinkMessage::Publish { channel, frames, from: from(1), back: true })
    });
    harness.at(1, |links, now, _| {
        links.post(session(2), &Bytes::from_static(b"heartbeat"));
        links.send_urgently(now, session(2), &LinkMessage::OriginGone { client: from(2) });
    });
    harness.run_until(2_000);
    assert_eq!(harness.numbers(1, 2), [2, 1]);
    let position = |bytes: &Vec<u8>| bytes.windows(9).position(|window| window == b"heartbeat");
    assert!(harness.sent.values().find_map(position).unwrap() < 100_000);
}

/// Sends reliable messages in both directions while connections break, go silent and are dialed twice. Checks that no
/// message is lost, duplicated or reordered.
fn chaos(seed: u64) {
    let mut harness = Harness::new(2, seed);
    harness.delay_ms_max = [1, 5, 40][seed as usize % 3];
    harness.pieces = seed.is_multiple_of(2);
    harness.unsent_max = [0, 2 << 20][(seed / 2) as usize % 2];
    harness.expect(1, &[2]);
    harness.expect(2, &[1]);
    let mut written = [0u64; 2];
    let mut at = 1;
    while at < 8_000 {
        at += 1 + harness.random.below(60);
        harness.run_until(at);
        match harness.random.below(24) {
            0..2 => {
                if let Some(wire) = harness.open_wires().first().copied() {
                    let blackholed = harness.random.below(4) == 0;
                    harness.cut(wire, blackholed);
                }
            }
            2 => drop(harness.at(1, |links, _, _| links.meet(address(2)))),
            3 => drop(harness.at(2, |links, _, _| links.meet(address(1)))),
            4 => harness.at(2, |links, now, out| links.hang_up(now, session(1), out)),
            _ => {
                let from = 1 + harness.random.below(2) as usize;
                for _ in 0..harness.random.below(30) {
                    harness.write(from, 3 - from, written[from - 1]);
                    written[from - 1] += 1;
                }
            }
        }
    }
    harness.unsent_max = 0;
    harness.run_until(at + 15_000);
    for from in [1, 2] {
        assert_eq!(harness.numbers(from, 3 - from), (0..written[from - 1]).collect::<Vec<_>>(), "from {from}");
        assert_eq!(harness.nodes[from - 1].unacknowledged(session(3 - from)), 0);
        let link_events = harness.link_events(from);
        assert!(
            link_events.chunks(2).all(|pair| pair[0].0 && pair.get(1).is_none_or(|down| !down.0)),
            "up and down alternate"
        );
        assert!(harness.nodes[from - 1].is_up(session(3 - from)));
    }
    assert_eq!(harness.open_wires().len(), 1);
    let fault = |event: &&Event| matches!(event, Event::LinkRefused { why, .. } if !why.contains("timed out"));
    let refused = harness.events.iter().find(fault);
    assert!(refused.is_none(), "{refused:?}");
}

/// Nodes start new sessions while they exchange reliable messages and connections break. Checks that the stream between
/// two sessions has no gaps and no messages of other sessions, and is complete if both sessions survive.
fn session_restarts(seed: u64) {
    const NODES: usize = 3;
    let mut harness = Harness::new(NODES, seed);
    harness.pieces = true;
    let others = |n: usize| (1..=NODES).filter(|other| *other != n).collect::<Vec<_>>();
    let mut written: BTreeMap<(NodeSession, NodeSession), (usize, u64)> = BTreeMap::new();
    let mut next_session = 1_000;
    for n in 1..=NODES {
        harness.expect(n, &others(n));
    }
    let mut at = 1;
    while at < 6_000 {
        at += 1 + harness.random.below(60);
        harness.run_until(at);
        let n = 1 + harness.random.below(NODES as u64) as usize;
        match harness.random.below(40) {
            0 => {
                let wires = harness.open_wires();
                if let Some(wire) = wires.get(harness.random.below(wires.len() as u64) as usize) {
                    harness.cut(*wire, false);
                }
            }
            1 => {
                // The new session id may sort below or above the other nodes' ids.
                next_session += 1;
                let new = if harness.random.below(2) == 0 {
                    NodeSession(next_session)
                } else {
                    NodeSession(1_000_000 - next_session)
                };
                let old = std::mem::replace(&mut harness.sessions[n - 1], new);
                let introduction = Introduction { session: new, ..introduction(n as u64) };
                harness.at(n, |links, now, out| links.set_introduction(now, introduction, out));
                for other in others(n) {
                    harness.at(other, |links, now, out| links.forget(now, old, out));
                    harness.expect(other, &others(other));
                }
            }
            _ => {
                let others = others(n);
                let to = others[harness.random.below(others.len() as u64) as usize];
                let (_, count) = written.entry((harness.sessions[n - 1], harness.sessions[to - 1])).or_insert((to, 0));
                let (from, number) = (*count, harness.random.below(20));
                *count += number;
                for serial in from..from + number {
                    harness.write(n, to, serial);
                }
            }
        }
    }
    harness.run_until(at + 15_000);
    for ((from, to), (node, count)) in written {
        let sent = harness.numbers_between(from, to, node);
        assert_eq!(sent, (0..sent.len() as u64).collect::<Vec<_>>(), "from {from} to {to}");
        let last = harness.sessions.contains(&from) && harness.sessions.contains(&to);
        assert!(if last { sent.len() as u64 == count } else { sent.len() as u64 <= count }, "from {from} to {to}");
    }
    for n in 1..=NODES {
        let views: Vec<LinkView> = harness.nodes[n - 1].views().collect();
        assert!(views.len() == NODES - 1 && views.iter().all(|view| view.up.is_some()), "{views:?}");
    }
    assert_eq!(harness.open_wires().len(), NODES * (NODES - 1) / 2);
}

#[test]
fn an_oversized_frame_closes_the_link_and_both_nodes_log_it() {
    let mut harness = pair(1);
    let conn = ConnId { index: 0, generation: 1 };
    let mut claim = BytesMut::new();
    crate::codec::compact::put_number(&mut claim, FRAME_BYTES_MIN as u64 + 6);
    harness.at(2, |links, now, out| links.received(now, conn, &claim, out));
    harness.run_until(530);
    let why = |n: usize| {
        harness.events.iter().find_map(|event| match event {
            Event::LinkDown { session: of, why, .. } if *of == session(n) => Some(why.as_str()),
            _ => None,
        })
    };
    assert_eq!(why(1), Some("the peer sent a frame that is too long"));
    assert_eq!(
        why(2),
        Some("the other node rejected the connection and reported: the peer sent a frame that is too long")
    );
    let mut metrics = crate::telemetry::metrics::Metrics::default();
    harness.nodes[1].count(&mut metrics);
    assert_eq!(metrics.counter(crate::telemetry::metrics::Counter::LinkFaults), 1);
    assert_eq!(metrics.gauge(crate::telemetry::metrics::Gauge::Links), 0);
    assert!(metrics.counter(crate::telemetry::metrics::Counter::LinkBytesIn) > 100);
}

#[test]
fn known_and_ended_sessions_are_bounded() {
    let mut harness = Harness::new(2, 1);
    for n in 0..NODES_MAX as u64 {
        harness.nodes[0].peers.insert(NodeSession(1_000 + n), Peer::default());
    }
    let interest = LinkMessage::Interest { channel: crate::base::id::ChannelId::from_bits(1, 4) };
    assert!(!harness.at(1, |links, now, _| links.send_message(now, session(2), &interest)));
    harness.at(2, |links, _, _| links.meet(address(1)));
    harness.run_until(500);
    assert!(harness.link_events(1).is_empty() && !harness.nodes[1].is_up(session(1)));
    let full = harness
        .events
        .iter()
        .any(|event| matches!(event, Event::LinkRefused { why, .. } if why == "the limit on known nodes is reached"));
    assert!(full, "{:?}", harness.events);
    let mut ended = EndedSessions::default();
    for n in 0..=ENDED_SESSIONS_MAX as u64 {
        ended.add(NodeSession(n));
        ended.add(NodeSession(n));
    }
    assert!(
        !ended.contains(NodeSession(0)) && ended.contains(NodeSession(1)) && ended.sessions.len() == ENDED_SESSIONS_MAX
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "long: scripts/test-long"]
    fn reliable_messages_arrive_once_and_in_order_across_reconnects(seed in any::<u64>()) {
        chaos(seed);
    }

    #[test]
    #[ignore = "long: scripts/test-long"]
    fn reliable_messages_never_cross_sessions(seed in any::<u64>()) {
        session_restarts(seed);
    }

    #[test]
    fn a_wrong_secret_is_always_rejected(seed in any::<u64>(), secret in "[a-z]{0,8}") {
        prop_assume!(secret != "secret");
        let mut harness = Harness::with(vec![links(1, "secret"), links(2, &secret)], seed);
        harness.pieces = true;
        harness.expect(1, &[2]);
        harness.expect(2, &[1]);
        harness.write(1, 2, 1);
        harness.run_until(5_000);
        prop_assert!(harness.reported.iter().all(Vec::is_empty));
        prop_assert!(harness.messages.is_empty());
    }
}

#[test]
fn sessions_whose_end_nobody_reports_do_not_accumulate() {
    let mut harness = pair(1);
    for restart in 1..=4 {
        harness.write(2, 1, 0);
        harness.run_until(restart * 70_000);
        let new = NodeSession(1_000 + restart);
        harness.sessions[1] = new;
        let introduction = Introduction { session: new, ..introduction(2) };
        harness.at(2, |links, now, out| links.set_introduction(now, introduction, out));
        harness.expect(1, &[2]);
        harness.run_until(restart * 70_000 + 5_000);
        let current: Vec<_> = harness.nodes[0].current_views().map(|view| (view.session, view.up.is_some())).collect();
        assert_eq!(current, [(new, true)]);
        assert_eq!(harness.nodes[0].views().count(), 2, "only the previous session keeps its reliable messages");
    }
}
