//! Reduces a failing spec to a smaller one that violates the same invariant.
//!
//! The shrinker first shortens the run, then disables whole kinds of faults, and then removes individual fault actions
//! in groups of decreasing size (delta debugging, Zeller 1999). It keeps a candidate only if the violation has the same
//! name.

use super::{Outcome, Scenario, Spec};

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest spec found.
    pub spec: Spec,
    /// The outcome of that spec.
    pub outcome: Outcome,
    /// The number of runs that were tried.
    pub runs: u32,
}

/// Shrinks `spec` in at most `runs_max` runs. Returns `None` if it does not fail.
pub fn shrink(scenario: &dyn Scenario, spec: &Spec, runs_max: u32) -> Option<Shrunk> {
    let outcome = scenario.run_caught(spec);
    let rule = outcome.violation.as_ref()?.rule;
    let mut best = Shrunk { spec: spec.clone(), outcome, runs: 1 };
    let mut attempt = |best: &mut Shrunk, candidate: Spec| {
        if best.runs >= runs_max || candidate == best.spec {
            return false;
        }
        best.runs += 1;
        let outcome = scenario.run_caught(&candidate);
        let same = outcome.violation.as_ref().is_some_and(|violation| violation.rule == rule);
        if same {
            best.spec = candidate;
            best.outcome = outcome;
        }
        same
    };
    cut(&mut best, &mut attempt);
    for fault in scenario.faults() {
        if !best.spec.is_off(fault) {
            let mut candidate = best.spec.clone();
            candidate.off.push((*fault).to_owned());
            attempt(&mut best, candidate);
        }
    }
    thin(&mut best, &mut attempt);
    cut(&mut best, &mut attempt);
    Some(best)
}

type Attempt<'a> = dyn FnMut(&mut Shrunk, Spec) -> bool + 'a;

/// Ends the run at the violation, and then searches for an even shorter run.
fn cut(best: &mut Shrunk, attempt: &mut Attempt<'_>) {
    let event = best.outcome.violation.as_ref().map_or(0, |violation| violation.event);
    if event > 0 && event < best.spec.events {
        let candidate = Spec { events: event, ..best.spec.clone() };
        attempt(best, candidate);
    }
    let mut step = best.spec.events / 2;
    while step > 0 {
        let candidate = Spec { events: best.spec.events - step, ..best.spec.clone() };
        if !attempt(best, candidate) {
            step /= 2;
        }
        step = step.min(best.spec.events / 2);
    }
}

/// Removes fault actions in groups, and halves the group size after each pass.
fn thin(best: &mut Shrunk, attempt: &mut Attempt<'_>) {
    let mut group = best.outcome.actions as usize;
    while group > 0 {
        let mut from = 0;
        loop {
            let kept: Vec<u32> = (0..best.outcome.actions).filter(|number| !best.spec.skips(*number)).collect();
            let Some(taken) = kept.get(from..kept.len().min(from + group)).filter(|taken| !taken.is_empty()) else {
                break;
            };
            let mut skipped: Vec<u32> = best.spec.skip.iter().cloned().flatten().chain(taken.iter().copied()).collect();
            skipped.sort_unstable();
            let candidate = best.spec.skipping(&skipped);
            if !attempt(best, candidate) {
                from += group;
            }
        }
        group /= 2;
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Coverage, Violation};
    use super::*;

    /// Fails if actions 13 and 40 both happen, loss is enabled, and the run has at least 300 events.
    struct Toy;

    impl Scenario for Toy {
        fn faults(&self) -> &'static [&'static str] {
            &["loss", "crash"]
        }

        fn run(&self, spec: &Spec, _trace: bool) -> Outcome {
            let broken = spec.events >= 300 && !spec.is_off("loss") && !spec.skips(13) && !spec.skips(40);
            let violation =
                broken.then(|| Violation { rule: "toy", detail: String::new(), event: 450.min(spec.events) });
            Outcome { events: spec.events, digest: 1, actions: 64, violation, coverage: Coverage::default() }
        }
    }

    #[test]
    fn shrinking_keeps_only_what_the_failure_needs() {
        let shrunk = shrink(&Toy, &Spec::new(5, 20_000), 1_000).unwrap();
        assert_eq!(shrunk.spec.events, 300);
        assert_eq!(shrunk.spec.off, ["crash"]);
        let kept: Vec<u32> = (0..64).filter(|number| !shrunk.spec.skips(*number)).collect();
        assert_eq!(kept, [13, 40]);
    }

    #[test]
    fn a_passing_spec_does_not_shrink() {
        assert!(shrink(&Toy, &Spec::new(5, 10), 10).is_none());
    }
}
