//! `efctl revoke worker|site NAME`: revokes the cluster membership of a lost or stolen machine.

use super::exit::Exit;
use super::session::CliSession;
use super::wait::dry;
use clap::ValueEnum;
use ef_client::show::human;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::access::*;

#[derive(clap::Args)]
pub struct RevokeArgs {
    role: Role,
    name: String,
    /// Check that the member exists without revoking it
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Role {
    Worker,
    Site,
}

pub async fn run(args: RevokeArgs, session: &mut CliSession) -> Result<(), Exit> {
    let RevokeArgs { role, name, dry_run } = args;
    let role = role.to_possible_value().expect("no role is hidden").get_name().to_string();
    let member = if dry_run {
        let members = session.client.list_members(ListMembersRequest {}).await?.members;
        let none = || Error::new(ErrorCode::NotFound, format!("there is no {role} `{name}`"));
        members.into_iter().find(|member| member.role == role && member.name == name).ok_or_else(none)?
    } else {
        session.client.revoke_member(RevokeMemberRequest { role, name }).await?
    };
    session.line(format_args!("{} {} revoked{}", human::line(&member.role), human::line(&member.name), dry(dry_run)))
}
