//! A store without a replica around it, and the files of version 0.4.

use std::sync::Mutex;

use redb::{BackendError, Database, StorageBackend};

use super::legacy::{CHECKPOINT_KEY, ROWS};
use super::*;
use crate::machine::Map;
use crate::partition::disk::Directory;
use crate::partition::{Disk, Random, Sizes, files};
use crate::protocol::{Founding, Output, View};
use crate::simulation::SimulatedDisk;

const FOUNDING: Founding = Founding { generation: 1, group: 1, node: 1, incarnation: 1 };

/// What a [`Context`] refers to.
struct Host {
    directory: Directory,
    sizes: Sizes,
    now: u64,
    log: Vec<String>,
}

impl Host {
    fn new(disk: &SimulatedDisk, sizes: Sizes) -> Host {
        Host { directory: Directory::new(Box::new(disk.clone())), sizes, now: 0, log: Vec::new() }
    }

    fn run<T>(&mut self, work: impl FnOnce(&mut Context<'_>) -> T) -> T {
        let Host { directory, sizes, now, log } = self;
        work(&mut Context {
            now: *now,
            millis: 0,
            view: &View { node: 1, ..View::default() },
            directory,
            sizes,
            free_bytes: directory.free_bytes().unwrap(),
            random: &mut Random::new(0),
            output: &mut |output| {
                if let Output::Log { message, .. } = output {
                    log.push(message);
                }
            },
        })
    }
}

pub(crate) struct TestStore {
    store: Store,
    host: Host,
    disk: SimulatedDisk,
    /// The index of the last checkpoint that has started.
    index: u64,
    stored_bytes: u64,
}

impl TestStore {
    pub(crate) fn new() -> TestStore {
        TestStore::create(&SimulatedDisk::new(), Sizes::DEFAULT)
    }

    pub(crate) fn create(disk: &SimulatedDisk, sizes: Sizes) -> TestStore {
        Host::new(disk, sizes).run(|cx| files::create(cx, FOUNDING)).unwrap();
        TestStore::open(disk, sizes).unwrap()
    }

    pub(crate) fn open(disk: &SimulatedDisk, sizes: Sizes) -> Result<TestStore, StoreError> {
        let mut host = Host::new(disk, sizes);
        let (store, checkpoint) = host.run(|cx| files::open_store(cx, Check::First))?.unwrap();
        Ok(TestStore { store, host, disk: disk.clone(), index: checkpoint.position.index, stored_bytes: 0 })
    }

    pub(crate) fn rows(&mut self) -> impl Map + '_ {
        self.store.rows()
    }

    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    pub(crate) fn log(&self) -> &[String] {
        &self.host.log
    }

    /// The removed spans that scans have stepped over.
    pub(crate) fn skipped(&self) -> u64 {
        self.store.skipped.get()
    }

    pub(crate) fn runs(&self) -> usize {
        self.store.version.runs.len()
    }

    pub(crate) fn is_committing(&self) -> bool {
        self.store.commit.is_some()
    }

    /// Says what a state machine would charge for the rows.
    pub(crate) fn set_stored_bytes(&mut self, stored_bytes: u64) {
        self.stored_bytes = stored_bytes;
    }

    /// Returns a function that reads the rows of the last checkpoint.
    pub(crate) fn snapshot(&self) -> impl FnOnce() -> Vec<(Vec<u8>, Vec<u8>)> + use<> {
        let mut snapshot = self.store.snapshot();
        move || {
            let mut found = Vec::new();
            loop {
                let (rows, is_last) = snapshot.next_rows(1_000).unwrap();
                found.extend(rows.into_iter().map(|(key, value)| (key.0.to_vec(), value.0.to_vec())));
                if is_last {
                    return found;
                }
            }
        }
    }

    /// Installs a copy with these rows, as a replica does that receives one.
    pub(crate) fn replace(&mut self, rows: &crate::machine::tests::Rows) -> Result<(), StoreError> {
        let mut copy = self.host.run(|cx| Store::create(cx))?;
        for (key, value) in rows {
            copy.rows().insert(key, value)?;
            copy.spill()?;
        }
        copy.install(&Checkpoint::founded(FOUNDING, self.index + 1, 1))
    }

    pub(crate) fn start_checkpoint(&mut self, time: u64) {
        self.index += 1;
        self.store.start_commit(&Checkpoint::founded(FOUNDING, self.index, 1), time);
    }

    /// Takes the results of the background work, and starts more. Returns whether any is waiting to run.
    pub(crate) fn poll(&mut self) -> Result<bool, StoreError> {
        self.host.now += 1_000;
        if !self.store.is_writing() {
            self.store.finish_commit(self.stored_bytes)?;
        }
        self.host.run(|cx| self.store.merge(cx))?;
        Ok(self.is_committing() || self.store.deadline().is_some())
    }

    /// Runs the background work until there is none.
    pub(crate) fn settle(&mut self) -> Result<(), StoreError> {
        for _ in 0..10_000 {
            self.disk.run_background();
            if !self.poll()? {
                return Ok(());
            }
        }
        panic!("the merges never end");
    }

    /// Takes a checkpoint at this log time, and runs the merges that follow.
    pub(crate) fn checkpoint(&mut self, time: u64) {
        self.start_checkpoint(time);
        self.settle().unwrap();
    }
}

#[derive(Debug, Clone, Default)]
struct Memory(Arc<Mutex<Vec<u8>>>);

impl StorageBackend for Memory {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().unwrap().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        out.copy_from_slice(&self.0.lock().unwrap()[offset as usize..][..out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let (mut bytes, mut resized) = (self.0.lock().unwrap(), vec![0; len as usize]);
        let kept = bytes.len().min(resized.len());
        resized[..kept].copy_from_slice(&bytes[..kept]);
        *bytes = resized;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.lock().unwrap()[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }
}

/// Replaces a closed store, if there is a readable one, with the file that version 0.4 would have. If it `has_crashed`, that file
/// needs a repair.
pub(crate) fn downgrade(disk: &SimulatedDisk, has_crashed: bool) {
    let Ok(Some((store, checkpoint))) = Host::new(disk, Sizes::DEFAULT).run(|cx| files::open_store(cx, Check::First))
    else {
        return;
    };
    let (rows, _) = store.snapshot().next_rows(u64::MAX).unwrap();
    drop(store);
    let memory = Memory::default();
    let database = Database::builder().create_with_backend(memory.clone()).unwrap();
    let mut transaction = database.begin_write().unwrap();
    let mut table = transaction.open_table(ROWS).unwrap();
    table.insert(CHECKPOINT_KEY, &*checkpoint.encode()).unwrap();
    for (key, value) in &rows {
        table.insert(&*key.0, &*value.0).unwrap();
    }
    drop(table);
    transaction.set_quick_repair(true);
    transaction.commit().unwrap();
    let still_open = has_crashed.then_some(database);
    let bytes = memory.0.lock().unwrap().clone();
    drop(still_open);

    let names = disk.list().unwrap();
    for name in data_files(&names).into_iter().chain(root_file(&names)) {
        disk.remove(name).unwrap();
    }
    let file = disk.create(LEGACY_FILE).unwrap();
    for (offset, page) in (0..).step_by(4_096).zip(bytes.chunks(4_096)).filter(|(_, page)| **page != [0; 4_096]) {
        file.write(offset, page).unwrap();
    }
    file.set_size(bytes.len() as u64).and_then(|()| file.sync()).and_then(|()| disk.sync_directory()).unwrap();
}
