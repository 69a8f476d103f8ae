//! Measures the CPU time of calls into the core.

use std::time::Instant;

use rustix::time::{ClockId, clock_gettime};

use super::time::{MICROSECOND, MILLISECOND, Nanos, SECOND};

/// The cost of every call on [`Clock::Fixed`].
const FIXED_COST: Nanos = 5 * MICROSECOND;
/// A lap that is shorter than this was not preempted, so the wall clock can measure it.
const SHORT_LAP: Nanos = 100 * MICROSECOND;
/// The CPU clock is read after short laps of this total length, which limits the error of the next long lap.
const SHORT_LAPS_MAX: Nanos = 2 * MILLISECOND;

/// What a call into the core costs its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clock {
    /// The CPU time that it took.
    Measured,
    /// The same for every call. A run is then deterministic, but only its counts are meaningful.
    Fixed,
}

/// The CPU time of this thread so far.
pub(crate) fn thread_cpu() -> Nanos {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec.unsigned_abs() * SECOND + time.tv_nsec.unsigned_abs()
}

/// A stopwatch for CPU time. Reading the CPU clock is a system call that costs more than many calls of the core, so it is avoided.
pub(crate) struct Meter {
    clock: Clock,
    lap_start: Instant,
    /// The last reading of the CPU clock.
    cpu: Nanos,
    /// The total of the short laps since that reading.
    short_laps: Nanos,
}

impl Meter {
    pub(crate) fn new(clock: Clock) -> Self {
        Meter { clock, cpu: thread_cpu(), lap_start: Instant::now(), short_laps: 0 }
    }

    /// Returns the cost of `work`, and its result.
    pub(crate) fn measure<T>(&mut self, work: impl FnOnce() -> T) -> (Nanos, T) {
        if self.clock == Clock::Fixed {
            return (FIXED_COST, work());
        }
        self.lap();
        let result = work();
        (self.lap(), result)
    }

    /// Returns the CPU time since the last lap.
    fn lap(&mut self) -> Nanos {
        let now = Instant::now();
        let wall = (now - std::mem::replace(&mut self.lap_start, now)).as_nanos() as Nanos;
        if wall < SHORT_LAP && self.short_laps < SHORT_LAPS_MAX {
            self.short_laps += wall;
            return wall;
        }
        let accounted = self.cpu + self.short_laps;
        *self = Meter::new(self.clock);
        if wall < SHORT_LAP { wall } else { self.cpu.saturating_sub(accounted).min(wall) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_without_the_cpu_costs_nothing() {
        let pause = || std::thread::sleep(std::time::Duration::from_millis(50));
        let (cost, ()) = Meter::new(Clock::Measured).measure(pause);
        assert!(cost < 25 * MILLISECOND, "{cost}");
    }

    #[test]
    fn work_costs_its_cpu_time() {
        let (cost, ()) = Meter::new(Clock::Measured).measure(|| {
            let end = thread_cpu() + 5 * MILLISECOND;
            while thread_cpu() < end {}
        });
        assert!(cost >= 4 * MILLISECOND, "{cost}");
    }
}
