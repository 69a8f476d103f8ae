//! The sending and the receiving task of a benchmark connection.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use async_tungstenite::tungstenite::{Bytes, Message};
use async_tungstenite::{WebSocketReceiver, WebSocketSender};
use futures_util::SinkExt;
use smol::Timer;

use super::Plan;
use super::board::{Board, Header, Lane};
use crate::socket::{End, Received, receive};
use crate::stream::Stream;

/// If nothing arrives for this long, the publisher gives up on its outstanding messages and reopens its window.
const STALL: Duration = Duration::from_secs(1);
/// The maximum number of messages between two flushes.
const BURST_MAX: u64 = 256;

/// A publisher's window and rate limit.
struct PublishWindow<'p> {
    plan: &'p Plan,
    index: usize,
    /// Messages sent.
    sent: u64,
    /// The publisher no longer waits for messages up to this sequence number.
    given_up: u64,
}

impl PublishWindow<'_> {
    /// How many messages the window has room for.
    fn room(&self, arrived: u64) -> u64 {
        let outstanding = self.sent.saturating_sub(arrived.max(self.given_up));
        self.plan.window.saturating_sub(outstanding)
    }

    /// When a message is due, relative to the start, or `None` without a rate limit. Publishers share the rate round-robin.
    fn due(&self, number: u64) -> Option<Duration> {
        let position = (number - 1) as f64 * f64::from(self.plan.publishers) + self.index as f64;
        (self.plan.rate > 0.0).then(|| Duration::try_from_secs_f64(position / self.plan.rate).unwrap_or(Duration::MAX))
    }
}

/// Publishes until the benchmark stops or the connection ends. Returns the sender, so that the caller can close the connection.
pub(crate) async fn publish(
    board: Arc<Board>,
    index: usize,
    mut sender: WebSocketSender<Stream>,
    plan: Plan,
) -> WebSocketSender<Stream> {
    let mut window = PublishWindow { plan: &plan, index, sent: 0, given_up: 0 };
    if let Some(lane) = board.lanes.get(index)
        && let Err(end) = send(&board, lane, &mut window, &mut sender).await
    {
        board.fail(end.into());
    }
    sender
}

async fn send(
    board: &Board,
    lane: &Lane,
    window: &mut PublishWindow<'_>,
    sender: &mut WebSocketSender<Stream>,
) -> Result<(), End> {
    let mut message = vec![0; window.plan.size];
    let mut waiting_since: Option<(Instant, u64)> = None;
    while !board.is_stopping() {
        let arrived = board.arrived(lane);
        let room = window.room(arrived);
        if room == 0 {
            let (since, seen) = *waiting_since.get_or_insert((Instant::now(), arrived));
            if seen != arrived {
                waiting_since = None;
            } else if since.elapsed() >= STALL {
                window.given_up = window.sent;
            } else {
                wait(lane, STALL).await;
            }
            continue;
        }
        waiting_since = None;
        let mut burst = 0;
        while burst < room.min(BURST_MAX) {
            let now = board.epoch.elapsed();
            let at = match window.due(window.sent + 1) {
                Some(due) if due > now => break,
                due => due.unwrap_or(now),
            };
            window.sent += 1;
            burst += 1;
            Header { publisher: window.index as u32, number: window.sent, at }.write(&mut message);
            // Count the message before sending it, so that deliveries never exceed the expected number.
            lane.sent.store(window.sent, Relaxed);
            SinkExt::feed(sender, Message::Binary(Bytes::copy_from_slice(&message))).await?;
        }
        if burst > 0 {
            SinkExt::flush(sender).await?;
        } else if let Some(due) = window.due(window.sent + 1) {
            wait(lane, due.saturating_sub(board.epoch.elapsed())).await;
        }
    }
    Ok(())
}

/// Waits until the publisher is woken or `limit` has elapsed.
async fn wait(lane: &Lane, limit: Duration) {
    let late = async {
        Timer::after(limit).await;
    };
    smol::future::or(lane.woken(), late).await;
}

/// Receives until the connection ends, and checks that each publisher's sequence numbers increase. Every pattern preserves the
/// order of one publisher's messages.
pub(crate) async fn listen(board: Arc<Board>, index: usize, mut receiver: WebSocketReceiver<Stream>) {
    let mut last = vec![0; board.lanes.len()];
    loop {
        let message = match receive(&mut receiver).await {
            Ok(message) => message,
            Err(end) => return board.fail(end.into()),
        };
        let header = match &message {
            Received::Binary(bytes) => Header::read(bytes),
            Received::Text(_) => None,
        };
        let seen = header.and_then(|header| last.get_mut(header.publisher as usize));
        match (header, seen) {
            (Some(header), Some(seen)) if header.number > *seen => {
                *seen = header.number;
                board.deliver(index, header);
            }
            _ => board.misplace(),
        }
    }
}

#[cfg(test)]
mod tests {
    use wrs_core::unstable::pattern::Pattern;

    use super::*;

    fn plan(window: u64, rate: f64) -> Plan {
        let (publishers, subscribers) = (2, 1);
        Plan { pattern: Pattern::PubSub, publishers, subscribers, size: 64, window, rate, seconds: 1, json: false }
    }

    #[test]
    fn a_window_opens_as_messages_arrive_or_count_as_lost() {
        let plan = plan(4, 0.0);
        let mut window = PublishWindow { plan: &plan, index: 0, sent: 10, given_up: 0 };
        assert_eq!([window.room(6), window.room(8), window.room(10), window.room(11)], [0, 2, 4, 4]);
        window.given_up = 10;
        assert_eq!(window.room(6), 4);
    }

    #[test]
    fn publishers_share_the_rate_round_robin() {
        let plan = plan(4, 1000.0);
        let due = |index, number| PublishWindow { plan: &plan, index, sent: 0, given_up: 0 }.due(number);
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!([due(0, 1), due(1, 1), due(0, 2), due(1, 2)], [ms(0), ms(1), ms(2), ms(3)]);
        assert_eq!(
            PublishWindow { plan: &super::super::Plan { rate: 0.0, ..plan.clone() }, index: 0, sent: 0, given_up: 0 }
                .due(1),
            None
        );
    }
}
