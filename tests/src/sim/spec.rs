//! The line of text that identifies a run, such as `seed=7,events=20000,off=loss+crash,skip=3+9-12`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// Identifies a run by its seed, its length, and the faults that the shrinker has removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spec {
    /// The seed of all random decisions.
    pub seed: u64,
    /// The number of events in the first phase.
    pub events: u64,
    /// The disabled kinds of faults, by the names that the scenario defines.
    pub off: Vec<String>,
    /// The numbers of the fault actions to skip, as sorted and disjoint ranges.
    pub skip: Vec<RangeInclusive<u32>>,
}

impl Spec {
    /// Creates a spec with all faults enabled.
    #[must_use]
    pub fn new(seed: u64, events: u64) -> Spec {
        Spec { seed, events, off: Vec::new(), skip: Vec::new() }
    }

    /// Whether the kind of fault named `fault` is disabled.
    #[must_use]
    pub fn is_off(&self, fault: &str) -> bool {
        self.off.iter().any(|off| off == fault)
    }

    /// Whether the fault action `number` is skipped.
    #[must_use]
    pub fn skips(&self, number: u32) -> bool {
        self.skip.iter().any(|range| range.contains(&number))
    }

    /// Returns a copy that skips exactly `numbers`, which must be sorted.
    #[must_use]
    pub fn skipping(&self, numbers: &[u32]) -> Spec {
        let mut skip: Vec<RangeInclusive<u32>> = Vec::new();
        for number in numbers {
            match skip.last_mut() {
                Some(range) if range.end() + 1 == *number => *range = *range.start()..=*number,
                _ => skip.push(*number..=*number),
            }
        }
        Spec { skip, ..self.clone() }
    }
}

impl fmt::Display for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed={},events={}", self.seed, self.events)?;
        if !self.off.is_empty() {
            write!(f, ",off={}", self.off.join("+"))?;
        }
        for (at, range) in self.skip.iter().enumerate() {
            f.write_str(if at == 0 { ",skip=" } else { "+" })?;
            write!(f, "{}", range.start())?;
            if range.start() != range.end() {
                write!(f, "-{}", range.end())?;
            }
        }
        Ok(())
    }
}

impl FromStr for Spec {
    type Err = String;

    fn from_str(text: &str) -> Result<Spec, String> {
        let number = |value: &str| value.parse::<u64>().map_err(|error| format!("{value}: {error}"));
        let mut spec = Spec::new(0, 20_000);
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').ok_or_else(|| format!("{part}: expected name=value"))?;
            match name {
                "seed" => spec.seed = number(value)?,
                "events" => spec.events = number(value)?,
                "off" => spec.off = value.split('+').map(str::to_owned).collect(),
                "skip" => {
                    for range in value.split('+') {
                        let (from, to) = range.split_once('-').unwrap_or((range, range));
                        spec.skip.push(number(from)? as u32..=number(to)? as u32);
                    }
                }
                _ => return Err(format!("{name}: not a part of a spec")),
            }
        }
        Ok(spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_round_trips_through_text() {
        let spec = Spec { off: vec!["loss".into(), "rot".into()], ..Spec::new(9, 500) }.skipping(&[1, 2, 3, 7]);
        let text = spec.to_string();
        assert_eq!(text, "seed=9,events=500,off=loss+rot,skip=1-3+7");
        assert_eq!(text.parse::<Spec>().unwrap(), spec);
        assert!(spec.skips(2) && !spec.skips(4) && spec.is_off("rot"));
        assert!("seed=x".parse::<Spec>().is_err());
    }
}
