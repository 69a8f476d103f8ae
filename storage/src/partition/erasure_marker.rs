//! Remembers across restarts since when a replica's files have deleted data.
//!
//! The *marker* is an empty file whose name holds the state. So it changes atomically and on a full disk, and earlier releases ignore it.
//! It is durable with the next sync of the directory, which every checkpoint has.

use super::checkpoint::{Checkpoint, LogState};
use super::context::Context;
use super::disk::Directory;
use super::segment::SegmentId;
use crate::machine::StoreError;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The time of the oldest deletion, in milliseconds since 1970.
    Deleted(u64),
    /// Nothing is to be erased. The number is that of the log's newest segment. Every start adds a segment, so the marker becomes
    /// invalid when a release runs that does not maintain it.
    Erased(u64),
}

impl State {
    fn parse(name: &str) -> Option<State> {
        let (prefix, number) = name.rsplit_once('-')?;
        let number = number.parse().ok()?;
        let state = if prefix == "erased" { State::Erased(number) } else { State::Deleted(number) };
        (state.name() == name).then_some(state)
    }

    fn name(self) -> String {
        match self {
            State::Deleted(millis) => format!("deleted-{millis}"),
            State::Erased(segment) => format!("erased-{segment}"),
        }
    }
}

pub(super) struct Marker(Option<State>);

impl Marker {
    /// Also returns the time of the oldest deletion. Files that may have any count as having one now. Call it before the log is opened.
    pub(super) fn read(cx: &Context<'_>, checkpoint: &Checkpoint) -> Result<(Marker, Option<u64>), StoreError> {
        let state = cx.directory.list()?.iter().find_map(|name| State::parse(name));
        let newest = SegmentId::list(cx.directory)?.pop().map(|segment| State::Erased(segment.number));
        let oldest = match (state, checkpoint.log) {
            (Some(State::Deleted(millis)), _) => Some(millis.min(cx.millis)),
            (Some(_), LogState::Started { .. }) if state == newest => None,
            (_, LogState::Pending { .. }) if !checkpoint.position.is_in_use => None,
            _ => Some(cx.millis),
        };
        Ok((Marker(state), oldest))
    }

    pub(super) fn set(&mut self, directory: &Directory, oldest: Option<u64>, segment: u64) -> Result<(), StoreError> {
        let new = oldest.map_or(State::Erased(segment), State::Deleted);
        if self.0 == Some(new) {
            return Ok(());
        }
        match self.0.map(|old| directory.rename(&old.name(), &new.name())) {
            // The store is intact if somebody has deleted the marker.
            None | Some(Err(StoreError::Damaged(_))) => drop(directory.create(&new.name())?),
            Some(result) => result?,
        }
        self.0 = Some(new);
        Ok(())
    }

    /// The replica must be closed.
    pub(super) fn remove(directory: &Directory) -> Result<(), StoreError> {
        directory.list()?.iter().filter(|name| State::parse(name).is_some()).try_for_each(|name| directory.remove(name))
    }
}
