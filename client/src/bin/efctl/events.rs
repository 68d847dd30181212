//! `efctl events JOB [-f]`: one line for each event, oldest first.

use super::exit::Exit;
use super::format::{OutputArgs, format_stream_item};
use super::session::CliSession;
use ef_client::show::describe;

#[derive(clap::Args)]
pub struct EventsArgs {
    /// Job id or name
    job: String,
    /// Keep printing new events until the job has ended
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: EventsArgs, session: &mut CliSession) -> Result<(), Exit> {
    let mut events = session.client.watch_events(&args.job, args.follow);
    while let Some(event) = events.next().await? {
        session.print(&format_stream_item(&event, args.output.format, describe::event))?;
    }
    Ok(())
}
