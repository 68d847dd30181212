//! MQTT topic filters: validation, matching, and detection of overlaps that deliver a message twice (MQTT 5 §4.7). No I/O.

/// Maximum length of an MQTT topic filter, which leaves space for the prefix `$share/<group>/`.
const FILTER_BYTES: usize = super::TEXT_BYTES - 1_024;

/// Returns why a topic filter is invalid, if it is.
pub(super) fn wrong_filter(filter: &str) -> Option<&'static str> {
    if filter.len() > FILTER_BYTES || filter.contains('\0') {
        return Some("is too long or has a zero byte, which MQTT does not allow");
    }
    if filter.starts_with("$share/") {
        return Some("is a shared subscription; remove the '$share/GROUP/' prefix and set the group in 'shared.group'");
    }

    let levels: Vec<&str> = filter.split('/').collect();
    for (at, level) in levels.iter().enumerate() {
        if level.contains('#') && (*level != "#" || at + 1 != levels.len()) {
            return Some("has '#' in a position other than the whole last level; a valid filter is 'plants/#'");
        }
        if level.contains('+') && *level != "+" {
            return Some("has '+' mixed with other text in one topic level; a valid filter is 'plants/+/temperature'");
        }
    }
    None
}

/// Removes each topic filter that another one covers, because a broker may deliver one copy of a message for each
/// filter that matches it (MQTT 5 §3.3.4).
pub(super) fn without_covered(filters: Vec<String>) -> Vec<String> {
    let is_covered = |at: usize| {
        let others = filters.iter().enumerate().filter(|(other, _)| *other != at);
        // If two filters match the same topics, keep the first.
        others
            .into_iter()
            .any(|(other, filter)| covers(filter, &filters[at]) && (other < at || !covers(&filters[at], filter)))
    };
    let kept: Vec<bool> = (0..filters.len()).map(|at| !is_covered(at)).collect();
    filters.into_iter().zip(kept).filter_map(|(filter, kept)| kept.then_some(filter)).collect()
}

/// Whether the MQTT topic filter `filter` matches all topics that `other` does. `other` may also be a plain topic.
pub fn covers(filter: &str, other: &str) -> bool {
    // A leading wildcard does not match topics such as `$SYS/…`.
    if other.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }

    let mut filter = filter.split('/');
    let mut other = other.split('/');
    loop {
        match (filter.next(), other.next()) {
            // In MQTT, the filter `a/#` also matches the topic `a` itself.
            (Some("#"), _) | (None, None) => return true,
            (Some(_), Some("#")) => return false,
            (Some(level), Some(of_other)) if level == "+" || level == of_other => {}
            _ => return false,
        }
    }
}

/// Whether some topic is matched by both filters.
pub(super) fn overlap(one: &str, other: &str) -> bool {
    let wildcard = |filter: &str| filter.starts_with(['+', '#']);
    if (one.starts_with('$') && wildcard(other)) || (other.starts_with('$') && wildcard(one)) {
        return false;
    }

    let mut one = one.split('/');
    let mut other = other.split('/');
    loop {
        match (one.next(), other.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_topics_as_in_the_standard() {
        for (filter, topic, matches) in [
            ("a/b", "a/b", true),
            ("a/b", "a/b/c", false),
            ("a/+", "a/b", true),
            ("a/+", "a", false),
            ("a/+", "a/", true),
            ("a/+", "a/b/c", false),
            ("a/#", "a", true),
            ("a/#", "a/b/c", true),
            ("a/#", "ab", false),
            ("#", "a/b", true),
            ("+/+", "/finance", true),
            ("#", "$SYS/uptime", false),
            ("+/uptime", "$SYS/uptime", false),
            ("$SYS/#", "$SYS/uptime", true),
        ] {
            assert_eq!(covers(filter, topic), matches, "{filter} and {topic}");
        }
    }

    #[test]
    fn filter_whose_topics_another_one_matches_is_left_out() {
        for (filters, kept) in [
            (vec!["a/#", "a/+"], vec!["a/#"]),
            (vec!["plants/+/temperature", "plants/#"], vec!["plants/#"]),
            (vec!["a", "a/#", "a"], vec!["a/#"]),
            (vec!["a/b", "a/b"], vec!["a/b"]),
            (vec!["a/+/c", "a/b/+"], vec!["a/+/c", "a/b/+"]),
            (vec!["#", "$SYS/#", "x"], vec!["#", "$SYS/#"]),
            (vec!["a/+", "a/#", "b"], vec!["a/#", "b"]),
        ] {
            let given = filters.iter().map(ToString::to_string).collect();
            assert_eq!(without_covered(given), kept, "{filters:?}");
        }
    }

    #[test]
    fn overlap_is_symmetric_and_found_for_every_common_topic() {
        let topics = ["a", "a/b", "a/b/c", "a/x/c", "b", "b/c", "$SYS/a", "/a", "a/"];
        let filters = ["a", "a/#", "a/+", "a/+/c", "a/b/#", "a/b/+", "+/b/c", "#", "+", "b/+", "$SYS/#", "+/+"];
        for one in filters {
            for other in filters {
                let common = topics.iter().any(|topic| covers(one, topic) && covers(other, topic));
                assert_eq!(overlap(one, other), overlap(other, one), "{one} and {other}");
                assert!(!common || overlap(one, other), "{one} and {other} have a topic in common");
                assert!(!covers(one, other) || overlap(one, other), "{one} covers {other}");
            }
        }
        assert!(!overlap("a/+/c", "a/b/d") && !overlap("a/+", "a/b/c") && !overlap("#", "$SYS/a"));
    }
}
