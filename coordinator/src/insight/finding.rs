//! Creating and sorting findings, the diagnoses that `efctl why` shows.

use ef_proto::wire::generated::control::{Finding, Findings};

/// Maximum number of problems in the list that `efctl why` shows. A single cause, such as a lost state store, produces
/// one for every job.
const LISTED_MAX: usize = 50;

/// The severity of a problem that `efctl why` reports, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindingSeverity {
    /// A problem that makes a job's results go missing, now or soon.
    Critical,
    Warning,
    Notice,
    Ok,
}

impl FindingSeverity {
    const ALL: [FindingSeverity; 4] =
        [FindingSeverity::Critical, FindingSeverity::Warning, FindingSeverity::Notice, FindingSeverity::Ok];

    pub const fn name(self) -> &'static str {
        match self {
            FindingSeverity::Critical => "critical",
            FindingSeverity::Warning => "warning",
            FindingSeverity::Notice => "notice",
            FindingSeverity::Ok => "ok",
        }
    }
}

/// The job, worker, site or coordinator that a diagnosed problem concerns.
#[derive(Clone, Copy, Debug)]
pub struct FindingSubject<'a> {
    /// The kind of subject: `job`, `worker`, `site` or `coordinator`.
    pub about: &'static str,
    pub id: &'a str,
    pub name: &'a str,
}

impl<'a> FindingSubject<'a> {
    pub const COORDINATOR: FindingSubject<'static> = FindingSubject { about: "coordinator", id: "", name: "" };

    pub fn named(about: &'static str, name: &'a str) -> FindingSubject<'a> {
        FindingSubject { about, id: name, name }
    }

    pub fn build_finding(
        self,
        severity: FindingSeverity,
        kind: &str,
        text: String,
        mend: &str,
        commands: &[String],
    ) -> Finding {
        Finding {
            kind: kind.into(),
            severity: severity.name().into(),
            about: self.about.into(),
            id: self.id.into(),
            name: self.name.into(),
            text,
            mend: mend.into(),
            commands: commands.to_vec(),
            ..Finding::default()
        }
    }
}

/// Sorts diagnosed problems by severity, worst first. The sort is stable.
pub fn sort_findings_by_severity(findings: &mut [Finding]) {
    findings
        .sort_by_key(|finding| FindingSeverity::ALL.iter().position(|severity| severity.name() == finding.severity));
}

pub fn needs_attention(finding: &Finding) -> bool {
    finding.severity != FindingSeverity::Ok.name()
}

pub fn listed(mut findings: Vec<Finding>) -> Findings {
    sort_findings_by_severity(&mut findings);
    let more = findings.len().saturating_sub(LISTED_MAX) as u32;
    findings.truncate(LISTED_MAX);
    Findings { findings, more }
}
