//! Tracks the *full merge* of an erasure, which combines all runs. It leaves no removed or replaced row, and no key of one.

use std::sync::Weak;

use super::names::StoreFile;
use super::run::Run;
use super::shared::Shared;
use super::tasks::Merge;
use super::version::Version;

#[derive(Default)]
pub(super) enum FullMerge {
    #[default]
    None,
    /// It starts between two tasks, and after a migration.
    Requested,
    /// With the size of the inputs at the start.
    Running(Merge, u64),
    /// The replaced files, which a backup or a copy to another replica can keep on the disk.
    Releasing(Vec<Weak<StoreFile>>),
}

impl FullMerge {
    /// Returns the merge if it starts now. It replaces all others, which can end after any of their tasks. No task may be running.
    pub(super) fn advance(&mut self, shared: &Shared, version: &Version) -> Option<Merge> {
        match self {
            FullMerge::Requested if version.legacy.is_none() => {
                let inputs = version.runs.iter().map(|run| run.id).collect();
                let merge = Merge { inputs, output: shared.draw_number() };
                *self = FullMerge::Running(merge.clone(), version.table_bytes());
                return Some(merge);
            }
            FullMerge::Running(merge, _) if merge.inputs_in(version).next().is_none() => {
                *self = FullMerge::Releasing(shared.retired_files());
            }
            FullMerge::Releasing(files) if files.iter().all(|file| file.strong_count() == 0) => *self = FullMerge::None,
            _ => {}
        }
        None
    }

    pub(super) fn merge(&self) -> Option<&Merge> {
        if let FullMerge::Running(merge, _) = self { Some(merge) } else { None }
    }

    pub(super) fn is(&self, merge: &Merge) -> bool {
        self.merge().is_some_and(|own| own.output == merge.output)
    }

    pub(super) fn has_started(&self) -> bool {
        matches!(self, FullMerge::Running(..) | FullMerge::Releasing(_))
    }

    /// Returns `None` once it has ended.
    pub(super) fn percent(&self, version: &Version) -> Option<u64> {
        match self {
            FullMerge::None => None,
            FullMerge::Requested => Some(0),
            FullMerge::Running(merge, bytes) => {
                let left: u64 = merge.inputs_in(version).map(Run::bytes).sum();
                Some(bytes.saturating_sub(left) * 100 / (*bytes).max(1))
            }
            FullMerge::Releasing(_) => Some(100),
        }
    }
}
