//! Computes the difference between two JSON values, in the format that the event stream sends. No I/O.
//!
//! `[value]` replaces, `[]` removes, and an object holds the patches of the changed fields or array elements. JSON
//! Merge Patch cannot express this: it can neither set null nor patch arrays.

use serde_json::{Map, Value};

/// Returns the patch from `old` to `new`, or None if they are equal.
pub fn patch(old: &Value, new: &Value) -> Option<Value> {
    let replace = |value: &Value| Value::Array(vec![value.clone()]);
    let changes: Map<String, Value> = match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let change = |(key, value): (&String, &Value)| {
                old.get(key)
                    .map_or_else(|| Some(replace(value)), |old| patch(old, value))
                    .map(|patch| (key.clone(), patch))
            };
            let removed = old.keys().filter(|key| !new.contains_key(*key));
            new.iter().filter_map(change).chain(removed.map(|key| (key.clone(), Value::Array(Vec::new())))).collect()
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            let change = |(index, (old, new)): (usize, _)| patch(old, new).map(|patch| (index.to_string(), patch));
            old.iter().zip(new).enumerate().filter_map(change).collect()
        }
        _ => return (old != new).then(|| replace(new)),
    };
    (!changes.is_empty()).then_some(Value::Object(changes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Applies a patch as the web UI does. None means that the value is removed.
    fn apply(old: Option<&Value>, patch: &Value) -> Option<Value> {
        let Value::Object(changes) = patch else { return patch.get(0).cloned() };
        let mut new = old.expect("only a value that is there has parts").clone();
        for (key, change) in changes {
            match &mut new {
                Value::Array(items) => {
                    let item = &mut items[key.parse::<usize>().expect("an index")];
                    *item = apply(Some(item), change).expect("elements are not removed");
                }
                Value::Object(fields) => drop(match apply(fields.get(key), change) {
                    Some(value) => fields.insert(key.clone(), value),
                    None => fields.remove(key),
                }),
                other => panic!("{other} has no parts"),
            }
        }
        Some(new)
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![Just(Value::Null), (0..3u8).prop_map(Value::from), "[ab]".prop_map(Value::from)];
        leaf.prop_recursive(3, 24, 3, |inner| {
            let object = prop::collection::btree_map("[01x]", inner.clone(), 0..3)
                .prop_map(|fields| Value::Object(fields.into_iter().collect()));
            prop_oneof![prop::collection::vec(inner, 0..3).prop_map(Value::Array), object]
        })
    }

    proptest! {
        #[test]
        fn applying_patch_to_old_value_gives_new_value(old in value(), new in value()) {
            let patched = patch(&old, &new).map_or(Some(old.clone()), |patch| apply(Some(&old), &patch));
            prop_assert_eq!(patched, Some(new.clone()));
            prop_assert_eq!(patch(&new, &new), None);
        }
    }
}
