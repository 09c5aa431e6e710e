//! Lists the keys in a store's JSON files.
//!
//! Most tables ignore a key that they do not know, and take the default for one that is missing. So a renamed key loses
//! its value without an error. It is missing from the file once the broker has saved the table again.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::tier::files_below;

/// The controller purges the entries of its log once it has applied them.
const RAFT_LOG: &str = "log";

/// Returns each key with the name of its file. The files of all replicas count together, because a slave may be behind.
pub(super) fn json_keys(root: &Path) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for path in files_below(root).iter().filter(|path| path.extension().is_some_and(|end| end == "json")) {
        let file = path.file_name().unwrap().to_string_lossy();
        let json: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
        found.extend(keys_in(&json).into_iter().map(|key| (file.to_string(), key)));
    }
    found
}

fn keys_in(json: &Value) -> Vec<String> {
    let mut keys = Vec::new();
    match json {
        Value::Object(fields) => {
            for (key, value) in fields {
                keys.push(key.clone());
                if key != RAFT_LOG {
                    keys.extend(keys_in(value));
                }
            }
        }
        Value::Array(items) => keys.extend(items.iter().flat_map(keys_in)),
        _ => {}
    }
    keys
}
