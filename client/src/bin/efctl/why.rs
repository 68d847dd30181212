//! `efctl why [JOB]`: prints the problems diagnosed in the cluster or in one job, each with its fix. The web UI shows
//! the same problems first.

use super::exit::Exit;
use super::format::{DescribeFormat, format_output};
use super::session::CliSession;
use ef_client::show::human::line;
use ef_proto::wire::generated::control::{Finding, Findings, WhyRequest};

#[derive(clap::Args)]
pub struct WhyArgs {
    /// Id or name of a job (default: the whole cluster)
    job: Option<String>,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "text")]
    output: DescribeFormat,
}

pub async fn run(args: WhyArgs, session: &mut CliSession) -> Result<(), Exit> {
    let findings = session.client.why(WhyRequest { job: args.job.unwrap_or_default() }).await?;
    session.print(&format_output(&findings, args.output, text))
}

fn text(Findings { findings, more }: &Findings) -> String {
    let mut parts: Vec<String> = findings.iter().map(paragraph).collect();
    parts.extend((*more > 0).then(|| format!("and {more} more\n")));
    if parts.is_empty() { "Nothing needs attention.\n".into() } else { parts.join("\n") }
}

fn paragraph(finding: &Finding) -> String {
    let head = format!("{}  {} {}", finding.severity.to_uppercase(), finding.about, line(&finding.name));
    let remedy = (!finding.mend.is_empty()).then(|| format!("  Fix: {}", finding.mend));
    let commands = finding.commands.iter().map(|command| format!("    {}", line(command)));
    let lines =
        [head.trim_end().to_string(), format!("  {}", line(&finding.text))].into_iter().chain(remedy).chain(commands);
    lines.map(|text| text + "\n").collect()
}
