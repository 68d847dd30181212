//! A new version of a program's job over the state of an older one. The state directory keeps what the planner has said of
//! each version, so that a program without a planner can tell which state goes on, as `efctl submit --replace` does.

use crate::output::tell;
use ef_coordinator::manifests::{replacement, savepoint};
use ef_coordinator::planner::{self, Planned};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::keys::hash_bytes;
use ef_proto::left::{left, summary};
use ef_proto::plan::Plan;
use ef_store::Root;
use prost::Message;

const DIRECTORY: &str = "versions";

pub struct Version {
    /// Without the values of variables, which may be passwords.
    pub planned: Planned,
    /// State that this version has no operator for may be left behind.
    pub lets_state_go: bool,
}

impl Version {
    /// Makes `plan` go on with the state of `restore`, or refuses. Then the directory keeps this version, and the one whose state
    /// it needs until its first checkpoint.
    pub(super) async fn take_over(
        &self,
        state: &Root,
        plan: &mut Plan,
        restore: Option<&mut Manifest>,
    ) -> Result<(), Error> {
        let bytes = self.planned.to_wire().encode_to_vec();
        let own = format!("{DIRECTORY}/{:016x}", hash_bytes(&bytes));
        let mut others = state.names(DIRECTORY).await?;
        if let Some(manifest) = restore.filter(|manifest| !fits(manifest, plan)) {
            if let Some((name, old)) = writer_of(manifest, state, &others).await? {
                others.retain(|other| *other != name);
                self.inherit(old, plan)?;
            }
            replacement::check_state(manifest, plan, self.lets_state_go)?;
            savepoint::half_read(manifest, plan).iter().for_each(tell);
            if let Some(lost) = summary(left(&savepoint::mapping(manifest, plan)).lost) {
                tell(format_args!("this version of the job has no place for some state: {lost}"));
            }
            let places = savepoint::places(manifest, plan);
            manifest.operators.retain(|old| places.contains_key(&old.id));
        }
        if !state.exists(&own).await? {
            state.create(&own, bytes.into()).await?;
        }
        for name in others.iter().filter(|name| **name != own) {
            state.delete(name).await?;
        }
        Ok(())
    }

    fn inherit(&self, mut old: Planned, plan: &mut Plan) -> Result<(), Error> {
        plan.heirs = planner::heirs(&old, &self.planned);
        // Options with variables hold samples, which say nothing about a change.
        let open: Vec<_> = old.plan.given.iter().chain(&self.planned.plan.given).map(|given| given.operator).collect();
        old.plan.operators.retain(|operator| !open.contains(&operator.id));
        replacement::check_plans(&old.plan, plan)?.iter().for_each(tell);
        Ok(())
    }
}

fn fits(manifest: &Manifest, plan: &Plan) -> bool {
    savepoint::check(manifest, plan, false).is_ok()
}

/// The kept version that has an operator for all state of the checkpoint.
async fn writer_of(manifest: &Manifest, state: &Root, names: &[String]) -> Result<Option<(String, Planned)>, Error> {
    for name in names {
        let wire = Message::decode(state.read(name).await?).map_err(|error| Error::corrupt(error.to_string()));
        match wire.and_then(Planned::from_wire) {
            Ok(planned) if fits(manifest, &planned.plan) => return Ok(Some((name.clone(), planned))),
            Ok(_) => {}
            // Without it the state of changed operators has no place, and the start is refused for that.
            Err(error) => tell(format_args!("`{}` is passed over: {}", state.show(name), error.message)),
        }
    }
    Ok(None)
}
