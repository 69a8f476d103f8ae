//! The OpenAPI 3.1 document of the REST API, which is served at `GET /openapi.json` and shown on the page `/docs`.
//!
//! The document is maintained by hand in `openapi.json`, so that it can be reviewed directly. Only the version, the patterns and the
//! errors are filled in. It has no effect on routing: the routes are in the core's `api` module, and a test there checks that both agree.

use bytes::Bytes;
use wrs_core::unstable::errors::ERROR_CODES;
use wrs_core::unstable::pattern::{Pattern, words};

use super::openapi_errors;

const DOCUMENT: &str = include_str!("openapi.json");

/// Returns the document as UTF-8 JSON, with `version` as the server's version.
pub(crate) fn document(version: &str) -> Bytes {
    // Encode the version as a JSON string, because special characters would otherwise break the document.
    let version = serde_json::Value::from(version).to_string();
    let names = words::fill("{{patterns: ,}}", "\"");
    let meanings = Pattern::ALL.map(|pattern| format!("`{}`: {}.", pattern.as_str(), pattern.rules().about));
    let document = words::fill(&openapi_errors::fill(DOCUMENT), "`")
        .replacen("\"{{pattern names}}\"", &names, 1)
        .replacen("{{pattern meanings}}", &meanings.join(" "), 1);
    let codes: serde_json::Value = ERROR_CODES.iter().map(|error| error.code).collect();
    let document = document.replacen("\"{{error codes}}\"", &codes.to_string(), 1);
    Bytes::from(document.replacen("\"{{version}}\"", &version, 1))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn parsed() -> Value {
        serde_json::from_slice(&document("1.2.3")).unwrap()
    }

    fn operations(document: &Value) -> Vec<(String, &Value)> {
        let methods = ["get", "put", "post", "delete", "options", "head", "patch", "trace"];
        let paths = document["paths"].as_object().unwrap();
        paths
            .iter()
            .flat_map(|(path, item)| item.as_object().unwrap().iter().map(move |(key, value)| (path, key, value)))
            .filter(|(_, key, _)| methods.contains(&key.as_str()))
            .map(|(path, method, operation)| (format!("{method} {path}"), operation))
            .collect()
    }

    fn visit<'a>(value: &'a Value, seen: &mut impl FnMut(&'a Value)) {
        seen(value);
        match value {
            Value::Array(items) => {
                for item in items {
                    visit(item, seen);
                }
            }
            Value::Object(members) => {
                for member in members.values() {
                    visit(member, seen);
                }
            }
            _ => {}
        }
    }

    #[test]
    fn it_is_openapi_3_1_of_the_given_version() {
        let document = parsed();
        assert_eq!(document["openapi"], "3.1.0");
        assert_eq!(document["info"]["version"], "1.2.3");
        assert_eq!(serde_json::from_slice::<Value>(&super::document("a\"b\\")).unwrap()["info"]["version"], "a\"b\\");
    }

    #[test]
    fn every_pattern_is_listed_with_what_it_does() {
        let document = parsed();
        let schema = &document["components"]["schemas"]["Pattern"];
        let names = Pattern::ALL.map(Pattern::as_str).to_vec();
        assert_eq!(schema["enum"], serde_json::json!(names));
        for pattern in Pattern::ALL {
            assert!(schema["description"].as_str().unwrap().contains(&format!("`{}`: ", pattern.as_str())));
        }
        assert!(!document.to_string().contains("{{"), "every placeholder is filled");
    }

    #[test]
    fn every_error_code_is_listed() {
        let document = parsed();
        let codes = document["components"]["schemas"]["Problem"]["properties"]["code"]["enum"].as_array().unwrap();
        assert_eq!(codes.len(), ERROR_CODES.len());
        for code in ["rate-limit", "queue-full", "outcome-unknown"] {
            assert!(codes.contains(&code.into()), "{code}");
        }
    }

    #[test]
    fn every_reference_resolves() {
        let document = parsed();
        let mut references = 0;
        visit(&document, &mut |value| {
            if let Some(reference) = value.get("$ref").and_then(Value::as_str) {
                let pointer = reference.strip_prefix('#').unwrap();
                assert!(document.pointer(pointer).is_some(), "{reference}");
                references += 1;
            }
        });
        assert!(references > 50, "{references}");
        for (_, link) in document["paths"]["/channels"]["post"]["responses"]["201"]["links"].as_object().unwrap() {
            assert!(operations(&document).iter().any(|(_, operation)| operation["operationId"] == link["operationId"]));
        }
    }

    #[test]
    fn every_component_is_used() {
        let document = parsed();
        for kind in ["parameters", "schemas", "responses"] {
            for name in document["components"][kind].as_object().unwrap().keys() {
                assert!(DOCUMENT.contains(&format!("\"#/components/{kind}/{name}\"")), "{kind} {name}");
            }
        }
    }

    #[test]
    fn operations_have_unique_ids_tags_and_their_path_parameters() {
        let document = parsed();
        let tags: Vec<&Value> = document["tags"].as_array().unwrap().iter().map(|tag| &tag["name"]).collect();
        let mut names = Vec::new();
        for (route, operation) in operations(&document) {
            names.push(operation["operationId"].as_str().unwrap().to_owned());
            assert!(!operation["summary"].as_str().unwrap().is_empty(), "{route}");
            assert!(operation["tags"].as_array().unwrap().iter().all(|tag| tags.contains(&tag)), "{route}");
            assert!(
                operation["responses"].as_object().unwrap().keys().any(|status| status < &"300".to_owned()),
                "{route}"
            );
            let path = route.split_once(' ').unwrap().1;
            let declared = document["paths"][path]["parameters"].as_array().map_or(0, Vec::len);
            assert_eq!(declared, path.matches('{').count(), "{route}");
        }
        let count = names.len();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), count);
    }

    #[test]
    fn mutating_operations_document_401_503_and_504() {
        let document = parsed();
        for (route, operation) in operations(&document) {
            let changes = route.starts_with("post")
                || route.starts_with("delete")
                || route.contains("/create")
                || route.contains("/delete");
            if changes && !route.ends_with("/recover") {
                // A batch reports a timeout in the result of each message, and an erasure in its list of missing nodes.
                let lists_timeouts = route == "post /messages" || route.starts_with("post /erasures");
                for status in ["401", "503", "504"].into_iter().filter(|status| *status != "504" || !lists_timeouts) {
                    assert!(operation["responses"].get(status).is_some(), "{route} {status}");
                }
            }
        }
    }
}
