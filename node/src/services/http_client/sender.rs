//! Sends the webhook and authorization requests of all shards, on one dedicated thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::thread;

use rustls::RootCertStore;
use smol::channel::{Receiver, Sender, unbounded};
use smol::future::or;
use smol::{LocalExecutor, Task};
use wrs_client::trusted_roots;
use wrs_core::access::AUTHORIZE_BYTES_MAX;
use wrs_core::config::Proxy;
use wrs_core::host::{CallId, UrlRequest};
use wrs_core::id::ShardId;
use wrs_core::input::Input;
use wrs_core::unstable::webhook::{Callable, RESPONSE_BYTES_MAX};

use super::client::Client;
use super::filter::Filter;
use crate::services::completion::Notifier;

/// A command for the thread. The shards limit how many requests are in flight.
enum Command {
    Send { from: ShardId, call: CallId, request: UrlRequest, notifier: Notifier },
    Cancel { from: ShardId, call: CallId },
    UseProxy(Proxy),
}

/// The handle of the thread that sends webhook and authorization requests. The thread ends when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct WebhookSender {
    commands: Sender<Command>,
}

impl WebhookSender {
    /// Starts the thread. HTTPS receivers must present a certificate that this machine trusts.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(callable: Callable) -> io::Result<Self> {
        WebhookSender::with_roots(callable, trusted_roots)
    }

    /// `roots` is called on the new thread.
    pub(super) fn with_roots(
        callable: Callable,
        roots: impl FnOnce() -> RootCertStore + Send + 'static,
    ) -> io::Result<Self> {
        let (commands, receiver) = unbounded();
        let run = move || {
            let roots = roots();
            let for_rights = Client::new(callable.clone(), roots.clone(), AUTHORIZE_BYTES_MAX + 1);
            let client = Client::new(callable, roots, RESPONSE_BYTES_MAX);
            smol::block_on(serve(&receiver, &Rc::new(client), &Rc::new(for_rights)));
        };
        thread::Builder::new().name("hooks".to_owned()).spawn(run)?;
        Ok(WebhookSender { commands })
    }

    /// Makes all later connections through a proxy.
    pub(crate) fn use_proxy(&self, proxy: Proxy) {
        let _ = self.commands.try_send(Command::UseProxy(proxy));
    }

    /// Sends a request. `notifier` receives `Input::UrlAnswered` with the response, an error or a timeout.
    pub fn send(&self, from: ShardId, call: CallId, request: UrlRequest, notifier: Notifier) {
        // The thread runs as long as this sender exists.
        let _ = self.commands.try_send(Command::Send { from, call, request, notifier });
    }

    /// Cancels a request.
    pub fn cancel(&self, from: ShardId, call: CallId) {
        let _ = self.commands.try_send(Command::Cancel { from, call });
    }
}

/// The requests in flight.
type Tasks = Rc<RefCell<BTreeMap<(ShardId, CallId), Task<()>>>>;

/// Requests for rights have a client of their own, so they use no proxy and never wait for the lookups of webhooks.
async fn serve(commands: &Receiver<Command>, client: &Rc<Client>, for_rights: &Rc<Client>) {
    let executor = LocalExecutor::new();
    let tasks = Tasks::default();
    let receive_commands = async {
        while let Ok(command) = commands.recv().await {
            match command {
                Command::Send { from, call, request, notifier } => {
                    let client = Rc::clone(if call.is_authorization() { for_rights } else { client });
                    let others = tasks.clone();
                    let task = executor.spawn(async move {
                        let filter = if call.is_configured() { Filter::Configured } else { Filter::Strict };
                        let response = client.call(&request, filter, !call.is_task(), call.timeout()).await;
                        if let Some(task) = others.borrow_mut().remove(&(from, call)) {
                            task.detach();
                        }
                        notifier.notify_input(Input::UrlAnswered { call, answer: response });
                    });
                    tasks.borrow_mut().insert((from, call), task);
                }
                // Dropping the task cancels it and closes its connection.
                Command::Cancel { from, call } => drop(tasks.borrow_mut().remove(&(from, call))),
                Command::UseProxy(proxy) => client.use_proxy(proxy),
            }
        }
    };
    executor.run(or(receive_commands, or(client.evict_idle(), for_rights.evict_idle()))).await;
}
