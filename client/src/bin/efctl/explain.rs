//! `efctl explain FILE`: prints the operator graph as text, JSON or dot. The job is planned locally or, with
//! `--places`, by the coordinator for each tier and site.

use super::exit::{self, Exit};
use super::job::{JobArgs, SqlFile};
use super::session::CliSession;
use super::submit;
use clap::ValueEnum;
use ef_client::embedded;
use ef_client::includes::locate_error;
use ef_client::output::tell;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::ExplainRequest;

#[derive(clap::Args)]
pub struct ExplainArgs {
    #[command(flatten)]
    job: JobArgs,
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value = "text")]
    format: ExplainOutputFormat,
    /// Ask the coordinator how it would divide the job among its sites, and show the plan of each location
    #[arg(long)]
    pub places: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum ExplainOutputFormat {
    Text,
    Json,
    Dot,
}

pub async fn ask(args: ExplainArgs, session: &mut CliSession) -> Result<(), Exit> {
    let SqlFile { sql, name } = args.job.read().map_err(Exit::Usage)?;
    let submit::PreparedSubmission { sql, name, models, .. } = submit::plan(sql, name, None, &args.job)?;
    let format = match args.format {
        ExplainOutputFormat::Text => "text",
        ExplainOutputFormat::Json => "json",
        ExplainOutputFormat::Dot => "dot",
    };
    let vars = args.job.vars();
    let parallelism = args.job.parallelism;
    let format = format.into();
    let request = ExplainRequest { sql: sql.clone(), name, vars, parallelism, format, models };
    let explained = session.client.explain(request).await.map_err(|error| locate_error(&sql, &error))?;
    session.print(&format!("{}\n", explained.text.trim_end()))
}

pub fn run(args: ExplainArgs) -> Result<(), Exit> {
    let SqlFile { sql, name } = args.job.read().map_err(Exit::Usage)?;
    let (mut editions, found) =
        embedded::plan_editions(&sql, &args.job.vars(), &name, args.job.parallelism).map_err(Exit::Usage)?;
    found.notices.iter().for_each(tell);

    let newest = editions.remove(0);
    let plan = Plan { earlier: editions.into_iter().map(|edition| edition.plan).collect(), ..newest.plan };
    let text = match args.format {
        ExplainOutputFormat::Text => {
            ef_proto::guarantees::append_paths(&ef_proto::plan::text(&plan), &newest.guarantees)
        }
        ExplainOutputFormat::Dot => ef_proto::plan::dot(&plan),
        ExplainOutputFormat::Json => serde_json::to_string_pretty(&plan)
            .map_err(|error| Exit::Failed(format!("cannot write the plan as JSON: {error}")))?,
    };
    exit::print(&format!("{}\n", text.trim_end()))
}
