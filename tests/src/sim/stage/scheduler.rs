//! Runs scripts, which are futures, on the simulated clock.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::{Check, Stage, Wait};

pub(crate) type Script<'a> = Pin<Box<dyn Future<Output = Check> + 'a>>;

/// Dropping it ends the remaining scripts, and closes their connections.
pub(crate) struct Scheduler<'a> {
    stage: &'a Stage,
    /// `None` once a script has ended.
    scripts: Vec<Option<(Script<'a>, Wait)>>,
    /// When each script continues at the latest.
    timers: BTreeSet<(u64, usize)>,
    /// The script that waits for each connection.
    readers: BTreeMap<usize, usize>,
}

impl<'a> Scheduler<'a> {
    pub(crate) fn new(stage: &'a Stage) -> Self {
        Scheduler { stage, scripts: Vec::new(), timers: BTreeSet::new(), readers: BTreeMap::new() }
    }

    /// Adds a script that runs in the background of [`Scheduler::run`]. Returns its index.
    pub(crate) fn spawn(&mut self, script: impl Future<Output = Check> + 'a) -> usize {
        let index = self.scripts.len();
        self.timers.insert((0, index));
        self.scripts.push(Some((Box::pin(script), Wait::default())));
        index
    }

    /// Ends a running script, and closes its connections.
    pub(crate) fn cancel(&mut self, index: usize) {
        drop(self.take(index));
    }

    /// Runs until these scripts have ended, or until any script fails.
    pub(crate) fn run(&mut self, scripts: impl IntoIterator<Item = impl Future<Output = Check> + 'a>) -> Check {
        let first = self.scripts.len();
        scripts.into_iter().for_each(|script| _ = self.spawn(script));
        for awaited in first..self.scripts.len() {
            while self.scripts[awaited].is_some() {
                self.step()?;
            }
        }
        Ok(())
    }

    /// Runs until this script has ended, and returns its result.
    pub(crate) fn finish<T: 'a>(&mut self, script: impl Future<Output = Check<T>> + 'a) -> Check<T> {
        let result = Rc::new(Cell::new(None));
        let slot = Rc::clone(&result);
        self.run([async move { script.await.map(|value| slot.set(Some(value))) }])?;
        Ok(result.take().expect("the script has ended"))
    }

    /// Runs the scripts in the background for this long.
    pub(crate) fn run_for(&mut self, span: u64) -> Check {
        let stage = self.stage;
        self.run([async move {
            stage.sleep(span).await;
            Ok(())
        }])
    }

    fn step(&mut self) -> Check {
        let (time, index) = *self.timers.first().expect("every script has a timer");
        if time <= self.stage.now() {
            return self.poll(index);
        }
        let ready = if self.stage.has_new_removal.take() {
            self.readers.keys().copied().collect()
        } else {
            self.stage.servers().run_until_input(time)?
        };
        for connection in ready {
            if let Some(index) = self.readers.get(&connection) {
                self.poll(*index)?;
            }
        }
        Ok(())
    }

    fn take(&mut self, index: usize) -> Script<'a> {
        let (script, wait) = self.scripts[index].take().expect("only running scripts wait");
        self.timers.remove(&(wait.until, index));
        if let Some(connection) = wait.connection {
            self.readers.remove(&connection);
        }
        script
    }

    fn poll(&mut self, index: usize) -> Check {
        let mut script = self.take(index);
        if let Poll::Ready(result) = script.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
        let wait = self.stage.wait.get();
        self.timers.insert((wait.until, index));
        self.readers.extend(wait.connection.map(|connection| (connection, index)));
        self.scripts[index] = Some((script, wait));
        Ok(())
    }
}
