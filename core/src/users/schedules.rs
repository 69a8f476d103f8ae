//! Schedules, which add tasks to work queues at fixed times. They come from `WRS_SCHEDULES`, or from a request with the same fields.

use std::fmt::Write;
use std::sync::Arc;

use serde_json::{Value, json};
use wrs_storage::protocol::ScheduleDefinition;

use super::digest;
use super::json::Node;
use super::namespaces::Namespaces;
use crate::base::boxed_map::BoxedMap;
use crate::base::cron::{Timetable, explain_abbreviation};
use crate::base::error_list::ErrorList;
use crate::base::name::ChannelName;
use crate::base::text::{self, shorten};
use crate::codec::meta::{is_valid_name, name_rule};
use crate::model::pattern::Pattern;
use crate::settings::Config;

const SCHEDULES_MAX: usize = 1_000;
/// How many runs of each schedule `wrs check` prints.
const PREVIEW_RUNS: usize = 3;

#[derive(Debug)]
pub(crate) struct Schedule {
    pub(crate) name: String,
    pub(crate) queue: ChannelName,
    /// The expression as it was written.
    pub(crate) cron: String,
    pub(crate) timetable: Arc<Timetable>,
    /// A digest of the expression and the zone. The storage keeps it, so it must not change between releases.
    pub(crate) definition: u64,
    /// In JSON.
    pub(crate) data: Option<String>,
    /// Why the definition may not mean what its author expects. Each starts with its path.
    pub(crate) warnings: Vec<String>,
}

/// Returns `None` if this version cannot evaluate the definition.
pub(crate) fn stored_timetable(definition: &ScheduleDefinition) -> Option<Arc<Timetable>> {
    Timetable::parse(text::value(&definition.cron)).ok()?.in_zone(&definition.timezone).map(Arc::new)
}

impl Schedule {
    /// Parses the body of `PUT /schedules/{name}`.
    pub(crate) fn of_request(
        name: String,
        body: &str,
        namespaces: &Namespaces,
        config: &Config,
    ) -> Result<Self, String> {
        let example = r#"a JSON object such as {"queue":"jobs:reports","cron":"0 3 * * *"}"#;
        if !body.starts_with('{') {
            return Err(format!("the body must be {example}"));
        }
        let node = Node::root(body)?;
        // A client may send back what it has read.
        let [queue, cron, zone, data, own_name, disabled, ..] = node.fields([
            "queue",
            "cron",
            "timezone",
            "data",
            "name",
            "disabled",
            "next",
            "last",
            "lastState",
            "source",
        ])?;
        if let Some(own_name) = own_name.filter(|own_name| own_name.text() != name) {
            return Err(own_name.expected("the name in the path"));
        }
        if let Some(disabled) = disabled.filter(|disabled| disabled.json() != "false") {
            return Err(
                disabled.error("cannot be set; remove it to enable the schedule, or delete the schedule to stop it")
            );
        }
        Schedule::new(name, &node, [queue, cron, zone, data], namespaces, config).map_err(|why| why.replace('\n', ". "))
    }

    /// `timetable` is the definition's [`stored_timetable`]. Returns `None` if this version does not accept the queue's name.
    pub(crate) fn of_stored(definition: ScheduleDefinition, timetable: Arc<Timetable>) -> Option<Self> {
        let ScheduleDefinition { name, queue, cron, data, digest, .. } = definition;
        let queue = ChannelName::parse(&queue).ok()?;
        Some(Schedule { name, queue, cron, timetable, definition: digest, data, warnings: Vec::new() })
    }

    pub(crate) fn to_stored(&self) -> ScheduleDefinition {
        ScheduleDefinition {
            name: self.name.clone(),
            queue: self.queue.to_string(),
            cron: self.cron.clone(),
            timezone: self.timetable.zone().to_owned(),
            data: self.data.clone(),
            digest: self.definition,
        }
    }

    /// Parses a table of the configuration.
    fn parse(name: String, node: &Node, namespaces: &Namespaces, config: &Config) -> Result<Self, String> {
        if !node.is_object() {
            return Err(node.expected("a table with a name, such as [schedules.nightly]"));
        }
        let mut errors = ErrorList::default();
        let [queue, cron, zone, data] = node.known_fields(["queue", "cron", "timezone", "data"], |_| None, &mut errors);
        // An unknown field may be the missing one.
        if !errors.is_empty() && (queue.is_none() || cron.is_none()) {
            return Err(errors.into_text());
        }
        let Some(mut schedule) = errors.check(Schedule::new(name, node, [queue, cron, zone, data], namespaces, config))
        else {
            return Err(errors.into_text());
        };
        // An error would keep a server from starting with the file of an earlier release.
        schedule.warnings.extend(explain_abbreviation(schedule.timetable.zone()).map(|why| node.error(why)));
        errors.finish(schedule)
    }

    fn new(
        name: String,
        node: &Node,
        fields: [Option<Node>; 4],
        namespaces: &Namespaces,
        config: &Config,
    ) -> Result<Self, String> {
        let mut errors = ErrorList::default();
        if !is_valid_name(&name) {
            errors.add(node.error(format_args!("invalid name; it must have {}", name_rule())));
        }
        let [queue, cron, zone, data] = fields.map(|field| field.and_then(Node::non_null));
        // The text is kept, because parsing it would round its numbers.
        let data = data.map(|data| data.json().to_owned());
        let queue = queue.ok_or_else(|| node.error("queue is missing, such as \"jobs:reports\""));
        let queue = errors.check(queue.and_then(|queue| parse_queue(&queue, namespaces)));
        let cron = errors.check(cron.ok_or_else(|| node.error("cron is missing, such as \"0 3 * * *\"")));
        let timetable = parse_timetable(cron.as_ref(), zone.as_ref(), &mut errors);
        let (Some(queue), Some(cron), Some(timetable), true) = (queue, cron, timetable, errors.is_empty()) else {
            return Err(errors.into_text());
        };
        let expression = cron.text();
        let warning = timetable.differs_from_crontab().then(|| {
            cron.error(format_args!(
                "{:?} runs on the days that match either day field, but crontab requires both if one starts with \"*\". \
                 To confirm, write the step with a range, such as 1-31/2",
                shorten(&expression)
            ))
        });
        let definition = digest::digest(json!([timetable.expression(), timetable.zone()]));
        let (timetable, warnings) = (Arc::new(timetable), Vec::from_iter(warning));
        let schedule = Schedule { name, queue, cron: expression, timetable, definition, data, warnings };
        let own_max =
            namespaces.get(schedule.queue.namespace()).and_then(|namespace| namespace.limits.message_size.limit());
        let bytes_max = own_max.unwrap_or(u64::MAX).min(config.message_bytes_max as u64);
        if schedule.payload(u64::MAX).len() as u64 > bytes_max {
            return Err(node.error(format_args!("with this data, a task exceeds the limit of {bytes_max} bytes")));
        }
        Ok(schedule)
    }

    pub(crate) fn group(&self) -> String {
        ScheduleDefinition::group(&self.name)
    }

    /// The task of the run that is due at this time.
    pub(crate) fn payload(&self, due: u64) -> String {
        match &self.data {
            Some(data) => format!(r#"{{"due":{due},"data":{data}}}"#),
            None => format!(r#"{{"due":{due}}}"#),
        }
    }
}

fn parse_timetable(cron: Option<&Node>, zone: Option<&Node>, errors: &mut ErrorList) -> Option<Timetable> {
    let timetable = cron.and_then(|cron| {
        let expression = cron.text();
        errors.check(Timetable::parse(text::value(&expression)).map_err(|why| {
            let examples = "\"0 3 * * *\", \"*/15 9-17 * * MON-FRI\" or \"@hourly\"";
            cron.error(format_args!("{:?} is invalid: {why}. Write it like {examples}", shorten(&expression)))
        }))
    });
    let Some(zone) = zone else { return timetable };
    // After an error in the expression, any other one serves to check the zone.
    let timetable = timetable.or_else(|| Timetable::parse("@hourly").ok())?;
    errors.check(
        zone.read("a time zone such as \"Europe/Berlin\" or \"UTC\"", |name| timetable.in_zone(text::value(name))),
    )
}

fn parse_queue(node: &Node, namespaces: &Namespaces) -> Result<ChannelName, String> {
    let name =
        node.read("the name of a queue, such as \"jobs:reports\"", |text| ChannelName::parse(text::value(text)).ok())?;
    match namespaces.get(name.namespace()).and_then(|namespace| namespace.settings.pattern) {
        Some(Pattern::WorkQueue) => Ok(name),
        None if namespaces.is_unknown(name.namespace()) => Ok(name),
        _ => Err(node.error(format_args!(
            "{name} is not in a namespace of work queues; [namespaces.{}] needs pattern = \"work-queue\"",
            name.namespace()
        ))),
    }
}

/// The schedules in a node's configuration.
#[derive(Default, Debug)]
pub(crate) struct Schedules(BoxedMap<String, Arc<Schedule>>);

impl Schedules {
    /// The schedules of a configuration that [`prepare`](super::prepare) has accepted.
    pub(crate) fn of(config: &Config) -> Self {
        config
            .schedules
            .json
            .as_ref()
            .and_then(|_| Schedules::parse(config, &Namespaces::of(config)).ok())
            .unwrap_or_default()
    }

    pub(super) fn parse(config: &Config, namespaces: &Namespaces) -> Result<Self, String> {
        let Some(json) = &config.schedules.json else { return Ok(Schedules::default()) };
        let root = Node::root(json)?;
        if !root.is_object() {
            return Err(root.expected("tables with names, such as [schedules.nightly]"));
        }
        let entries = root.entries()?;
        if entries.len() > SCHEDULES_MAX {
            return Err(format!("there are {}, and the limit is {SCHEDULES_MAX}", entries.len()));
        }
        let mut errors = ErrorList::default();
        if config.engine.is_some() && config.data_dir.is_none() && !entries.is_empty() {
            errors.add("cannot be combined with WRS_ENGINE without WRS_DATA_DIR; put them on the server that has the work queues");
        }
        let parse = |(name, node): (String, Node)| {
            Some((name.clone(), Arc::new(errors.check(Schedule::parse(name, &node, namespaces, config))?)))
        };
        let schedules = Schedules(entries.into_iter().filter_map(parse).collect());
        errors.finish(schedules)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Arc<Schedule>> {
        self.0.get(name)
    }

    /// Iterates in the order of the names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Schedule>> {
        self.0.values()
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = &str> {
        self.iter().flat_map(|schedule| &schedule.warnings).map(String::as_str)
    }

    /// Whether the runs of a schedule have this name in this queue.
    pub(crate) fn owns_name(&self, queue: Option<&ChannelName>, name: &str) -> bool {
        self.0.get(name).is_some_and(|schedule| Some(&schedule.queue) == queue)
    }

    /// Whether the runs of a schedule have this group in this queue.
    pub(crate) fn owns_group(&self, queue: Option<&ChannelName>, group: &str) -> bool {
        group.strip_prefix(ScheduleDefinition::GROUP_PREFIX).is_some_and(|name| self.owns_name(queue, name))
    }

    /// The digest by which nodes compare their schedules. It is 0 without any.
    pub(crate) fn digest(&self) -> u64 {
        let fields = |schedule: &Arc<Schedule>| {
            // Each parse may round a float. A node of 0.12 parses the data twice, and must get the same digest.
            let parse = |json: &str| serde_json::from_str::<Value>(json).ok();
            let data = schedule.data.as_deref().and_then(parse).and_then(|data| parse(&data.to_string()));
            json!([schedule.name, schedule.queue.as_str(), schedule.definition, data])
        };
        if self.is_empty() { 0 } else { digest::digest(self.iter().map(fields).collect()) }
    }

    /// Lists the next runs after `now`, with an empty line before each schedule.
    pub(crate) fn preview(&self, now: u64) -> String {
        let mut text = String::new();
        for Schedule { name, queue, timetable, .. } in self.iter().map(|schedule| &**schedule) {
            let _ = write!(text, "\n\nThe next runs of the schedule {name} in {queue} ({}):", timetable.zone());
            for run in std::iter::successors(timetable.next(now), |run| timetable.next(*run)).take(PREVIEW_RUNS) {
                let _ = write!(text, "\n  {}", timetable.display(run));
            }
        }
        text
    }
}
