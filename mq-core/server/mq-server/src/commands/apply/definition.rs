//! What topics and groups have in common: each broker has its own copy, and a request sets all fields but only changes attributes.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::settings::Settings;

pub(super) type Attributes = BTreeMap<String, String>;
/// The topics, groups or users of each broker: by the broker's name, then by their own.
pub(super) type Tables<T> = BTreeMap<String, BTreeMap<String, T>>;

/// The settings of a topic or a group, as a broker stores them.
pub(super) trait Definition: Clone {
    const KIND: &'static str;
    /// Its entry in the file.
    type Declared;

    /// Returns one with only defaults.
    fn blank(name: &str) -> Self;
    fn name(&self) -> &str;
    fn attributes(&self) -> &Attributes;
    fn with_attributes(self, attributes: Attributes) -> Self;
    /// If the brokers' copies differ, the one with the highest rank stands for all.
    fn rank(&self) -> u32;
    fn declare(&self) -> Self::Declared;
    /// Applies an entry of the file. The settings for which the file has no field stay.
    fn resolve(self, declared: &Self::Declared) -> Result<Self>;
    /// Returns all settings, also those for which the file has no field.
    fn settings(&self) -> Settings;
    /// Says how messages can be lost if a broker gets these settings, and has had `held`.
    fn losses(&self, held: Option<&Self>) -> Vec<&'static str>;
    /// Returns an object with each field that `mqadmin`'s file may have. A value that is no object stands for any value.
    fn mqadmin_fields() -> Value;
}

pub(super) enum Wanted<T: Definition> {
    Declared(T::Declared),
    /// An entry of `mqadmin`'s file. Its attributes are changes: `-key` removes one, and `+key` or `key` sets it.
    Imported(T),
}

impl<T: Definition> Wanted<T> {
    /// Returns the settings that the brokers should have instead of `held`.
    pub(super) fn resolve(&self, held: T) -> Result<T> {
        match self {
            Self::Declared(declared) => held.resolve(declared),
            Self::Imported(imported) => {
                let mut attributes = held.attributes().clone();
                for (key, value) in imported.attributes() {
                    match key.strip_prefix('-') {
                        Some(key) => attributes.remove(key),
                        None => attributes.insert(key.strip_prefix('+').unwrap_or(key).to_owned(), value.clone()),
                    };
                }
                Ok(imported.clone().with_attributes(attributes))
            }
        }
    }
}

/// Returns each broker's name with its copy.
pub(super) fn copies<'t, T>(tables: &'t Tables<T>, name: &str) -> Vec<(&'t str, Option<&'t T>)> {
    tables.iter().map(|(broker, table)| (broker.as_str(), table.get(name))).collect()
}

/// Returns the copy with the highest rank, and with the attributes that only others have. `None`: no broker has one.
pub(super) fn merged<T: Definition>(tables: &Tables<T>, name: &str) -> Option<T> {
    let mut held: Vec<&T> = tables.values().filter_map(|table| table.get(name)).collect();
    held.sort_by_key(|copy| copy.rank());
    let mut attributes = Attributes::new();
    for copy in &held {
        attributes.extend(copy.attributes().clone());
    }
    held.pop().map(|highest| highest.clone().with_attributes(attributes))
}

/// Returns the request that turns every copy into `target`. It leaves out the attributes that all have already, because a broker
/// rejects some that it has inherited from Apache's.
pub(super) fn request<T: Definition>(target: T, copies: &[(&str, Option<&T>)]) -> T {
    let mut changes = Attributes::new();
    let none = Attributes::new();
    for (_, copy) in copies {
        let held = copy.map_or(&none, |copy| copy.attributes());
        for (key, value) in target.attributes() {
            if held.get(key) != Some(value) {
                changes.insert(format!("+{key}"), value.clone());
            }
        }
        for key in held.keys().filter(|key| !target.attributes().contains_key(*key)) {
            changes.insert(format!("-{key}"), String::new());
        }
    }
    target.with_attributes(changes)
}

/// Returns the attributes for the file's field `attributes`, which are those without a field of their own.
pub(super) fn other_attributes(all: &Attributes, with_field: &[&str]) -> Attributes {
    let mut others = all.clone();
    others.retain(|key, _| !with_field.contains(&key.as_str()));
    others
}

/// Joins the file's field `attributes` with the attributes that have a field of their own.
pub(super) fn all_attributes<const N: usize>(
    others: &Attributes,
    keys: [&str; N],
    values: [Option<String>; N],
) -> Result<Attributes> {
    let mut all = others.clone();
    for (key, value) in keys.into_iter().zip(values) {
        ensure!(!others.contains_key(key), "attributes: {key} has a field or a command of its own");
        all.extend(value.map(|value| (key.to_owned(), value)));
    }
    Ok(all)
}

/// Returns the reasons whose condition holds.
pub(super) fn reasons(rules: &[(bool, &'static str)]) -> Vec<&'static str> {
    rules.iter().filter(|(applies, _)| *applies).map(|(_, reason)| *reason).collect()
}
