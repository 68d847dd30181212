//! The name of a row's key in Redis, which sinks and lookups build alike: the prefix, and the values between separators.

use crate::delivery::composite_key::escape_key_part;
use ef_proto::schema::DataType;

/// Builds the Redis keys of one table. Different values always give different keys.
pub struct RedisKeyLayout {
    prefix: String,
    separator: String,
    /// For each key column, whether its values are escaped.
    escapes: Vec<bool>,
}

impl RedisKeyLayout {
    pub fn new<'a>(prefix: &str, separator: &str, types: impl Iterator<Item = &'a DataType>) -> RedisKeyLayout {
        // Only strings have a varying number of colons. One column with any number of separators is still unambiguous.
        let mut escapes: Vec<bool> =
            types.map(|ty| !separator.is_empty() && (separator != ":" || *ty == DataType::String)).collect();
        if let Some(last) = escapes.iter().rposition(|escapes| *escapes) {
            escapes[last] = false;
        }
        RedisKeyLayout { prefix: prefix.into(), separator: separator.into(), escapes }
    }

    /// Replaces the content of `key`. `write_value` appends the text of the key column with this index.
    pub fn write(&self, key: &mut Vec<u8>, mut write_value: impl FnMut(usize, &mut Vec<u8>)) {
        key.clear();
        key.extend_from_slice(self.prefix.as_bytes());

        for (index, escapes) in self.escapes.iter().enumerate() {
            if index > 0 {
                key.extend_from_slice(self.separator.as_bytes());
            }

            let start = key.len();
            write_value(index, key);
            let is_special = |byte: &u8| *byte == b'\\' || self.separator.as_bytes().contains(byte);
            if *escapes && key[start..].iter().any(is_special) {
                let value = key.split_off(start);
                key.extend_from_slice(
                    escape_key_part(&String::from_utf8_lossy(&value), &self.separator, false).as_bytes(),
                );
            }
        }
    }

    pub fn format(&self, values: &[String]) -> String {
        let mut key = Vec::new();
        self.write(&mut key, |index, key| key.extend_from_slice(values[index].as_bytes()));
        String::from_utf8_lossy(&key).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::schema::TimestampUnit;
    use std::collections::BTreeSet;

    #[test]
    fn different_values_give_different_keys() {
        let values = ["", ":", "::", "\\", "\\:", "x", "x:", ":x", "x:1", "1:y", "y"].map(String::from);
        for separator in [":", "::", "x:x"] {
            let layout = RedisKeyLayout::new("", separator, [DataType::String, DataType::String].iter());
            let pairs =
                values.iter().flat_map(|first| values.iter().map(move |second| [first.clone(), second.clone()]));
            let keys: BTreeSet<String> = pairs.map(|pair| layout.format(&pair)).collect();
            assert_eq!(keys.len(), values.len() * values.len(), "{separator}");
        }
    }

    #[test]
    fn values_that_cannot_be_mistaken_are_not_escaped() {
        let single = RedisKeyLayout::new("p:", ":", [DataType::String].iter());
        assert_eq!(single.format(&["a:\\b".into()]), "p:a:\\b");

        let timed =
            RedisKeyLayout::new("p:", ":", [DataType::String, DataType::Timestamp(TimestampUnit::Milli)].iter());
        assert_eq!(timed.format(&["a:b".into(), "2026-03-14 07:00:00.000".into()]), "p:a:b:2026-03-14 07:00:00.000");
    }
}
