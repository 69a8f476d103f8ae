//! Rotation of the cluster secret, one node at a time.

use super::harness::{Harness, address, introduction, session};
use super::*;

/// Creates a node's `PeerLinks` with a current secret and, optionally, the previous one.
fn links(n: usize, secret: &str, old: Option<&str>) -> PeerLinks {
    let (cluster_secret, cluster_secret_old) = (Some(Secret::new(secret)), old.map(Secret::new));
    let config = Arc::new(Config { cluster_secret, cluster_secret_old, ..Config::default() });
    PeerLinks::new(config, introduction(n as u64), Random::stream([n as u8; 32], 7))
}

/// Dials the second node from the first. Returns whether they linked, and the logged rejection reasons.
fn reaches(from: (&str, Option<&str>), to: (&str, Option<&str>)) -> (bool, Vec<String>) {
    let mut harness = Harness::with(vec![links(1, from.0, from.1), links(2, to.0, to.1)], 1);
    harness.at(1, |links, _, _| links.meet(address(2)));
    harness.run_until(500);
    let met = harness.reported[0].iter().any(|link_event| matches!(link_event, LinkEvent::Met { .. }));
    assert_eq!(
        met,
        !harness.reported[0].iter().any(|link_event| matches!(link_event, LinkEvent::Unmet { .. })),
        "exactly one of Met and Unmet is reported"
    );
    assert_eq!(met, harness.nodes[0].is_up(session(2)) && harness.nodes[1].is_up(session(1)));
    let refused = |event: &Event| match event {
        Event::LinkRefused { why, .. } => Some(why.clone()),
        _ => None,
    };
    (met, harness.events.iter().filter_map(refused).collect())
}

#[test]
fn nodes_with_a_common_secret_link() {
    let (before, between, after) = (("old", None), ("new", Some("old")), ("new", None));
    for (from, to) in [(before, before), (before, between), (between, before), (between, between), (after, between)] {
        assert_eq!(reaches(from, to), (true, Vec::new()), "{from:?} {to:?}");
    }
    // Only this case needs a second attempt. The acceptor logs why it rejected the first.
    assert_eq!(reaches(between, after), (true, vec!["the peer has a different WRS_CLUSTER_SECRET".to_owned()]));
}

#[test]
fn nodes_without_a_common_secret_both_log_it() {
    let expected = [
        "the peer has a different WRS_CLUSTER_SECRET".to_owned(),
        "the other node rejected the connection and reported: the peer has a different WRS_CLUSTER_SECRET".to_owned(),
    ];
    for (from, to) in [(("new", None), ("old", None)), (("new", Some("older")), ("old", None))] {
        let (met, refused) = reaches(from, to);
        assert!(!met && expected.iter().all(|why| refused.contains(why)), "{refused:?}");
    }
}

#[test]
fn an_expected_peer_links_with_either_secret() {
    for others in [("old", None), ("new", None), ("new", Some("old"))] {
        let mut harness = Harness::with(vec![links(1, "new", Some("old")), links(2, others.0, others.1)], 3);
        harness.expect(1, &[2]);
        harness.expect(2, &[1]);
        harness.write(1, 2, 1);
        harness.run_until(5_000);
        assert_eq!(harness.numbers(1, 2), [1], "{others:?}");
    }
}

#[test]
fn a_node_with_an_api_token_and_no_secret_links_with_nobody() {
    let links = |n: usize, has_token: bool| {
        let auth = has_token.then(|| crate::settings::Auth { token: Secret::new("token"), rules: Default::default() });
        let config = Arc::new(Config { auth, ..Config::default() });
        PeerLinks::new(config, introduction(n as u64), Random::stream([n as u8; 32], 7))
    };
    for tokens in [[false, false], [false, true], [true, false], [true, true]] {
        let mut harness = Harness::with(vec![links(1, tokens[0]), links(2, tokens[1])], 1);
        harness.expect(1, &[2]);
        harness.expect(2, &[1]);
        harness.write(1, 2, 1);
        harness.run_until(5_000);
        assert_eq!(harness.reported.iter().all(Vec::is_empty), tokens.contains(&true), "{tokens:?}");
    }
}
