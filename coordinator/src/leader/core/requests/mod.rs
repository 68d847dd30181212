//! Handles the API requests that change something: finds the job, worker or token, validates the request, and proposes
//! a command or starts background work. The change itself happens when the replicated log has committed the command.
//!
//! A method that returns `Ok(())` has replied, or has arranged for a later reply. An error is sent to the caller.

mod access;
mod cluster;
mod repeated_output;
mod replacement;
mod rescale;
mod resumption;
mod savepoints;
mod stop;
mod submission;

pub use rescale::PlannedRescale;
pub use stop::is_forced_stop_of_undeployed_job;

use super::effects::RequestId;
use super::outbox::Outbox;
use super::views::ClusterView;
use crate::leader::mailbox::LeaderResponse;
use crate::meta::MetaCommand;
use rand::RngExt;
use rand::rngs::SmallRng;

/// Handles one request. It can read the leader's state and emit effects, but cannot change that state.
pub struct RequestHandler<'a> {
    request_id: RequestId,
    view: ClusterView<'a>,
    outbox: &'a mut Outbox,
    rng: &'a mut SmallRng,
    now: u64,
}

impl<'a> RequestHandler<'a> {
    pub fn new(
        request_id: RequestId,
        view: ClusterView<'a>,
        outbox: &'a mut Outbox,
        rng: &'a mut SmallRng,
        now: u64,
    ) -> RequestHandler<'a> {
        RequestHandler { request_id, view, outbox, rng, now }
    }

    pub fn view(&self) -> ClusterView<'a> {
        self.view
    }

    fn reply(&mut self, response: LeaderResponse) {
        self.outbox.reply(self.request_id, Ok(response));
    }

    /// Replies once the command is applied.
    fn propose_then_reply(&mut self, command: MetaCommand, response: LeaderResponse) {
        self.outbox.propose_then_reply(command, self.request_id, response);
    }

    /// A dry run gets the same response, but immediately.
    fn propose_unless_dry_run(&mut self, command: MetaCommand, response: LeaderResponse, dry_run: bool) {
        if dry_run {
            self.reply(response);
        } else {
            self.propose_then_reply(command, response);
        }
    }

    fn generate_random_id(&mut self) -> String {
        format!("{:08x}", self.rng.random::<u32>())
    }
}
