//! Compares the tables of options with the API reference: each option's name, type and place.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use serde_json::Value;
use wrs_core::unstable::options::{BATCH_BODY, BATCH_ENTRY, Kind, Place, Table, options_of};

use crate::openapi::{API_TOKEN, bearer, document, send, start_node};

/// The options that the reference leaves out, with the end of their path.
const UNLISTED: [(&str, &str); 7] = [
    // A credential, and the parameter form of a header.
    ("", "auth lastEventId"),
    // These routes share a table with another, for which the options matter.
    ("/close", "delay at group replace priority"),
    ("/stream", "format beat retry echo pull"),
    ("/events", "echo pull"),
    // The reference lists the settings of the original service, and refers to POST /channels for the others.
    ("/channels/create", "history queue durable closable slow sendBuffer feed"),
    // These are read only to explain why they are refused, or so that a client can send back what it has read.
    ("/channels", "feed"),
    ("/channels/{id}", "pattern durable feed"),
];

struct Reference(Value);

impl Reference {
    fn resolve<'v>(&'v self, value: &'v Value) -> &'v Value {
        value["$ref"].as_str().map_or(value, |target| self.resolve(self.0.pointer(&target[1..]).unwrap()))
    }

    /// The fields of an object, also if it is one of several alternatives.
    fn fields<'v>(&'v self, schema: &'v Value) -> Vec<(&'v str, Place, &'v Value)> {
        let schema = self.resolve(schema);
        let own = schema["properties"].as_object().into_iter().flatten();
        let parts = ["allOf", "oneOf", "anyOf"].into_iter().flat_map(|key| schema[key].as_array()).flatten();
        own.map(|(name, field)| (&**name, Place::Body, field)).chain(parts.flat_map(|part| self.fields(part))).collect()
    }

    /// Adds a line to `faults` for each difference.
    fn compare(&self, subject: &str, tables: &[&Table], listed: &[(&str, Place, &Value)], faults: &mut Vec<String>) {
        let declared = || tables.iter().flat_map(|table| table.options());
        for (name, place, schema) in listed {
            let found = declared().find(|(option, at)| option.name == *name && [*place, Place::Either].contains(at));
            let Some((option, _)) = found else {
                faults.push(format!("{subject}: the table lacks {name} in the place {place:?}"));
                continue;
            };
            let wanted = match option.kind {
                Kind::Switch => "boolean",
                Kind::Count(_) | Kind::Priority => "integer",
                Kind::Text | Kind::Duration(_) | Kind::Wait(_) | Kind::Time | Kind::Group | Kind::Position => "string",
                Kind::Object(table) => {
                    self.compare(&format!("{name} of {subject}"), &[table], &self.fields(schema), faults);
                    continue;
                }
                Kind::Json => continue,
            };
            if !self.allows(schema, wanted) {
                faults.push(format!("{subject}: the type of {name} must be {wanted}"));
            }
        }
        for (option, _) in declared().filter(|(option, _)| listed.iter().all(|(name, ..)| *name != option.name)) {
            let has_name = |names: &str| names.split(' ').any(|name| name == option.name);
            if !UNLISTED.iter().any(|(end, names)| subject.ends_with(end) && has_name(names)) {
                faults.push(format!("{subject}: the reference lacks {}", option.name));
            }
        }
    }

    fn allows(&self, schema: &Value, wanted: &str) -> bool {
        let schema = self.resolve(schema);
        let mut parts = ["allOf", "oneOf", "anyOf"].into_iter().flat_map(|key| schema[key].as_array()).flatten();
        let is_word = wanted == "string" && schema["enum"][0].is_string();
        schema["type"].to_string().contains(wanted) || is_word || parts.any(|part| self.allows(part, wanted))
    }
}

fn example(path: &str) -> String {
    let segment = |segment| match segment {
        "{id}" if path.starts_with("/cluster") => "1",
        "{id}" => "room:1",
        // Only `all` has options.
        "{cursor}" if !path.ends_with("{cursor}") => "all",
        "{hook}" | "{token}" => "0123456789abcdef",
        "{client}" => "00000000000000010000000000000001",
        "{peer}" => "node:7000",
        segment => segment,
    };
    path.split('/').map(segment).collect::<Vec<_>>().join("/")
}

#[test]
fn the_reference_has_the_options_of_each_table() {
    let reference = Reference(serde_json::from_str(&document()).unwrap());
    let (mut faults, mut compared) = (Vec::new(), 0);
    for (path, item) in reference.0["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap().iter().filter(|(_, value)| value["responses"].is_object())
        {
            let parameters = [item, operation].into_iter().flat_map(|owner| owner["parameters"].as_array()).flatten();
            let parameters = parameters.map(|value| reference.resolve(value)).filter(|value| value["in"] == "query");
            let mut listed: Vec<_> =
                parameters.map(|value| (value["name"].as_str().unwrap(), Place::Query, &value["schema"])).collect();
            // The body of a schedule is read like its section in the configuration file.
            if !path.starts_with("/schedules/") {
                let body = reference.resolve(&operation["requestBody"]);
                listed.extend(reference.fields(&body["content"]["application/json"]["schema"]));
            }
            let subject = format!("{} {path}", method.to_uppercase());
            let mut tables = Vec::from_iter(options_of(&method.to_uppercase(), &example(path)));
            if path == "/messages" {
                tables.push(&BATCH_BODY);
                let (.., messages) = listed.iter().find(|(name, ..)| *name == "messages").unwrap();
                reference.compare(
                    "an entry of a batch",
                    &[&BATCH_ENTRY],
                    &reference.fields(&messages["items"]),
                    &mut faults,
                );
            }
            reference.compare(&subject, &tables, &listed, &mut faults);
            compared += listed.len();
        }
    }
    assert!(faults.is_empty() && compared > 100, "{faults:#?}");
}

#[test]
fn no_field_of_a_response_is_a_mistake_when_it_is_sent_back() {
    let (reference, mut node) = (serde_json::from_str::<Value>(&document()).unwrap(), start_node());
    for (schema, request) in [
        ("Channel", "POST /channels"),
        ("Token", "POST /channels/room:plain/tokens"),
        ("Hook", "PUT /channels/room:plain/hooks/0123456789abcdef"),
    ] {
        let mut is_mistake = |field: &str| {
            let response = send(&mut node, request, &bearer(API_TOKEN), &format!("{{\"{field}\":false}}")).unwrap();
            String::from_utf8_lossy(&response.body).contains("is not supported here")
        };
        assert!(is_mistake("auht"), "{request}");
        for field in reference["components"]["schemas"][schema]["properties"].as_object().unwrap().keys() {
            assert!(!is_mistake(field), "{field} of {schema}");
        }
    }
}
