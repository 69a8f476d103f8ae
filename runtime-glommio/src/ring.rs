//! A shard's own io_uring, which reports socket events and is the only place where the shard waits.
//!
//! glommio's sockets make a system call per read and write, use its ring as a poller that is rearmed after every event,
//! and need a task and a read buffer per connection. Here each socket has one multishot receive that fills buffers
//! shared by the whole shard. One system call per iteration submits all requests, waits and collects the completions
//! (ADR 10). An idle shard also waits here.
//!
//! An epoll instance, which the ring polls, reports writability and errors on paused sockets. The ring's own poll
//! request cannot do that, because it completes as soon as the peer half-closes, whether or not that event was
//! requested.
//!
//! The same instance monitors the listening sockets. A ring request would keep such a socket open until the kernel
//! tears down the ring, some time after the process has exited. The port would stay in use, and an immediate restart
//! could not bind it.
//!
//! Only this module and `buffers` use `unsafe` in this crate. This module guarantees that the bytes of a write stay
//! borrowed until its completion has arrived. `buffers` documents its own invariants.
//!
//! A request refers to its socket by descriptor, which the kernel looks up at submission. A dropped socket therefore
//! stays open until then ([`Ring::close_after_submit`]). Otherwise the request could read from a new socket that reuses
//! the descriptor, and that socket's first bytes would be lost.
#![allow(unsafe_code)]

mod buffers;

use std::cell::RefCell;
use std::io;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use io_uring::types::Fd;
use io_uring::{IoUring, cqueue, opcode, squeue};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{PollFlags, Timespec};
use rustix::io::Errno;
use socket2::Socket;
use wrs_core::id::ConnId;
use wrs_core::time::Time;
use wrs_node::net::tcp;
use wrs_node::shard::timer::Timer;
use wrs_node::shard::waker::EventFdWaker;

pub(crate) use buffers::{BUFFER, Buffers, FilledBuffer};

/// The longest wait, as a safeguard against a lost wakeup.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The size of the submission queue. More requests cost an extra system call.
const SUBMISSION_ENTRIES: u32 = 256;
/// The size of the completion queue. The kernel holds further completions back.
const COMPLETION_ENTRIES: u32 = 1024;
/// The most events that one `epoll_wait` returns.
const EPOLL_EVENTS_PER_CALL: usize = 64;
/// `IORING_ENTER_GETEVENTS`: runs the deferred work and collects its completions.
const GET_EVENTS: u32 = 1;
/// `IORING_ENTER_NO_IOWAIT`: counts a wait as idle time. Otherwise it counts as iowait, which looks like a stuck disk. Kernels
/// before Linux 6.15 refuse the flag.
const NO_IOWAIT: u32 = 1 << 7;

/// The kind of a request, stored in the lowest byte of its user data.
const RECEIVE: u8 = 1;
const EPOLL: u8 = 2;
const CANCEL: u8 = 3;
const WAKER: u8 = 4;
const LISTEN: u8 = 5;
const SEND: u8 = 6;
const TIMER: u8 = 7;

/// Encodes a socket's index, 24 bits of its generation and the kind of request. The generation wraps only after sixteen
/// million sockets in one slot, each of which has ended its requests.
fn user_data(id: ConnId, request: u8) -> u64 {
    u64::from(id.index) << 32 | u64::from(id.generation & 0xFF_FFFF) << 8 | u64::from(request)
}

/// An event on a socket.
pub(crate) struct Event {
    user_data: u64,
    /// What has happened.
    pub kind: EventKind,
    /// The buffer with the received bytes. Return it with [`Buffers::give_back`], or the pool loses it.
    pub filled: Option<FilledBuffer>,
}

impl Event {
    /// Returns the socket's index in the slab, or a listener's key.
    pub(crate) fn key(&self) -> usize {
        (self.user_data >> 32) as usize
    }

    /// Whether the event is for this socket, and not for an earlier one in the same slot.
    pub(crate) fn is_for(&self, id: ConnId) -> bool {
        self.user_data >> 8 == user_data(id, 0) >> 8
    }
}

/// The kinds of socket events.
#[derive(Clone, Copy)]
pub(crate) enum EventKind {
    /// Bytes have arrived.
    Received {
        /// Whether the receive request is still armed.
        more: bool,
    },
    /// The peer has closed its sending side.
    Ended,
    /// The receive request has ended although the socket is fine, because no buffer was free or it was cancelled.
    Stopped,
    /// The receive has failed.
    Closed,
    /// The socket is writable or has failed. This is reported once per registration.
    Ready {
        /// Whether the socket has failed.
        dead: bool,
    },
    /// A listening socket has a pending connection.
    Acceptable,
}

/// A write to one socket.
#[derive(Clone, Copy)]
pub(crate) struct Write<'a> {
    /// The socket.
    pub socket: &'a Socket,
    /// The bytes.
    pub bytes: &'a [u8],
    /// See [`tcp::send`].
    pub is_finishing: bool,
}

/// What `io_uring_enter` does after it has submitted the queued requests.
enum Enter {
    /// Nothing.
    Submit,
    /// The system call collects the available completions.
    Collect,
    /// The system call waits for the first completion.
    Wait,
}

struct Inner {
    uring: RefCell<IoUring>,
    waker: Arc<EventFdWaker>,
    timer: Timer,
    /// The epoll instance, for sockets that are blocked, paused or listening.
    epoll_fd: OwnedFd,
    /// Events that arrived during a batch of writes.
    early_events: RefCell<Vec<Event>>,
    /// Dropped sockets that queued requests may still refer to.
    closing: RefCell<Vec<Socket>>,
}

/// The ring of one shard, shared by its sockets.
#[derive(Clone)]
pub(crate) struct Ring(Rc<Inner>);

/// Creates the ring. Its flags require Linux 6.1.
fn build() -> io::Result<IoUring> {
    IoUring::builder()
        .setup_cqsize(COMPLETION_ENTRIES)
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_submit_all()
        .build(SUBMISSION_ENTRIES)
}

/// Checks that the system supports a shard's ring by creating one, so that the error is the one that a shard would get.
/// This leaks one page and some untouched address space.
pub(crate) fn probe() -> io::Result<()> {
    Ring::new(EventFdWaker::new()?).map(drop)
}

impl Ring {
    /// Creates the ring and the buffers of the shard that `waker` wakes. Call it on the shard's thread, which is the
    /// only one that may use the ring.
    pub(crate) fn new(waker: Arc<EventFdWaker>) -> io::Result<(Self, Buffers)> {
        let uring = build()?;
        let buffers = Buffers::new(&uring)?;
        let ring = Ring(Rc::new(Inner {
            epoll_fd: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            uring: RefCell::new(uring),
            waker,
            timer: Timer::new()?,
            early_events: RefCell::default(),
            closing: RefCell::default(),
        }));
        [WAKER, TIMER, EPOLL].into_iter().try_for_each(|request| ring.arm_poll(request))?;
        Ok((ring, buffers))
    }

    /// Registers a socket, initially for reading.
    pub(crate) fn watch(&self, socket: Socket, id: ConnId) -> io::Result<Watched> {
        let (receive, wait, socket) = (ReceiveState::Idle, EpollState::Unregistered, ManuallyDrop::new(socket));
        let mut watched = Watched { ring: self.clone(), socket, id, receive, wait, is_throttled: false };
        watched.want(true, false)?;
        Ok(watched)
    }

    /// Requests one event with `key` when a connection is pending. Closing the socket ends the registration.
    pub(crate) fn await_connection(&self, listening: &Socket, key: usize) -> io::Result<()> {
        let data = EventData::new_u64((key as u64) << 32 | u64::from(LISTEN));
        let wanted = EventFlags::IN | EventFlags::ONESHOT;
        match epoll::modify(&self.0.epoll_fd, listening, data, wanted) {
            Err(Errno::NOENT) => epoll::add(&self.0.epoll_fd, listening, data, wanted)?,
            modified => modified?,
        }
        Ok(())
    }

    /// Waits for an event or a wakeup, but no longer than `until` or [`WAIT_MAX`] after `now`. If `until` is `None`, it
    /// does not block. The contents of `events` are replaced.
    pub(crate) fn wait(&self, events: &mut Vec<Event>, now: Time, until: Option<Time>) -> io::Result<()> {
        events.clear();
        events.append(&mut self.0.early_events.borrow_mut());
        match until {
            Some(until) if events.is_empty() && !self.0.waker.begin_wait() => {
                self.0.timer.arm(until.min(now + WAIT_MAX))?;
                self.enter(Enter::Wait)?;
            }
            _ => self.enter(Enter::Collect)?,
        }
        self.take_completions(events, |_, _| {})?;
        self.0.waker.end_wait();
        Ok(())
    }

    fn enter(&self, how: Enter) -> io::Result<()> {
        let mut uring = self.0.uring.borrow_mut();
        let (results, flags) = match how {
            Enter::Submit => (0, 0),
            Enter::Collect => (0, GET_EVENTS),
            Enter::Wait if uring.params().is_feature_no_iowait() => (1, GET_EVENTS | NO_IOWAIT),
            Enter::Wait => (1, GET_EVENTS),
        };
        let queued = uring.submission().len() as u32;
        // SAFETY: no argument pointer is passed.
        let entered = unsafe { uring.submitter().enter::<u64>(queued, results, flags, None) };
        if uring.submission().is_empty() {
            self.0.closing.borrow_mut().clear();
        }
        match entered {
            Ok(_) => Ok(()),
            // A signal has arrived, or the completion queue must be drained first.
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::INTR | Errno::BUSY | Errno::AGAIN) => Ok(()),
                _ => Err(error),
            },
        }
    }

    /// Drains the completion queue. Socket events go to `events`, and the results of writes to `written`.
    fn take_completions(&self, events: &mut Vec<Event>, mut written: impl FnMut(usize, i32)) -> io::Result<()> {
        let (mut has_epoll_events, mut ended) = (false, Vec::new());
        for result in self.0.uring.borrow_mut().completion() {
            let user_data = result.user_data();
            let (kind, filled) = match user_data as u8 {
                RECEIVE => received(&result),
                SEND => {
                    written((user_data >> 8) as usize, result.result());
                    continue;
                }
                request @ (WAKER | TIMER | EPOLL) => {
                    if request == TIMER {
                        self.0.timer.on_expired();
                    }
                    has_epoll_events |= request == EPOLL;
                    ended.extend((!cqueue::more(result.flags())).then_some(request));
                    continue;
                }
                _ => continue,
            };
            events.push(Event { user_data, kind, filled });
        }
        ended.into_iter().try_for_each(|request| self.arm_poll(request))?;
        if has_epoll_events { self.take_epoll_events(events) } else { Ok(()) }
    }

    /// Drains the events of the epoll instance.
    fn take_epoll_events(&self, events: &mut Vec<Event>) -> io::Result<()> {
        loop {
            let mut ready = [const { MaybeUninit::uninit() }; EPOLL_EVENTS_PER_CALL];
            let (ready, left) = match epoll::wait(&self.0.epoll_fd, &mut ready, Some(&Timespec::default())) {
                Err(Errno::INTR) => continue,
                ready => ready?,
            };
            events.extend(ready.iter().map(|event| {
                let (flags, data) = (event.flags, event.data);
                let user_data = data.u64();
                let dead = flags.intersects(EventFlags::ERR | EventFlags::HUP);
                let kind = if user_data as u8 == LISTEN { EventKind::Acceptable } else { EventKind::Ready { dead } };
                Event { user_data, kind, filled: None }
            }));
            if !left.is_empty() {
                return Ok(());
            }
        }
    }

    /// Attempts all writes with one system call, and returns how many bytes each socket has accepted.
    pub(crate) fn write(&self, writes: &[Write<'_>]) -> Vec<usize> {
        let mut written_bytes = vec![0; writes.len()];
        let mut in_flight = 0;
        for (index, write) in writes.iter().enumerate().filter(|(_, write)| !write.bytes.is_empty()) {
            let Write { socket, bytes, is_finishing } = *write;
            let flags = tcp::send_flags(is_finishing).bits() as i32;
            let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
            let send = opcode::Send::new(Fd(socket.as_raw_fd()), bytes.as_ptr(), length).flags(flags).build();
            match self.request(send.user_data((index as u64) << 8 | u64::from(SEND))) {
                Ok(()) => in_flight += 1,
                Err(_) => break,
            }
        }
        let mut early_events = self.0.early_events.borrow_mut();
        // A nonblocking send completes during submission. Collecting as well would run the armed receives now and split
        // the next iteration's input into small pieces. So it is only done if the kernel has deferred a send.
        let mut how = Enter::Submit;
        while in_flight > 0 {
            let progress = self.enter(std::mem::replace(&mut how, Enter::Collect)).and_then(|()| {
                self.take_completions(&mut early_events, |index, result| {
                    in_flight -= 1;
                    if let (Some(written_bytes), Ok(count)) = (written_bytes.get_mut(index), usize::try_from(result)) {
                        *written_bytes = count;
                    }
                })
            });
            if progress.is_err() {
                // The ring has failed while the kernel may still refer to the borrowed bytes, so returning would be
                // unsound.
                std::process::abort();
            }
        }
        written_bytes
    }

    /// Closes a socket once all queued requests have been submitted.
    fn close_after_submit(&self, socket: Socket) {
        self.0.closing.borrow_mut().push(socket);
    }

    /// Arms a multishot poll on the waker, the timer or the epoll instance.
    fn arm_poll(&self, request: u8) -> io::Result<()> {
        let file = match request {
            WAKER => &self.0.waker.file,
            TIMER => &self.0.timer.file,
            _ => &self.0.epoll_fd,
        };
        let poll = opcode::PollAdd::new(Fd(file.as_raw_fd()), mask(PollFlags::IN)).multi(true).build();
        self.request(poll.user_data(u64::from(request)))
    }

    fn cancel(&self, user_data: u64) {
        let cancel = opcode::AsyncCancel::new(user_data).build().flags(squeue::Flags::SKIP_SUCCESS);
        // An error means that the ring has failed. The next wait then fails too, which stops the shard.
        let _ = self.request(cancel.user_data(u64::from(CANCEL)));
    }

    fn request(&self, request: squeue::Entry) -> io::Result<()> {
        let mut uring = self.0.uring.borrow_mut();
        loop {
            // SAFETY: a request refers to no memory, to the buffer group, which is never freed, or to bytes that
            // `Ring::write` borrows until the request has completed.
            if unsafe { uring.submission().push(&request).is_ok() } {
                return Ok(());
            }
            uring.submit()?;
        }
    }
}

fn mask(flags: PollFlags) -> u32 {
    u32::from(flags.bits())
}

/// Decodes the completion of a receive request.
fn received(result: &cqueue::Entry) -> (EventKind, Option<FilledBuffer>) {
    let count = result.result();
    let filled = cqueue::buffer_select(result.flags()).map(|buffer| FilledBuffer::new(buffer, count.max(0) as usize));
    let kind = match count {
        1.. => EventKind::Received { more: cqueue::more(result.flags()) },
        0 => EventKind::Ended,
        _ => match Errno::from_raw_os_error(count.saturating_neg()) {
            Errno::NOBUFS | Errno::CANCELED | Errno::INTR | Errno::AGAIN => EventKind::Stopped,
            _ => EventKind::Closed,
        },
    };
    (kind, filled)
}

/// The state of a socket's receive request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReceiveState {
    /// There is no request.
    Idle,
    /// The request is queued or active.
    Armed,
    /// The request was cancelled, and its last completion is outstanding.
    Cancelling,
}

/// The state of a socket in the epoll instance.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EpollState {
    /// The socket has not been added to epoll.
    Unregistered,
    /// The socket's one-shot event has been delivered.
    Fired,
    /// The registration reports one event: an error, a hangup, or writability if that is requested.
    Armed {
        /// Whether writability is requested.
        writable: bool,
    },
}

/// A socket and its requests in the ring.
pub(crate) struct Watched {
    ring: Ring,
    /// The socket may outlive this struct: see [`Ring::close_after_submit`].
    socket: ManuallyDrop<Socket>,
    id: ConnId,
    receive: ReceiveState,
    wait: EpollState,
    /// Whether the socket receives one buffer per request. A multishot request delivers everything that the kernel holds, often
    /// megabytes, before a pause takes effect. So a socket that was paused is read this way until it has caught up.
    is_throttled: bool,
}

impl Watched {
    /// Returns the socket.
    pub(crate) fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Updates the state for an event. Call [`Watched::want`] afterwards.
    pub(crate) fn on_event(&mut self, kind: EventKind) {
        match kind {
            EventKind::Ended | EventKind::Stopped | EventKind::Closed | EventKind::Received { more: false } => {
                self.receive = ReceiveState::Idle
            }
            EventKind::Ready { .. } => self.wait = EpollState::Fired,
            EventKind::Received { more: true } | EventKind::Acceptable => {}
        }
    }

    /// Records that a read has emptied the kernel's buffer.
    pub(crate) fn caught_up(&mut self) {
        self.is_throttled = false;
    }

    /// Sets the interest in reading and writing. A cancelled receive is only armed again by a call after its last
    /// completion.
    pub(crate) fn want(&mut self, read: bool, write: bool) -> io::Result<()> {
        match (self.receive, read) {
            (ReceiveState::Idle, true) => {
                let socket = Fd(self.socket.as_raw_fd());
                let receive = if self.is_throttled {
                    let once = opcode::Recv::new(socket, std::ptr::null_mut(), BUFFER as u32);
                    once.buf_group(buffers::GROUP).build().flags(squeue::Flags::BUFFER_SELECT)
                } else {
                    opcode::RecvMulti::new(socket, buffers::GROUP).build()
                };
                self.ring.request(receive.user_data(user_data(self.id, RECEIVE)))?;
                self.receive = ReceiveState::Armed;
            }
            (ReceiveState::Armed, false) => {
                self.ring.cancel(user_data(self.id, RECEIVE));
                self.receive = ReceiveState::Cancelling;
            }
            _ => {}
        }
        self.is_throttled |= !read;
        // An obsolete registration is left in place, because it fires at most once.
        if (write || !read) && self.wait != (EpollState::Armed { writable: write }) {
            let wanted = if write { EventFlags::OUT } else { EventFlags::empty() } | EventFlags::ONESHOT;
            let data = EventData::new_u64(user_data(self.id, EPOLL));
            match self.wait {
                EpollState::Unregistered => epoll::add(&self.ring.0.epoll_fd, &*self.socket, data, wanted)?,
                EpollState::Fired | EpollState::Armed { .. } => {
                    epoll::modify(&self.ring.0.epoll_fd, &*self.socket, data, wanted)?
                }
            }
            self.wait = EpollState::Armed { writable: write };
        }
        Ok(())
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        // An active request keeps the socket open, and an open socket stays in the epoll instance.
        if self.receive == ReceiveState::Armed {
            self.ring.cancel(user_data(self.id, RECEIVE));
        }
        if self.wait != EpollState::Unregistered {
            let _ = epoll::delete(&self.ring.0.epoll_fd, &*self.socket);
        }
        // SAFETY: the field is not used after this.
        let socket = unsafe { ManuallyDrop::take(&mut self.socket) };
        // A socket without a request is closed now. No completion would end the next wait, so the peer would see the
        // close late.
        if self.receive != ReceiveState::Idle {
            self.ring.close_after_submit(socket);
        }
    }
}

#[cfg(test)]
mod tests;
