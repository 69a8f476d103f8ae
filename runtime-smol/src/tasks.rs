//! Runs a shard's async tasks on a `LocalExecutor`, between the iterations of its event loop.
//!
//! The only task handles signals. The executor has no wait of its own: a task that becomes ready
//! wakes the shard's poller.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use smol::LocalExecutor;
use wrs_node::shard::mesh::ShardWaker;

use crate::poll::Poll;

struct TaskWaker {
    poll: Poll,
    is_woken: AtomicBool,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.poll.ring();
    }
}

/// The tasks of one shard.
pub(crate) struct Tasks {
    task_waker: Arc<TaskWaker>,
    waker: Waker,
    run: Pin<Box<dyn Future<Output = ()>>>,
}

impl Tasks {
    /// Creates the tasks of a shard that waits in `poll`.
    pub(crate) fn new(executor: Rc<LocalExecutor<'static>>, poll: &Poll) -> Self {
        let task_waker = Arc::new(TaskWaker { poll: poll.clone(), is_woken: AtomicBool::new(true) });
        let waker = Waker::from(task_waker.clone());
        let run = Box::pin(async move { executor.run(std::future::pending::<()>()).await });
        // A task registers its waker when it is first polled, which must not depend on a connection arriving.
        poll.ring();
        Tasks { task_waker, waker, run }
    }

    /// Runs the tasks that have become ready since the last call.
    pub(crate) fn run_ready(&mut self) {
        if self.task_waker.is_woken.load(Ordering::Acquire) && self.task_waker.is_woken.swap(false, Ordering::AcqRel) {
            // The future never completes. Polling it runs the ready tasks.
            let _ = self.run.as_mut().poll(&mut Context::from_waker(&self.waker));
        }
    }
}
