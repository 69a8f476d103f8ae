//! A disk in memory that can lose power, fill up, run out of file descriptors, hang and corrupt files.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use super::Rng;
use crate::partition::{Disk, File};

const SECTOR: usize = 512;
const PAGE: usize = 4096;
pub(super) const CAPACITY: u64 = 1 << 30;

/// The contents of a sparse file.
#[derive(Clone, Default)]
struct Image {
    size: u64,
    pages: BTreeMap<u64, Arc<[u8; PAGE]>>,
}

/// Splits a byte range at multiples of `unit`, into file offsets and ranges of the buffer.
fn pieces(offset: u64, length: usize, unit: usize) -> impl Iterator<Item = (u64, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let (at, start) = (offset + done as u64, done);
        done = length.min(start + unit - at as usize % unit);
        (start < length).then_some((at, start..done))
    })
}

impl Image {
    fn read(&self, offset: u64, buffer: &mut [u8]) {
        for (at, range) in pieces(offset, buffer.len(), PAGE) {
            let page = self.pages.get(&(at / PAGE as u64)).map_or(&[0; PAGE], |page| page);
            buffer[range.clone()].copy_from_slice(&page[at as usize % PAGE..][..range.len()]);
        }
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) {
        for (at, range) in pieces(offset, bytes.len(), PAGE) {
            let page = self.pages.entry(at / PAGE as u64).or_insert_with(|| Arc::new([0; PAGE]));
            Arc::make_mut(page)[at as usize % PAGE..][..range.len()].copy_from_slice(&bytes[range]);
        }
        self.size = self.size.max(offset + bytes.len() as u64);
    }

    fn set_size(&mut self, size: u64) {
        self.pages.split_off(&size.div_ceil(PAGE as u64));
        if let Some(page) = self.pages.get_mut(&(size / PAGE as u64)) {
            Arc::make_mut(page)[size as usize % PAGE..].fill(0);
        }
        self.size = size;
    }
}

enum Change {
    Write(u64, Vec<u8>),
    SetSize(u64),
}

#[derive(Default)]
struct Inode {
    current: Image,
    durable: Image,
    unsynced: Vec<Change>,
}

impl Inode {
    /// Makes those sectors and size changes durable that `survives` selects.
    fn settle(&mut self, unit: usize, mut survives: impl FnMut() -> bool) {
        for change in self.unsynced.drain(..) {
            match change {
                Change::Write(offset, bytes) => {
                    for (at, range) in pieces(offset, bytes.len(), unit).filter(|_| survives()) {
                        self.durable.write(at, &bytes[range]);
                    }
                }
                Change::SetSize(size) if survives() => self.durable.set_size(size),
                Change::SetSize(_) => {}
            }
        }
    }
}

type SharedInode = Arc<Mutex<Inode>>;

/// A creation, rename or removal.
struct NameChange {
    from: Option<String>,
    to: Option<String>,
    inode: SharedInode,
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, SharedInode>) {
        names.retain(|_, inode| !Arc::ptr_eq(inode, &self.inode));
        if let Some(from) = &self.from {
            names.remove(from);
        }
        if let Some(to) = &self.to {
            names.insert(to.clone(), self.inode.clone());
        }
    }
}

/// What happens when a countdown of writes ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Trip {
    /// The process ends, and so the disk does nothing more.
    Kill,
    PowerLoss,
    /// The call blocks for this many milliseconds.
    Hang(u64),
    /// The next sync fails.
    SyncFailure,
}

/// The bytes that have passed to and from the files.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) read: u64,
    pub(crate) written: u64,
}

#[derive(Default)]
struct State {
    names: BTreeMap<String, SharedInode>,
    durable_names: BTreeMap<String, SharedInode>,
    unsynced_names: Vec<NameChange>,
    inodes: Vec<Weak<Mutex<Inode>>>,
    capacity: u64,
    was_limited: bool,
    /// Whether a sync has failed since the last call of `take_sync_failure`.
    has_failed_sync: bool,
    /// Whether files cannot be opened, as with a wrong owner.
    is_denied: bool,
    /// Each open file holds a clone.
    descriptors: Arc<()>,
    /// The descriptor of the directory, while the process keeps it open.
    directory: Option<Arc<()>>,
    open_files_max: Option<usize>,
    open_files_peak: usize,
    writes: u64,
    traffic: Traffic,
    countdown: Option<(u64, Trip)>,
    tripped: Option<Trip>,
    background: Vec<Box<dyn FnOnce() + Send>>,
}

impl State {
    fn check_alive(&self) -> io::Result<()> {
        match self.tripped {
            Some(Trip::Kill | Trip::PowerLoss) => Err(io::Error::other("the process has ended")),
            _ => Ok(()),
        }
    }

    fn open_files(&self) -> usize {
        Arc::strong_count(&self.descriptors) - 1
    }

    fn take_descriptor(&mut self) -> io::Result<Arc<()>> {
        self.check_alive()?;
        if self.open_files_max.is_some_and(|limit| self.open_files() >= limit) {
            return Err(io::Error::other("too many open files"));
        }
        self.open_files_peak = self.open_files_peak.max(self.open_files() + 1);
        Ok(Arc::clone(&self.descriptors))
    }

    /// Precedes every call that changes something.
    fn count_write(&mut self) -> io::Result<()> {
        self.check_alive()?;
        if let Some((_, trip)) = self.countdown.take_if(|(at, _)| *at <= self.writes) {
            self.tripped = Some(trip);
        }
        self.writes += 1;
        self.check_alive()
    }

    fn change_name(&mut self, from: Option<&str>, to: Option<&str>) -> io::Result<SharedInode> {
        self.count_write()?;
        let inode = match from {
            Some(from) => self.names.get(from).cloned().ok_or(ErrorKind::NotFound)?,
            None => {
                let inode = SharedInode::default();
                self.inodes.retain(|inode| inode.strong_count() > 0);
                self.inodes.push(Arc::downgrade(&inode));
                inode
            }
        };
        let change = NameChange { from: from.map(str::to_owned), to: to.map(str::to_owned), inode: inode.clone() };
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
        Ok(inode)
    }

    fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| (inode.lock().unwrap().current.pages.len() * PAGE) as u64).sum()
    }
}

#[derive(Clone)]
pub(crate) struct SimulatedDisk(Arc<Mutex<State>>);

impl SimulatedDisk {
    pub(crate) fn new() -> SimulatedDisk {
        SimulatedDisk(Arc::new(Mutex::new(State { capacity: CAPACITY, ..State::default() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(super) fn open_files(&self) -> usize {
        self.state().open_files()
    }

    /// The most files that have been open at once.
    pub(super) fn open_files_peak(&self) -> usize {
        self.state().open_files_peak
    }

    /// Sets how many file descriptors the rest of the process leaves. Files that are open stay open.
    pub(super) fn set_open_files_max(&self, limit: Option<usize>) {
        self.state().open_files_max = limit;
    }

    pub(super) fn close_directory(&self) {
        self.state().directory = None;
    }

    /// A copy of the current files, as a backup would make it.
    pub(super) fn copy(&self) -> SimulatedDisk {
        let names = &self.state().names;
        SimulatedDisk::of(names.iter().map(|(name, inode)| (&**name, inode.lock().unwrap().current.clone())))
    }

    /// A copy of what is sure to survive a power loss.
    pub(super) fn durable_copy(&self) -> SimulatedDisk {
        let names = &self.state().durable_names;
        SimulatedDisk::of(names.iter().map(|(name, inode)| (&**name, inode.lock().unwrap().durable.clone())))
    }

    /// For each change of a name that is not durable, a copy after a power loss that has undone only that one.
    pub(super) fn copies_without_one_name_change(&self) -> Vec<SimulatedDisk> {
        let state = self.state();
        let without = |lost: usize| {
            let mut names = state.durable_names.clone();
            for (_, change) in state.unsynced_names.iter().enumerate().filter(|(index, _)| *index != lost) {
                change.apply(&mut names);
            }
            SimulatedDisk::of(names.iter().map(|(name, inode)| (&**name, inode.lock().unwrap().durable.clone())))
        };
        (0..state.unsynced_names.len()).map(without).collect()
    }

    /// A copy of each subdirectory.
    pub(super) fn subdirectories(&self) -> Vec<SimulatedDisk> {
        let state = self.state();
        let mut directories = BTreeMap::<_, Vec<_>>::new();
        for ((directory, name), inode) in
            state.names.iter().filter_map(|(path, inode)| Some((path.split_once('/')?, inode)))
        {
            directories.entry(directory).or_default().push((name, inode.lock().unwrap().current.clone()));
        }
        directories.into_values().map(SimulatedDisk::of).collect()
    }

    fn of<'a>(files: impl IntoIterator<Item = (&'a str, Image)>) -> SimulatedDisk {
        let disk = SimulatedDisk::new();
        for (name, image) in files {
            let new = disk.state().change_name(None, Some(name)).unwrap();
            *new.lock().unwrap() = Inode { current: image.clone(), durable: image, unsynced: Vec::new() };
        }
        disk.sync_directory().unwrap();
        disk
    }

    /// Runs the work that the partition has left to another thread.
    pub(crate) fn run_background(&self) {
        let background = std::mem::take(&mut self.state().background);
        for work in background {
            work();
        }
    }

    pub(super) fn trip_after(&self, writes: u64, trip: Trip) {
        let mut state = self.state();
        state.countdown = Some((state.writes + writes, trip));
    }

    pub(super) fn trip_now(&self, trip: Trip) {
        self.state().tripped = Some(trip);
    }

    pub(super) fn tripped(&self) -> Option<Trip> {
        self.state().tripped
    }

    pub(super) fn reset_trip(&self) {
        let mut state = self.state();
        state.countdown = None;
        state.tripped = None;
    }

    /// Keeps a random subset of what was not synced.
    pub(super) fn lose_power(&self, rng: &mut Rng) {
        let state = &mut *self.state();
        let percent = *rng.pick(&[0, 10, 50, 90, 99]);
        for change in state.unsynced_names.drain(..).filter(|_| rng.chance(percent)) {
            change.apply(&mut state.durable_names);
        }
        state.names = state.durable_names.clone();
        for inode in state.inodes.iter().filter_map(Weak::upgrade) {
            let mut inode = inode.lock().unwrap();
            inode.settle(SECTOR, || rng.chance(percent));
            inode.current = inode.durable.clone();
        }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// Since the last call.
    pub(crate) fn take_traffic(&self) -> Traffic {
        std::mem::take(&mut self.state().traffic)
    }

    pub(super) fn set_capacity(&self, bytes: u64) {
        let mut state = self.state();
        state.capacity = bytes;
        state.was_limited |= bytes < CAPACITY;
    }

    /// Whether a test has ever lowered the capacity.
    pub(super) fn was_limited(&self) -> bool {
        self.state().was_limited
    }

    pub(super) fn take_sync_failure(&self) -> bool {
        std::mem::take(&mut self.state().has_failed_sync)
    }

    pub(super) fn set_denied(&self, is_denied: bool) {
        self.state().is_denied = is_denied;
    }

    /// The offsets of the sectors of a file that are not all zeros.
    pub(super) fn used_sectors(&self, name: &str) -> Vec<u64> {
        let image = self.state().names[name].lock().unwrap().current.clone();
        let sectors = image
            .pages
            .iter()
            .flat_map(|(number, page)| (number * PAGE as u64..).step_by(SECTOR).zip(page.chunks(SECTOR)));
        sectors.filter(|(_, sector)| **sector != [0; SECTOR]).map(|(offset, _)| offset).collect()
    }

    pub(super) fn flip_bit(&self, name: &str, offset: u64, bit: u64) {
        let (file, mut byte) = (self.open(name).unwrap(), [0]);
        if file.read(offset, &mut byte).is_ok() {
            file.write(offset, &[byte[0] ^ 1 << bit]).unwrap();
            file.sync().unwrap();
        }
    }
}

impl Disk for SimulatedDisk {
    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        if let Ok(file) = self.open(name) {
            return file.set_size(0).map(|()| file);
        }
        let _descriptor = self.state().take_descriptor()?;
        let inode = self.state().change_name(None, Some(name))?;
        Ok(Box::new(SimulatedFile { disk: self.clone(), inode, _descriptor }))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let mut state = self.state();
        let _descriptor = state.take_descriptor()?;
        if state.is_denied {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let inode = state.names.get(name).cloned().ok_or(ErrorKind::NotFound)?;
        Ok(Box::new(SimulatedFile { disk: self.clone(), inode, _descriptor }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.state().change_name(Some(from), Some(to)).map(drop)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.state().change_name(Some(name), None).map(drop)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut state = self.state();
        state.take_descriptor().map(|_| state.names.keys().cloned().collect())
    }

    fn open_directory(&self) -> io::Result<()> {
        let mut state = self.state();
        if state.directory.is_none() {
            state.directory = Some(state.take_descriptor()?);
        }
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        let mut state = self.state();
        if state.directory.is_none() {
            state.take_descriptor()?;
        }
        state.count_write()?;
        state.unsynced_names.clear();
        state.durable_names = state.names.clone();
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let state = self.state();
        Ok(state.capacity.saturating_sub(state.used_bytes()))
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        self.state().background.push(work);
        Ok(())
    }
}

struct SimulatedFile {
    disk: SimulatedDisk,
    inode: SharedInode,
    _descriptor: Arc<()>,
}

impl File for SimulatedFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.inode.lock().unwrap().current.size)
    }

    fn allocated(&self) -> io::Result<u64> {
        Ok((self.inode.lock().unwrap().current.pages.len() * PAGE) as u64)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.disk.state().traffic.read += buffer.len() as u64;
        let inode = self.inode.lock().unwrap();
        if offset + buffer.len() as u64 > inode.current.size {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        inode.current.read(offset, buffer);
        Ok(())
    }

    /// On a full disk, the part that fits is written.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_write()?;
        state.traffic.written += bytes.len() as u64;
        let mut free_pages = state.capacity.saturating_sub(state.used_bytes()) / PAGE as u64;
        let mut inode = self.inode.lock().unwrap();
        for (at, range) in pieces(offset, bytes.len(), PAGE) {
            if !inode.current.pages.contains_key(&(at / PAGE as u64)) {
                free_pages = free_pages.checked_sub(1).ok_or(ErrorKind::StorageFull)?;
            }
            inode.current.write(at, &bytes[range.clone()]);
            inode.unsynced.push(Change::Write(at, bytes[range].to_vec()));
        }
        Ok(())
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.disk.state().count_write()?;
        let mut inode = self.inode.lock().unwrap();
        inode.current.set_size(size);
        inode.unsynced.push(Change::SetSize(size));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_write()?;
        if state.tripped.take_if(|trip| *trip == Trip::SyncFailure).is_some() {
            state.has_failed_sync = true;
            return Err(io::Error::from_raw_os_error(5));
        }
        self.inode.lock().unwrap().settle(PAGE, || true);
        Ok(())
    }
}
