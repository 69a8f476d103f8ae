//! Writes to standard output or standard error on a dedicated thread, so that callers never block on the reader.
//!
//! A reader can stall for a long time: a terminal after Ctrl-S, a stuck log driver or a full pipe. Only the writer
//! thread blocks then. Lines are queued up to `QUEUED_BYTES_MAX`. Further lines are dropped and counted, and a line in
//! their place reports how many.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

/// The most bytes that are queued for the reader.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// A batch of this size is written even if more lines are queued.
const BATCH_BYTES: usize = 16 << 10;
/// How long a flush waits for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay before a write to a nonblocking stream is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A handle to an output stream. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Output {
    queue: Sender<Command>,
    counts: Arc<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    /// Bytes that are queued or being written.
    queued_bytes: AtomicUsize,
    /// Lines that were dropped.
    dropped: AtomicU64,
    /// Dropped lines that have not been reported yet.
    unreported: AtomicU64,
}

#[derive(Debug)]
enum Command {
    /// Text that ends in a newline, and the number of lines that were dropped before it.
    Text(String, u64),
    /// Signals the sender when everything before it has been written.
    Flush(Sender<()>),
}

impl Output {
    /// Starts the thread that writes to `stream`. `missing` formats the line that reports how many lines were dropped.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        name: &str,
        stream: impl Write + Send + 'static,
        missing: impl Fn(u64) -> String + Send + 'static,
    ) -> io::Result<Self> {
        let (queue, commands) = channel();
        let counts = Arc::new(Counts::default());
        let writer = Writer { commands, counts: counts.clone(), stream, missing, next: Batch::default() };
        thread::Builder::new().name(name.to_owned()).spawn(|| writer.run())?;
        Ok(Output { queue, counts })
    }

    /// Queues text and appends a newline. It never blocks.
    pub fn write_line(&self, mut text: String) {
        text.push('\n');
        let bytes = text.len();
        if self.counts.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > QUEUED_BYTES_MAX {
            self.counts.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.counts.drop_lines(1);
            return;
        }
        // An error means that the writer thread has panicked, so nothing can be written.
        let _ = self.queue.send(Command::Text(text, self.counts.take_unreported()));
    }

    /// Returns how many lines have been dropped since the start.
    pub fn dropped(&self) -> u64 {
        self.counts.dropped.load(Ordering::Relaxed)
    }

    /// Waits until all queued text is written, with a short timeout in case the reader has stalled.
    pub fn flush(&self) {
        let (written, is_written) = channel();
        if self.queue.send(Command::Flush(written)).is_ok() {
            let _ = is_written.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

impl Counts {
    fn drop_lines(&self, lines: u64) {
        self.dropped.fetch_add(lines, Ordering::Relaxed);
        self.unreported.fetch_add(lines, Ordering::Relaxed);
    }

    fn take_unreported(&self) -> u64 {
        // The count is usually zero, and a load is cheaper than a swap.
        if self.unreported.load(Ordering::Relaxed) == 0 { 0 } else { self.unreported.swap(0, Ordering::Relaxed) }
    }
}

/// The state of the writer thread.
struct Writer<W, F> {
    commands: Receiver<Command>,
    counts: Arc<Counts>,
    stream: W,
    missing: F,
    next: Batch,
}

/// The text for the next write.
#[derive(Default)]
struct Batch {
    text: String,
    /// The number and size of its lines, excluding reports of dropped lines.
    lines: u64,
    bytes: usize,
    /// The number of dropped lines that it reports.
    missing: u64,
}

impl<W: Write, F: Fn(u64) -> String> Writer<W, F> {
    /// Writes until all handles have been dropped.
    fn run(mut self) {
        while let Ok(first) = self.commands.recv() {
            self.handle(first);
            while let Ok(next) = self.commands.try_recv() {
                self.handle(next);
            }
            // Report dropped lines now, because the next line may not come for a long time.
            self.report_dropped(self.counts.take_unreported());
            self.write();
        }
    }

    fn handle(&mut self, command: Command) {
        match command {
            Command::Text(text, unreported) => {
                self.report_dropped(unreported);
                self.next.text.push_str(&text);
                self.next.lines += 1;
                self.next.bytes += text.len();
                if self.next.text.len() >= BATCH_BYTES {
                    self.write();
                }
            }
            Command::Flush(written) => {
                self.write();
                // The caller may have timed out.
                let _ = written.send(());
            }
        }
    }

    fn report_dropped(&mut self, lines: u64) {
        if lines > 0 {
            self.next.missing += lines;
            self.next.text.push_str(&(self.missing)(lines));
            self.next.text.push('\n');
        }
    }

    /// Writes the batch.
    fn write(&mut self) {
        if self.next.text.is_empty() {
            return;
        }
        if write_all(&mut self.stream, self.next.text.as_bytes()).is_err() {
            // The reader is gone or the disk is full. Count these lines as dropped, in case a later write succeeds.
            self.counts.drop_lines(self.next.lines);
            self.counts.unreported.fetch_add(self.next.missing, Ordering::Relaxed);
        }
        self.counts.queued_bytes.fetch_sub(self.next.bytes, Ordering::Relaxed);
        self.next = Batch::default();
    }
}

/// Writes all bytes and flushes. Some parent processes make the stream nonblocking, so `WouldBlock` is retried.
fn write_all(stream: &mut impl Write, mut bytes: &[u8]) -> io::Result<()> {
    loop {
        let written = if bytes.is_empty() { stream.flush().map(|()| 0) } else { stream.write(bytes) };
        match written {
            Ok(0) if bytes.is_empty() => return Ok(()),
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => bytes = bytes.get(count..).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(RETRY_INTERVAL),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Writes an error message to standard error, and waits for the reader with a short timeout.
pub fn write_error(text: String) {
    // Without a thread the message is lost. A direct write could block forever and keep the process from exiting.
    if let Ok(errors) = Output::start("errors", io::stderr(), |lines| format!("{lines} log lines were dropped")) {
        errors.write_line(text);
        errors.flush();
    }
}

/// Reports panics with [`write_error`]. The default hook would block the panicking thread if the reader has stalled.
pub fn install_panic_hook() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = thread::current();
        let mut text = format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            text.push_str(&format!("\n{backtrace}"));
        }
        write_error(text);
    }));
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::time::Instant;

    use super::*;

    /// Returns an output and the reading end of its pipe.
    fn pipe() -> (Output, io::PipeReader) {
        let (reader, writer) = io::pipe().unwrap();
        (Output::start("test", writer, |lines| format!("{lines} missing")).unwrap(), reader)
    }

    fn read(mut reader: io::PipeReader) -> Vec<String> {
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn lines_are_written_in_order() {
        let (output, reader) = pipe();
        for number in 0..1_000 {
            output.write_line(number.to_string());
        }
        output.flush();
        drop(output);
        let expected: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();
        assert_eq!(read(reader), expected);
    }

    #[test]
    fn stalled_reader_blocks_no_caller_and_sees_the_drop_count() {
        const LINES: usize = 3_000;
        let (output, reader) = pipe();
        let start = Instant::now();
        for number in 0..LINES {
            output.write_line(format!("{number:01000}"));
        }
        output.flush();
        let took = start.elapsed();
        assert!(took >= FLUSH_TIMEOUT && took < FLUSH_TIMEOUT * 10, "{took:?}");
        let dropped = output.dropped();
        assert!(dropped > 1_000, "{dropped} of {LINES} were dropped");
        assert!(output.counts.queued_bytes.load(Ordering::Relaxed) <= QUEUED_BYTES_MAX);
        let reading = thread::spawn(|| read(reader));
        // Once the reader drains the queue, new lines are accepted and follow the gap.
        output.flush();
        while output.counts.queued_bytes.load(Ordering::Relaxed) > 0 {
            thread::sleep(RETRY_INTERVAL);
        }
        output.write_line("the last".to_owned());
        drop(output);
        let lines = reading.join().unwrap();
        let (last, lines) = lines.split_last().unwrap();
        // A writing thread that starts late makes room in between, so there can be several gaps.
        let mut next = 0;
        let mut missing = 0;
        for line in lines {
            match line.strip_suffix(" missing").map(|count| count.parse::<usize>().unwrap()) {
                Some(count) => {
                    next += count;
                    missing += count;
                }
                None => {
                    assert_eq!(*line, format!("{next:01000}"));
                    next += 1;
                }
            }
        }
        assert_eq!((next, missing, last.as_str()), (LINES, dropped as usize, "the last"));
    }

    #[test]
    fn closed_reader_only_drops_lines() {
        let (output, reader) = pipe();
        drop(reader);
        output.write_line("to nobody".to_owned());
        output.flush();
        output.write_line("nor this".to_owned());
        output.flush();
        assert_eq!((output.dropped(), output.counts.queued_bytes.load(Ordering::Relaxed)), (2, 0));
    }

    #[test]
    fn nonblocking_stream_receives_all_bytes() {
        /// Accepts one byte on every second attempt.
        struct SlowWriter(Vec<u8>, bool);
        impl Write for SlowWriter {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.1 = !self.1;
                if self.1 {
                    return Err(io::ErrorKind::WouldBlock.into());
                }
                self.0.extend(bytes.first());
                Ok(1)
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let mut stream = SlowWriter(Vec::new(), false);
        write_all(&mut stream, b"all of it").unwrap();
        assert_eq!(stream.0, b"all of it");
    }
}
