//! The released names of methods that were renamed.

#[cfg(target_os = "linux")]
use std::io;
use std::process::ExitCode;
use std::sync::mpsc::Receiver;

use wrs_core::action::Over;
use wrs_core::config::Config;
use wrs_core::host::{CallId, Machine, UrlRequest};
use wrs_core::id::{ConnId, ShardId};
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::codec::tls::TlsError;
use wrs_core::wire::line::Line;

use crate::net::certificates::Certificates;
use crate::net::watch::{Watched, Watcher};
use crate::process::clock::WallClock;
use crate::process::failure::Failure;
use crate::process::log::Log;
use crate::process::memory::Memory;
use crate::process::output::Output;
use crate::server::start::{Greeting, Node};
use crate::server::threads::ShardSetup;
use crate::services::completion::{Completion, Notifier};
use crate::services::http_client::WebhookSender;
use crate::shard::backlogs::Backlogs;
use crate::shard::conn::Conn;
use crate::shard::driver::Driver;
use crate::shard::envelope::Envelope;
use crate::shard::io::ShardIo;
use crate::shard::mesh::{Mesh, ShardQueue};
#[cfg(target_os = "linux")]
use crate::shard::timer::Timer;
#[cfg(target_os = "linux")]
use crate::shard::waker::EventFdWaker;

#[cfg(target_os = "linux")]
impl Timer {
    #[deprecated = "use `arm`"]
    #[doc(hidden)]
    pub fn go_off_by(&self, deadline: Time) -> io::Result<()> {
        self.arm(deadline)
    }

    #[deprecated = "use `on_expired`"]
    #[doc(hidden)]
    pub fn heard(&self) {
        self.on_expired();
    }
}

#[cfg(target_os = "linux")]
impl EventFdWaker {
    #[deprecated = "use `begin_wait`"]
    #[doc(hidden)]
    pub fn begin(&self) -> bool {
        self.begin_wait()
    }

    #[deprecated = "use `end_wait`"]
    #[doc(hidden)]
    pub fn end(&self) {
        self.end_wait();
    }
}

impl Backlogs {
    #[deprecated = "use `take_update`"]
    #[doc(hidden)]
    pub fn news(&mut self) -> Option<Input<'static>> {
        self.take_update()
    }
}

impl<M: Machine, W: Watcher> Driver<M, W> {
    #[deprecated = "use `wait_deadline`"]
    #[doc(hidden)]
    pub fn patience(&self, now: Time) -> Option<Time> {
        self.wait_deadline(now)
    }

    #[deprecated = "use `begin_iteration`"]
    #[doc(hidden)]
    pub fn open_mail(&mut self, now: Time, write: impl FnMut(&mut Self)) -> usize {
        self.begin_iteration(now, write)
    }

    #[deprecated = "use `handle`"]
    #[doc(hidden)]
    pub fn tell(&mut self, now: Time, input: Input<'_>) {
        self.handle(now, input);
    }

    #[deprecated = "use `due_sockets`"]
    #[doc(hidden)]
    pub fn judged(&self, now: Time) -> Vec<ConnId> {
        self.due_sockets(now)
    }

    #[deprecated = "use `handle_timeouts`"]
    #[doc(hidden)]
    pub fn check_time(&mut self, now: Time) {
        self.handle_timeouts(now);
    }

    #[deprecated = "use `recheck_inbox`"]
    #[doc(hidden)]
    pub fn expect_mail(&mut self) {
        self.recheck_inbox();
    }

    #[deprecated = "use `end_iteration`"]
    #[doc(hidden)]
    pub fn end_turn(&mut self, now: Time) {
        self.end_iteration(now);
    }

    #[deprecated = "use `on_closed`"]
    #[doc(hidden)]
    pub fn lose(&mut self, now: Time, id: ConnId) {
        self.on_closed(now, id);
    }
}

impl<W: Watched> ShardIo<W> {
    #[deprecated = "use `all_stopped`"]
    #[doc(hidden)]
    pub fn is_over(&self) -> bool {
        self.all_stopped()
    }

    #[deprecated = "use `schedule_write`"]
    #[doc(hidden)]
    pub fn mark(&mut self, id: ConnId) {
        self.schedule_write(id);
    }

    #[deprecated = "use `send_to_shard`"]
    #[doc(hidden)]
    pub fn mail(&mut self, shard: usize, envelope: Envelope) {
        self.send_to_shard(shard, envelope);
    }

    #[deprecated = "use `release_memory`"]
    #[doc(hidden)]
    pub fn tidy(&mut self) {
        self.release_memory();
    }

    #[deprecated = "use `wake_pending`"]
    #[doc(hidden)]
    pub fn wake_mailed(&mut self) {
        self.wake_pending();
    }
}

impl Mesh {
    #[deprecated = "use `queues`"]
    #[doc(hidden)]
    pub fn ways(&self) -> &[ShardQueue] {
        self.queues()
    }

    #[deprecated = "use `queue`"]
    #[doc(hidden)]
    pub fn way(&self, shard: ShardId) -> Option<&ShardQueue> {
        self.queue(shard)
    }

    #[deprecated = "use `broadcast`"]
    #[doc(hidden)]
    pub fn tell_all(&self, envelope: impl Fn() -> Envelope) {
        self.broadcast(envelope)
    }

    #[deprecated = "use `notifier`"]
    #[doc(hidden)]
    pub fn news_for(&self, shard: ShardId) -> Notifier {
        self.notifier(shard)
    }
}

impl ShardSetup {
    #[deprecated = "use `for_all_shards`"]
    #[doc(hidden)]
    pub fn of_all(node: Node, mesh: &Mesh, inboxes: Vec<Receiver<Envelope>>) -> Vec<ShardSetup> {
        Self::for_all_shards(node, mesh, inboxes)
    }
}

impl Certificates {
    #[deprecated = "use `reload`"]
    #[doc(hidden)]
    pub fn read_again(config: &Config, log: &Log) -> Option<Self> {
        Self::reload(config, log)
    }

    #[deprecated = "use `for_client`"]
    #[doc(hidden)]
    pub fn of_client(&self) -> Result<Line, TlsError> {
        self.for_client()
    }

    #[deprecated = "use `for_link`"]
    #[doc(hidden)]
    pub fn of_link(&self) -> Result<Line, TlsError> {
        self.for_link()
    }

    #[deprecated = "use `for_dialed`"]
    #[doc(hidden)]
    pub fn of_dialed(&self, host: &str, over: Over) -> Result<Line, TlsError> {
        self.for_dialed(host, over)
    }
}

impl<W: Watched> Conn<W> {
    #[deprecated = "use `is_reading`"]
    #[doc(hidden)]
    pub fn is_read(&self) -> bool {
        self.is_reading()
    }

    #[deprecated = "use `is_blocked`"]
    #[doc(hidden)]
    pub fn is_held_up(&self) -> bool {
        self.is_blocked()
    }

    #[deprecated = "use `set_reading`"]
    #[doc(hidden)]
    pub fn want_reads(&mut self, reads: bool) -> bool {
        self.set_reading(reads)
    }

    #[deprecated = "use `on_eof`"]
    #[doc(hidden)]
    pub fn ended(&mut self) {
        self.on_eof();
    }

    #[deprecated = "use `bytes_acked`"]
    #[doc(hidden)]
    pub fn taken(&self) -> u64 {
        self.bytes_acked()
    }

    #[deprecated = "use `has_unread_input`"]
    #[doc(hidden)]
    pub fn is_behind(&self) -> bool {
        self.has_unread_input()
    }
}

impl WallClock {
    #[deprecated = "use `poll`"]
    #[doc(hidden)]
    pub fn look(&mut self, now: Time) -> Option<Input<'static>> {
        self.poll(now)
    }
}

impl Failure {
    #[deprecated = "use `report`"]
    #[doc(hidden)]
    pub fn tell(&self) -> ExitCode {
        self.report()
    }
}

impl Log {
    #[deprecated = "use `write_line`"]
    #[doc(hidden)]
    pub fn say(&self, text: String) {
        self.write_line(text);
    }
}

impl Output {
    #[deprecated = "use `write_line`"]
    #[doc(hidden)]
    pub fn say(&self, text: String) {
        self.write_line(text);
    }
}

impl Greeting {
    #[deprecated = "use `write`"]
    #[doc(hidden)]
    pub fn say(self) {
        self.write();
    }
}

impl Memory {
    #[deprecated = "use `update`"]
    #[doc(hidden)]
    pub fn note(&mut self, own: (usize, usize), node: impl FnOnce() -> (usize, usize)) {
        self.update(own, node);
    }
}

impl Notifier {
    #[deprecated = "use `notify`"]
    #[doc(hidden)]
    pub fn tell(&self, completion: Completion) {
        self.notify(completion);
    }

    #[deprecated = "use `notify_input`"]
    #[doc(hidden)]
    pub fn fact(&self, input: Input<'static>) {
        self.notify_input(input);
    }
}

impl WebhookSender {
    #[deprecated = "use `send`"]
    #[doc(hidden)]
    pub fn call(&self, from: ShardId, call: CallId, request: UrlRequest, notifier: Notifier) {
        self.send(from, call, request, notifier);
    }

    #[deprecated = "use `cancel`"]
    #[doc(hidden)]
    pub fn hang_up(&self, from: ShardId, call: CallId) {
        self.cancel(from, call);
    }
}

#[cfg(any(test, feature = "trial"))]
impl crate::conformance::MockShards {
    #[deprecated = "use `attach`"]
    #[doc(hidden)]
    pub fn reaches(&self, mesh: &Mesh) {
        self.attach(mesh);
    }
}
