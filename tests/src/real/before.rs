//! What a small library before the system's does to a server: a disk that breaks, calls that come back late. It takes no
//! rights and no file system of its own, only a C compiler and a server that is linked to the system's library.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use super::Server;

/// A library before the system's, in a directory of its own that goes with it.
struct Library {
    place: PathBuf,
    name: &'static str,
}

impl Library {
    fn new(place: &Path, name: &'static str, text: &str) -> Result<Library, String> {
        std::fs::create_dir_all(place).unwrap();
        let library = Library { place: place.to_owned(), name };
        let source = place.join(format!("{name}.c"));
        std::fs::write(&source, text).unwrap();
        let mut compiler = Command::new("cc");
        let compiler = compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(library.path()).arg(&source).arg("-ldl");
        let output = super::process::output(compiler).map_err(|error| format!("there is no C compiler: {error}"))?;
        if output.status.success() { Ok(library) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    }

    fn path(&self) -> PathBuf {
        self.place.join(format!("{}.so", self.name))
    }

    /// What gives it to a server, which a shell becomes.
    fn setting(&self) -> String {
        format!("sh:export LD_PRELOAD='{}'", self.path().display())
    }

    fn is_in(&self, server: &Server) -> bool {
        let maps = std::fs::read_to_string(format!("/proc/{}/maps", server.pid())).unwrap_or_default();
        maps.contains(&format!("{}.so", self.name))
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        // What is left in the directory for temporary files does no harm.
        let _ = std::fs::remove_dir_all(&self.place);
    }
}

/// Rings of io_uring whose calls all come back 150 ms late, as on a machine with much more work than cores.
pub struct LateRing(Library);

impl LateRing {
    /// Makes the library in a directory of its own, which is made and goes with this.
    ///
    /// # Errors
    /// Why this machine makes none.
    pub fn new(place: &Path) -> Result<LateRing, String> {
        Library::new(place, "late_ring", include_str!("late_ring.c")).map(LateRing)
    }

    /// The setting of a server that has it.
    pub fn setting(&self) -> String {
        self.0.setting()
    }

    /// Whether a server that was started so has the library: one that is linked to none has not.
    pub fn is_in(&self, server: &Server) -> bool {
        self.0.is_in(server)
    }
}

/// How to break the disk of the servers that have this library: it lets one call fail from a moment on.
pub struct BrokenDisk(Library);

impl BrokenDisk {
    /// Makes the library in a directory of its own, which is made and goes with this.
    ///
    /// # Errors
    /// Why this machine makes none.
    pub fn new(place: &Path) -> Result<BrokenDisk, String> {
        Library::new(place, "broken_disk", include_str!("broken_disk.c")).map(BrokenDisk)
    }

    fn word(&self, index: usize) -> PathBuf {
        self.0.place.join(format!("broken-{index}"))
    }

    /// The setting of a server whose disk can break; servers are told apart by `index`.
    pub fn setting(&self, index: usize) -> String {
        format!("{} BROKEN_DISK='{}'", self.0.setting(), self.word(index).display())
    }

    /// Whether a server that was started so has the library: one that is linked to none has not.
    pub fn is_in(&self, server: &Server) -> bool {
        self.0.is_in(server)
    }

    /// From now on this call of a server fails: `fdatasync`, `fsync` or `rename`; or with `hang` whatever makes something durable
    /// does not return.
    pub fn break_at(&self, index: usize, call: &str) {
        // It is there at once, and whole.
        let beside = self.0.place.join("next");
        std::fs::write(&beside, call).unwrap();
        std::fs::rename(&beside, self.word(index)).unwrap();
    }

    /// The disk is whole again.
    pub fn mend(&self, index: usize) {
        std::fs::remove_file(self.word(index)).unwrap();
    }
}

/// A time of day that the test sets, for Redis servers.
pub struct SimulatedClock {
    library: Library,
    file: File,
}

impl SimulatedClock {
    /// Builds the library, and sets the Unix time in milliseconds.
    pub fn new(millis: u64) -> SimulatedClock {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let name = format!("wrs-clock-{}-{}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let place = std::env::temp_dir().join(name);
        let library = Library::new(&place, "simulated_clock", include_str!("simulated_clock.c")).unwrap();
        let clock = SimulatedClock { library, file: File::create(place.join("time")).unwrap() };
        clock.set(millis);
        clock
    }

    /// Sets the Unix time in milliseconds.
    pub fn set(&self, millis: u64) {
        self.file.write_all_at(&millis.to_ne_bytes(), 0).unwrap();
    }

    /// Makes a command's process use this clock.
    pub fn attach<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.env("LD_PRELOAD", self.library.path()).env("SIMULATED_CLOCK", self.library.place.join("time"))
    }
}
