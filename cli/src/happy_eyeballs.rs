//! Connects to a host that has several addresses, without waiting for one that is silent (RFC 8305 section 5).

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use smol::Timer;

const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Starts the next attempt whenever one fails or 250 ms pass, and returns the first connection. The other attempts are dropped.
///
/// # Errors
/// The last error if all attempts fail, or `error` if there are none.
pub async fn first_connected<T, E>(
    attempts: impl IntoIterator<Item = impl Future<Output = Result<T, E>>>,
    mut error: E,
) -> Result<T, E> {
    let (mut waiting, mut running) = (attempts.into_iter().peekable(), FuturesUnordered::new());
    loop {
        running.extend(waiting.next());
        if running.is_empty() {
            return Err(error);
        }
        let timer = if waiting.peek().is_some() { Timer::after(ATTEMPT_DELAY) } else { Timer::never() };
        let delay = async {
            timer.await;
            None
        };
        match smol::future::or(running.next(), delay).await {
            Some(Ok(connection)) => return Ok(connection),
            Some(Err(failure)) => error = failure,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_connection_wins_and_earlier_attempts_continue() {
        let connect = |attempts: &[(u64, Result<u8, u8>)]| {
            let attempts = attempts.iter().map(|&(millis, result)| async move {
                Timer::after(Duration::from_millis(millis)).await;
                result
            });
            smol::block_on(first_connected(attempts, 0))
        };
        assert_eq!(connect(&[(0, Ok(1)), (0, Ok(2))]), Ok(1));
        assert_eq!(connect(&[(20_000, Ok(1)), (0, Err(2)), (0, Ok(3))]), Ok(3));
        assert_eq!(connect(&[(400, Ok(1)), (0, Err(2))]), Ok(1));
        assert_eq!((connect(&[(0, Err(1)), (0, Err(2))]), connect(&[])), (Err(2), Err(0)));
    }
}
