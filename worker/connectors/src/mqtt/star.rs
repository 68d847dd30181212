//! Explains `*` in a topic filter. MQTT allows it as an ordinary character, so the broker accepts the filter and sends nothing.

use std::collections::BTreeMap;

/// Returns the cause and the remedy if these are the options of an MQTT table whose topic has a `*`.
pub fn explain_star_in_topic(options: &BTreeMap<String, String>) -> Option<String> {
    options.get("connector").filter(|connector| *connector == "mqtt")?;
    let filter = options.get("topic")?.split(';').find(|filter| filter.contains('*'))?.trim();

    let levels: Vec<&str> = filter.split('/').map(|level| if level.contains('*') { "+" } else { level }).collect();
    let parents: String = filter.split_inclusive('/').take_while(|level| !level.contains('*')).collect();
    Some(format!(
        "`*` is not a wildcard in MQTT, so '{filter}' matches only a topic with exactly that name; write '{}' for one \
         level, or '{parents}#' for all levels",
        levels.join("/")
    ))
}
