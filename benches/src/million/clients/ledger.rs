//! Follows each POST to its response and its delivery.

use std::collections::BTreeMap;

use crate::million::time::Nanos;

/// What became of the POSTs of a phase.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Deliveries {
    /// The number of responses with each status. The status 0 means that there was no response.
    pub statuses: BTreeMap<u16, u64>,
    /// The longest time from a POST to its delivery, for users who stayed connected.
    pub longest_delay: Nanos,
    /// The same without any wait for a connection: from when a POST was sent on one that was open already.
    pub longest_open_delay: Nanos,
    /// The number of messages that a user received after reconnecting.
    pub resumed: u64,
    /// The longest time from such a POST to its delivery. It includes the user's backoff.
    pub longest_resumed_delay: Nanos,
    /// The number of confirmed messages that were not delivered.
    pub lost: u64,
    /// The number of deliveries of a message that the user already had.
    pub duplicated: u64,
}

struct Post {
    sent_at: Nanos,
    /// The attempt of the user's connection when the message was sent, if the user was online.
    connection: Option<u32>,
    status: Option<u16>,
    /// When it was sent, if the backend's connection was open already.
    reused_at: Option<Nanos>,
    is_delivered: bool,
    /// When it was delivered, if the user stayed connected.
    delivered_at: Option<Nanos>,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// All POSTs of the run, so that a duplicate in a later phase is noticed too.
    posts: Vec<Post>,
    /// The index of the first POST of this phase.
    first: usize,
    phase: Deliveries,
}

impl Ledger {
    /// Records a POST, and returns its number.
    pub(crate) fn on_sent(&mut self, now: Nanos, connection: Option<u32>) -> usize {
        self.posts.push(Post {
            sent_at: now,
            connection,
            status: None,
            reused_at: None,
            is_delivered: false,
            delivered_at: None,
        });
        self.posts.len() - 1
    }

    pub(crate) fn on_response(&mut self, number: usize, status: u16, reused_at: Option<Nanos>) {
        let post = &mut self.posts[number];
        (post.status, post.reused_at) = (Some(status), reused_at);
    }

    pub(crate) fn on_delivered(&mut self, now: Nanos, number: usize, connection: u32) {
        let Some(post) = self.posts.get_mut(number) else { return };
        let (phase, delay) = (&mut self.phase, now - post.sent_at);
        if std::mem::replace(&mut post.is_delivered, true) {
            phase.duplicated += 1;
        } else if post.connection == Some(connection) {
            post.delivered_at = Some(now);
            phase.longest_delay = phase.longest_delay.max(delay);
        } else {
            phase.resumed += 1;
            phase.longest_resumed_delay = phase.longest_resumed_delay.max(delay);
        }
    }

    /// Whether every POST of this phase before `time` has a response, and was delivered if it was confirmed.
    pub(crate) fn is_settled_before(&self, time: Nanos) -> bool {
        let mut posts = self.posts[self.first..].iter().take_while(|post| post.sent_at < time);
        posts.all(|post| post.status.is_some_and(|status| status != 200 || post.is_delivered))
    }

    pub(crate) fn end_phase(&mut self) -> Deliveries {
        let mut phase = std::mem::take(&mut self.phase);
        for post in &self.posts[self.first..] {
            *phase.statuses.entry(post.status.unwrap_or(0)).or_default() += 1;
            phase.lost += u64::from(post.status == Some(200) && !post.is_delivered);
            if let (Some(sent), Some(delivered)) = (post.reused_at, post.delivered_at) {
                phase.longest_open_delay = phase.longest_open_delay.max(delivered - sent);
            }
        }
        self.first = self.posts.len();
        phase
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outcome_of_a_post_is_counted() {
        let mut ledger = Ledger::default();
        let [prompt, resumed, lost, timed_out] = [10, 20, 30, 40].map(|now| ledger.on_sent(now, Some(1)));
        for (number, status) in [(prompt, 200), (resumed, 200), (lost, 200), (timed_out, 504)] {
            ledger.on_response(number, status, Some(12));
        }
        ledger.on_delivered(15, prompt, 1);
        ledger.on_delivered(90, resumed, 2);
        assert!(ledger.is_settled_before(30) && !ledger.is_settled_before(31));
        let statuses = BTreeMap::from([(200, 3), (504, 1)]);
        let expected = Deliveries {
            statuses,
            longest_delay: 5,
            longest_open_delay: 3,
            resumed: 1,
            longest_resumed_delay: 70,
            lost: 1,
            duplicated: 0,
        };
        assert_eq!(ledger.end_phase(), expected);

        ledger.on_delivered(100, prompt, 2);
        assert_eq!(ledger.end_phase(), Deliveries { duplicated: 1, ..Deliveries::default() });
    }
}
