//! Compares the settings of a topic, group or user, under the names that the file has for them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

/// Values by the path of their field, such as `quotas.connections`. An absent one has its default.
pub(super) type Settings = BTreeMap<String, Value>;

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Difference {
    pub(super) setting: String,
    /// Null stands for the default.
    pub(super) from: Value,
    pub(super) to: Value,
}

/// Joins the fields of several JSON objects.
pub(super) fn flatten(objects: impl IntoIterator<Item = Value>) -> Settings {
    let mut settings = Settings::new();
    for object in objects {
        let Value::Object(fields) = object else { continue };
        for (name, value) in fields {
            match value {
                Value::Null => {}
                Value::Object(inner) => {
                    settings.extend(inner.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)));
                }
                value => settings.extend([(name, value)]),
            }
        }
    }
    settings
}

pub(super) fn differences(from: &Settings, to: &Settings) -> Vec<Difference> {
    let names: BTreeSet<&String> = from.keys().chain(to.keys()).collect();
    let mut found = Vec::new();
    for name in names {
        if from.get(name) != to.get(name) {
            found.push(Difference {
                setting: name.clone(),
                from: from.get(name).cloned().unwrap_or_default(),
                to: to.get(name).cloned().unwrap_or_default(),
            });
        }
    }
    found
}
