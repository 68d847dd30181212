//! `efctl events JOB [-f]`: one line for each event, oldest first.

use super::exit::Exit;
use super::session::CliSession;
use ef_client::show::describe;

#[derive(clap::Args)]
pub struct EventsArgs {
    /// Job id or name
    job: String,
    /// Keep printing new events until the job has ended
    #[arg(short, long)]
    follow: bool,
}

pub async fn run(args: EventsArgs, session: &mut CliSession) -> Result<(), Exit> {
    let mut events = session.client.watch_events(&args.job, args.follow);
    while let Some(event) = events.next().await? {
        session.line(describe::event(&event))?;
    }
    Ok(())
}
