//! `wrs backup`: downloads a backup and verifies it as it arrives, or verifies a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use wrs_core::config::Config;
use wrs_core::unstable::backup::{Contents, MAGIC, Reader};
use wrs_core::unstable::time::rfc_3339;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::http::{BYTES, Call, Opened};
use crate::limits::{POST_RETRY_INTERVAL, POST_RETRY_TIMEOUT, SILENCE_MAX};
use crate::node::{Node, within};
use crate::stderr::{note, printable};
use crate::stdio::Output;

/// The file name that stands for standard input or output.
pub(crate) const STANDARD_STREAM: &str = "-";
const READ_BYTES: usize = 1 << 20;
/// A download is synced in parts of this size, because a long sync would delay the writes of a node on the same disk.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;
/// The most symbolic links that are followed, as on Linux.
const LINKS_MAX: usize = 40;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "backup [--check] FILE",
    about: "Saves the channels, tokens, webhooks, revocations and durable data of a running node's cluster, with \
            everything that was confirmed before it began. It needs the API token. FILE contains secrets, and \
            appears or replaces an earlier backup only when it is complete. With - as FILE, it writes to standard \
            output.",
    flags: &[flag("--check", "", "verify FILE without a node, and print what it holds")],
    positionals: 1..=1,
    ..Grammar::PLAIN
};

pub(crate) async fn run(mut arguments: Arguments, config: &Config) -> Result<(), Failure> {
    let name = arguments.next().unwrap_or_default();
    if arguments.has("--check") {
        let (_, description) = smol::unblock(move || read(&name, |_| Ok(()))).await.map_err(Failure::refused)?;
        return Output::new().last(description.as_bytes()).await;
    }
    let node = Node::of(&arguments, config)?;
    if name == STANDARD_STREAM {
        if io::stdout().is_terminal() {
            return Err(Failure::usage("a backup is binary; name a file, or redirect standard output"));
        }
        // A closed pipe is an error here, unlike in other commands, because it leaves the backup incomplete.
        let cannot_write = |error| Failure::refused(format!("cannot write to standard output: {error}"));
        let description = download(&node, |bytes| io::stdout().write_all(bytes).map_err(cannot_write)).await?;
        io::stdout().flush().map_err(cannot_write)?;
        for line in description.lines() {
            note(line);
        }
        return Ok(());
    }
    let cannot_write = |error| Failure::refused(format!("cannot write {name}: {error}"));
    let mut file = PartialFile::create(Path::new(&name)).map_err(cannot_write)?;
    let description = download(&node, |bytes| file.write(bytes).map_err(cannot_write)).await?;
    file.finish().map_err(cannot_write)?;
    Output::new().last(description.as_bytes()).await
}

/// Requests a backup. It retries for a while if the node is not ready for that.
async fn request(node: &Node) -> Result<Opened, Failure> {
    let (call, start) = (Call { method: "GET", path: "/backup", channel: None, body: None, key: None }, Instant::now());
    loop {
        let response = node.begin(call).await?;
        if response.head().status == 200 {
            return if response.head().has_type(BYTES) { Ok(response) } else { Err(response.head().foreign()) };
        }
        let refusal = response.whole().await.map_err(|why| node.unreachable(&why))?;
        match refusal.status {
            503 if start.elapsed() < POST_RETRY_TIMEOUT => _ = smol::Timer::after(POST_RETRY_INTERVAL).await,
            _ => return Err(refusal.refusal()),
        }
    }
}

/// Downloads and verifies a backup, passing its bytes to `write`. Returns a description of the backup.
async fn download(node: &Node, mut write: impl FnMut(&[u8]) -> Result<(), Failure>) -> Result<String, Failure> {
    let mut response = within(SILENCE_MAX, &format!("the request to {node}"), request(node)).await?;
    let (mut reader, mut progress) = (Reader::default(), Progress::new());
    let broken = |why| Failure::refused(format!("the backup is incomplete: {why}"));
    while let Some(bytes) = within(SILENCE_MAX, "the backup", async { response.part().await.map_err(broken) }).await? {
        reader.push(bytes, |_| Ok(())).map_err(Failure::refused)?;
        write(bytes)?;
        progress.show(&reader);
        // A fast node would keep this loop from noticing a signal.
        smol::future::yield_now().await;
    }
    finish(reader).map(|(_, description)| description).map_err(Failure::refused)
}

/// Reads and verifies the backup with this file name. Returns its catalogue and a description.
pub(crate) fn read(
    name: &str,
    mut on_rows: impl FnMut(&[u8]) -> Result<(), String>,
) -> Result<(Contents, String), String> {
    let mut read = || {
        let mut source: Box<dyn Read> = match name {
            STANDARD_STREAM => Box::new(io::stdin()),
            _ => Box::new(File::open(name).map_err(|error| error.to_string())?),
        };
        let (mut reader, mut progress, mut buffer) = (Reader::default(), Progress::new(), vec![0; READ_BYTES]);
        loop {
            match source.read(&mut buffer) {
                Ok(0) => return finish(reader),
                Ok(count) => reader.push(buffer.get(..count).unwrap_or_default(), &mut on_rows)?,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.to_string()),
            }
            progress.show(&reader);
        }
    };
    read().map_err(|why| format!("{}: {why}", if name == STANDARD_STREAM { "standard input" } else { name }))
}

fn finish(reader: Reader) -> Result<(Contents, String), String> {
    let size = format_size(reader.row_bytes());
    let (header, contents) = reader.finish()?;
    let (time, release) = (rfc_3339(Duration::from_millis(header.time)), printable(&header.release));
    let description = format!("created       {time} by wrs {release}\n{contents}\ndurable data  {size}");
    Ok((contents, description))
}

fn format_size(bytes: u64) -> String {
    match bytes {
        ..0x10_0000 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        _ => format!("{} MiB", bytes >> 20),
    }
}

/// A line on a terminal that shows how much durable data has been read. Dropping it erases the line.
struct Progress {
    /// `None` if standard error is not a terminal.
    shown_at: Option<Instant>,
    width: usize,
}

impl Progress {
    fn new() -> Progress {
        Progress { shown_at: io::stderr().is_terminal().then(Instant::now), width: 0 }
    }

    fn show(&mut self, reader: &Reader) {
        if self.shown_at.is_some_and(|at| at.elapsed() >= PROGRESS_INTERVAL) {
            let total = reader.header().map_or(0, |header| header.storage_bytes).max(reader.row_bytes());
            let line = format!("{} of about {}", format_size(reader.row_bytes()), format_size(total));
            self.shown_at = Some(Instant::now());
            self.width = self.width.max(line.len());
            let _ = write!(io::stderr(), "\r{line:0$}", self.width);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.width > 0 {
            let _ = write!(io::stderr(), "\r{:1$}\r", "", self.width);
        }
    }
}

/// A file that only its owner can read, and that gets its name when it is complete. Dropping it before that removes it.
struct PartialFile {
    file: File,
    path: PathBuf,
    target: PathBuf,
    unsynced_bytes: usize,
}

/// Fails if the path has anything but a backup or an empty file.
fn check_replaceable(path: &Path) -> io::Result<()> {
    let mut start = Vec::new();
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Ok(found) if !found.is_file() => return Err(io::Error::other("it is not a regular file")),
        _ => File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut start)?,
    };
    if MAGIC.starts_with(&start) { Ok(()) } else { Err(io::Error::other("it exists and is not a backup")) }
}

/// Returns the file that a write to `path` would reach, even if that does not exist yet. A rename would replace the link itself.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        if !path.is_symlink() {
            return Ok(path);
        }
        // A relative target starts at the link's directory.
        path = path.with_file_name(fs::read_link(&path)?);
    }
    Err(io::Error::other("it has too many levels of symbolic links"))
}

impl PartialFile {
    fn create(name: &Path) -> io::Result<PartialFile> {
        // The system follows the links here, so its rules for links in shared directories apply.
        check_replaceable(name)?;
        let target = &follow_links(name)?;
        check_replaceable(target)?;
        let mut path = target.as_os_str().to_owned();
        path.push(format!(".{:08x}.partial", getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?));
        let mut options = OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.write(true).create_new(true).open(&path)?;
        Ok(PartialFile { file, path: path.into(), target: target.to_owned(), unsynced_bytes: 0 })
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.unsynced_bytes = 0;
            self.file.sync_data()?;
        }
        Ok(())
    }

    fn finish(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, &self.target)?;
        let parent = self.target.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        // Not every system can sync a directory.
        let _ = File::open(parent).and_then(|directory| directory.sync_all());
        Ok(())
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
