//! Checks an `expect` step. All that has happened since the previous one must be expected or ignored: the rows of every
//! sink, and every counter of lost rows.

use crate::compare::RowComparison;
use crate::planning::{JobRevision, TestPlanner, list_sinks};
use crate::report::{SinkDifference, TestError, TestResult};
use crate::site::RunningSite;
use crate::values::{PrintedRow, RowCodec, RowPrinter, expect_object};
use ef_proto::counters::{Counter, CounterKind, CounterValues};
use ef_proto::schema::Field;
use ef_worker::connector::sync::lock;
use serde_json::{Map, Value};
use std::rc::Rc;

const TOLERANCE: &str = "tolerance";

/// The default expects that nothing has happened.
#[derive(Default)]
pub struct RowExpectation {
    sinks: Vec<ExpectedSink>,
    counters: Vec<(Counter, u64)>,
    tolerance: f64,
}

struct ExpectedSink {
    /// The key in the test file.
    label: String,
    table: String,
    /// None: all sites.
    site: Option<usize>,
    fields: Vec<Field>,
    rows: Vec<PrintedRow>,
}

impl RowExpectation {
    pub fn parse(
        given: &Map<String, Value>,
        planner: &TestPlanner<'_>,
        revisions: &[Rc<JobRevision>],
    ) -> TestResult<RowExpectation> {
        let mut parsed = RowExpectation { tolerance: planner.test.tolerance.unwrap_or(0.0), ..Default::default() };
        let counters = Counter::ALL.into_iter().filter(|counter| counter.is_told());

        for (key, value) in given {
            if let Value::Array(rows) = value {
                parsed.sinks.push(ExpectedSink::parse(key, rows, planner, revisions)?);
            } else if key == TOLERANCE {
                parsed.tolerance = value.as_f64().unwrap_or(f64::NAN);
            } else if let Some(count) = value.as_u64() {
                let counter = counters.clone().find(|counter| counter.name() == key).ok_or_else(|| {
                    TestError::unknown("counter", key, counters.clone().map(Counter::name))
                        .within("a sink takes a list of rows, and a counter a number")
                })?;
                parsed.counters.push((counter, count));
            } else {
                let accepted = "a list of rows for a sink, which may be `[]`, or an integer for a counter";
                return Err(TestError::invalid(format!("`{key}` is {value}, expected {accepted}")));
            }
        }

        if !(0.0..f64::INFINITY).contains(&parsed.tolerance) {
            return Err(TestError::invalid("`tolerance` must be a finite number of at least 0"));
        }
        if parsed.sinks.is_empty() && parsed.counters.is_empty() {
            return Err(TestError::invalid("`expect` names no sink; to expect no rows, write `expect: {SINK: []}`"));
        }
        Ok(parsed)
    }

    /// `checked` has the counters at the previous expectation, and is updated.
    pub fn check(&self, sites: &[RunningSite], ignored: &[String], checked: &mut CounterValues) -> TestResult {
        let mut differences: Vec<_> =
            self.sinks.iter().filter_map(|sink| sink.compare(sites, self.tolerance)).collect();
        let mut problems: Vec<String> = differences.iter().map(|it| format!("`{}` has other rows", it.sink)).collect();

        for difference in self.compare_unmentioned_sinks(sites, ignored) {
            problems.push(format!("`{}` has output that is neither expected nor under `ignore`", difference.sink));
            differences.push(difference);
        }

        let mut totals = CounterValues::default();
        sites.iter().for_each(|site| totals.add(&site.cluster.sum_counters()));
        for counter in Counter::ALL {
            let count = totals[counter].saturating_sub(checked[counter]);
            if let Some(expected) = self.find_expected_count(counter, ignored).filter(|expected| *expected != count) {
                let cause =
                    find_first_error(sites, counter).map(|it| format!(" (the first: {it})")).unwrap_or_default();
                problems.push(format!("`{}` is {count}, expected {expected}{cause}", counter.name()));
            }
        }

        *checked = totals;
        sites.iter().flat_map(|site| site.tables.outputs.values()).for_each(|output| lock(output).mark_checked());
        if problems.is_empty() {
            return Ok(());
        }

        let mut error = TestError::failed(problems.join("; "));
        error.differences = differences;
        Err(error)
    }

    fn find_expected_count(&self, counter: Counter, ignored: &[String]) -> Option<u64> {
        let must_be_zero = counter.kind() == CounterKind::Loss && !ignored.iter().any(|name| name == counter.name());
        let listed = self.counters.iter().find(|(listed, _)| *listed == counter);
        listed.map(|(_, count)| *count).or(must_be_zero.then_some(0))
    }

    fn compare_unmentioned_sinks(&self, sites: &[RunningSite], ignored: &[String]) -> Vec<SinkDifference> {
        let mut differences = Vec::new();

        for (index, site) in sites.iter().enumerate() {
            for (table, output) in &site.tables.outputs {
                let output = lock(output);
                let is_mentioned = self.sinks.iter().any(|sink| sink.table == *table && sink.covers_site(index));
                if is_mentioned || ignored.contains(table) || !output.has_changed() {
                    continue;
                }

                let comparison = RowComparison {
                    fields: &output.fields,
                    tolerance: 0.0,
                    expected: &output.list_checked_rows(),
                    found: &output.list_rows(),
                };
                let label = if sites.len() == 1 { table.clone() } else { format!("{table}@{}", site.name) };
                differences.extend(comparison.find_difference(&label));
            }
        }
        differences
    }
}

impl ExpectedSink {
    fn parse(
        label: &str,
        rows: &[Value],
        planner: &TestPlanner<'_>,
        revisions: &[Rc<JobRevision>],
    ) -> TestResult<ExpectedSink> {
        let (table, site) = match label.rsplit_once('@') {
            Some((table, site)) => (table, Some(planner.find_site(site)?)),
            None => (label, None),
        };

        // A sink that a revision has removed may have rows from before.
        let parts = revisions.iter().rev().flat_map(|revision| revision.parts.iter().enumerate());
        let covered = parts.filter(|(index, _)| site.is_none_or(|site| site == *index));
        let sinks: Vec<_> = covered.flat_map(|(_, part)| list_sinks(&part.plan)).collect();
        let Some((_, fields)) = sinks.iter().find(|(name, _)| *name == table) else {
            let suffix = &label[table.len()..];
            let mut error = TestError::unknown("sink", label, sinks.iter().map(|(name, _)| format!("{name}{suffix}")));
            if matches!(label, "table" | "rows") {
                error.message += "; unlike in `send`, the sink's name is the key: write `{SINK: [ROW, …]}`";
            }
            return Err(error);
        };

        let mut codec = RowCodec::new(fields)?;
        let mut printer = RowPrinter::new(fields)?;
        let mut parsed = Vec::new();
        for (number, row) in (1..).zip(rows) {
            let row = parse_expected_row(row, &mut codec, &mut printer);
            parsed.push(row.map_err(|error| error.within(format!("`{label}`, row {number}")))?);
        }
        Ok(ExpectedSink { label: label.into(), table: table.into(), site, fields: fields.to_vec(), rows: parsed })
    }

    fn covers_site(&self, index: usize) -> bool {
        self.site.is_none_or(|site| site == index)
    }

    fn compare(&self, sites: &[RunningSite], tolerance: f64) -> Option<SinkDifference> {
        let covered = (0..sites.len()).filter(|index| self.covers_site(*index));
        let outputs = covered.filter_map(|index| sites[index].tables.outputs.get(&self.table));
        let found: Vec<PrintedRow> = outputs.flat_map(|output| lock(output).list_rows()).collect();

        RowComparison { fields: &self.fields, tolerance, expected: &self.rows, found: &found }
            .find_difference(&self.label)
    }
}

fn parse_expected_row(row: &Value, codec: &mut RowCodec, printer: &mut RowPrinter) -> TestResult<PrintedRow> {
    let row = expect_object(row)?;
    if row.is_empty() {
        return Err(TestError::invalid("a row without columns would match any result; list at least one"));
    }

    let mut printed = printer.print_row(&codec.check_expected_row(row)?, 0)?;
    printed.retain(|name, _| row.contains_key(name));
    Ok(printed)
}

fn find_first_error(sites: &[RunningSite], counter: Counter) -> Option<&String> {
    sites.iter().flat_map(|site| site.cluster.list_metrics()).find_map(|subtask| match counter {
        Counter::BadRows => subtask.metrics.first_error.get(),
        Counter::FailedFields => subtask.metrics.field_error.get(),
        _ => None,
    })
}
