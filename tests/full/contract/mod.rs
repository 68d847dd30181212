//! The contract that every connector and format passes, against real servers. Each one supplies a [`Fixture`]; the clauses are
//! the same for all. With `--nocapture`, the tests print their results as tables. `EDGEFLOW_CONTRACT=NAME` selects fixtures.

mod damaged_log;
pub mod fixtures;
mod format_clauses;
mod job;
mod manual;
mod option_tables;
mod secret_clause;
mod served_job;
mod sink_clauses;
mod source_clauses;

use anyhow::Result;
use ef_proto::connector::{OptionSpec, SinkGuarantee};
use ef_worker::connector::{self, TableUse};
use secret_clause::FailingLogins;
use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clause {
    /// A kill, a rescale and an older checkpoint keep the declared guarantee. Published data is never replaced.
    Recovery,
    /// Without options, the guarantee is the strongest that the other side grants. [`Clause::Recovery`] holds it to that.
    Strongest,
    /// `efctl stop` and `efctl resume` lose and repeat no row, whatever the guarantee is.
    Resume,
    /// An older checkpoint repeats no output without consent.
    Rewind,
    /// Rows with different keys stay different rows.
    DistinctKeys,
    /// A lost row is counted and appears in `efctl why`, also after a kill, and once the job has ended.
    Loss,
    /// A secret in a table's options is in no error, log, plan, finding or file, also when the login or the connection fails.
    Secret,
    /// Damage of the connector's own log costs only the damaged records, and is counted once.
    Damage,
    /// A subtask without input holds no watermark back.
    Watermark,
    /// An unreachable or missing input is never taken as empty.
    Unreachable,
    /// Unchanged input is not read twice, and the newest row is delivered.
    Unchanged,
    /// No stored message can fail every start.
    Poison,
    /// A keyed sink ends with the query's result. Any other sink refuses an updating query.
    Keyed,
    /// A refused row goes to the error table.
    RefusedRow,
    /// An outage is retried and reported.
    Outage,
    /// Users' text stays text.
    Text,
    /// Memory is bounded by decoded bytes.
    Memory,
    /// One bad record costs that record, and is counted.
    BadRecord,
    /// No value changes silently.
    Values,
    /// The other side's own tool reads what we write.
    OtherTool,
}

/// Sets up what a clause runs against. The argument is the job's working directory.
#[derive(Clone, Copy)]
enum Subject {
    Source(fn(&Path) -> Box<dyn source_clauses::TestInput>),
    /// A source that makes its own rows. Returns the table `input` with the event time `ts`, which spans several seconds. It ends
    /// at once, or after about four seconds if the flag is set.
    Generator(fn(&Path, bool) -> String),
    Sink(fn(&Path) -> Box<dyn sink_clauses::TestOutput>),
    Format(fn(&Path) -> format_clauses::FormatSamples),
    /// A sink whose output cannot be observed from outside. Every clause needs an exemption.
    OpaqueSink,
}

impl Subject {
    fn list_clauses(self) -> &'static [Clause] {
        match self {
            Subject::Source(_) | Subject::Generator(_) => source_clauses::ALL,
            Subject::Sink(_) | Subject::OpaqueSink => sink_clauses::ALL,
            Subject::Format(_) => format_clauses::ALL,
        }
    }

    /// The guarantee that `efctl explain` shows between the subject and files.
    fn find_guarantee(self) -> Result<SinkGuarantee> {
        let work = tempfile::tempdir()?;
        let directory = work.path();

        let job = match self {
            Subject::Source(create) => source_clauses::create_plain_job(directory, create(directory).as_ref()),
            Subject::Generator(declare) => source_clauses::create_copy_job(directory, &declare(directory, false)),
            Subject::Sink(create) => sink_clauses::create_plain_job(directory, create(directory).as_ref()),
            Subject::Format(_) | Subject::OpaqueSink => anyhow::bail!("the clause needs an exemption"),
        };
        job.find_declared_guarantee()
    }

    fn check(self, clause: Clause) -> Result<()> {
        let work = tempfile::tempdir()?;
        let directory = work.path();

        match self {
            Subject::Source(create) => source_clauses::check(clause, directory, create(directory).as_mut()),
            Subject::Generator(declare) => source_clauses::check_generator(clause, directory, declare),
            Subject::Sink(create) => sink_clauses::check(clause, directory, create(directory).as_mut()),
            Subject::Format(create) => format_clauses::check(clause, directory, &create(directory)),
            Subject::OpaqueSink => anyhow::bail!("the clause needs an exemption"),
        }
    }
}

pub struct Fixture {
    /// The name of the connector or format. A variant may follow after a comma.
    name: &'static str,
    subject: Subject,
    /// The clauses that do not apply, each with the reason.
    exemptions: Vec<(Clause, &'static str)>,
    /// The strongest guarantee that is possible, and the reason if that is not exactly-once.
    limit: (SinkGuarantee, &'static str),
    /// None: the connector has no secrets, or another of its fixtures has the logins.
    logins: Option<fn() -> FailingLogins>,
    /// The connector keeps rows in a log on its job's disk.
    has_log: bool,
}

impl Fixture {
    fn new(name: &'static str, subject: Subject) -> Fixture {
        Fixture {
            name,
            subject,
            exemptions: Vec::new(),
            limit: (SinkGuarantee::ExactlyOnce, ""),
            logins: None,
            has_log: false,
        }
    }

    fn with_logins(self, create: fn() -> FailingLogins) -> Fixture {
        Fixture { logins: Some(create), ..self }
    }

    fn with_log(self) -> Fixture {
        Fixture { has_log: true, ..self }
    }

    fn limit(self, guarantee: SinkGuarantee, reason: &'static str) -> Fixture {
        Fixture { limit: (guarantee, reason), ..self }
    }

    fn exempt(mut self, clauses: &[Clause], reason: &'static str) -> Fixture {
        self.exemptions.extend(clauses.iter().map(|clause| (*clause, reason)));
        self
    }

    /// Returns the cell of the table, or the violation.
    fn check(&self, clause: Clause) -> Result<String> {
        if let Some((_, reason)) = self.exemptions.iter().find(|(exempt, _)| *exempt == clause) {
            return Ok(format!("n/a: {reason}"));
        }

        match (clause, self.limit) {
            (Clause::Strongest, (expected, reason)) => {
                let shown = self.subject.find_guarantee()?;
                anyhow::ensure!(shown == expected, "the guarantee is {}, and not {}", shown.name(), expected.name());
                Ok(if reason.is_empty() { "ok".into() } else { format!("{}: {reason}", shown.name()) })
            }
            (Clause::Rewind, (SinkGuarantee::AtLeastOnce, reason)) => Ok(format!("n/a: {reason}")),
            (Clause::Secret, _) => match self.logins {
                Some(create) => secret_clause::check(&create()).map(|()| "ok".into()),
                None => Ok("n/a: no login in this fixture".into()),
            },
            (Clause::Damage, _) if !self.has_log => Ok("n/a: no log in this fixture".into()),
            _ => self.subject.check(clause).map(|()| "ok".into()),
        }
    }
}

/// Checks all fixtures that have these clauses. The clauses of a fixture run concurrently, because they mostly wait.
fn check_fixtures(fixtures: &[Fixture], clauses: &[Clause]) {
    let selected = std::env::var("EDGEFLOW_CONTRACT").unwrap_or_default();
    let mut table = format!("| | {} |\n", clauses.iter().map(|it| format!("{it:?}")).collect::<Vec<_>>().join(" | "));
    let mut violations = String::new();

    for fixture in fixtures.iter().filter(|it| it.subject.list_clauses() == clauses && it.name.contains(&selected)) {
        let outcomes: Vec<_> = std::thread::scope(|scope| {
            let threads: Vec<_> = clauses.iter().map(|clause| scope.spawn(|| fixture.check(*clause))).collect();
            threads.into_iter().map(|thread| thread.join().unwrap_or_else(|_| anyhow::bail!("panicked"))).collect()
        });

        table += &format!("| {} |", fixture.name);
        for (clause, outcome) in clauses.iter().zip(outcomes) {
            table += &format!(" {} |", outcome.as_deref().unwrap_or("VIOLATED"));
            if let Err(error) = outcome {
                violations += &format!("\n=== {}: {clause:?}: {error:#}\n", fixture.name);
            }
        }
        table.push('\n');
    }

    println!("{table}");
    assert!(violations.is_empty(), "{violations}");
}

/// Checks sources and sinks whose servers are too slow for this tier.
pub fn check_all_clauses(fixtures: &[Fixture]) {
    check_fixtures(fixtures, source_clauses::ALL);
    check_fixtures(fixtures, sink_clauses::ALL);
}

#[test]
fn sources_keep_the_contract() {
    check_fixtures(&fixtures::list(), source_clauses::ALL);
}

#[test]
fn sinks_keep_the_contract() {
    check_fixtures(&fixtures::list(), sink_clauses::ALL);
}

#[test]
fn formats_keep_the_contract() {
    check_fixtures(&fixtures::list(), format_clauses::ALL);
}

#[test]
fn every_connector_and_format_has_a_fixture() {
    let fixtures = fixtures::list();
    let sources = connector::names(TableUse::Read).map(|name| (name, source_clauses::ALL));
    let sinks = connector::names(TableUse::Written).map(|name| (name, sink_clauses::ALL));
    let formats = connector::FORMATS.iter().map(|format| (format.name, format_clauses::ALL));

    for (name, clauses) in sources.chain(sinks).chain(formats) {
        let matches = |it: &Fixture| it.name.split(',').next() == Some(name) && it.subject.list_clauses() == clauses;
        assert!(fixtures.iter().any(matches), "`{name}` has no fixture for {clauses:?}");
    }
}

#[test]
fn every_connector_with_a_secret_or_a_log_has_a_fixture_for_it() {
    let fixtures = fixtures::list();
    for info in connector::all() {
        let own = || fixtures.iter().filter(|it| it.name.split(',').next() == Some(info.name));
        let has_secret = info.options.iter().any(|option| option.accepts == OptionSpec::SECRET);
        let has_log = info.options.iter().any(|option| option.name.ends_with("log.max-size"));

        assert!(!has_secret || own().any(|it| it.logins.is_some()), "`{}` has no failing logins", info.name);
        assert!(!has_log || own().any(|it| it.has_log), "the log of `{}` is not damaged", info.name);
    }
}
