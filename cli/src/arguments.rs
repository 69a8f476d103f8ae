//! Parses the arguments of a command according to its grammar.
//!
//! Errors never repeat a positional argument, because it may be a token. They show a flag's name, and show its value only if the
//! value is invalid and the flag is not secret.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use wrs_core::unstable::duration::{self, DurationError};
use wrs_core::unstable::settings::settings;
use wrs_core::unstable::text::{self, is_same_name};

use wrs_core::unstable::pattern::words;

use crate::failure::Failure;
use crate::grammar::{Flag, Grammar};
use crate::help::help;
use crate::program::program;

/// The longest flag that an error repeats, in characters.
const SHOWN_CHARS_MAX: usize = 40;

/// The result of parsing a command line.
#[derive(Debug)]
pub(crate) enum Read {
    /// Print this help text and exit.
    Help(String),
    /// Run the command with these arguments.
    Arguments(Arguments),
}

/// The positional arguments and flags of a command.
#[derive(Clone, Debug)]
pub(crate) struct Arguments {
    positionals: std::vec::IntoIter<String>,
    /// The number of trailing positional arguments that came after `--`. Among these, `-` is an ordinary value.
    literal: usize,
    /// Every value of each flag, in order.
    flags: BTreeMap<&'static str, Vec<String>>,
    has_config_file: bool,
}

impl Grammar {
    /// Parses the arguments that follow the command's name.
    ///
    /// # Errors
    /// [`Failure::Usage`] if the arguments do not match the grammar.
    pub(crate) fn read(&self, arguments: &[String]) -> Result<Read, Failure> {
        let mut positionals = Vec::new();
        let mut flags = BTreeMap::new();
        let mut literal = 0;
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            if argument == "--" {
                literal = rest.len();
                positionals.extend(rest.by_ref().cloned());
            } else if is_flag(argument) {
                let (name, given) = match argument.split_once('=') {
                    Some((name, value)) => (name, Some(value.to_owned())),
                    None => (argument.as_str(), None),
                };
                let flag = self.flag(name)?;
                let value = match (flag.value.is_empty(), given) {
                    (true, None) => String::new(),
                    (true, Some(value)) => match text::switch(&value) {
                        Some(true) => String::new(),
                        Some(false) => {
                            flags.remove(flag.name);
                            continue;
                        }
                        None => return Err(self.usage(&format!("{name} takes true, false or no value"))),
                    },
                    (false, Some(value)) => value,
                    (false, None) => rest
                        .next()
                        .cloned()
                        .ok_or_else(|| self.usage(&format!("{name} requires a value ({})", flag.value)))?,
                };
                flags.entry(flag.name).or_insert_with(Vec::new).push(value);
            } else {
                positionals.push(argument.clone());
            }
        }
        if flags.contains_key("--help") {
            return Ok(Read::Help(help(self, program())));
        }
        if positionals.len() < *self.positionals.start() {
            return Err(self.usage("missing argument"));
        }
        if positionals.len() > *self.positionals.end() {
            return Err(self.usage("too many arguments"));
        }
        Ok(Read::Arguments(Arguments { positionals: positionals.into_iter(), literal, flags, has_config_file: false }))
    }

    fn flag(&self, name: &str) -> Result<Flag, Failure> {
        let known = self.flags().find(|flag| flag.short == name || is_same_name(flag.name, name));
        let unknown = || {
            let shown: String = name.chars().take(SHOWN_CHARS_MAX).collect();
            if self.needs_node && settings().any(|setting| setting.flags.iter().any(|flag| flag == name)) {
                let hint = "put it before the command, or choose a node with --url";
                return Failure::usage(format!("{shown} is a node setting: {hint}"));
            }
            self.usage(&format!("unknown flag {shown:?}"))
        };
        known.copied().ok_or_else(unknown)
    }

    fn usage(&self, why: &str) -> Failure {
        Failure::Usage(format!("{why}; usage: {} {}", program(), words::fill(self.usage, "")))
    }
}

/// Whether an argument is a flag. A lone `-` means standard input, and `-` followed by a digit is a negative number.
fn is_flag(argument: &str) -> bool {
    argument.strip_prefix('-').is_some_and(|rest| rest.starts_with(|first: char| !first.is_ascii_digit()))
}

impl Arguments {
    /// Records that the command was given a configuration file.
    pub(crate) fn note_config_file(&mut self) {
        self.has_config_file = true;
    }

    /// Whether [`Arguments::note_config_file`] was called.
    pub(crate) fn has_config_file(&self) -> bool {
        self.has_config_file
    }

    /// Takes the next positional argument.
    pub(crate) fn next(&mut self) -> Option<String> {
        self.positionals.next()
    }

    /// Takes the last argument that is not a flag.
    pub(crate) fn take_last(&mut self) -> Option<String> {
        self.literal = self.literal.saturating_sub(1);
        self.positionals.next_back()
    }

    /// Takes the arguments after `--`.
    pub(crate) fn take_literal(&mut self) -> Vec<String> {
        let mut literal: Vec<_> = self.positionals.by_ref().rev().take(std::mem::take(&mut self.literal)).collect();
        literal.reverse();
        literal
    }

    /// The argument that [`Arguments::next`] would take.
    pub(crate) fn peek(&self) -> Option<&str> {
        self.positionals.as_slice().first().map(String::as_str)
    }

    /// The remaining arguments that are not flags.
    pub(crate) fn rest(&self) -> &[String] {
        self.positionals.as_slice()
    }

    /// Whether `--` comes directly before the next argument.
    pub(crate) fn is_at_dashes(&self) -> bool {
        self.remaining() == self.literal
    }

    /// Whether the next argument means standard input, which is a `-` that does not come after `--`.
    pub(crate) fn next_is_input(&self) -> bool {
        self.remaining() > self.literal && self.positionals.as_slice().first().is_some_and(|next| next == "-")
    }

    /// The number of remaining positional arguments.
    pub(crate) fn remaining(&self) -> usize {
        self.positionals.len()
    }

    /// Checks that all positional arguments have been taken.
    ///
    /// # Errors
    /// [`Failure::Usage`] if any remain.
    pub(crate) fn done(&self) -> Result<(), Failure> {
        if self.remaining() == 0 { Ok(()) } else { Err(Failure::usage("too many arguments; see --help")) }
    }

    /// Whether a flag was given.
    pub(crate) fn has(&self, flag: &str) -> bool {
        self.flags.contains_key(flag)
    }

    /// A flag's last value, verbatim. Use this for payloads, in which whitespace and quotes are significant.
    pub(crate) fn data(&self, flag: &str) -> Option<&str> {
        self.all(flag).last().map(String::as_str)
    }

    /// All values of a flag that can be repeated.
    pub(crate) fn all(&self, flag: &str) -> &[String] {
        self.flags.get(flag).map(Vec::as_slice).unwrap_or_default()
    }

    /// A flag's last value without surrounding whitespace and quotes. An empty value is treated as absent.
    pub(crate) fn text(&self, flag: &str) -> Option<&str> {
        self.data(flag).map(text::value).filter(|value| !value.is_empty())
    }

    /// Builds the error for an invalid value, where `right` describes what is expected. It shows the value, so the flag must not
    /// be secret.
    pub(crate) fn wrong(&self, flag: &str, right: &str) -> Failure {
        let shown: String = self.text(flag).unwrap_or_default().chars().take(SHOWN_CHARS_MAX).collect();
        Failure::usage(format!("invalid value {shown:?} for {flag}: expected {right}"))
    }

    /// Parses a flag's value as a number in the `allowed` range.
    ///
    /// # Errors
    /// [`Failure::Usage`] if the value is malformed or out of range.
    pub(crate) fn number<N: FromStr + PartialOrd + std::fmt::Display>(
        &self,
        flag: &str,
        allowed: RangeInclusive<N>,
    ) -> Result<Option<N>, Failure> {
        let Some(text) = self.text(flag) else { return Ok(None) };
        // Some programs write 5.0 for 5.
        let number = text::whole(text).map_or_else(|| text.parse(), |whole| whole.to_string().parse());
        match number {
            Ok(number) if allowed.contains(&number) => Ok(Some(number)),
            _ => Err(self.wrong(flag, &format!("a number from {} to {}", allowed.start(), allowed.end()))),
        }
    }

    /// Parses a flag's value as a duration with a unit. The `allowed` range is in milliseconds.
    ///
    /// # Errors
    /// [`Failure::Usage`] if the value is malformed or out of range.
    pub(crate) fn duration(&self, flag: &str, allowed: RangeInclusive<u64>) -> Result<Option<Duration>, Failure> {
        self.parse_duration(flag, duration::millis, allowed)
    }

    /// Like [`Arguments::duration`], as the value of a JSON field.
    pub(crate) fn duration_field(
        &self,
        flag: &str,
        allowed: RangeInclusive<u64>,
    ) -> Result<Option<serde_json::Value>, Failure> {
        Ok(self.duration(flag, allowed)?.map(|duration| format!("{}ms", duration.as_millis()).into()))
    }

    /// Like [`Arguments::duration`], for a short wait. A number without a unit is in milliseconds.
    ///
    /// # Errors
    /// [`Failure::Usage`] if the value is malformed or out of range.
    pub(crate) fn millis(&self, flag: &str, allowed: RangeInclusive<u64>) -> Result<Option<Duration>, Failure> {
        self.parse_duration(flag, duration::wait_millis, allowed)
    }

    pub(crate) fn parse_duration(
        &self,
        flag: &str,
        parse: fn(&str) -> Result<u64, DurationError>,
        allowed: RangeInclusive<u64>,
    ) -> Result<Option<Duration>, Failure> {
        let Some(text) = self.text(flag) else { return Ok(None) };
        let [from, to] = [allowed.start(), allowed.end()];
        let range = format!("a duration from {from} to {to} ms, such as 500ms, 10s or 5m");
        let millis =
            duration::within(parse(text), &allowed).map_err(|error| self.wrong(flag, &error.expected(&range)))?;
        Ok(Some(Duration::from_millis(millis)))
    }

    /// Parses a flag's value as a size in bytes, with an optional unit such as `K`.
    ///
    /// # Errors
    /// [`Failure::Usage`] if the value is malformed or out of range.
    pub(crate) fn size(&self, flag: &str, allowed: RangeInclusive<usize>) -> Result<Option<usize>, Failure> {
        let Some(text) = self.text(flag) else { return Ok(None) };
        match text::size(text).and_then(|size| usize::try_from(size).ok()) {
            Some(size) if allowed.contains(&size) => Ok(Some(size)),
            _ => {
                let [from, to] = [allowed.start(), allowed.end()];
                Err(self.wrong(flag, &format!("a size from {from} to {to} bytes, such as 1000 or 64K")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grammar::flag;

    const GRAMMAR: Grammar = Grammar {
        usage: "try A [B]",
        about: "Tries.",
        flags: &[flag("--count", "N", "how often"), flag("--json", "", "as JSON").or("-j")],
        positionals: 1..=2,
        ..Grammar::PLAIN
    };

    fn read(line: &str) -> Result<Arguments, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        match GRAMMAR.read(&words) {
            Ok(Read::Arguments(arguments)) => Ok(arguments),
            Ok(Read::Help(text)) => Err(text),
            Err(Failure::Usage(why)) => Err(why),
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn flags_are_accepted_anywhere_in_both_spellings_and_the_last_one_wins() {
        let mut arguments = read("--count=3 x --json --count 4 - --url http://h").unwrap();
        assert_eq!(arguments.number("--count", 1..=9), Ok(Some(4)));
        assert!(arguments.has("--json") && !arguments.has("--insecure") && read("x -j").unwrap().has("--json"));
        assert_eq!(arguments.text("--url"), Some("http://h"));
        assert_eq!([arguments.next(), arguments.next(), arguments.next()], [Some("x".into()), Some("-".into()), None]);
    }

    #[test]
    fn negative_numbers_and_arguments_after_two_dashes_are_not_flags() {
        assert_eq!(read("-5").unwrap().next().as_deref(), Some("-5"));
        assert_eq!(read("-- --json").unwrap().next().as_deref(), Some("--json"));
        assert_eq!(read("x --count -1").unwrap().number("--count", -1..=5), Ok(Some(-1)));
    }

    #[test]
    fn an_error_says_what_is_wrong_and_repeats_no_argument() {
        for (line, part) in [
            ("--json", "missing argument"),
            ("s3cret s3cret s3cret", "too many arguments"),
            ("x --auht s3cret", "unknown flag \"--auht\""),
            ("x --auht=s3cret", "unknown flag \"--auht\""),
            ("x --json=s3cret", "--json takes true, false or no value"),
            ("x --count", "--count requires a value (N)"),
        ] {
            let why = read(line).unwrap_err();
            assert!(why.contains(part) && why.contains("usage: wrs try A [B]") && !why.contains("s3cret"), "{why}");
        }
        let why = read("x --count ten").unwrap().number("--count", 1..=9).unwrap_err();
        assert_eq!(why, Failure::usage("invalid value \"ten\" for --count: expected a number from 1 to 9"));
    }

    #[test]
    fn a_node_setting_after_the_command_is_explained() {
        let why = read("x --port=s3cret").unwrap_err();
        assert_eq!(why, "--port is a node setting: put it before the command, or choose a node with --url");
    }

    #[test]
    fn values_are_parsed_in_their_common_notations() {
        let arguments = read("x --COUNT \"5.0\"\r --json=no --url= --auth \u{feff}abc\n").unwrap();
        assert_eq!(arguments.number("--count", 1..=9), Ok(Some(5)));
        assert!(!arguments.has("--json"));
        assert_eq!((arguments.text("--url"), arguments.text("--auth")), (None, Some("abc")));
        assert_eq!(arguments.data("--auth"), Some("\u{feff}abc\n"));
        let count = |value: &str| read(&format!("x --count={value}")).unwrap();
        assert_eq!(count("2m").millis("--count", 0..=120_000), Ok(Some(Duration::from_secs(120))));
        assert_eq!(count("7s").duration("--count", 1..=9_000), Ok(Some(Duration::from_secs(7))));
        assert_eq!(count("64K").size("--count", 1..=65_536), Ok(Some(65_536)));
        for wrong in ["10s", "soon"] {
            let why = Failure::usage(format!(
                "invalid value {wrong:?} for --count: expected a duration from 1000 to 9000 ms, such as 500ms, 10s or 5m"
            ));
            assert_eq!(count(wrong).duration("--count", 1_000..=9_000), Err(why));
        }
        assert!(count("64K").size("--count", 1..=65_535).is_err());
    }

    #[test]
    fn a_dash_is_standard_input_except_after_two_dashes() {
        let mut arguments = read("- x").unwrap();
        assert!(arguments.next_is_input() && arguments.next().is_some() && !arguments.next_is_input());
        let mut arguments = read("- -- -").unwrap();
        assert!(arguments.next_is_input() && arguments.next().is_some() && !arguments.next_is_input());
    }

    #[test]
    fn help_takes_precedence_over_missing_arguments() {
        let text = read("-h").unwrap_err();
        assert!(text.starts_with("usage: wrs try A [B]\n\nTries.\n"), "{text}");
        assert!(text.contains("--count N") && text.contains("--insecure"), "{text}");
    }
}
