//! Revokes members and tokens, for `efctl delete`.

use super::exit::Exit;
use super::resources::select_by_name;
use super::session::CliSession;
use super::wait::dry;
use clap::ValueEnum;
use ef_client::show::human;
use ef_proto::wire::generated::access::*;

#[derive(Clone, Copy, ValueEnum)]
pub enum MemberRole {
    Worker,
    Site,
}

pub async fn revoke_member(
    name: String,
    role: Option<MemberRole>,
    dry_run: bool,
    session: &mut CliSession,
) -> Result<(), Exit> {
    let role = match role {
        Some(MemberRole::Worker) => "worker".to_string(),
        Some(MemberRole::Site) => "site".to_string(),
        None => find_role(&name, session).await?,
    };

    let member = if dry_run {
        let members = session.client.list_members(ListMembersRequest {}).await?.members;
        let found = members.into_iter().find(|member| member.role == role && member.name == name);
        found.ok_or_else(|| Exit::NotFound(format!("there is no {role} `{name}`")))?
    } else {
        session.client.revoke_member(RevokeMemberRequest { role, name }).await?
    };
    session.report(&member, human::line(&format!("{} {} revoked{}", member.role, member.name, dry(dry_run))))
}

async fn find_role(name: &str, session: &CliSession) -> Result<String, Exit> {
    let members = session.client.list_members(ListMembersRequest {}).await?.members;
    match select_by_name(members, "member", Some(name), |member| &member.name)?.as_slice() {
        [member] => Ok(member.role.clone()),
        _ => Err(Exit::Usage(format!("several members are named `{name}`; add --role worker or --role site"))),
    }
}

pub async fn revoke_token(id: String, dry_run: bool, session: &mut CliSession) -> Result<(), Exit> {
    let token = if dry_run {
        let tokens = session.client.list_tokens(ListTokensRequest {}).await?.tokens;
        let found = tokens.into_iter().find(|token| token.id == id);
        found.ok_or_else(|| Exit::NotFound(format!("there is no token `{id}`")))?
    } else {
        session.client.revoke_token(RevokeTokenRequest { id }).await?
    };
    session.report(&token, format_args!("token {} revoked{}", human::line(&token.id), dry(dry_run)))
}
