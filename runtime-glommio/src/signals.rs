//! Receives signals on a dedicated thread, because glommio has no API for them.

use std::io;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use wrs_node::server::signals::SignalHandler;

/// Starts capturing signals. Call it before the startup message is written, because its reader may send a signal right
/// away.
pub(crate) fn register() -> io::Result<Signals> {
    Signals::new([SIGTERM, SIGINT, SIGHUP])
}

/// Starts the thread that handles signals. It runs until the process exits.
pub(crate) fn spawn_handler(mut signals: Signals, mut handler: SignalHandler) -> io::Result<()> {
    let run = move || {
        for signal in signals.forever() {
            match signal {
                SIGHUP => handler.reload(),
                _ => handler.stop(),
            }
        }
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(run).map(drop)
}
