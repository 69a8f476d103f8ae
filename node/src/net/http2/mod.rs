//! HTTP/2 between the sockets and a shard. The `h2` crate does the framing, and is polled by hand over memory buffers.
//!
//! Each stream has a `ConnId` that no socket has, and is treated as a socket in the shard's inputs and actions (see
//! [`Http2Event`](wrs_core::host::Http2Event)). This module holds the state, and `shard::driver` moves the bytes.

mod connection;
mod pipe;
mod preface;
mod stream;
#[cfg(test)]
mod tests;
mod windows;

use wrs_core::id::ConnId;

pub(crate) use connection::Connection;
pub(crate) use preface::{Detected, Protocol};
pub(crate) use stream::{Progress, Stream};

/// Values by the index of their id.
pub(crate) struct Slots<T>(Vec<Option<Box<(ConnId, T)>>>);

impl<T> Default for Slots<T> {
    fn default() -> Self {
        Slots(Vec::new())
    }
}

impl<T> Slots<T> {
    pub(crate) fn insert(&mut self, id: ConnId, value: T) {
        let index = id.index as usize;
        if index >= self.0.len() {
            self.0.resize_with(index + 1, || None);
        }
        if let Some(slot) = self.0.get_mut(index) {
            *slot = Some(Box::new((id, value)));
        }
    }

    pub(crate) fn get(&mut self, id: ConnId) -> Option<&mut T> {
        self.0.get_mut(id.index as usize)?.as_mut().filter(|entry| entry.0 == id).map(|entry| &mut entry.1)
    }

    pub(crate) fn remove(&mut self, id: ConnId) -> Option<T> {
        self.0.get_mut(id.index as usize)?.take_if(|entry| entry.0 == id).map(|entry| entry.1)
    }
}

/// The HTTP/2 connections of one shard.
#[derive(Default)]
pub(crate) struct Http2 {
    pub(crate) connections: Slots<Connection>,
    pub(crate) streams: Slots<Stream>,
}

impl Http2 {
    /// Changes a stream, and schedules it for the next write. Returns its socket.
    pub(crate) fn update(&mut self, id: ConnId, change: impl FnOnce(&mut Stream)) -> Option<ConnId> {
        let stream = self.streams.get(id)?;
        change(stream);
        if stream.enqueue() {
            self.connections.get(stream.socket())?.push_writable(id);
        }
        Some(stream.socket())
    }

    /// Schedules a stream for the next write if it has queued bytes.
    pub(crate) fn schedule_unsent(&mut self, id: ConnId) {
        if self.streams.get(id).is_some_and(|stream| stream.unsent() > 0) {
            self.update(id, |_| ());
        }
    }

    /// Forgets a stream, which resets it unless it is complete. Returns its socket.
    pub(crate) fn remove_stream(&mut self, id: ConnId) -> Option<ConnId> {
        let stream = self.streams.remove(id)?;
        let socket = stream.socket();
        if let Some(connection) = self.connections.get(socket) {
            connection.remove_stream(id);
        }
        let affects_windows = stream.holds_input();
        stream.abort();
        if affects_windows {
            self.update_windows(socket);
        }
        Some(socket)
    }

    /// Call it after a stream's held input or `has_large_body` has changed, and before the connection is polled again.
    pub(crate) fn update_windows(&mut self, socket: ConnId) {
        let Some(connection) = self.connections.get(socket) else { return };
        let (mut held, mut has_large_body) = (0, false);
        for id in connection.streams() {
            if let Some(stream) = self.streams.get(*id) {
                held += stream.used_window();
                has_large_body |= stream.has_large_body();
            }
        }
        connection.update_windows(held, has_large_body);
    }

    /// The request bytes that a connection's paused streams hold.
    pub(crate) fn held_input(&mut self, socket: ConnId) -> usize {
        let streams = self.connections.get(socket).map(|connection| connection.streams()).unwrap_or_default();
        streams.iter().filter_map(|id| self.streams.get(*id).map(|stream| stream.held_input())).sum()
    }
}
