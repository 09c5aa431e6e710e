//! JSON Merge Patch (RFC 7386): the difference between two versions of a table. A null counts as a missing key.

use serde_json::{Map, Value};

/// Returns the patch that turns `old` into `new`. `None`: they are equal.
pub(crate) fn between(old: &Value, new: &Value) -> Option<Value> {
    let (Value::Object(old), Value::Object(new)) = (old, new) else { return (old != new).then(|| new.clone()) };
    let removed = old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null));
    let changed = new
        .iter()
        .filter_map(|(key, value)| Some((key.clone(), between(old.get(key).unwrap_or(&Value::Null), value)?)));
    let patch: Map<_, _> = removed.chain(changed).collect();
    (!patch.is_empty()).then_some(Value::Object(patch))
}

pub(crate) fn apply(target: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else { return *target = patch };
    let mut fields = if let Value::Object(fields) = target.take() { fields } else { Map::new() };
    for (key, value) in patch {
        if value.is_null() {
            fields.remove(&key);
        } else {
            apply(fields.entry(key).or_insert(Value::Null), value);
        }
    }
    *target = Value::Object(fields);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn patch_contains_exactly_the_difference_between_two_tables() {
        let tables = [
            json!({}),
            json!({"a": 1}),
            json!({"a": {}}),
            json!({"a": {"b": [1, 2], "c": "x"}, "d": true}),
            json!({"a": {"b": [1], "c": "x"}, "d": true}),
            json!({"a": {"c": {"e": 0}}}),
        ];
        for (old, new) in tables.iter().flat_map(|old| tables.iter().map(move |new| (old, new))) {
            let patch = between(old, new);
            assert_eq!(patch.is_none(), old == new, "{old} to {new}");
            let mut patched = old.clone();
            patch.into_iter().for_each(|patch| apply(&mut patched, patch));
            assert_eq!(patched, *new, "from {old}");
        }
        assert_eq!(between(&tables[3], &tables[4]), Some(json!({"a": {"b": [1]}})));
    }
}
