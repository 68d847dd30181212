//! `efctl delete site NAME`: removes a site that will not reconnect, so that event time advances without it.

use super::exit::Exit;
use super::session::CliSession;
use super::wait::dry;
use clap::Subcommand;
use ef_client::show::{human, sites};
use ef_proto::wire::generated::control::DeleteSiteRequest;

#[derive(clap::Args)]
pub struct DeleteArgs {
    #[command(subcommand)]
    what: DeleteCommand,
}

#[derive(Subcommand)]
enum DeleteCommand {
    /// Delete a site that will not reconnect. Rows still buffered there are lost
    #[command(visible_alias = "sites")]
    Site {
        site: String,
        /// Show what would be lost without deleting the site
        #[arg(long)]
        dry_run: bool,
    },
}

pub async fn run(args: DeleteArgs, session: &mut CliSession) -> Result<(), Exit> {
    let DeleteCommand::Site { site, dry_run } = args.what;
    let deleted = session.client.delete_site(DeleteSiteRequest { site, dry_run }).await?;
    session.tell(format_args!("{}", sites::lost(&deleted, session.now_ms())));
    session.line(format_args!("site {} deleted{}", human::line(&deleted.name), dry(dry_run)))
}
