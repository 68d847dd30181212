//! Runs the tests of a file, each with a job of its own.

use crate::actions::{CheckedTest, TestAction, check_test};
use crate::expectations::RowExpectation;
use crate::files::read_tests;
use crate::fleet::TestFleet;
use crate::planning::{SqlReader, TestPlanner};
use crate::report::{TestReport, TestResult};
use crate::script::{AtLine, TestScript};
use std::path::Path;

/// Runs the tests whose names contain `name_part`. A file that cannot be parsed has one report.
pub fn run_test_file(path: &Path, name_part: &str, reader: SqlReader) -> Vec<TestReport> {
    let tests = match read_tests(path) {
        Ok(tests) => tests,
        Err(error) => return vec![TestReport::new(path, "", Err(error))],
    };

    let directory = path.parent().unwrap_or(Path::new(""));
    let mut reports = Vec::new();
    for AtLine { line, value: test } in tests.iter().filter(|test| test.value.name.contains(name_part)) {
        let result = run_test(test, directory, reader).map_err(|error| error.at_line(*line));
        reports.push(TestReport::new(path, &test.name, result));
    }
    reports
}

fn run_test(test: &TestScript, directory: &Path, reader: SqlReader) -> TestResult {
    let planner = TestPlanner::new(test, directory, reader)?;
    let checked = check_test(&planner)?;
    let mut fleet = TestFleet::start(&planner, &checked)?;

    perform_actions(&mut fleet, checked).map_err(|mut error| {
        error.notes = fleet.describe_times();
        error
    })
}

fn perform_actions(fleet: &mut TestFleet, test: CheckedTest) -> TestResult {
    let CheckedTest { actions, cut_sites, .. } = test;
    let last_line = actions.last().map_or(0, |action| action.line);
    for AtLine { line, value: action } in actions {
        fleet.perform(action).map_err(|error| error.at_line(line))?;
    }

    // Rows that wait behind a cut link must be checked too.
    let moment =
        if cut_sites.is_empty() { "after the last step" } else { "after the last step, with all links restored" };
    let reconnects = cut_sites.into_iter().map(|site| TestAction::SetLink { site, is_cut: false });
    let nothing_more = TestAction::Expect(RowExpectation::default());
    for action in reconnects.chain([nothing_more]) {
        fleet.perform(action).map_err(|error| error.within(moment).at_line(last_line))?;
    }
    Ok(())
}
