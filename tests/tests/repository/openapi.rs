//! Checks that the OpenAPI document avoids valid constructs that client generators, such as oapi-codegen, refuse.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;

use serde_json::Value;
use wrs_core::unstable::web::Page;

use crate::manual::served;

fn components() -> Value {
    serde_json::from_str::<Value>(&served(Page::OpenApi)).unwrap()["components"].take()
}

#[test]
fn a_reference_names_a_whole_component() {
    let document = served(Page::OpenApi);
    let references = document.split("\"#/components/").skip(1).map(|rest| rest.split('"').next().unwrap());
    let deep: Vec<&str> = references.filter(|reference| reference.matches('/').count() > 1).collect();
    assert!(deep.is_empty(), "{deep:?}");
}

/// These fields are written twice, because a reference cannot point into `NewChannel`.
#[test]
fn a_named_channel_has_the_settings_of_any_new_channel() {
    let schemas = &components()["schemas"];
    let fields = schemas["NewChannel"]["properties"].as_object().unwrap();
    for (name, field) in fields.iter().filter(|(name, _)| *name != "auth") {
        assert_eq!(&schemas["NamedChannel"]["properties"][name], field, "{name}");
    }
}

/// Generators turn the components of all sections into types of one package.
#[test]
fn no_two_components_share_a_name() {
    let (components, mut names) = (components(), BTreeSet::new());
    for section in components.as_object().unwrap().values() {
        for name in section.as_object().unwrap().keys() {
            assert!(names.insert(name), "{name}");
        }
    }
}
