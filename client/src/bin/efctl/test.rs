//! `efctl test PATH…`: runs job tests, and reports their outcome.

use crate::format::{DescribeFormat, ListFormat, OutputArgs, document, value};
use ef_client::cli::exit::{self, Exit};
use ef_client::includes;
use ef_job_test::report::{self, RunReport, TestReport, TestStatus};
use ef_job_test::{SqlReader, find_test_files, run_test_file};
use std::path::PathBuf;

const SQL_READER: SqlReader = SqlReader {
    read_file: |path| includes::read_sql_file(path).map(|expanded| expanded.sql),
    locate_message: includes::locate_message,
};

const FILE_HELP: &str = "Test files, or directories with files named *.test.yaml. A test file looks like this:

  job: hot.sql
  variables: {broker: \"mqtt://localhost\"}
  tests:
    - name: a hot pump raises an alarm
      steps:
        - send: {table: readings, rows: [{pump: p1, temperature: 95}]}
        - wait: 2 min
        - expect: {alarms: [{pump: p1}]}

`send` also takes `messages` or a `file`, and `metadata`. The other steps are `end`,
`restart`, `cut` and `reconnect`. The sink of a plain SELECT is `result`.";

#[derive(clap::Args)]
pub struct TestArgs {
    /// Test files, or directories with files named *.test.yaml
    #[arg(value_name = "PATH", default_value = ".", long_help = FILE_HELP)]
    paths: Vec<PathBuf>,
    /// Run only the tests whose names contain this
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Also write the results to this file as JUnit XML
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

pub fn run(args: TestArgs) -> Result<(), Exit> {
    // In `efctl test --junit *.test.yaml`, the report would overwrite the first test.
    if let Some(path) = &args.junit
        && path.extension().is_some_and(|extension| ["yaml", "yml", "sql"].iter().any(|it| extension == *it))
    {
        return Err(Exit::Usage(format!(
            "--junit would overwrite {}; give it a file such as report.xml",
            path.display()
        )));
    }

    let reports = run_tests(&args)?;
    if let Some(path) = &args.junit {
        std::fs::write(path, report::format_junit(&reports))
            .map_err(|error| Exit::Failed(format!("cannot write {}: {error}", path.display())))?;
    }

    let summary = RunReport::new(&reports);
    let worst = reports.iter().map(|report| report.status).max();
    match args.output.format {
        DescribeFormat::Json => exit::print(&summary.format_json())?,
        DescribeFormat::Yaml => exit::print(&document(&value(&summary), ListFormat::Yaml))?,
        DescribeFormat::Text if worst == Some(TestStatus::Passed) => exit::print(&format!("{summary}\n"))?,
        DescribeFormat::Text => {}
    }

    match worst {
        Some(TestStatus::Passed) => Ok(()),
        Some(TestStatus::Failed) => Err(Exit::Failed(summary.to_string())),
        Some(TestStatus::Invalid) => Err(Exit::Usage(summary.to_string())),
        None => Err(Exit::Usage(format!("no test has `{}` in its name", args.name.unwrap_or_default()))),
    }
}

fn run_tests(args: &TestArgs) -> Result<Vec<TestReport>, Exit> {
    let mut reports = Vec::new();

    for file in find_test_files(&args.paths).map_err(Exit::Usage)? {
        for report in run_test_file(&file, args.name.as_deref().unwrap_or_default(), SQL_READER) {
            if args.output.format == DescribeFormat::Text {
                exit::print(&report.format_text())?;
            }
            reports.push(report);
        }
    }
    Ok(reports)
}
