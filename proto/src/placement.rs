//! Placement constraints: tiers, sites, and the selector by which a table chooses its sites.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

/// A level of the device-to-cloud hierarchy, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tier {
    Device,
    Gateway,
    Regional,
    Cloud,
}

impl Tier {
    pub const ALL: [Tier; 4] = [Tier::Device, Tier::Gateway, Tier::Regional, Tier::Cloud];

    pub fn name(self) -> &'static str {
        match self {
            Tier::Device => "device",
            Tier::Gateway => "gateway",
            Tier::Regional => "regional",
            Tier::Cloud => "cloud",
        }
    }

    /// Parses a tier's name, ignoring case.
    pub fn parse(name: &str) -> Option<Tier> {
        Tier::ALL.into_iter().find(|tier| tier.name().eq_ignore_ascii_case(name.trim()))
    }
}

impl fmt::Display for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Parses the value of `--tier`.
pub fn tier(text: &str) -> Result<Tier, String> {
    Tier::parse(text).ok_or_else(|| "the tiers device, gateway, regional and cloud are accepted".into())
}

/// Parses the value of `--label`.
pub fn label(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() && !value.is_empty() => Ok((key.to_string(), value.to_string())),
        _ => Err(format!("`{text}` is not KEY=VALUE")),
    }
}

/// The environment variable that holds the labels of a worker or site.
pub const LABELS: &str = "EDGEFLOW_LABELS";

/// Merges the labels of `--label-file`, [`LABELS`] and `--label`. For equal keys, the later one wins.
pub fn labels(
    file: Option<(&Path, std::io::Result<String>)>,
    variable: Option<&str>,
    flags: &[(String, String)],
) -> Result<BTreeMap<String, String>, String> {
    let mut labels = BTreeMap::new();
    if let Some((path, text)) = file {
        let wrong = |what: String| format!("--label-file {}: {what}", path.display());
        let text = text.map_err(|error| wrong(error.to_string()))?;
        let lines = text.trim_start_matches('\u{feff}').lines();
        for (number, line) in (1..).zip(lines).filter(|(_, line)| has_label(line)) {
            labels.extend([parse_label_line(line).map_err(|error| wrong(format!("line {number}: {error}")))?]);
        }
    }

    // Also split at `;`, because a service's environment file has only one line per variable.
    for text in variable.unwrap_or_default().split([';', '\n']).filter(|text| has_label(text)) {
        labels.extend([parse_label_line(text).map_err(|error| format!("{LABELS}: {error}"))?]);
    }

    labels.extend(flags.iter().cloned());
    Ok(labels)
}

/// Ignores spaces around the key and the value, as a [`SiteSelector`] does.
fn parse_label_line(line: &str) -> Result<(String, String), String> {
    let (key, value) = label(line.trim())?;
    Ok((key.trim().to_string(), value.trim().to_string()))
}

fn has_label(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim_start().starts_with('#')
}

const SITE_CHARS_MAX: usize = 200;

/// Rejects an invalid name for a child site.
pub fn check_site(name: &str) -> Result<(), String> {
    let part = |part: &str| !part.is_empty() && part.trim() == part && !part.contains(char::is_control);
    if name.chars().count() <= SITE_CHARS_MAX && name.split('/').all(part) {
        return Ok(());
    }
    let shown: String = name.chars().take(SITE_CHARS_MAX).collect();
    Err(format!(
        "{shown:?} is not a site name like `plant-a` or `plant-a/line-3`: at most {SITE_CHARS_MAX} \
         characters, in parts separated by `/`"
    ))
}

/// Whether the site `name` is `site` itself or one of its descendants, as `plant-a/line-3` is of `plant-a`.
pub fn is_within(name: &str, site: &str) -> bool {
    name.strip_prefix(site).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A restriction, by tier and site, on the workers that an operator may run on. The default allows all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PlacementConstraint {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tier: Option<Tier>,
    #[serde(default, skip_serializing_if = "SiteSelector::is_empty")]
    pub selector: SiteSelector,
}

impl PlacementConstraint {
    pub fn matches(&self, tier: Tier, site: &str, labels: &BTreeMap<String, String>) -> bool {
        self.tier.is_none_or(|wanted| wanted == tier) && self.selector.matches(site, labels)
    }

    /// Whether a site in `tier` may have a descendant that matches. That has a name below the site's, and cannot contradict
    /// the labels that the site's token has fixed.
    pub fn may_match_descendant(&self, tier: Tier, site: &str, fixed_labels: &BTreeMap<String, String>) -> bool {
        let below = format!("{site}/");
        let may_match = |(key, pattern): &(String, String)| match pattern.split_once('*') {
            _ if key != SiteSelector::NAME => fixed_labels.get(key).is_none_or(|value| fits(pattern, value)),
            Some((start, _)) => start.starts_with(&below) || below.starts_with(start),
            None => pattern.starts_with(&below),
        };
        self.tier.is_some_and(|wanted| wanted < tier) && self.selector.0.iter().all(may_match)
    }

    pub fn is_any(&self) -> bool {
        self.tier.is_none() && self.selector.is_empty()
    }
}

impl fmt::Display for PlacementConstraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.tier, self.selector.is_empty()) {
            (None, true) => f.write_str("any tier"),
            (Some(tier), true) => write!(f, "tier {tier}"),
            (None, false) => write!(f, "sites {}", self.selector),
            (Some(tier), false) => write!(f, "tier {tier}, sites {}", self.selector),
        }
    }
}

/// A label selector for sites, such as `plant=a,line=*`: each label's value must match its pattern. `site` stands for
/// the site's name, even if it has a label `site`, and `*` matches any sequence of characters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SiteSelector(pub Vec<(String, String)>);

impl SiteSelector {
    /// The key that selects by name.
    pub const NAME: &str = "site";

    pub fn parse(text: &str) -> Result<SiteSelector, String> {
        let mut terms = Vec::new();
        for term in text.split(',').map(str::trim).filter(|term| !term.is_empty()) {
            match term.split_once('=').map(|(key, pattern)| (key.trim(), pattern.trim())) {
                Some((key, pattern)) if !key.is_empty() && !pattern.is_empty() => {
                    terms.push((key.to_string(), pattern.to_string()));
                }
                _ => {
                    return Err(format!(
                        "`{term}` is not LABEL=VALUE; a valid selector is, for example, `plant=a,line=*`"
                    ));
                }
            }
        }

        terms.sort();
        Ok(SiteSelector(terms))
    }

    /// Whether the selector has no labels, and so matches every site.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn matches(&self, site: &str, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(|(key, pattern)| {
            let value = if key == SiteSelector::NAME { Some(site) } else { labels.get(key).map(String::as_str) };
            value.is_some_and(|value| fits(pattern, value))
        })
    }
}

impl TryFrom<String> for SiteSelector {
    type Error = String;

    fn try_from(text: String) -> Result<SiteSelector, String> {
        SiteSelector::parse(&text)
    }
}

impl From<SiteSelector> for String {
    fn from(selector: SiteSelector) -> String {
        selector.to_string()
    }
}

impl fmt::Display for SiteSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let terms: Vec<String> = self.0.iter().map(|(key, pattern)| format!("{key}={pattern}")).collect();
        f.write_str(&terms.join(","))
    }
}

/// Whether `text` is `pattern` with each `*` replaced by any run of characters.
pub fn fits(pattern: &str, text: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(head) else { return false };
    let parts: Vec<&str> = rest.split('*').collect();
    let (last, middle) = parts.split_last().expect("split gives at least one part");
    // Match each literal piece between two `*` as early as possible, which leaves the most text for the following pieces.
    for part in middle {
        let Some(at) = text.find(part) else { return false };
        text = &text[at + part.len()..];
    }
    text.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_fits_any_run() {
        for (pattern, text, expected) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("*", "", true),
            ("*", "x", true),
            ("a*", "abc", true),
            ("*c", "abc", true),
            ("a*c", "abc", true),
            ("a*c", "ac", true),
            ("ab*b", "ab", false),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("plant-*/line-*", "plant-a/line-3", true),
        ] {
            assert_eq!(fits(pattern, text), expected, "{pattern} on {text}");
        }
    }

    #[test]
    fn name_of_a_site_has_parts() {
        for name in ["plant-a", "plant-a/line-3", "Werk Köln/2", &"x".repeat(200)] {
            assert_eq!(check_site(name), Ok(()), "{name}");
        }
        for name in ["", "/", "a/", "/a", "a//b", "a/ b", "a\nb", &"x".repeat(201)] {
            assert!(check_site(name).is_err_and(|error| error.contains("plant-a/line-3")), "{name:?}");
        }
    }

    #[test]
    fn labels_come_from_a_file_a_variable_and_flags() {
        let path = Path::new("labels");
        let given = |file: &str, variable: Option<&str>, flags: &[(&str, &str)]| {
            let flags: Vec<_> = flags.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
            let labels = labels(Some((path, Ok(file.into()))), variable, &flags)?;
            Ok::<_, String>(
                labels.into_iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" "),
            )
        };
        let file = "# of this hall\n\n broker=10.1.0.5:1883;10.1.0.6:1883 \narea=1\nline=1\n";
        let expected = "area=2 broker=10.1.0.5:1883;10.1.0.6:1883 line=3";
        assert_eq!(given(file, Some("area=2; line=2;"), &[("line", "3")]).as_deref(), Ok(expected));
        assert_eq!(given("", None, &[]).as_deref(), Ok(""));
        let wrong = given("a=1\nb\n", None, &[]);
        assert_eq!(wrong, Err("--label-file labels: line 2: `b` is not KEY=VALUE".into()));
        assert_eq!(given("", Some("b"), &[]), Err("EDGEFLOW_LABELS: `b` is not KEY=VALUE".into()));
        let gone = labels(Some((path, Err(std::io::ErrorKind::NotFound.into()))), None, &[]);
        assert!(gone.is_err_and(|error| error.starts_with("--label-file labels: ")));
    }

    #[test]
    fn label_file_from_an_editor_matches_selectors() {
        let file = (Path::new("labels"), Ok("\u{feff}role = pump\r\nhall =north wing \r\n".into()));
        let labels = labels(Some(file), Some("line= 3"), &[]).expect("valid labels");

        let selector = SiteSelector::parse("role=pump, hall=north wing, line=3").expect("well formed");
        assert!(selector.matches("plant-a", &labels), "{labels:?}");
    }

    #[test]
    fn label_does_not_replace_the_name_of_a_site() {
        let labels = BTreeMap::from([("site".to_string(), "plant-b/1".to_string())]);
        let matches = |text: &str| SiteSelector::parse(text).expect("well formed").matches("plant-a/2", &labels);
        assert!(matches("site=plant-a/*") && !matches("site=plant-b/*"));
    }

    #[test]
    fn descendants_have_the_name_and_the_fixed_labels_of_their_ancestor() {
        let fixed = BTreeMap::from([("owner".to_string(), "acme".to_string())]);
        for (selector, expected) in [
            ("", true),
            ("line=3,owner=ac*", true),
            ("owner=other", false),
            ("site=north/1", true),
            ("site=north/hall-*", true),
            ("site=n*/1", true),
            ("site=north", false),
            ("site=northwest/*", false),
            ("site=south/*", false),
        ] {
            let selector = SiteSelector::parse(selector).expect("well formed");
            let place = PlacementConstraint { tier: Some(Tier::Gateway), selector };
            assert_eq!(place.may_match_descendant(Tier::Regional, "north", &fixed), expected, "{place}");
            assert!(!place.may_match_descendant(Tier::Gateway, "north", &fixed), "{place}");
        }
    }

    #[test]
    fn selector_needs_all_its_labels() {
        let labels = BTreeMap::from([("plant".to_string(), "a".to_string()), ("line".to_string(), "3".to_string())]);
        let matches = |text: &str| SiteSelector::parse(text).expect("well formed").matches("plant-a/line-3", &labels);
        assert!(matches("") && matches("plant=a") && matches("line=*, plant=a") && matches("site=plant-a/*"));
        assert!(!matches("plant=b") && !matches("shop=*") && !matches("site=plant-b/*"));
        assert!(
            SiteSelector::parse("plant").is_err()
                && SiteSelector::parse("=a").is_err()
                && SiteSelector::parse("a=").is_err()
        );
    }
}
