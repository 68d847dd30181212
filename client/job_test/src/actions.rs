//! Checks a whole test against the plans of its job before anything runs, and turns its steps into actions.

use crate::expectations::RowExpectation;
use crate::input::InputEntry;
use crate::pace::ClockPace;
use crate::planning::{JobRevision, TestPlanner, list_lookup_tables, list_sinks, list_sources};
use crate::report::{TestError, TestResult};
use crate::script::{AtLine, RestartStep, SendStep, TestStep};
use crate::sends::SendTarget;
use ef_proto::connector::{parse_duration_ms, parse_instant_ms};
use ef_proto::counters::{Counter, CounterKind};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const START_DEFAULT: &str = "2026-01-01T00:00:00Z";

/// A checked step. Sites are positions in the planner's list.
pub enum TestAction {
    /// Sends to a table and its copies. `ended` are the bounded ones that end with this step, at all sites.
    Send {
        site: usize,
        sources: Vec<String>,
        entries: Vec<InputEntry>,
        ended: Vec<String>,
    },
    Wait {
        duration_ms: i64,
    },
    End,
    /// Restarts one site, or all of them.
    Restart {
        site: Option<usize>,
        revision: Rc<JobRevision>,
    },
    Replace {
        revision: Rc<JobRevision>,
        may_drop_state: bool,
        refusal: Option<String>,
    },
    SetLink {
        site: usize,
        is_cut: bool,
    },
    Expect(RowExpectation),
}

pub struct CheckedTest {
    pub start_ms: i64,
    pub first_revision: Rc<JobRevision>,
    pub actions: Vec<AtLine<TestAction>>,
    /// The sites whose links are still cut after the last action.
    pub cut_sites: BTreeSet<usize>,
}

pub fn check_test(planner: &TestPlanner<'_>) -> TestResult<CheckedTest> {
    let test = planner.test;
    let start_ms = parse_start(test.start.as_deref().unwrap_or(START_DEFAULT))?;
    let job = test.job.as_ref().ok_or_else(|| TestError::invalid("`job` is missing; it names the SQL file"))?;
    let first_revision = Rc::new(planner.plan_revision(job, test.parallelism, None)?);

    let mut checker = StepChecker {
        planner,
        revision: first_revision.clone(),
        revisions: vec![first_revision.clone()],
        cut_sites: BTreeSet::new(),
        has_ended: false,
    };
    let mut actions = Vec::new();
    for AtLine { line, value: step } in &test.steps {
        actions.push(AtLine { line: *line, value: checker.check_step(step).map_err(|error| error.at_line(*line))? });
    }

    if !actions
        .iter()
        .any(|action| matches!(action.value, TestAction::Expect(_) | TestAction::Replace { refusal: Some(_), .. }))
    {
        return Err(TestError::invalid("the test checks nothing; add a step such as `expect: {SINK: ROWS}`"));
    }
    checker.end_bounded_tables(&mut actions)?;
    checker.check_ignored_names()?;
    checker.check_models_and_lookups()?;
    Ok(CheckedTest { start_ms, first_revision, actions, cut_sites: checker.cut_sites })
}

fn parse_start(text: &str) -> TestResult<i64> {
    let with_offset = chrono::DateTime::parse_from_rfc3339(text).ok().map(|time| time.timestamp_millis());
    with_offset.or_else(|| parse_instant_ms(text)).filter(|time_ms| *time_ms >= 0).ok_or_else(|| {
        TestError::invalid(format!("`start` is `{text}`, expected a time since 1970 such as {START_DEFAULT}"))
    })
}

struct StepChecker<'a> {
    planner: &'a TestPlanner<'a>,
    revision: Rc<JobRevision>,
    /// All revisions that have run so far.
    revisions: Vec<Rc<JobRevision>>,
    cut_sites: BTreeSet<usize>,
    has_ended: bool,
}

impl StepChecker<'_> {
    fn check_step(&mut self, step: &TestStep) -> TestResult<TestAction> {
        match step {
            TestStep::Send(_) | TestStep::End {} | TestStep::Restart(RestartStep { job: Some(_), .. })
                if self.has_ended =>
            {
                Err(TestError::invalid("the input has ended; move this step before `end`"))
            }
            TestStep::Send(send) => self.check_send(send),
            TestStep::Wait(text) => {
                let duration_ms =
                    parse_duration_ms(text).filter(|_| text.contains(char::is_alphabetic)).ok_or_else(|| {
                        TestError::invalid(format!("`wait` is `{text}`, expected a duration such as `30 s` or `2 min`"))
                    })?;
                Ok(TestAction::Wait { duration_ms: self.check_duration(duration_ms.try_into().unwrap_or(i64::MAX))? })
            }
            TestStep::End {} => {
                self.has_ended = true;
                Ok(TestAction::End)
            }
            TestStep::Restart(restart) => self.check_restart(restart),
            TestStep::Cut(site) => self.check_link(site, true),
            TestStep::Reconnect(site) => self.check_link(site, false),
            TestStep::Expect(given) => {
                RowExpectation::parse(given, self.planner, &self.revisions).map(TestAction::Expect)
            }
        }
    }

    fn check_duration(&self, duration_ms: i64) -> TestResult<i64> {
        let longest_ms = ClockPace::for_plan(&self.revision.undivided).find_longest_wait_ms();
        if duration_ms > longest_ms {
            return Err(TestError::invalid(format!("a step of this job takes at most {} d", longest_ms / 86_400_000)));
        }
        Ok(duration_ms)
    }

    fn check_send(&self, step: &SendStep) -> TestResult<TestAction> {
        let JobRevision { tables, parts, .. } = &*self.revision;
        let sources = self.revision.resolve_source(&step.table)?;
        let name = &sources[0];

        let readers: BTreeMap<usize, _> = (0..parts.len())
            .filter_map(|site| Some((site, list_sources(&parts[site].plan).find(|source| source.table == *name)?)))
            .collect();
        let site = match &step.site {
            Some(site) => Some(self.planner.find_site(site)?),
            None => readers.keys().next().copied().filter(|_| readers.len() == 1),
        };
        let Some(site) = site.filter(|site| readers.contains_key(site)) else {
            let names: Vec<&str> = readers.keys().map(|site| self.planner.sites[*site].show_name()).collect();
            return Err(TestError::invalid(match names.as_slice() {
                [] => format!("no site has the tier and the labels to read table `{name}`"),
                _ => format!("`site` must name a site that reads table `{name}`: {}", names.join(", ")),
            }));
        };

        let spec = &self.planner.sites[site];
        let target =
            SendTarget { table: &tables[name], source: readers[&site], site: &spec.name, labels: &spec.labels };
        let entries = target.read_entries(step, self.planner.directory)?;
        self.check_duration(entries.last().map_or(0, |entry| entry.arrival_ms))?;
        Ok(TestAction::Send { site, sources, entries, ended: Vec::new() })
    }

    fn check_restart(&mut self, step: &RestartStep) -> TestResult<TestAction> {
        let changes_plan = step.job.is_some() || step.parallelism.is_some();
        if step.job.is_none() && (step.allow_non_restored_state || step.refused.is_some()) {
            return Err(TestError::invalid("`refused` and `allow-non-restored-state` need a `job`"));
        }
        if changes_plan && step.site.is_some() {
            return Err(TestError::invalid("`job` and `parallelism` apply to all sites; remove `site`"));
        }
        if step.job.is_some() && !self.cut_sites.is_empty() {
            return Err(TestError::invalid("a test replaces the SQL of all sites at once; `reconnect` them first"));
        }

        let mut revision = self.revision.clone();
        if changes_plan {
            let path = step.job.as_ref().unwrap_or(&revision.path);
            let parallelism = step.parallelism.or(revision.parallelism);
            revision = Rc::new(self.planner.plan_revision(path, parallelism, Some(&revision))?);
        }
        if step.refused.is_none() {
            self.revision = revision.clone();
            self.revisions.push(revision.clone());
        }

        if step.job.is_some() {
            let may_drop_state = step.allow_non_restored_state;
            return Ok(TestAction::Replace { revision, may_drop_state, refusal: step.refused.clone() });
        }
        let site = step.site.as_ref().map(|site| self.planner.find_site(site)).transpose()?;
        Ok(TestAction::Restart { site, revision })
    }

    fn check_link(&mut self, name: &str, is_cut: bool) -> TestResult<TestAction> {
        let site = self.planner.find_site(name)?;
        if site == self.planner.sites.len() - 1 {
            return Err(TestError::invalid(format!("`{name}` has no parent; only the entries of `sites` have links")));
        }

        let has_changed = if is_cut { self.cut_sites.insert(site) } else { self.cut_sites.remove(&site) };
        if !has_changed {
            let state = if is_cut { "already cut" } else { "not cut" };
            return Err(TestError::invalid(format!("the link of site `{name}` is {state}")));
        }
        Ok(TestAction::SetLink { site, is_cut })
    }

    fn end_bounded_tables(&self, actions: &mut [AtLine<TestAction>]) -> TestResult {
        let mut open_tables = BTreeSet::new();
        for revision in &self.revisions {
            let sources = revision.parts.iter().flat_map(|part| list_sources(&part.plan));
            let bounded = sources.filter(|source| source.connector.is_bounded()).map(|source| source.table.as_str());
            open_tables.extend(bounded.filter(|table| revision.tables.contains_key(*table)));
        }

        for action in actions.iter_mut().rev() {
            if let TestAction::Send { sources, ended, .. } = &mut action.value {
                ended.extend(sources.iter().filter(|table| open_tables.remove(table.as_str())).cloned());
            }
        }
        match open_tables.first() {
            Some(table) => Err(TestError::invalid(format!(
                "the bounded table `{table}` gets no input; `send` it a `file` or `rows`, which may be `[]`"
            ))),
            None => Ok(()),
        }
    }

    fn check_ignored_names(&self) -> TestResult {
        let mut known: Vec<&str> = Counter::of(CounterKind::Loss).map(Counter::name).collect();
        known.extend(self.revisions.iter().flat_map(|revision| list_sinks(&revision.undivided)).map(|(name, _)| name));

        match self.planner.test.ignore.iter().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(TestError::unknown("sink or counter", name, known).within("`ignore`")),
            None => Ok(()),
        }
    }

    fn check_models_and_lookups(&self) -> TestResult {
        let test = self.planner.test;
        let plans = self.revisions.iter().map(|revision| &revision.undivided);

        let lookups: Vec<&str> = plans.clone().flat_map(list_lookup_tables).collect();
        if let Some(name) = test.lookups.keys().find(|name| !lookups.contains(&name.as_str())) {
            return Err(TestError::unknown("lookup table", name, lookups));
        }

        let references: Vec<_> = plans.flat_map(|plan| plan.references()).collect();
        if let Some(name) = test.models.keys().find(|name| references.iter().all(|it| it.model != **name)) {
            return Err(TestError::unknown("model of the registry", name, references.iter().map(|it| &it.model)));
        }
        match references.iter().find(|it| !it.optional && !test.models.contains_key(&it.model)).map(|it| &it.model) {
            Some(name) => {
                Err(TestError::invalid(format!("the job uses model `{name}`; add `models: {{{name}: FILE}}`")))
            }
            None => Ok(()),
        }
    }
}
