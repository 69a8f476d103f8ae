//! The compaction policy of the LSM store: which sorted runs are merged, and how much *garbage* (removed, replaced or expired rows) a table
//! file may keep before it is rewritten.
//!
//! Merges are *size-tiered*: runs of a similar size become one when there are enough of them. A row is therefore rewritten once for
//! each factor of [`FAN_IN`] between a checkpoint and the store. Merging into levels would write it several times as often.

use std::ops::Range;

const FAN_IN: usize = 8;
/// A run is similar to newer ones if it is at most this many times as large as the largest of them.
const SIZE_RATIO: u64 = 2;
/// With this many runs, neighbours are merged whatever their sizes.
const UNTIERED_RUNS: usize = 3 * FAN_IN;
/// With this many runs, appends wait for the merges, because every scan reads each run.
pub(super) const RUNS_MAX: usize = 5 * FAN_IN;

/// The most garbage that a table keeps while the disk has room, and the least that is ever worth a rewrite.
const GARBAGE_PERCENT_MAX: u64 = 50;
const GARBAGE_PERCENT_MIN: u64 = 6;

/// Chooses the runs of a new merge. `sizes` is ordered from the newest run, and has `None` for those that are being merged.
/// All runs up to `small` bytes count as equal.
pub(super) fn choose_runs(sizes: &[Option<u64>], small: u64) -> Option<Range<usize>> {
    let (mut start, mut largest) = (0, None);
    for (index, size) in sizes.iter().chain([&None]).enumerate() {
        let size = size.map(|size| size.max(small));
        let is_similar = size.zip(largest).is_some_and(|(size, largest)| size <= SIZE_RATIO * largest);
        if is_similar && index - start < 2 * FAN_IN {
            largest = largest.max(size);
        } else if largest.is_some() && index - start >= FAN_IN {
            return Some(start..index);
        } else {
            start = index;
            largest = size;
        }
    }
    if sizes.iter().flatten().count() < UNTIERED_RUNS {
        return None;
    }
    let windows = sizes.windows(FAN_IN).enumerate();
    let (_, start) =
        windows.filter_map(|(start, runs)| Some((runs.iter().copied().sum::<Option<u64>>()?, start))).min()?;
    Some(start..start + FAN_IN)
}

/// The share of garbage from which a table is rewritten. It falls with the `spare` disk space, which trades writes for room.
pub(super) fn garbage_percent(store_bytes: u64, spare: u64) -> u64 {
    (spare.saturating_mul(GARBAGE_PERCENT_MAX) / store_bytes.max(1)).clamp(GARBAGE_PERCENT_MIN, GARBAGE_PERCENT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(sizes: impl IntoIterator<Item = u64>) -> Option<Range<usize>> {
        choose_runs(&Vec::from_iter(sizes.into_iter().map(|size| Some(size).filter(|size| *size > 0))), 4)
    }

    #[test]
    fn only_enough_similar_neighbours_are_merged() {
        assert_eq!(choose([10; 7].into_iter().chain([80; 7])), None);
        assert_eq!(choose([10; 3].into_iter().chain([80; 8]).chain([640])), Some(3..11));
        assert_eq!(choose([1, 8, 1, 2, 3, 1, 8, 1]), Some(0..8));
        assert_eq!(choose([10; 4].into_iter().chain([0]).chain([10; 7])), None);
        assert_eq!(choose([10; 40]), Some(0..16));
        assert_eq!(choose((2..26).map(|power| 3u64.pow(power))), Some(0..8));
    }

    #[test]
    fn a_row_is_rewritten_once_per_tier_and_runs_stay_few() {
        let (mut sizes, mut written) = (Vec::new(), 0);
        for _ in 0..1_000 {
            sizes.insert(0, 10);
            while let Some(runs) = choose(sizes.iter().copied()) {
                let merged = sizes[runs.clone()].iter().sum();
                written += merged;
                sizes.splice(runs, [merged]);
            }
            assert!(sizes.len() < UNTIERED_RUNS, "{sizes:?}");
        }
        assert!(written <= 3 * 10_000, "{written}");
    }

    #[test]
    fn a_fuller_disk_keeps_less_garbage() {
        assert_eq!([u64::MAX, 1_000, 500, 0].map(|spare| garbage_percent(1_000, spare)), [50, 50, 25, 6]);
    }
}
