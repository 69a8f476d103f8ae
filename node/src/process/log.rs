//! The log, which writes one line per event.

use std::io::{self, Write};
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use wrs_core::config::Config;
use wrs_core::event::{Level, LogEvent};
use wrs_core::unstable::event::Event;

use crate::process::output::Output;

/// The log, shared by all threads of a node. Writing never blocks on the reader.
#[derive(Clone, Debug)]
pub struct Log {
    /// The node's settings with `debug` on, because `level` decides what is written.
    config: Arc<Config>,
    /// The lowest [`Level`] that is written.
    level: Arc<AtomicU8>,
    output: Output,
}

impl Log {
    /// Creates a log on standard output, with the configured level and format.
    ///
    /// # Errors
    /// The writer thread cannot be started.
    pub fn new(config: Arc<Config>) -> io::Result<Self> {
        Log::with_stream(config, io::stdout())
    }

    pub(crate) fn with_stream(config: Arc<Config>, stream: impl Write + Send + 'static) -> io::Result<Self> {
        let level = Arc::new(AtomicU8::new(if config.debug { Level::Debug } else { Level::Info } as u8));
        let config = Arc::new(Config { debug: true, ..Arc::unwrap_or_clone(config) });
        let marker_config = config.clone();
        let dropped_marker = move |lines| {
            LogEvent::from(Event::LogLinesDropped { lines }).line(&marker_config, since_epoch()).unwrap_or_default()
        };
        Ok(Log { config, level, output: Output::start("log", stream, dropped_marker)? })
    }

    fn is_written(&self, level: Level) -> bool {
        level as u8 >= self.level.load(Ordering::Relaxed)
    }

    /// Writes one line, unless the event is below the log level.
    pub fn write(&self, event: impl Into<LogEvent>) {
        let event = event.into();
        if let Some(level) = event.new_level() {
            self.level.store(level as u8, Ordering::Relaxed);
        }
        // Every client causes two events that are usually filtered out, so the level is checked before the clock is read.
        if self.is_written(event.level())
            && let Some(line) = event.line(&self.config, since_epoch())
        {
            self.write_line(line);
        }
    }

    /// Writes plain text between the events.
    pub fn write_line(&self, text: String) {
        self.output.write_line(text);
    }

    /// Returns how many lines have been dropped since the start because the reader did not take them.
    pub fn dropped(&self) -> u64 {
        self.output.dropped()
    }

    /// Waits until all lines are written, with a short timeout in case the reader has stalled.
    pub fn flush(&self) {
        self.output.flush();
    }

    /// Flushes the log and exits the process without draining.
    pub fn exit(&self, code: i32) -> ! {
        self.flush();
        process::exit(code)
    }
}

fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
