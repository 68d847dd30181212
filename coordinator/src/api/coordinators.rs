//! The gRPC service that lists and deletes coordinators.

use super::guard;
use crate::group_summary::{GroupSummary, LEARNER, READY};
use crate::leader::{LeaderHandle, limits};
use crate::meta::group::GroupChange;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::{
    Coordinator, DeleteCoordinatorRequest, ListCoordinatorsRequest, ListCoordinatorsResponse, coordinators_server,
};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

/// The gRPC service behind `efctl get coordinators` and `efctl delete coordinator`.
pub struct CoordinatorsService {
    pub handle: LeaderHandle,
    pub group: watch::Receiver<GroupSummary>,
}

/// Returns the coordinator with this name, unless the others would have no majority without it.
fn deletable(listed: &[Coordinator], name: &str) -> Result<Coordinator, Error> {
    let missing = || Error::new(ErrorCode::NotFound, format!("there is no coordinator `{name}`"));
    let found = listed.iter().find(|it| it.name == name).ok_or_else(missing)?;
    let others: Vec<&Coordinator> = listed.iter().filter(|it| it.name != name && it.role != LEARNER).collect();
    let ready = others.iter().filter(|it| it.state == READY).count();
    if 2 * ready <= others.len() {
        let message = format!(
            "without `{name}`, only {ready} of {} voting coordinators would be ready, which is no majority",
            others.len()
        );
        return Err(Error::new(ErrorCode::Conflict, message));
    }
    Ok(found.clone())
}

#[tonic::async_trait]
impl coordinators_server::Coordinators for CoordinatorsService {
    async fn list_coordinators(
        &self,
        _: Request<ListCoordinatorsRequest>,
    ) -> Result<Response<ListCoordinatorsResponse>, Status> {
        Ok(Response::new(self.group.borrow().listing.clone()))
    }

    async fn delete_coordinator(
        &self,
        request: Request<DeleteCoordinatorRequest>,
    ) -> Result<Response<Coordinator>, Status> {
        let handle = guard::by(&self.handle, request.extensions());
        let DeleteCoordinatorRequest { coordinator: name, dry_run } = request.into_inner();
        limits::check_required_name("coordinator", &name)?;
        let deleted = deletable(&self.group.borrow().listing.coordinators, &name)?;
        let change = Box::new(GroupChange::DeleteCoordinator { name });
        handle.change_group(change, dry_run).await?;
        Ok(Response::new(deleted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group_summary::{FOLLOWER, UNREACHABLE};

    #[test]
    fn deletion_that_would_lose_the_majority_is_refused() {
        let listed = [("a", READY), ("b", READY), ("c", UNREACHABLE)].map(|(name, state)| Coordinator {
            name: name.into(),
            role: FOLLOWER.into(),
            state: state.into(),
            ..Coordinator::default()
        });
        let outcome = |listed, name| deletable(listed, name).map(drop).map_err(|error| error.code);
        assert_eq!(outcome(&listed[..], "c"), Ok(()));
        assert_eq!(outcome(&listed[..], "b"), Err(ErrorCode::Conflict));
        assert_eq!(outcome(&listed[..1], "a"), Err(ErrorCode::Conflict));
        assert_eq!(outcome(&listed[..], "d"), Err(ErrorCode::NotFound));
    }
}
