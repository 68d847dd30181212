//! The flag with which a command accepts the losses that a refusal or a dry run has listed.

use super::exit::Exit;
use ef_client::show::human;
use ef_proto::wire::generated::control::ListedLoss;

#[derive(clap::Args)]
pub struct ConsentArgs {
    /// Accept the losses with these codes, which a refusal lists
    #[arg(long = "accept-loss", value_name = "CODES", value_delimiter = ',')]
    pub codes: Vec<String>,
}

pub fn list_codes(losses: &[ListedLoss]) -> Vec<String> {
    losses.iter().map(|loss| loss.code.clone()).collect()
}

/// The coordinator does not refuse a dry run for its losses, so that all of it can be shown first. This refuses it afterwards.
pub fn check_dry_run_accepted(losses: &[ListedLoss], exit: fn(String) -> Exit) -> Result<(), Exit> {
    if losses.iter().all(|loss| loss.accepted) {
        return Ok(());
    }

    let list: String = losses.iter().map(|loss| format!("\n- {}", human::line(&loss.text))).collect();
    let codes = list_codes(losses).join(",");
    Err(exit(format!("this needs your consent:{list}\nTo accept exactly this, pass --accept-loss {codes}")))
}
