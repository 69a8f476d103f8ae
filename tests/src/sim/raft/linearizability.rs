//! Records the clients' operations on each register, and checks that they are linearizable.
//!
//! The checks in `client` use the log position at which each operation took effect. This check knows nothing about logs
//! and sees only values, as a client does (Wing and Gong 1993, Lowe 2017).

use super::UNDECIDED;
use super::app::{App, KEYS};
use super::world::World;
use crate::sim::model::{Register, RegisterOperation};
use crate::sim::oracle::{Observation, Verdict, impossible_from, linearizable};

/// The maximum number of search steps per register.
const STEPS_MAX: u64 = 1_000_000;

/// The history of operations on each register.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientHistory {
    /// A logical clock that gives each request and each response a unique time.
    clock: u64,
    registers: [Vec<Observation<Register>>; KEYS],
}

/// A write in progress: its register, and its index in that register's history.
pub(crate) type PendingWrite = (u8, usize);

/// The value that a request writes, which is unique to its client and sequence number.
fn value(client: u8, sequence: u32) -> u64 {
    u64::from(client) << 32 | u64::from(sequence)
}

impl ClientHistory {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Returns the start time for an operation that begins now.
    pub(crate) fn begin(&mut self) -> u64 {
        self.tick()
    }

    /// Records the start of a write.
    pub(crate) fn write(&mut self, key: u8, client: u8, sequence: u32) -> PendingWrite {
        let from = self.tick();
        let register = &mut self.registers[usize::from(key)];
        let operation = RegisterOperation::Swap(value(client, sequence));
        register.push(Observation { from, to: None, operation, response: None });
        (key, register.len() - 1)
    }

    /// Records the acknowledgement of a write.
    pub(crate) fn complete_write(&mut self, (key, at): PendingWrite) {
        let now = self.tick();
        if let Some(seen) = self.registers[usize::from(key)].get_mut(at) {
            seen.to = Some(now);
        }
    }

    /// Records a read that began at `from` and is served from `app`.
    pub(crate) fn record_read(&mut self, key: u8, from: u64, app: &App) {
        let to = Some(self.tick());
        let (client, sequence) = app.registers[usize::from(key)];
        let response = Some(value(client, sequence));
        self.registers[usize::from(key)].push(Observation { from, to, operation: RegisterOperation::Read, response });
    }

    /// Returns a description of the first history that is not linearizable, if any, and the number of registers for
    /// which the search gave up.
    pub(crate) fn find_violation(&self) -> (Option<String>, u64) {
        let mut undecided = 0;
        for (key, register) in self.registers.iter().enumerate() {
            match linearizable(&Register(0), register, STEPS_MAX) {
                Verdict::Linearizable => {}
                Verdict::Undecided => undecided += 1,
                Verdict::Impossible => return (Some(ClientHistory::describe(key, register)), undecided),
            }
        }
        (None, undecided)
    }

    fn describe(key: usize, register: &[Observation<Register>]) -> String {
        let until = impossible_from(&Register(0), register, STEPS_MAX).unwrap_or(u64::MAX);
        let failing = register.iter().find(|seen| seen.to == Some(until));
        let text = |seen: &Observation<Register>| match (seen.operation, seen.response) {
            (RegisterOperation::Read, response) => format!("reads {:x}", response.unwrap_or_default()),
            (RegisterOperation::Swap(value), _) => format!("writes {value:x}"),
        };
        let concurrent = register.iter().filter(|seen| {
            let began = failing.map_or(0, |failing| failing.from);
            seen.from < until && seen.to.is_none_or(|to| to > began)
        });
        let concurrent: Vec<String> =
            concurrent.map(|seen| format!("[{}..{:?} {}]", seen.from, seen.to, text(seen))).take(20).collect();
        format!("register {key}, {} operations, up to {until}: {}", register.len(), concurrent.join(" "))
    }
}

impl World {
    /// Checks that the history of each register is linearizable.
    pub(super) fn check_linearizability(&mut self) {
        let (violation, undecided) = self.history.operations.find_violation();
        self.coverage.add(UNDECIDED, undecided);
        if self.trace && undecided > 0 {
            println!("{undecided} histories undecided");
        }
        if let Some(detail) = violation {
            self.fail("the clients' history is linearizable", detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Spec;

    /// Runs a simulation, and returns the history of its clients.
    fn run_clients(seed: u64) -> ClientHistory {
        let mut world = World::new(&Spec::new(seed, 20_000), false);
        while world.events < 6_000 && world.step() {}
        assert_eq!(world.violation, None);
        world.history.operations
    }

    #[test]
    fn a_history_with_a_stale_read_is_not_linearizable() {
        let mut refused = 0;
        for seed in 0..40 {
            let history = run_clients(seed);
            assert_eq!(history.find_violation(), (None, 0), "seed {seed}");
            for key in 0..KEYS {
                let Some((at, stale)) = stale_response(&history.registers[key]) else { continue };
                let mut tampered = history.clone();
                tampered.registers[key][at].response = Some(stale);
                let (violation, undecided) = tampered.find_violation();
                assert!(violation.is_some_and(|text| text.starts_with(&format!("register {key}"))), "seed {seed}");
                assert_eq!(undecided, 0);
                refused += 1;
            }
        }
        assert!(refused > 20, "{refused}");
    }

    /// Returns the index of the last read, and a value that had certainly been overwritten before that read began.
    fn stale_response(register: &[Observation<Register>]) -> Option<(usize, u64)> {
        let at = register.iter().rposition(|seen| seen.operation == RegisterOperation::Read)?;
        let before = |from: u64| {
            let ended = register.iter().filter(move |seen| seen.to.is_some_and(|to| to < from));
            ended.filter(|seen| seen.operation != RegisterOperation::Read).max_by_key(|seen| seen.to)
        };
        match before(before(register[at].from)?.from)?.operation {
            RegisterOperation::Swap(value) => Some((at, value)),
            RegisterOperation::Read => None,
        }
    }
}
