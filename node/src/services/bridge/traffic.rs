//! Observes whether data moves on a connection, so that a timeout can measure silence instead of the size of a request or a reply.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Clones observe the same connection.
#[derive(Clone, Default)]
pub(crate) struct Traffic(Arc<AtomicBool>);

impl Traffic {
    /// Returns whether the other end has sent or taken data since the last call.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }

    pub(super) fn observe<S>(&self, stream: S) -> Observed<S> {
        Observed { stream, traffic: self.clone(), was_full: false }
    }

    fn record(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(super) struct Observed<S> {
    stream: S,
    traffic: Traffic,
    /// Whether the last write found no room.
    was_full: bool,
}

impl<S: AsyncRead + Unpin> AsyncRead for Observed<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(cx, out);
        if result.is_ready() {
            self.traffic.record();
        }
        result
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Observed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, bytes);
        // The kernel also accepts bytes for a dead peer. Only room in a buffer that was full shows that the peer takes them.
        if std::mem::replace(&mut self.was_full, result.is_pending()) && result.is_ready() {
            self.traffic.record();
        }
        result
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// A connection that reads and writes only while it is ready.
    struct Mock {
        is_ready: bool,
    }

    impl Mock {
        fn poll<T>(&self, value: T) -> Poll<io::Result<T>> {
            if self.is_ready { Poll::Ready(Ok(value)) } else { Poll::Pending }
        }
    }

    impl AsyncRead for Mock {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            self.poll(())
        }
    }

    impl AsyncWrite for Mock {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            self.poll(bytes.len())
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll(())
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll(())
        }
    }

    #[test]
    fn only_reads_and_writes_that_had_to_wait_count() {
        let cx = &mut Context::from_waker(Waker::noop());
        let traffic = Traffic::default();
        let mut observed = traffic.observe(Mock { is_ready: true });
        for (is_ready, counts) in [(true, false), (false, false), (false, false), (true, true), (true, false)] {
            observed.stream.is_ready = is_ready;
            let _ = Pin::new(&mut observed).poll_write(cx, b"PING");
            assert_eq!(traffic.take(), counts);
        }
        for is_ready in [true, false] {
            observed.stream.is_ready = is_ready;
            let _ = Pin::new(&mut observed).poll_read(cx, &mut ReadBuf::new(&mut [0]));
            assert_eq!(traffic.take(), is_ready);
        }
    }
}
