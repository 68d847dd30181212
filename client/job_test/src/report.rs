//! The outcome of tests, as text, JSON and JUnit XML. Reports have no durations, so equal runs give equal bytes.

use serde::Serialize;
use serde_json::value::RawValue;
use std::fmt::{Display, Write};

/// The rows of each kind that the text shows for one sink. JSON has all of them.
const SHOWN_ROWS_MAX: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TestStatus {
    Passed,
    Failed,
    /// The test or its SQL has a mistake, so the job's results are unknown.
    Invalid,
}

#[derive(Debug, Serialize)]
pub struct TestReport {
    pub file: String,
    /// Empty if the whole file is invalid.
    pub name: String,
    pub status: TestStatus,
    #[serde(flatten)]
    error: Option<TestError>,
}

#[derive(Debug, Serialize)]
pub(crate) struct TestError {
    #[serde(skip)]
    pub status: TestStatus,
    line: Option<u64>,
    pub message: String,
    pub differences: Vec<SinkDifference>,
    /// The clock and the watermarks.
    pub notes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct SinkDifference {
    pub sink: String,
    pub missing: Vec<Box<RawValue>>,
    pub extra: Vec<Box<RawValue>>,
}

pub(crate) type TestResult<T = ()> = Result<T, TestError>;

impl TestError {
    pub fn failed(message: impl Display) -> TestError {
        let message = message.to_string();
        TestError { status: TestStatus::Failed, line: None, message, differences: Vec::new(), notes: Vec::new() }
    }

    pub fn invalid(message: impl Display) -> TestError {
        TestError { status: TestStatus::Invalid, ..TestError::failed(message) }
    }

    pub fn unknown(kind: &str, name: &str, known: impl IntoIterator<Item = impl Display>) -> TestError {
        let mut known: Vec<String> = known.into_iter().map(|name| format!("`{name}`")).collect();
        known.sort();
        known.dedup();

        let accepted =
            if known.is_empty() { "there is none".into() } else { format!("accepted: {}", known.join(", ")) };
        TestError::invalid(format!("unknown {kind} `{name}`; {accepted}"))
    }

    /// Sets the line, unless the error has one.
    pub fn at_line(self, line: u64) -> TestError {
        TestError { line: self.line.or((line > 0).then_some(line)), ..self }
    }

    pub fn within(self, context: impl Display) -> TestError {
        TestError { message: format!("{context}: {}", self.message), ..self }
    }
}

impl From<ef_worker::error::Error> for TestError {
    fn from(error: ef_worker::error::Error) -> TestError {
        TestError::failed(format!("the job failed: {error}"))
    }
}

impl TestReport {
    pub(crate) fn new(file: &std::path::Path, name: &str, result: TestResult) -> TestReport {
        let error = result.err();
        let status = error.as_ref().map_or(TestStatus::Passed, |error| error.status);
        TestReport { file: file.display().to_string(), name: name.into(), status, error }
    }

    pub fn format_text(&self) -> String {
        let verdict = match self.status {
            TestStatus::Passed => "ok",
            TestStatus::Failed => "FAILED",
            TestStatus::Invalid => "INVALID",
        };
        let separator = if self.name.is_empty() { "" } else { ": " };

        let mut text = format!("{verdict:<8}{}{separator}{}\n", self.file, self.name.replace('\n', " "));
        for line in self.describe_error().lines() {
            let _ = writeln!(text, "  {line}");
        }
        escape_controls(&text)
    }

    fn describe_error(&self) -> String {
        let Some(error) = &self.error else { return String::new() };
        let position = error.line.map(|line| format!("{}:{line}: ", self.file)).unwrap_or_default();
        let mut lines = vec![position + &error.message];

        for SinkDifference { sink, missing, extra } in &error.differences {
            for (kind, rows) in [("missing", missing), ("extra", extra)] {
                lines.extend(rows.iter().take(SHOWN_ROWS_MAX).map(|row| format!("  {sink}: {kind:<7} {row}")));
                if rows.len() > SHOWN_ROWS_MAX {
                    lines.push(format!("  {sink}: {} more {kind} rows", rows.len() - SHOWN_ROWS_MAX));
                }
            }
        }
        lines.extend(error.notes.iter().cloned());
        lines.join("\n")
    }
}

/// The outcome of all tests. It is displayed as their counts.
#[derive(Serialize)]
pub struct RunReport<'a> {
    passed: usize,
    failed: usize,
    invalid: usize,
    tests: &'a [TestReport],
}

impl RunReport<'_> {
    pub fn new(tests: &[TestReport]) -> RunReport<'_> {
        let [passed, failed, invalid] = [TestStatus::Passed, TestStatus::Failed, TestStatus::Invalid]
            .map(|status| tests.iter().filter(|report| report.status == status).count());
        RunReport { passed, failed, invalid, tests }
    }

    /// Keeps all digits of DECIMAL values, which a detour through `serde_json::Value` would round.
    pub fn format_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("plain data") + "\n"
    }
}

impl Display for RunReport<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} passed, {} failed, {} invalid", self.passed, self.failed, self.invalid)
    }
}

/// Writes one test suite for each file.
pub fn format_junit(reports: &[TestReport]) -> String {
    let mut xml = format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites {}>\n", format_counts(reports));

    for suite in reports.chunk_by(|report, next| report.file == next.file) {
        let _ = writeln!(xml, "  <testsuite name=\"{}\" {}>", escape_xml(&suite[0].file), format_counts(suite));
        xml.extend(suite.iter().map(format_test_case));
        xml.push_str("  </testsuite>\n");
    }
    xml + "</testsuites>\n"
}

fn format_test_case(report: &TestReport) -> String {
    let name = escape_xml(if report.name.is_empty() { &report.file } else { &report.name });
    let opening = format!("    <testcase classname=\"{}\" name=\"{name}\"", escape_xml(&report.file));
    let Some(error) = &report.error else { return opening + "/>\n" };

    let tag = if report.status == TestStatus::Failed { "failure" } else { "error" };
    let message = escape_xml(error.message.lines().next().unwrap_or_default());
    let details = escape_xml(&report.describe_error());
    format!("{opening}>\n      <{tag} message=\"{message}\">{details}</{tag}>\n    </testcase>\n")
}

fn format_counts(reports: &[TestReport]) -> String {
    let RunReport { failed, invalid, .. } = RunReport::new(reports);
    format!("tests=\"{}\" failures=\"{failed}\" errors=\"{invalid}\"", reports.len())
}

fn escape_xml(text: &str) -> String {
    escape_controls(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Spells out the characters that would control a terminal, or that XML cannot hold.
fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' | '\t' => escaped.push(character),
            '\0'..' ' | '\u{7f}'..='\u{9f}' | '\u{fffe}' | '\u{ffff}' => escaped.extend(character.escape_unicode()),
            _ => escaped.push(character),
        }
    }
    escaped
}
