//! `efctl explain FILE`: prints the operator graph as text, JSON or dot. The job is planned locally or, with
//! `--places`, by the coordinator for each tier and site.

use super::exit::{self, Exit};
use super::job::{JobArgs, Read};
use super::session::Session;
use super::submit;
use clap::ValueEnum;
use ef_client::embedded;
use ef_client::output::tell;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::ExplainRequest;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    job: JobArgs,
    #[arg(long, value_enum, default_value = "text")]
    format: Format,
    /// Ask the coordinator how it would divide the job among its sites, and show the plan of each location
    #[arg(long)]
    pub places: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Format {
    Text,
    Json,
    Dot,
}

/// Returns the job's SQL and its plan. The planner's notices are printed to stderr.
pub fn plan(job: &JobArgs) -> Result<(String, Plan), Exit> {
    let Read { sql, name } = job.read().map_err(Exit::Usage)?;
    let planned = embedded::plan_with_models(&sql, &job.vars(), &name, job.parallelism);
    let (plan, found) = planned.map_err(Exit::Usage)?;
    found.notices.iter().for_each(tell);
    Ok((sql, plan))
}

pub async fn ask(args: Args, session: &mut Session) -> Result<(), Exit> {
    let Read { sql, name } = args.job.read().map_err(Exit::Usage)?;
    let submit::Planned { sql, name, models, .. } = submit::plan(sql, name, None, &args.job)?;
    let format = match args.format {
        Format::Text => "text",
        Format::Json => "json",
        Format::Dot => "dot",
    };
    let (vars, parallelism, format) = (args.job.vars(), args.job.parallelism, format.into());
    let explained = session.client.explain(ExplainRequest { sql, name, vars, parallelism, format, models }).await?;
    session.print(&format!("{}\n", explained.text.trim_end()))
}

pub fn run(args: Args) -> Result<(), Exit> {
    let (_, plan) = plan(&args.job)?;
    let text = match args.format {
        Format::Text => ef_proto::plan::text(&plan),
        Format::Dot => ef_proto::plan::dot(&plan),
        Format::Json => serde_json::to_string_pretty(&plan)
            .map_err(|error| Exit::Failed(format!("cannot write the plan as JSON: {error}")))?,
    };
    exit::print(&format!("{}\n", text.trim_end()))
}
