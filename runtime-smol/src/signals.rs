//! Receives signals in a task on shard 0.

use std::io;

use async_signal::{Signal, Signals};
use smol::LocalExecutor;
use smol::stream::StreamExt;
use wrs_node::server::signals::SignalHandler;

/// Starts capturing signals. Call it before the startup message is written, because its reader may send a signal right
/// away.
pub(crate) fn register() -> io::Result<Signals> {
    #[cfg(unix)]
    let wanted = [Signal::Term, Signal::Int, Signal::Hup];
    #[cfg(not(unix))]
    let wanted = [Signal::Int];
    Signals::new(wanted)
}

/// Starts the task that handles signals, on the executor of shard 0.
pub(crate) fn spawn_handler(mut signals: Signals, executor: &LocalExecutor<'static>, mut handler: SignalHandler) {
    let task = async move {
        while let Some(Ok(signal)) = signals.next().await {
            // The handler blocks on files or on the log's reader, which the shard must not do.
            handler = smol::unblock(move || {
                match signal {
                    Signal::Hup => handler.reload(),
                    _ => handler.stop(),
                }
                handler
            })
            .await;
        }
    };
    executor.spawn(task).detach();
}
