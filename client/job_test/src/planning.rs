//! Plans each revision of a test's job for each of its sites, with the real connectors' options.

use crate::files::read_file;
use crate::harness::{StreamLineage, TOP_SITE, find_read_stream, find_sent_stream, is_below};
use crate::lookup::read_lookup_table;
use crate::report::{TestError, TestResult};
use crate::script::TestScript;
use arrow_array::RecordBatch;
use ef_coordinator::consent;
use ef_coordinator::leader::site_checks;
use ef_coordinator::planner::{self, CatalogTable, JobPartSpec, ModelInspector, PlanOptions, PlannedJob};
use ef_proto::connector::{SITE, SinkConnector, SourceConnector};
use ef_proto::error::Error;
use ef_proto::placement::{self, Tier};
use ef_proto::plan::{self, ModelSpec, OperatorKind, Plan};
use ef_proto::schema::{Field, Schema};
use ef_worker::format::protobuf_schema;
use ef_worker::model::OnnxModelInspector;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What tests call the top site.
const CLOUD: &str = "cloud";
/// The options that select the data of a source.
const ORIGIN_OPTIONS: [&str; 6] = ["topic", "topic-pattern", "path", "url", "listen", "properties.bootstrap.servers"];
const SITES_MAX: usize = 256;
const PARALLELISM_MAX: u32 = 64;

/// Reads jobs as the other commands of `efctl` do.
#[derive(Clone, Copy)]
pub struct SqlReader {
    /// Returns the SQL of a file with its includes.
    pub read_file: fn(&Path) -> Result<String, String>,
    /// Takes that SQL and a message of the planner, and corrects the message's file and line.
    pub locate_message: fn(&str, &str) -> String,
}

pub struct SiteSpec {
    pub name: String,
    tier: Tier,
    pub labels: BTreeMap<String, String>,
}

impl SiteSpec {
    pub fn show_name(&self) -> &str {
        if self.name == TOP_SITE { CLOUD } else { &self.name }
    }
}

/// What one site runs.
#[derive(Clone)]
pub struct SitePlan {
    pub plan: Plan,
    pub lookups: BTreeMap<String, Vec<RecordBatch>>,
    /// The sources that the planner has added, as for `VALUES`. They are not replaced.
    pub generated_sources: BTreeSet<String>,
}

pub struct JobRevision {
    pub path: PathBuf,
    pub parallelism: Option<u32>,
    pub tables: BTreeMap<String, Arc<CatalogTable>>,
    /// The plan of the job in one process.
    pub undivided: Plan,
    /// One for each site.
    pub parts: Vec<SitePlan>,
    planned: Vec<PlannedJob>,
    lineage: StreamLineage,
}

impl JobRevision {
    /// Decides as the top site's leader does. It compares only plans, because its sites may be offline.
    pub fn check_replacement_at_sites(&self, previous: &JobRevision, may_drop_state: bool) -> Result<(), Error> {
        let (top, children) = self.planned.split_last().expect("the top site");

        let mut losses = site_checks::list_stream_losses(&self.lineage.old_bridges, &top.bridges);
        for (old, new) in previous.planned.iter().zip(children) {
            losses.extend(site_checks::list_losses_at_site(old, new));
        }
        if !losses.is_empty() && !may_drop_state {
            let list = consent::describe_losses(losses.iter().map(|loss| &loss.text), &[]);
            return Err(Error::invalid(format!("{list}\nTo accept this, set `allow-non-restored-state: true`")));
        }

        site_checks::check_no_new_required_column(&self.lineage.old_bridges, &top.bridges)
    }

    /// The sources that get what a test sends to `name`. Copies of a table share its input, unless their hints make
    /// them read different data. Then each is addressed by its planned name.
    pub fn resolve_source(&self, name: &str) -> TestResult<Vec<String>> {
        let mut read: BTreeSet<&String> = list_sources(&self.undivided).map(|source| &source.table).collect();
        read.retain(|table| self.tables.contains_key(*table));

        let mut copies: Vec<String> =
            read.iter().filter(|it| name_table(it) == name).map(|it| it.to_string()).collect();
        let origins: BTreeSet<_> =
            copies.iter().map(|copy| ORIGIN_OPTIONS.map(|option| self.tables[copy].options.get(option))).collect();
        if origins.len() != 1 {
            copies = read.iter().filter(|table| **table == name).map(|table| table.to_string()).collect();
        }
        if copies.is_empty() { Err(TestError::unknown("source", name, read)) } else { Ok(copies) }
    }
}

pub struct TestPlanner<'a> {
    pub test: &'a TestScript,
    pub directory: &'a Path,
    /// In the order in which rows travel.
    pub sites: Vec<SiteSpec>,
    reader: SqlReader,
}

impl<'a> TestPlanner<'a> {
    pub fn new(test: &'a TestScript, directory: &'a Path, reader: SqlReader) -> TestResult<TestPlanner<'a>> {
        Ok(TestPlanner { test, directory, sites: list_sites(test)?, reader })
    }

    pub fn find_site(&self, name: &str) -> TestResult<usize> {
        let position = self.sites.iter().position(|site| site.show_name() == name);
        position.ok_or_else(|| TestError::unknown("site", name, self.sites.iter().map(SiteSpec::show_name)))
    }

    pub fn plan_revision(
        &self,
        path: &Path,
        parallelism: Option<u32>,
        previous: Option<&JobRevision>,
    ) -> TestResult<JobRevision> {
        if let Some(count) = parallelism.filter(|count| !(1..=PARALLELISM_MAX).contains(count)) {
            return Err(TestError::invalid(format!("`parallelism` is {count}, expected 1 to {PARALLELISM_MAX}")));
        }

        let file = self.directory.join(path);
        let sql = (self.reader.read_file)(&file).map_err(TestError::invalid)?;
        self.check_variables(&sql).map_err(|error| error.within(file.display()))?;

        let job = JobFile { planner: self, path: &file, sql: &sql, parallelism };
        let undivided = job.plan_part(None)?;
        let tables = planner::list_tables(&sql, &self.test.variables, &job).map_err(TestError::invalid)?;

        let mut lineage = previous.map(|previous| previous.lineage.clone()).unwrap_or_default();
        let undivided_plan = undivided.plan.clone();
        let planned = match self.sites.as_slice() {
            [site] => vec![job.plan_for_one_site(site, undivided)?],
            _ => job.plan_for_tiers(&mut lineage, previous.and_then(|previous| previous.planned.last()))?,
        };

        let mut parts = Vec::new();
        for (index, (site, new)) in self.sites.iter().zip(&planned).enumerate() {
            let mut plan = new.plan.clone();
            if let Some(previous) = previous {
                plan.heirs = planner::list_state_inheritances(&previous.planned[index], new);
            }
            parts.push(self.prepare_part(site, plan, &tables)?);
        }
        self.check_streams(&parts)?;
        Ok(JobRevision { path: path.into(), parallelism, tables, undivided: undivided_plan, parts, planned, lineage })
    }

    /// The planner's own message recommends a flag that `efctl test` does not have.
    fn check_variables(&self, sql: &str) -> TestResult {
        let mut missing = planner::find_variable_uses(sql).unwrap_or_default();
        missing.retain(|name, _| !self.test.variables.contains_key(name));
        if missing.is_empty() {
            return Ok(());
        }

        let entries: Vec<String> = missing.keys().map(|name| format!("{name}: VALUE")).collect();
        Err(TestError::invalid(format!("the job has variables; add `variables: {{{}}}`", entries.join(", "))))
    }

    fn prepare_part(
        &self,
        site: &SiteSpec,
        mut plan: Plan,
        tables: &BTreeMap<String, Arc<CatalogTable>>,
    ) -> TestResult<SitePlan> {
        check_labels(site, &plan)?;
        check_sampled_formats(&plan)?;
        // Options with secrets keep the sample values that they were planned with.
        plan.given.retain(|deferred| deferred.revealed.is_empty());
        plan.config.insert("state.backend".into(), "memory".into());

        let mut lookups = BTreeMap::new();
        for name in list_lookup_tables(&plan) {
            let Some((given, table)) = self.test.lookups.get(name).zip(tables.get(name)) else {
                return Err(TestError::invalid(format!("the job looks up `{name}`; add `lookups: {{{name}: ROWS}}`")));
            };
            let rows = read_lookup_table(given, table, self.directory);
            lookups.insert(name.into(), rows.map_err(|error| error.within(format!("lookup table `{name}`")))?);
        }

        let generated_sources = list_sources(&plan)
            .filter(|source| {
                matches!(source.connector, SourceConnector::Datagen(_)) && !tables.contains_key(&source.table)
            })
            .map(|source| source.table.clone())
            .collect();
        Ok(SitePlan { plan, lookups, generated_sources })
    }

    /// Refuses sites whose rows would reach no reader.
    fn check_streams(&self, parts: &[SitePlan]) -> TestResult {
        for (site, part) in self.sites.iter().zip(parts) {
            let ancestors = self.sites.iter().zip(parts).filter(|(other, _)| is_below(&site.name, &other.name));
            let mut read = Vec::new();
            for operator in ancestors.flat_map(|(_, part)| &part.plan.operators) {
                if let OperatorKind::Source(source) = &operator.kind {
                    read.extend(find_read_stream(source));
                }
            }

            for operator in part.plan.operators.iter().filter(|operator| operator.kind.published_stream().is_none()) {
                if let OperatorKind::Sink(sink) = &operator.kind
                    && find_sent_stream(sink).is_some_and(|stream| !read.contains(&stream))
                {
                    let name = &site.name;
                    return Err(TestError::invalid(format!(
                        "site `{name}` sends rows to a tier in which it has no parent; name it `PARENT/{name}`"
                    )));
                }
            }
        }
        Ok(())
    }
}

fn list_sites(test: &TestScript) -> TestResult<Vec<SiteSpec>> {
    if test.site.is_some() && !test.sites.is_empty() || test.sites.len() > SITES_MAX {
        return Err(TestError::invalid(format!("a test has either one `site`, or at most {SITES_MAX} `sites`")));
    }
    test.sites.keys().chain(&test.site).try_for_each(|name| placement::check_site(name)).map_err(TestError::invalid)?;

    let mut sites = Vec::new();
    for (name, site) in &test.sites {
        let tier = Tier::parse(&site.tier).ok_or_else(|| TestError::unknown("tier", &site.tier, &Tier::ALL[..3]))?;
        if tier == Tier::Cloud || name == CLOUD {
            return Err(TestError::invalid(format!("site `{name}`: every test has a cloud; list only its children")));
        }
        let labels = test.labels.clone().into_iter().chain(site.labels.clone()).collect();
        sites.push(SiteSpec { name: name.clone(), tier, labels });
    }

    sites.sort_by_key(|site| site.tier);
    let name = test.site.clone().unwrap_or(TOP_SITE.into());
    sites.push(SiteSpec { name, tier: Tier::Cloud, labels: test.labels.clone() });
    Ok(sites)
}

fn check_labels(site: &SiteSpec, plan: &Plan) -> TestResult {
    for deferred in &plan.given {
        for label in deferred.labels().into_keys().filter(|label| !site.labels.contains_key(*label)) {
            let remedy = match label {
                SITE if site.name != TOP_SITE => continue,
                SITE => "`site: NAME`".into(),
                _ => format!("`labels: {{{label}: VALUE}}`"),
            };
            let owner = if site.tier == Tier::Cloud { "the test".into() } else { format!("site `{}`", site.name) };
            let table = &deferred.table;
            return Err(TestError::invalid(format!("table `{table}` uses ${{site:{label}}}; add {remedy} to {owner}")));
        }
    }
    Ok(())
}

/// Refuses a format whose options would have sample values, because its table also has a secret.
fn check_sampled_formats(plan: &Plan) -> TestResult {
    for deferred in plan.given.iter().filter(|deferred| !deferred.revealed.is_empty()) {
        let mut sampled = deferred.options.iter().filter(|(_, value)| value.contains("${")).map(|(key, _)| key);
        if let Some(key) = sampled.find(|key| ["csv.", "json.", "raw."].iter().any(|format| key.contains(format))) {
            let table = &deferred.table;
            return Err(TestError::invalid(format!(
                "table `{table}` has a secret, so a test cannot resolve its option '{key}'; use a variable there"
            )));
        }
    }
    Ok(())
}

/// The sources of a plan, without those between its tiers.
pub fn list_sources(plan: &Plan) -> impl Iterator<Item = &plan::Source> {
    plan.operators.iter().filter_map(|operator| match &operator.kind {
        OperatorKind::Source(source) if find_read_stream(source).is_none() => Some(source),
        _ => None,
    })
}

/// The name and the columns of each sink of a plan, without those between its tiers.
pub fn list_sinks(plan: &Plan) -> impl Iterator<Item = (&str, &[Field])> {
    plan.operators.iter().filter_map(|operator| match &operator.kind {
        OperatorKind::Sink(sink) if find_sent_stream(sink).is_none() => {
            Some((name_sink(sink), &operator.schema.fields[..operator.schema.len() - usize::from(sink.changelog)]))
        }
        _ => None,
    })
}

pub fn list_lookup_tables(plan: &Plan) -> impl Iterator<Item = &str> {
    plan.operators.iter().filter_map(|operator| match &operator.kind {
        OperatorKind::LookupJoin(join) => Some(name_table(&join.table)),
        _ => None,
    })
}

pub fn name_sink(sink: &plan::Sink) -> &str {
    if sink.connector == SinkConnector::Stdout { "result" } else { name_table(&sink.table) }
}

/// The declared name of a table. The planner appends an OPTIONS hint to the name of the copy that it makes.
pub fn name_table(planned: &str) -> &str {
    planned.split_once(" /*+").map_or(planned, |(declared, _)| declared)
}

struct JobFile<'a> {
    planner: &'a TestPlanner<'a>,
    path: &'a Path,
    sql: &'a str,
    parallelism: Option<u32>,
}

impl JobFile<'_> {
    fn plan_part(&self, cut: Option<JobPartSpec>) -> TestResult<PlannedJob> {
        let options = PlanOptions { name: "test".into(), parallelism: self.parallelism, cut, ..PlanOptions::default() };
        let variables = &self.planner.test.variables;

        let mut planned = planner::plan_part(self.sql, variables, options, self).map_err(|error| {
            let message = (self.planner.reader.locate_message)(self.sql, &error.to_string());
            TestError::invalid(message).within(self.path.display())
        })?;
        // The rows are the test's own, and its sites have no log.
        planned.plan.report_all_errors();
        Ok(planned)
    }

    fn plan_at_site(&self, site: &SiteSpec, tiers: &[Tier], lineage: &StreamLineage) -> TestResult<PlannedJob> {
        let part = lineage.describe_part(tiers.to_vec(), site.tier, site.name.clone());
        self.plan_part(Some(JobPartSpec { labels: site.labels.clone(), ..part }))
    }

    /// Plans the whole job for one site, and checks its placement and residency as a fleet would.
    fn plan_for_one_site(&self, site: &SiteSpec, undivided: PlannedJob) -> TestResult<PlannedJob> {
        let lineage = StreamLineage::default();
        if undivided.plan.operators.iter().any(|operator| operator.constraint.tier.is_some()) {
            self.plan_at_site(site, &Tier::ALL, &lineage)?;
        }
        if site.name == TOP_SITE { Ok(undivided) } else { self.plan_at_site(site, &[Tier::Cloud], &lineage) }
    }

    fn plan_for_tiers(&self, lineage: &mut StreamLineage, old_top: Option<&PlannedJob>) -> TestResult<Vec<PlannedJob>> {
        let sites = &self.planner.sites;
        let mut tiers: Vec<Tier> = sites.iter().map(|site| site.tier).collect();
        tiers.dedup();

        if let Some(old_top) = old_top {
            let new_top = self.plan_at_site(&sites[sites.len() - 1], &tiers, lineage)?;
            lineage.continue_streams(old_top, &new_top);
        }
        sites.iter().map(|site| self.plan_at_site(site, &tiers, lineage)).collect()
    }

    /// Finds a file that the SQL names beside the test or the SQL, or else in the working directory as `efctl run`
    /// does.
    fn resolve_path(&self, path: &str) -> PathBuf {
        let directories = [self.planner.directory].into_iter().chain(self.path.parent());
        directories.map(|directory| directory.join(path)).find(|path| path.exists()).unwrap_or_else(|| path.into())
    }
}

impl ModelInspector for JobFile<'_> {
    fn inspect_model(
        &self,
        path: &str,
        inputs: &Schema,
        outputs: &Schema,
        options: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String> {
        OnnxModelInspector.inspect(&self.resolve_path(path).to_string_lossy(), inputs, outputs, options)
    }

    fn read_module(&self, path: &str) -> Result<Vec<u8>, String> {
        read_file(&self.resolve_path(path)).map_err(|error| error.message)
    }

    fn read_protobuf_descriptor(&self, path: &str, message: &str) -> Result<String, String> {
        protobuf_schema::prune(&self.read_module(path)?, message)
    }
}
