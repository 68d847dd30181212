//! Describes the state that a new revision drops or changes. Users see the same wording before the change and in the
//! events after it.

use crate::checkpoint::StateSummary;
use crate::wire::generated::control::StateMapping;

/// Maximum number of sites named in one sentence about lost state; the rest are only counted.
const NAMED_MAX: usize = 3;

/// Maximum number of sentences in a [`summary`].
const LINES_MAX: usize = 5;

/// A description for users of the state that a new revision of a job's SQL drops or changes, with one sentence per
/// affected operator. Both lists are empty if no state is affected.
#[derive(Debug, Default, PartialEq)]
pub struct StateLoss {
    pub lost: Vec<String>,
    /// Sentences about state that is kept, but differs from what the job's new SQL would have computed from the same rows.
    pub changed: Vec<String>,
}

/// The instances of one operator at this coordinator and its child sites. When a job's SQL is replaced, one sentence
/// describes their lost state.
#[derive(Default)]
struct OperatorGroup<'a> {
    name: &'a str,
    holds: StateSummary,
    gone: &'a [String],
    fresh: &'a [String],
    refiltered: bool,
    is_lost: bool,
    is_here: bool,
    sites: Vec<&'a str>,
    away: Vec<&'a str>,
}

/// Describes the state that is lost or changed when a job's SQL is replaced. `mapping` covers local operators and those
/// at child sites.
pub fn left(mapping: &[StateMapping]) -> StateLoss {
    let mut groups: Vec<OperatorGroup<'_>> = Vec::new();
    for one in mapping {
        let holds = one.holds.map(StateSummary::from).unwrap_or_default();
        let is_lost = one.new_parallelism == 0 && !one.starts_empty;
        let changes = !one.gone.is_empty() || !one.fresh.is_empty() || one.refiltered;
        if holds.is_empty() || !is_lost && !changes {
            continue;
        }

        let same = |group: &OperatorGroup<'_>| {
            let name = one.name.as_str();
            let gone = one.gone.as_slice();
            let fresh = one.fresh.as_slice();
            (group.name, group.gone, group.fresh, group.is_lost) == (name, gone, fresh, is_lost)
        };

        let at = groups.iter().position(same).unwrap_or_else(|| {
            groups.push(OperatorGroup {
                name: &one.name,
                gone: &one.gone,
                fresh: &one.fresh,
                is_lost,
                ..OperatorGroup::default()
            });
            groups.len() - 1
        });

        let group = &mut groups[at];
        group.holds = group.holds.with(holds);
        group.refiltered |= one.refiltered;
        match one.site.as_str() {
            "" => group.is_here = true,
            site => group.sites.push(site),
        }
        group.away.extend(one.away.then_some(one.site.as_str()));
    }

    let mut left = StateLoss::default();
    groups.iter().for_each(|group| group.describe_into(&mut left));
    left
}

/// Joins the sentences into one line, for an event or an error.
pub fn summary(mut lines: Vec<String>) -> Option<String> {
    let more = lines.len().saturating_sub(LINES_MAX);
    lines.truncate(LINES_MAX);
    lines.extend((more > 0).then(|| format!("and {more} more")));
    (!lines.is_empty()).then(|| lines.join("; "))
}

impl OperatorGroup<'_> {
    fn describe_into(&self, left: &mut StateLoss) {
        let OperatorGroup { name, holds, gone, fresh, .. } = self;
        let of = format!("{holds} of `{name}`");
        let places = self.places();
        let counted = holds.windows.saturating_add(holds.rows);

        // The count that selects "is" or "are" in the message. Uncounted state is called "some state", which is singular.
        let count = if counted > 0 { counted } else { holds.keys.max(1) };
        if self.is_lost {
            let is = verb("is", "are", count);
            let unknown = StateSummary { at_least: true, ..StateSummary::default() };
            let why = if *holds == unknown {
                "; its size is unknown, because an older version of EdgeFlow did not count this state"
            } else {
                ""
            };
            return left.lost.push(format!("{of} {is} lost{places}{why}"));
        }

        if !gone.is_empty() {
            let are = verb("is", "are", gone.len() as u64);
            left.lost.push(format!("{} {are} lost in {of}{places}", list(self.gone)));
        }
        if !fresh.is_empty() {
            let knows = verb("knows", "know", fresh.len() as u64);
            left.changed.push(format!("{} {knows} only newer rows in {of}{places}", list(self.fresh)));
        }
        if self.refiltered {
            let keeps = verb("keeps", "keep", count);
            left.changed.push(format!("{of} {keeps} rows that the previous WHERE clause selected{places}"));
        }
    }

    /// Formats where the lost state is held, such as "here and at site a". Empty if no child site is affected.
    fn places(&self) -> String {
        if self.sites.is_empty() {
            return String::new();
        }

        let here = if self.is_here { " here and" } else { "" };
        let sites = if self.sites.len() == 1 { "site" } else { "sites" };
        let away = match self.away.len() {
            0 => String::new(),
            1 => format!("; `{}` is offline and may have more state by now", self.away[0]),
            count => format!("; {count} of the sites are offline and may have more state by now"),
        };
        let more = self.sites.len().saturating_sub(NAMED_MAX);
        let named = list(&self.sites[..self.sites.len() - more]);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        format!("{here} at {sites} {named}{more}{away}")
    }
}

fn verb(one: &'static str, many: &'static str, count: u64) -> &'static str {
    if count == 1 { one } else { many }
}

/// Formats the names in backticks, separated by commas.
fn list<T: AsRef<str>>(names: &[T]) -> String {
    names.iter().map(|name| format!("`{}`", name.as_ref())).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(name: &str, windows: u64, keys: u64) -> StateMapping {
        let holds = StateSummary { windows, keys, rows: 0, at_least: false };
        StateMapping { name: name.into(), old_parallelism: 1, holds: Some((&holds).into()), ..StateMapping::default() }
    }

    fn at(site: &str, away: bool, one: StateMapping) -> StateMapping {
        StateMapping { site: site.into(), away, ..one }
    }

    #[test]
    fn lost_state_is_summed_over_all_sites() {
        let one = || held("WindowAggregate(x)", 16, 2);
        let cases = [
            (vec![held("W", 34, 3)], "34 open windows of 3 keys of `W` are lost"),
            (vec![held("W", 1, 1)], "1 open window of 1 key of `W` is lost"),
            (vec![held("G", 0, 1)], "1 key of `G` is lost"),
            (
                vec![one(), at("oslo", false, held("WindowAggregate(x)", 18, 1))],
                "34 open windows of 3 keys of `WindowAggregate(x)` are lost here and at site `oslo`",
            ),
            (
                vec![at("oslo", false, one()), at("bergen", true, one())],
                "32 open windows of 4 keys of `WindowAggregate(x)` are lost at sites `oslo`, `bergen`; `bergen` is offline and may \
                 have more state by now",
            ),
            (
                ["a", "b", "c", "d", "e"].map(|site| at(site, true, held("W", 1, 1))).to_vec(),
                "5 open windows of 5 keys of `W` are lost at sites `a`, `b`, `c` and 2 more; 5 of the sites are offline \
                 and may have more state by now",
            ),
        ];
        for (mapping, expected) in cases {
            assert_eq!(left(&mapping).lost, [expected]);
        }
    }

    #[test]
    fn state_not_counted_by_an_older_worker_is_reported_as_such() {
        let holds = StateSummary { at_least: true, ..StateSummary::default() };
        let old = StateMapping { holds: Some((&holds).into()), ..held("W", 0, 0) };
        assert_eq!(
            left(&[old]).lost,
            ["some state of `W` is lost; its size is unknown, because an older version of EdgeFlow did not count \
              this state"]
        );
    }

    #[test]
    fn changed_operators_report_what_they_lack() {
        let goes_on = |gone: &[&str], fresh: &[&str], refiltered| StateMapping {
            new_parallelism: 1,
            gone: gone.iter().map(|name| name.to_string()).collect(),
            fresh: fresh.iter().map(|name| name.to_string()).collect(),
            refiltered,
            ..held("W", 34, 3)
        };
        assert_eq!(left(&[goes_on(&[], &[], false)]), StateLoss::default(), "all of it goes on");
        let changed = [
            "`AVG(t)`, `MIN(t)` know only newer rows in 34 open windows of 3 keys of `W`",
            "34 open windows of 3 keys of `W` keep rows that the previous WHERE clause selected",
        ];
        let found = left(&[goes_on(&["SUM(parts)"], &["AVG(t)", "MIN(t)"], true)]);
        assert_eq!(found.lost, ["`SUM(parts)` is lost in 34 open windows of 3 keys of `W`"]);
        assert_eq!(found.changed, changed);
    }

    #[test]
    fn empty_state_and_new_operators_are_no_loss() {
        let new = StateMapping { starts_empty: true, new_parallelism: 4, ..StateMapping::default() };
        let source = StateMapping { holds: None, ..held("Source(a)", 0, 0) };
        assert_eq!(left(&[new, source]), StateLoss::default());
        assert_eq!(summary(Vec::new()), None);
        let many: Vec<StateMapping> = (0..7).map(|number| held(&format!("W{number}"), 2, 1)).collect();
        let text = summary(left(&many).lost).expect("it is lost");
        assert!(text.starts_with("2 open windows of 1 key of `W0` are lost; ") && text.ends_with("; and 2 more"));
    }
}
