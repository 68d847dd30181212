//! What the name of a column reveals about its values.

use ef_proto::schema::OP_COLUMN;

const ID_WORDS: [&str; 14] =
    ["id", "ids", "uid", "udi", "key", "no", "nr", "number", "serial", "seq", "sequence", "index", "code", "#"];
const TIME_WORDS: [&str; 10] = ["t", "ts", "time", "timestamp", "date", "datetime", "datum", "day", "epoch", "at"];

/// Whether SQL can name such a column, and a terminal can show it. `${` would begin a variable.
pub fn is_declarable(name: &str) -> bool {
    !name.is_empty() && name != OP_COLUMN && !name.contains(char::is_control) && !name.contains("${")
}

pub(super) fn names_id(name: &str) -> bool {
    split_words(name).last().is_some_and(|word| ID_WORDS.contains(&word.as_str()))
}

/// Whether the name ends with a word such as `time`, perhaps followed by `unit`.
pub(super) fn names_time(name: &str, unit: &str) -> bool {
    let words = split_words(name);
    words.iter().rfind(|word| *word != unit).is_some_and(|word| TIME_WORDS.contains(&word.as_str()))
}

/// Splits `deviceId` and `Device ID` into lower-case words.
fn split_words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    for character in name.chars() {
        if character.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(if character.is_alphanumeric() || character == '#' { character } else { ' ' });
    }
    spaced.split_whitespace().map(str::to_lowercase).collect()
}
