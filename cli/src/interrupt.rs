//! Handles Ctrl-C and SIGTERM. The first signal asks the command to stop, and the second ends the process.

use std::time::{Duration, Instant};

use async_signal::{Signal, Signals};
use smol::channel::{Receiver, Sender, bounded};
use smol::stream::StreamExt;

use crate::failure::{Failure, INTERRUPTED};

/// Signals this close together count as one. Under `npm`, `uv run` or `timeout`, one Ctrl-C arrives twice: through the process group, and
/// forwarded by the parent.
const REPEAT_WINDOW: Duration = Duration::from_millis(500);

/// A latch that a signal sets. It is a channel that carries no messages and is closed by the signal, which wakes all waiters.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt {
    closes: Receiver<()>,
    /// Keeps the channel open if no signal handler could be installed. Ctrl-C then has its default effect.
    _deaf: Option<Sender<()>>,
}

impl Interrupt {
    /// Installs the signal handlers.
    pub(crate) fn install() -> Self {
        let [first] = Interrupt::install_each();
        first
    }

    /// One interrupt for each of the next signals. The signal after those ends the process.
    pub(crate) fn install_each<const N: usize>() -> [Self; N] {
        #[cfg(unix)]
        let wanted = [Signal::Int, Signal::Term];
        #[cfg(not(unix))]
        let wanted = [Signal::Int];
        let channels = std::array::from_fn(|_| bounded(1));
        let Ok(mut signals) = Signals::new(wanted) else {
            return channels.map(|(sender, closes)| Interrupt { closes, _deaf: Some(sender) });
        };
        let senders = channels.each_ref().map(|(sender, _)| sender.clone());
        let install = async move {
            signals.next().await;
            for sender in senders {
                drop(sender);
                let counted = Instant::now();
                while signals.next().await.is_some() && counted.elapsed() < REPEAT_WINDOW {}
            }
            std::process::exit(i32::from(INTERRUPTED));
        };
        smol::spawn(install).detach();
        channels.map(|(_, closes)| Interrupt { closes, _deaf: None })
    }

    /// Also raises this interrupt when the terminal closes, unless SIGHUP is ignored, as under `nohup`.
    #[cfg(unix)]
    pub(crate) fn add_hangup(&self) {
        use std::os::unix::process::ExitStatusExt;

        // Safe Rust cannot read the disposition of a signal, but a child inherits it.
        let probe = std::process::Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).status();
        if !probe.is_ok_and(|status| status.signal().is_none()) {
            self.add_signal(Signal::Hup);
        }
    }

    /// Also raises this interrupt at `signal`. That signal never ends the process.
    #[cfg(unix)]
    pub(crate) fn add_signal(&self, signal: Signal) {
        let (Ok(mut signals), interrupt) = (Signals::new([signal]), self.clone()) else { return };
        let install = async move {
            while signals.next().await.is_some() {
                interrupt.raise();
            }
        };
        smol::spawn(install).detach();
    }

    /// Raises the interrupt without a signal.
    pub(crate) fn raise(&self) {
        self.closes.close();
    }

    /// Whether the interrupt has been raised.
    pub(crate) fn is_raised(&self) -> bool {
        self.closes.is_closed()
    }

    /// Waits for the interrupt. Returns immediately if it has already been raised.
    pub(crate) async fn raised(&self) {
        // Nothing is ever sent, so this returns only when the channel closes.
        let _ = self.closes.recv().await;
    }

    /// Runs `work`, and cancels it if the interrupt is raised first.
    ///
    /// # Errors
    /// The error of `work`, or [`Failure::Interrupted`].
    pub(crate) async fn unless<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let unfinished = async {
            self.raised().await;
            Err(Failure::Interrupted)
        };
        smol::future::or(work, unfinished).await
    }
}
