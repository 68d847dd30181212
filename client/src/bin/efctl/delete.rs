//! `efctl delete site|worker|coordinator NAME`: removes a machine that will not reconnect.

use super::exit::Exit;
use super::session::CliSession;
use super::wait::dry;
use clap::Subcommand;
use ef_client::show::{human, sites};
use ef_proto::wire::generated::control::{DeleteCoordinatorRequest, DeleteSiteRequest, DeleteWorkerRequest};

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
    /// Delete a lost worker, and revoke its certificate
    #[command(visible_alias = "workers")]
    Worker {
        worker: String,
        /// Check that the worker can be deleted without deleting it
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a coordinator from the cluster; if it is running, it stops
    #[command(visible_alias = "coordinators")]
    Coordinator {
        name: String,
        /// Check that the others keep a majority without deleting it
        #[arg(long)]
        dry_run: bool,
    },
}

pub async fn run(args: DeleteArgs, session: &mut CliSession) -> Result<(), Exit> {
    let (site, dry_run) = match args.what {
        DeleteCommand::Site { site, dry_run } => (site, dry_run),
        DeleteCommand::Coordinator { name: coordinator, dry_run } => {
            let deleted = session.client.delete_coordinator(DeleteCoordinatorRequest { coordinator, dry_run }).await?;
            return session.line(format_args!("coordinator {} deleted{}", human::line(&deleted.name), dry(dry_run)));
        }
        DeleteCommand::Worker { worker, dry_run } => {
            let deleted = session.client.delete_worker(DeleteWorkerRequest { worker, dry_run }).await?;
            return session.line(format_args!("worker {} deleted{}", human::line(&deleted.id), dry(dry_run)));
        }
    };

    let deleted = session.client.delete_site(DeleteSiteRequest { site, dry_run }).await?;
    session.tell(format_args!("{}", sites::lost(&deleted, session.now_ms())));
    session.line(format_args!("site {} deleted{}", human::line(&deleted.name), dry(dry_run)))
}
