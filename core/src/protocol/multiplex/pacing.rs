//! Flow control for a multiplexed connection: detects slow readers, and paces history replay, presence lists and wildcard snapshots.
//!
//! Subscriptions that are behind read their histories in round-robin order. A *turn* is the permission to read one page, which is only
//! requested when the connection has drained. Page sizes are counted in *parts* (see `PageShare`). A channel with few messages left needs
//! few parts, so many such channels are read in one round trip.

use super::session::Session;
use super::subscriptions::{Progress, Subscription, Subscriptions};
use crate::base::id::ChannelId;
use crate::broker::bus::interface::{Key, Replay};
use crate::broker::consumers::readers::Backlog;
use crate::broker::history::page_share::PageShare;
use crate::protocol::request::channel;

/// The most parts that a connection may wait for. With two whole pages, one page that does not arrive does not block all others.
const PARTS_MAX: usize = 2 * PageShare::WHOLE.parts();

/// The turns of one pass over a connection's subscriptions.
struct Turns {
    free_parts: usize,
    /// The channel that was the last to get a turn. The next pass starts after it.
    last: Option<ChannelId>,
}

impl Turns {
    fn new(subscriptions: &Subscriptions, last: Option<ChannelId>) -> Self {
        let reading = subscriptions.iter().filter(|subscription| subscription.progress == Progress::Reading);
        let taken = reading.map(|subscription| subscription.next_page.parts()).sum();
        Turns { free_parts: PARTS_MAX.saturating_sub(taken), last }
    }

    /// Returns whether a subscription may catch up now. One that reads a history needs a turn, and gets it if its page fits.
    fn admit(&mut self, subscription: &mut Subscription, has_history: impl FnOnce(ChannelId) -> bool) -> bool {
        if subscription.progress == Progress::Behind && has_history(subscription.channel) {
            let Some(free_parts) = self.free_parts.checked_sub(subscription.next_page.parts()) else {
                // Smaller pages must not keep overtaking this one.
                self.free_parts = 0;
                return false;
            };
            subscription.progress = Progress::Reading;
            self.last = Some(subscription.channel);
            self.free_parts = free_parts;
        }
        matches!(subscription.progress, Progress::Behind | Progress::Reading)
    }
}

impl Session<'_, '_> {
    /// The connection has `unsent` bytes left after a write. Returns false if it is too slow for one of its channels.
    pub(super) fn on_flushed(&mut self, unsent: usize) -> bool {
        let (client, io) = (&mut *self.client, &mut *self.io);
        client.unsent.set(unsent);
        let (backlog, mut is_too_slow) = (client.unsent.backlog(), false);
        for subscription in client.subscriptions.rotation(None).filter(|_| backlog > 0) {
            let sender = subscription.sender(&client.info.sender);
            if subscription.progress == Progress::Live && backlog > io.broker.send_buffer(&io.cx, sender.channel) {
                match io.broker.subscriber_flushed(&mut io.cx, &sender, backlog) {
                    Backlog::TooSlow => is_too_slow = true,
                    Backlog::FellBehind => subscription.progress = Progress::Behind,
                    Backlog::Accepted | Backlog::CaughtUp => {}
                }
            }
            if backlog > io.cx.config.send_buffer_bytes_max && io.broker.pause_presence(&sender) {
                subscription.has_presence_parts = true;
            }
        }
        let keeps_up = self.limit_wildcards(backlog);
        self.pause_states_if_slow();
        self.pace();
        keeps_up && !is_too_slow
    }

    /// Sends a page of a history.
    pub(super) fn replay(&mut self, replay: &Replay) {
        let key = Key::of(replay.client);
        let Some(subscription) = self.client.subscriptions.by_key(key) else { return };
        subscription.progress = match (replay.is_live, replay.page.follows) {
            (true, _) => Progress::Live,
            (false, true) => Progress::Joining,
            (false, false) => Progress::Behind,
        };
        subscription.next_page = replay.next_page;
        let bytes = match self.client.format.is_direct {
            false => self.stream_page(replay),
            true => self.io.replay(replay),
        };
        self.client.unsent.add_replayed(bytes);
        self.pace();
    }

    /// Continues whatever waits for room on the connection.
    pub(super) fn pace(&mut self) {
        if self.is_opening() || self.ending.is_some() {
            return;
        }
        self.pace_presence();
        self.resume_lagging();
        self.pace_wildcards();
        let client = &mut *self.client;
        let is_busy = client
            .subscriptions
            .iter()
            .any(|subscription| subscription.progress != Progress::Live || subscription.has_presence_parts)
            || client.wildcards.iter().any(|wildcard| wildcard.is_waiting());
        let is_steady = !is_busy
            && !client.unsent.has_replayed()
            && client.unsent.total() <= self.io.cx.config.send_buffer_bytes_max;
        if is_steady {
            client.unsent.set(0);
        }
        self.io.transport.set_steady(client.conn(), is_steady);
    }

    fn resume_lagging(&mut self) {
        let client = &mut *self.client;
        let io = &mut *self.io;
        let mut turns = Turns::new(&client.subscriptions, client.last_turn);
        for subscription in client.subscriptions.rotation(client.last_turn) {
            if turns.admit(subscription, |id| channel(io.broker, id).is_ok_and(|channel| channel.history.is_some())) {
                let sender = subscription.sender(&client.info.sender);
                if io.broker.subscriber_flushed(&mut io.cx, &sender, client.unsent.total()) == Backlog::CaughtUp {
                    subscription.progress = Progress::Live;
                }
            }
        }
        client.last_turn = turns.last;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Progress::{Behind, Joining, Live, Reading};
    use super::*;
    use crate::protocol::multiplex::fixtures::{id, subscriptions};

    /// Returns the numbers of the subscriptions that may catch up in one pass.
    fn pass(
        all: &mut Subscriptions,
        last: &mut Option<ChannelId>,
        has_history: impl Fn(ChannelId) -> bool,
    ) -> Vec<u64> {
        let mut turns = Turns::new(all, *last);
        let admitted = all
            .rotation(*last)
            .filter_map(|subscription| turns.admit(subscription, &has_history).then_some(subscription.key.0))
            .collect();
        *last = turns.last;
        admitted
    }

    fn page_arrives(all: &mut Subscriptions, number: u64) {
        all.by_key(Key(number)).unwrap().progress = Behind;
    }

    #[test]
    fn only_subscriptions_that_are_behind_catch_up() {
        assert_eq!(pass(&mut subscriptions(&[Live, Behind, Joining, Reading]), &mut None, |_| true), [2, 4]);
    }

    #[test]
    fn a_channel_without_a_history_needs_no_turn() {
        let mut all = subscriptions(&[Reading, Reading, Behind, Behind]);
        assert_eq!(pass(&mut all, &mut None, |channel| channel != id(4)), [1, 2, 4]);
        assert_eq!(all.get(id(4)).unwrap().progress, Behind);
    }

    #[test]
    fn one_page_that_never_arrives_does_not_hold_up_other_channels() {
        let (mut all, mut last) = (subscriptions(&[Behind; 4]), None);
        assert_eq!(pass(&mut all, &mut last, |_| true), [1, 2]);
        for (served, expected) in [(2, [3, 1]), (3, [4, 1]), (4, [1, 2])] {
            page_arrives(&mut all, served);
            assert_eq!(pass(&mut all, &mut last, |_| true), expected);
        }
    }

    #[test]
    fn short_pages_share_a_turn_and_do_not_overtake_a_whole_one() {
        let (mut all, mut last) = (subscriptions(&[Behind; 6]), None);
        for number in [2, 3, 4, 6] {
            all.by_key(Key(number)).unwrap().next_page = PageShare::holding(1, 1);
        }
        assert_eq!(pass(&mut all, &mut last, |_| true), [1, 2, 3, 4]);
        page_arrives(&mut all, 1);
        assert_eq!(pass(&mut all, &mut last, |_| true), [5, 6, 2, 3, 4]);
    }

    proptest! {
        #[test]
        fn channels_read_two_at_a_time_in_round_robin(count in 3..20u64) {
            let mut all = subscriptions(&vec![Behind; count as usize]);
            let mut last = None;
            let mut order = Vec::new();
            for _ in 0..count {
                let admitted = pass(&mut all, &mut last, |_| true);
                prop_assert_eq!(admitted.len(), 2);
                for number in &admitted {
                    page_arrives(&mut all, *number);
                }
                order.extend(admitted);
            }
            prop_assert_eq!(order, (1..=count).chain(1..=count).collect::<Vec<_>>());
        }
    }
}
