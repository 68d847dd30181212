//! `efctl audit`: prints the audit log. Each line contains the hash of the previous line, so tampering can be detected.

use super::exit::Exit;
use super::format::ListFormat;
use super::session::CliSession;
use ef_client::show::table::Watched;
use ef_client::show::{access, human, yaml};
use ef_proto::wire::generated::access::AuditLine;
use serde_json::Value;

/// Number of audit log lines formatted as one table. The log may be arbitrarily long, so it is printed in chunks.
const LINES: usize = 256;

#[derive(clap::Args)]
pub struct AuditArgs {
    /// Check the hash chain, and fail with the number of the first line that does not match
    #[arg(long)]
    verify: bool,
    /// Start at this line number; earlier lines are not verified
    #[arg(long, value_name = "N", default_value_t = 1)]
    since_line: u64,
    /// Output format; json prints the lines as they are stored
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "table")]
    output: ListFormat,
}

pub async fn run(args: AuditArgs, session: &mut CliSession) -> Result<(), Exit> {
    let mut number = args.since_line.saturating_sub(1);
    let mut lines = session.client.audit(number);
    let mut fault = None;
    let mut ready = vec![];
    let mut shown = Watched::default();
    let wide = args.output == ListFormat::Wide;

    while let Some(AuditLine { text, fault: found }) = lines.next().await? {
        number += 1;
        if !found.is_empty() && fault.is_none() {
            fault = Some(format!("line {number}: {}", human::line(&found)));
        }

        // The coordinator reports an integrity error at the end of the audit log as an entry with empty text, so there
        // is no line to print.
        if text.is_empty() {
            continue;
        }

        match args.output {
            ListFormat::Json if session.terminal => session.line(human::line(&text))?,
            ListFormat::Json => session.line(&text)?,
            ListFormat::Yaml => {
                let value: Value = serde_json::from_str(&text).unwrap_or_else(|_| text.into());
                session.print(&format!("---\n{}", yaml::write(&value)))?;
            }
            ListFormat::Table | ListFormat::Wide => {
                ready.push((number, text));
                if ready.len() == LINES {
                    session.print(&shown.append(&access::audit(&ready, wide)))?;
                    ready.clear();
                }
            }
        }
    }

    session.print(&shown.append(&access::audit(&ready, wide)))?;
    match fault {
        Some(fault) if args.verify => return Err(Exit::Failed(fault)),
        Some(fault) => session.tell(fault),
        None if number < args.since_line => session.tell("no changes found"),
        None if args.verify && args.since_line > 1 => session.tell(format_args!(
            "audit log lines {} to {number} are as they were written; earlier lines were not checked",
            args.since_line
        )),
        None if args.verify => {
            session.tell(format_args!("all audit log lines up to {number} are as they were written: none was altered"))
        }
        None => {}
    }
    Ok(())
}
