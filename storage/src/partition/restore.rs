//! Restores the durable storage while no node runs: creates the files of a new Raft group from a backup, or from a copy of a replica's
//! files.
//!
//! The new group has a later *generation* (a count of restores and recoveries) than its source. Its first leader therefore changes the
//! prefix of all cursors and ends all leases before it serves.

use super::background::catch_panic;
use super::checkpoint::Checkpoint;
use super::context::{Context, Random};
use super::disk::{Directory, Disk, File, classify};
use super::segment::SegmentId;
use super::store::{self, Check, MANIFEST_FILE, Store};
use super::wal::Wal;
use super::{Sizes, files, replica};
use crate::machine::{self, Machine, Map, StoreError};
use crate::protocol::{self, Blob, ChannelKey, Founding, View};

/// The log index of a restored store. The index 1 would mark it as unused.
const FIRST_INDEX: u64 = 2;
const COPY_BYTES: u64 = 1 << 20;

/// A restore into an empty directory. Its errors are messages for the operator.
pub struct Restore {
    /// The store that is being filled with rows.
    store: Option<Store>,
    directory: Directory,
    sizes: Sizes,
    random: Random,
    disables_schedules: bool,
}

/// The group that a restore has created.
#[derive(Debug)]
#[non_exhaustive]
pub struct Restored {
    pub founding: Founding,
    /// The channels and feeds that have data in it.
    pub channels: Vec<ChannelKey>,
}

impl Restore {
    /// The seed must be different for every restore.
    pub fn new(disk: impl Disk + 'static, seed: u64) -> Restore {
        let directory = Directory::new(Box::new(disk));
        Restore { store: None, directory, sizes: Sizes::DEFAULT, random: Random::new(seed), disables_schedules: false }
    }

    /// Makes the stored schedules add no runs in the new group, until each is put again.
    pub fn disable_schedules(&mut self) {
        self.disables_schedules = true;
    }

    /// Adds the rows of one [`BackupEvent::Rows`](protocol::BackupEvent::Rows).
    pub fn add_rows(&mut self, encoded: &[u8]) -> Result<(), String> {
        self.run(|cx, store| {
            let damaged = || StoreError::Damaged("the backup has an invalid row".to_owned());
            let rows: Vec<(Blob, Blob)> = protocol::decode(encoded).ok_or_else(damaged)?;
            let store = match store {
                Some(store) => store,
                None => store.insert(Store::create(cx)?),
            };
            for (key, value) in &rows {
                if !machine::is_intact(&key.0, &value.0) {
                    return Err(damaged());
                }
                machine::check_format(&key.0, &value.0)?;
                machine::check_key(&key.0)
                    .map_err(|problem| StoreError::Damaged(format!("the backup has a row whose key {problem}")))?;
                store.rows().insert(&key.0, &value.0)?;
            }
            store.spill()
        })
    }

    /// Turns the added rows, if any, into a group whose only member is `node`.
    pub fn finish(mut self, node: u64) -> Result<Restored, String> {
        let disables_schedules = self.disables_schedules;
        self.run(|cx, store| {
            let mut store = store.take().map_or_else(|| Store::create(cx), Ok)?;
            if disables_schedules {
                machine::disable_schedules(&mut store.rows())?;
            }
            let mut machine = Machine::open(&store.rows())?;
            machine.preserve_cursors(&mut store.rows())?;
            let founding = next_founding(cx, replica::founding_generation(machine.generation()), node);
            let restored = describe(&mut store, founding)?;
            store.install(&Checkpoint::founded(founding, FIRST_INDEX, 1)).map(|()| restored)
        })
    }

    /// Like `finish`, but from everything that is readable in a replica's files, which it does not change. `recorded` is the group that the
    /// control log beside those files names.
    pub fn copy_from(mut self, source: impl Disk + 'static, recorded: Founding, node: u64) -> Result<Restored, String> {
        let source = Directory::new(Box::new(source));
        let names = source.list().map_err(|error| error.to_string())?;
        let Some(root) = store::root_file(&names) else {
            return Err(format!("it has no {MANIFEST_FILE}; copy the directory of a node that has a replica"));
        };
        let data_files = if root == MANIFEST_FILE { store::data_files(&names) } else { Vec::new() };
        let disables_schedules = self.disables_schedules;
        let restored = self.run(|cx, _| {
            for name in data_files.into_iter().chain([root]) {
                copy(&source, cx.directory, name)?;
            }
            for segment in SegmentId::list(&source)? {
                copy(&source, cx.directory, &segment.name())?;
            }
            let (mut store, old) = Store::open(cx, Check::First)?;
            // The control log may be older than the files, or may have recorded a recovery that they have not seen yet.
            let is_current = old.founding == recorded
                || old.founding.generation > recorded.generation
                || old.incarnation == recorded.incarnation;
            if !is_current {
                return Ok(None);
            }
            let founding = next_founding(cx, recorded.generation.max(old.founding.generation), node);
            let checkpoint = files::recover(cx, &mut store, &old, founding)?;
            if disables_schedules {
                machine::disable_schedules(&mut store.rows())?;
                store.commit_checkpoint(&checkpoint)?;
            }
            Wal::remove_files(cx.directory, 0)?;
            cx.directory.sync()?;
            describe(&mut store, founding).map(Some)
        })?;
        restored.ok_or_else(|| format!("its {root} belongs to another storage than its list of channels"))
    }

    fn run<T>(
        &mut self,
        work: impl FnOnce(&mut Context<'_>, &mut Option<Store>) -> Result<T, StoreError>,
    ) -> Result<T, String> {
        let Restore { store, directory, sizes, random, .. } = self;
        let view = &View::default();
        let cx =
            &mut Context { now: 0, millis: 0, view, directory, sizes, free_bytes: u64::MAX, random, output: &mut drop };
        catch_panic(|| work(cx, store)).map_err(|error| error.to_string())
    }
}

fn describe(store: &mut Store, founding: Founding) -> Result<Restored, StoreError> {
    let mut rows = store.rows();
    Ok(Restored { founding, channels: Machine::open(&rows)?.stored_channels(&mut rows)? })
}

fn next_founding(cx: &mut Context<'_>, generation: u64, node: u64) -> Founding {
    // A new generation has new cursors, because the source may have continued after the backup.
    Founding { generation: generation + 1, group: cx.random.draw(), node, incarnation: cx.random.draw() }
}

fn copy(from: &Directory, to: &Directory, name: &str) -> Result<(), StoreError> {
    let (source, target) = (from.open(name)?, to.create(name)?);
    let copy_all = || {
        let (size, mut buffer) = (source.size()?, Vec::new());
        for offset in (0..size).step_by(COPY_BYTES as usize) {
            buffer.resize(COPY_BYTES.min(size - offset) as usize, 0);
            source.read(offset, &mut buffer)?;
            // The unused end of a file takes no disk space.
            if buffer.iter().any(|byte| *byte != 0) {
                target.write(offset, &buffer)?;
            }
        }
        target.set_size(size)?;
        target.sync()
    };
    copy_all().map_err(|error| classify(name, &error))
}
