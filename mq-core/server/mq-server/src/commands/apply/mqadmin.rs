//! Reads the lists of `mqadmin updateTopicList` and `updateSubGroupList`. It converts values as `mqadmin` does, but rejects an
//! unknown field, whose setting would silently get its default.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use mq_protocol::body::from_json;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::definition::{Definition, Wanted};

pub(super) fn read<T: Definition + DeserializeOwned>(file: &Path) -> Result<BTreeMap<String, Wanted<T>>> {
    let text = mq_files::read_text(file)?;
    let known = T::mqadmin_fields();
    for (index, entry) in from_json::<Vec<Value>>("list", text.as_bytes())?.iter().enumerate() {
        reject_unknown_fields(&format!("[{index}]"), entry, &known)?;
    }
    let mut wanted = BTreeMap::new();
    for entry in from_json::<Vec<T>>("list", text.as_bytes())? {
        let name = entry.name().to_owned();
        let is_new = wanted.insert(name.clone(), Wanted::Imported(entry)).is_none();
        ensure!(is_new, "{} {name} occurs twice", T::KIND);
    }
    ensure!(!wanted.is_empty(), "it names no {}", T::KIND);
    Ok(wanted)
}

fn reject_unknown_fields(path: &str, value: &Value, known: &Value) -> Result<()> {
    let (Value::Object(fields), Value::Object(known)) = (value, known) else { return Ok(()) };
    for (name, value) in fields {
        let Some(inner) = known.get(name) else {
            let names: Vec<&str> = known.keys().map(String::as_str).collect();
            bail!("{path}.{name}: unknown field, expected one of {}", names.join(", "));
        };
        reject_unknown_fields(&format!("{path}.{name}"), value, inner)?;
    }
    Ok(())
}
