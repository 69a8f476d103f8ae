//! The times of a cron expression in a time zone. All times are in milliseconds since 1970.

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{Cron, JobType};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

const MINUTE_MS: u64 = 60_000;
/// The longest expression, which has room to list every value of every field.
const EXPRESSION_BYTES_MAX: usize = 1_024;
/// The name, the values and the largest step of each field.
const FIELDS: [(&str, &str, u32); 5] = [
    ("minute", "0 to 59", 60),
    ("hour", "0 to 23", 24),
    ("day", "1 to 31", 31),
    ("month", "1 to 12 or JAN to DEC", 12),
    ("weekday", "0 to 7 or SUN to SAT", 7),
];
const DAYS_AND_MONTHS: &str = "SUNDAY MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY \
                               JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
/// The zones that look like the time of a region, but lack its daylight saving time. Each has a city, and the name and value of its offset.
const FIXED_ABBREVIATIONS: [(&str, &str, &str, &str); 2] =
    [("EST", "America/New_York", "Etc/GMT+5", "-05:00"), ("MST", "America/Denver", "Etc/GMT+7", "-07:00")];
const EXTENSION: &str = "is an extension of other schedulers, which crontab does not have";

#[derive(Clone, Debug)]
pub(crate) struct Timetable {
    /// The expression in upper case and without extra spaces. It still has its steps.
    expression: String,
    cron: Cron,
    zone: TimeZone,
}

/// Shortens the names of days and months. Any other word is an error, which also excludes the extensions of `croner`, such as `L`.
fn abbreviate(expression: &str) -> Result<String, String> {
    let abbreviate_word = |piece: &str| {
        let (word, rest) = piece.split_at(piece.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(piece.len()));
        if let Some(other) = rest.chars().find(|c| !c.is_ascii_digit() && !" *,-/".contains(*c)) {
            return Err(match other {
                '?' => "it contains '?', which crontab writes as *".to_owned(),
                '#' => format!("# {EXTENSION}"),
                _ => format!("it contains {other:?}"),
            });
        }
        match word.get(..3).filter(|_| DAYS_AND_MONTHS.split(' ').any(|name| name.starts_with(word))) {
            None if matches!(word, "L" | "W" | "LW" | "H") => Err(format!("{word} {EXTENSION}")),
            None if !word.is_empty() => Err(format!("{word} is not a day or a month")),
            short => Ok(format!("{}{rest}", short.unwrap_or_default())),
        }
    };
    expression.split_inclusive(|c: char| !c.is_ascii_alphabetic()).map(abbreviate_word).collect()
}

fn parse_cron(expression: &str) -> Option<Cron> {
    // By default, a list of hours counts as an interval, and loses a run when the clocks go forward.
    let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).sloppy_ranges(true);
    parser.seconds(Seconds::Disallowed).year(Year::Disallowed).build().parse(expression).ok()
}

/// Reads a step of one over all values as `*`, which has a special meaning in the hour and in both day fields.
fn without_unit_steps(expression: &str) -> Vec<String> {
    let is_all = |part: &str| {
        part.split_once('/').is_some_and(|(range, step)| matches!(range, "*" | "") && step.parse() == Ok(1))
    };
    let simplify =
        |field: &str| field.split(',').map(|part| if is_all(part) { "*" } else { part }).collect::<Vec<_>>().join(",");
    expression.split(' ').map(simplify).collect()
}

/// Parses an expression with lists in place of the steps in its times. `croner` takes any step for an interval, which loses or repeats
/// a run when the clocks change.
fn parse_with_lists(expression: &str) -> Option<Cron> {
    let mut fields = without_unit_steps(expression);
    let pattern = parse_cron(&fields.join(" "))?.pattern;
    for (field, component) in fields.iter_mut().zip([pattern.minutes, pattern.hours]) {
        if field.contains('/') && !field.split(',').any(|part| part == "*") {
            *field = component.values().iter().map(u16::to_string).collect::<Vec<_>>().join(",");
        }
    }
    parse_cron(&fields.join(" "))
}

fn find_zone(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown())
}

/// Explains why a [`Timetable::zone`] probably does not mean what its author expects.
pub(crate) fn explain_abbreviation(zone: &str) -> Option<String> {
    let (_, city, fixed, offset) = FIXED_ABBREVIATIONS.iter().find(|(abbreviation, ..)| *abbreviation == zone)?;
    Some(format!(
        "the timezone \"{zone}\" has no daylight saving time, so its runs are an hour late all summer. Use \"{city}\" for the \
         local time, or \"{fixed}\" for the fixed offset {offset}"
    ))
}

/// Whether the first or the last word gives a time zone, as some schedulers allow.
fn has_zone(text: &str) -> bool {
    let mut words = text.split_whitespace();
    let is_zone = |word: &str| word.to_ascii_uppercase().contains("TZ=") || find_zone(word).is_some();
    words.next().into_iter().chain(words.next_back()).any(is_zone)
}

/// Parses each field on its own, so that an error can name it.
fn check_fields(expression: &str) -> Result<(), String> {
    let count = FIELDS.len();
    for (index, (field, (name, values, step_max))) in expression.split(' ').zip(FIELDS).enumerate() {
        if parse_cron(&format!("{}{field}{}", "* ".repeat(index), " *".repeat(count - 1 - index))).is_none() {
            return Err(format!("the {name} takes {values}, with ranges in ascending order"));
        }
        // `*/90` would run every 60 minutes.
        let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
        if steps.any(|step| step > step_max) {
            return Err(format!("a step of the {name} is at most {step_max}"));
        }
    }
    Ok(())
}

impl Timetable {
    /// Parses the five fields of crontab(5), or a nickname such as `@daily`. The result is in UTC.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > EXPRESSION_BYTES_MAX {
            return Err(format!("it exceeds {EXPRESSION_BYTES_MAX} bytes"));
        }
        if has_zone(text) {
            return Err("its time zone belongs in the field \"timezone\"".to_owned());
        }
        let mut expression = text.split_whitespace().collect::<Vec<_>>().join(" ").to_ascii_uppercase();
        for separator in [",", "-", "/"] {
            expression = expression.split(separator).map(str::trim).collect::<Vec<_>>().join(separator);
        }
        if !expression.starts_with('@') {
            // This comes first, because the dialects with seconds or a year also have other characters.
            let count = expression.split_whitespace().count();
            if count != FIELDS.len() {
                return Err(format!("it has {count} instead of the 5 fields minute, hour, day, month and weekday"));
            }
            expression = abbreviate(&expression)?;
            check_fields(&expression)?;
        }
        let cron =
            parse_with_lists(&expression).ok_or("the nicknames are @hourly, @daily, @weekly, @monthly and @yearly")?;
        let timetable = Timetable { expression, cron, zone: TimeZone::UTC };
        timetable.next(0).map(|_| timetable).ok_or_else(|| "it never fires".to_owned())
    }

    /// Returns `None` unless `name` is in the IANA time zone database.
    pub(crate) fn in_zone(self, name: &str) -> Option<Self> {
        Some(Timetable { zone: find_zone(name)?, ..self })
    }

    pub(crate) fn expression(&self) -> &str {
        &self.expression
    }

    /// Whether a day field starts with `*` and a step, and the other is restricted too. Either may then match, but crontab requires both.
    pub(crate) fn differs_from_crontab(&self) -> bool {
        let [_, _, day, _, weekday] = &without_unit_steps(&self.expression)[..] else { return false };
        let is_restricted = |field: &&String| field.split(',').next() != Some("*");
        [day, weekday].iter().all(is_restricted) && [day, weekday].iter().any(|field| field.starts_with("*/"))
    }

    pub(crate) fn zone(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    /// Returns the first run after `time`.
    pub(crate) fn next(&self, time: u64) -> Option<u64> {
        let start = Timestamp::from_second(i64::try_from(time / 1_000).ok()?).ok()?;
        let run = self.cron.find_next_occurrence(&start.to_zoned_datetime(self.zone.clone()), false).ok()?.timestamp();
        let run = self.run_after_gap(start, run).unwrap_or(run);
        u64::try_from(run.as_millisecond()).ok().filter(|run| *run > time)
    }

    /// Returns the first change of the clocks between two times that skips a fixed time of the expression. That run follows the change, but
    /// `croner` drops it if the gap ends on a day that the expression does not have.
    fn run_after_gap(&self, after: Timestamp, before: Timestamp) -> Option<Timestamp> {
        if self.cron.determine_job_type() != JobType::FixedTime {
            return None;
        }
        let mut offset = self.zone.to_offset(after);
        for change in self.zone.following(after).take_while(|change| change.timestamp() < before) {
            let old_offset = std::mem::replace(&mut offset, change.offset());
            let gap_end = change.timestamp().as_second() + i64::from(offset.seconds() - old_offset.seconds());
            // With the old offset, the skipped times still exist.
            let start = change.timestamp().to_zoned_datetime(TimeZone::fixed(old_offset));
            if offset > old_offset
                && self.cron.find_next_occurrence(&start, true).is_ok_and(|run| run.timestamp().as_second() < gap_end)
            {
                return Some(change.timestamp());
            }
        }
        None
    }

    /// Returns the last run up to `now`. It searches with [`Timetable::next`], so that the two agree when the clocks change.
    pub(crate) fn latest(&self, now: u64) -> Option<u64> {
        let past_run_after = |time| self.next(time).filter(|run| *run <= now);
        let mut spans = std::iter::successors(Some(MINUTE_MS), |span| (*span < now).then(|| span.saturating_mul(2)));
        let (mut span, mut latest) = spans.find_map(|span| Some((span, past_run_after(now.saturating_sub(span))?)))?;
        while span > MINUTE_MS {
            span /= 2;
            latest = past_run_after(latest + span).unwrap_or(latest);
        }
        std::iter::successors(Some(latest), |run| past_run_after(*run)).last()
    }

    /// Formats a time in the zone, such as `Fri 2027-01-01 03:00 +01:00`.
    pub(crate) fn display(&self, time: u64) -> String {
        let timestamp = i64::try_from(time).ok().and_then(|time| Timestamp::from_millisecond(time).ok());
        timestamp
            .unwrap_or(Timestamp::MAX)
            .to_zoned_datetime(self.zone.clone())
            .strftime("%a %Y-%m-%d %H:%M %:z")
            .to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn millis(day: &str) -> u64 {
        format!("{day}T00:00Z").parse::<Timestamp>().unwrap().as_millisecond() as u64
    }

    fn runs<const N: usize>(expression: &str, zone: &str, day: &str) -> [String; N] {
        let (timetable, mut time) = (Timetable::parse(expression).unwrap().in_zone(zone).unwrap(), millis(day) - 1);
        [(); N].map(|()| {
            time = timetable.next(time).unwrap();
            timetable.display(time)[9..].to_owned()
        })
    }

    #[test]
    fn expressions_are_accepted_as_people_write_them() {
        for (written, plain) in [
            (" 0  3 *\t* MON-fri ", "0 3 * * 1-5"),
            ("0 3 * january,Sept Tuesday", "0 3 * 1,9 2"),
            ("0 3 * * 7", "0 3 * * 0"),
            ("0 3 * * fri - sun", "0 3 * * 0,5,6"),
            ("00 03, 15 * * *", "0 3,15 * * *"),
            ("0/20 * * * *", "0,20,40 * * * *"),
            ("@hourly", "0 * * * *"),
            ("@Daily", "0 0 * * *"),
            ("@midnight", "0 0 * * *"),
            ("@weekly", "0 0 * * 0"),
            ("@monthly", "0 0 1 * *"),
            ("@yearly", "0 0 1 1 *"),
        ] {
            assert_eq!(runs::<9>(written, "utc", "2027-01-01"), runs(plain, "UTC", "2027-01-01"), "{written}");
        }
        let either_day = ["01-08 00:00 +00:00", "01-13 00:00 +00:00", "01-15 00:00 +00:00"];
        assert_eq!(runs("0 0 13 * fri", "UTC", "2027-01-02"), either_day);
    }

    #[test]
    fn invalid_expressions_and_zones_are_refused() {
        let invalid = "|* * * *|0 0 3 * * *|60 * * * *|0 0 30 2 *|0 0 L * *|0 0 * * 5#2|*/90 * * * *|*/0 * * * *|@reboot|@often|é * * * *";
        for expression in invalid.split('|') {
            assert!(Timetable::parse(expression).is_err(), "{expression}");
        }
        for zone in ["Berlin", "Etc/Unknown", "+01:00", ""] {
            assert!(Timetable::parse("@daily").unwrap().in_zone(zone).is_none(), "{zone}");
        }
    }

    #[test]
    fn another_dialect_is_told_how_it_differs() {
        for (cause, expressions) in [
            ("\"timezone\"", "CRON_TZ=Europe/Berlin 0 9 * * *|TZ=UTC @daily|0 9 * * * Europe/Berlin|@daily UTC"),
            ("instead of the 5 fields", "0 0 9 * * ?|0 0 9 ? * MON 2027|cron(0 9 * * ? *)"),
            ("writes as *", "0 9 ? * MON"),
            ("an extension", "0 0 L * *|0 0 15W * *|0 0 * * 5#2|H 9 * * *"),
        ] {
            for expression in expressions.split('|') {
                assert!(Timetable::parse(expression).unwrap_err().contains(cause), "{expression}");
            }
        }
    }

    #[test]
    fn a_fixed_time_runs_once_when_the_clocks_change_and_an_interval_keeps_its_spacing() {
        let (zone, spring, autumn) = ("Europe/Berlin", "2027-03-28", "2027-10-31");
        assert_eq!(runs("30 2,14 * * *", zone, spring), ["03-28 03:00 +02:00", "03-28 14:30 +02:00"]);
        assert_eq!(runs("30 2,14 * * *", zone, autumn), ["10-31 02:30 +02:00", "10-31 14:30 +01:00"]);
        assert_eq!(runs("30 * * * *", zone, spring), ["03-28 01:30 +01:00", "03-28 03:30 +02:00"]);
        assert_eq!(runs("30 * * * *", zone, autumn), ["10-31 02:30 +02:00", "10-31 02:30 +01:00"]);
    }

    #[test]
    fn a_run_in_a_gap_that_ends_at_midnight_follows_it_on_the_next_day() {
        let (zone, day, after_gap) = ("America/Nuuk", "2027-03-27", "03-28 00:00 -01:00");
        assert_eq!(runs("30 23 * * sat", zone, day), [after_gap, "04-03 23:30 -01:00"]);
        assert_eq!(runs("0,59 23 27 mar *", zone, day), [after_gap, "03-27 23:00 -01:00"]);
        assert_eq!(runs("0 0,23 * * sat,sun", zone, day), ["03-27 00:00 -02:00", after_gap, "03-28 23:00 -01:00"]);
        assert_eq!(runs("30 23 * * sun", zone, day), ["03-28 23:30 -01:00"]);
        assert_eq!(runs("* 23 * * sat", zone, day), ["04-03 23:00 -01:00"]);
        // Samoa skipped the whole of 30 December 2011.
        assert_eq!(runs("0 9 * * fri", "Pacific/Apia", "2011-12-28"), ["12-31 00:00 +14:00", "01-06 09:00 +14:00"]);

        let weekly = Timetable::parse("30 23 * * sat").unwrap().in_zone(zone).unwrap();
        let run = weekly.next(millis(day)).unwrap();
        assert_eq!([weekly.next(run - 1), weekly.latest(run), weekly.latest(millis("2027-04-01"))], [Some(run); 3]);
    }

    #[test]
    fn the_zones_that_replace_an_abbreviation_have_its_times() {
        for (abbreviation, city, fixed, offset) in FIXED_ABBREVIATIONS {
            let written = Timetable::parse("@daily").unwrap().in_zone(&abbreviation.to_lowercase()).unwrap();
            assert!(explain_abbreviation(written.zone()).is_some_and(|why| why.contains(city) && why.contains(fixed)));
            let [winter, summer] = ["2027-01-01", "2027-07-01"]
                .map(|day| [abbreviation, city, fixed].map(|zone| runs::<1>("@daily", zone, day)[0].ends_with(offset)));
            assert_eq!((winter, summer), ([true; 3], [true, false, true]), "{abbreviation}");
        }
    }

    #[test]
    fn a_step_runs_at_the_same_times_as_its_values() {
        for (step, plain) in [
            ("30 2-14/12 * * *", "30 2,14 * * *"),
            ("0-45/15 2 * * *", "0,15,30,45 2 * * *"),
            ("*/30 2 * * *", "0,30 2 * * *"),
            ("30 1,2/10 * * *", "30 1,2,12,22 * * *"),
            ("0 */2 * * *", "0 0,2,4,6,8,10,12,14,16,18,20,22 * * *"),
            ("*/30 * * * *", "0,30 * * * *"),
            ("30 */1 * * *", "30 * * * *"),
            ("0 9 */1 * mon-fri", "0 9 * * mon-fri"),
            ("0 0 1 * */01", "0 0 1 * *"),
            ("0 0 */10 * mon", "0 0 1,11,21,31 * mon"),
        ] {
            for day in ["2027-03-28", "2027-10-31"] {
                assert_eq!(runs::<6>(step, "Europe/Berlin", day), runs(plain, "Europe/Berlin", day), "{step} on {day}");
            }
            // A stored digest covers this text, and an upgrade must not look like an edit.
            assert_eq!(Timetable::parse(step).unwrap().expression(), step.to_ascii_uppercase());
        }
    }

    #[test]
    fn only_a_wildcard_with_a_step_beside_another_restricted_day_differs_from_crontab() {
        let differs = |days: &str| Timetable::parse(&format!("0 0 {days}")).unwrap().differs_from_crontab();
        assert_eq!(["*/2 * mon", "1 * */2", "*/2 * */3"].map(differs), [true; 3]);
        assert_eq!(["*/2 * *", "*/1 * mon", "*/2 * */1", "1-31/2 * mon", "1 */2 mon"].map(differs), [false; 5]);
    }

    #[test]
    #[ignore = "long: scripts/test-long"]
    fn the_runs_do_not_depend_on_when_a_node_looks_for_them() {
        for expression in ["30 2 * * *", "0,30 1-3 * * *", "*/20 * * * *", "15 */2 * * *", "* 2 * * *", "0 0 29 2 *"] {
            let timetable = Timetable::parse(expression).unwrap().in_zone("Europe/Berlin").unwrap();
            for start in ["2027-03-28", "2027-10-31"].map(|day| millis(day) - 60 * MINUTE_MS) {
                let mut latest = timetable.latest(start).unwrap();
                for now in (start..start + 240 * MINUTE_MS).step_by(299_999) {
                    while timetable.next(latest).unwrap() <= now {
                        latest = timetable.next(latest).unwrap();
                    }
                    let found = (timetable.latest(now), timetable.next(now));
                    assert_eq!(
                        found,
                        (Some(latest), timetable.next(latest)),
                        "{expression} at {}",
                        timetable.display(now)
                    );
                }
            }
        }
    }
}
