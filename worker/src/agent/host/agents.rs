//! The main loop's side of the agents: it starts and drops them, sends them commands, and receives their reports.
//!
//! An *agent* controls the tasks of one *deployment*, which is one run of a job on this worker. The *session* is the
//! state machine of the coordinator protocol. A method returns an event for it if an agent turns out to be lost.

use super::{AgentEvent, HostLoop, RunningAgent};
use crate::agent::run::{AgentContext, DeploymentAgent};
use crate::agent::session;
use crate::clock::DeploymentClock;
use crate::connector::sync::lock;
use ef_proto::features::CLUSTER;
use ef_proto::ids::DeploymentId;
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use ef_proto::rpc::{self, AgentCommand, DeployRequest};
use std::sync::Arc;

/// Only the coordinator of a higher tier constrains operators to the tier in which their rows must stay. A site does not.
fn has_rows_to_keep_from_coordinator(request: &DeployRequest, worker_tier: Tier) -> bool {
    worker_tier < Tier::Cloud
        && Plan::decode(&request.plan).is_ok_and(|plan| {
            plan.operators.iter().any(|op| op.constraint.tier.is_some() && plan.has_withheld_errors(op.id))
        })
}

impl HostLoop<'_> {
    pub(super) fn start_agent(&mut self, id: DeploymentId, request: Box<DeployRequest>) -> Option<session::Event> {
        self.started_agent_count += 1;
        let number = self.started_agent_count;
        let region = id.region;
        let incarnation = id.incarnation;
        tracing::info!(job = %id.job, region, %incarnation, slots = request.slots, "a deployment starts");
        if CLUSTER && has_rows_to_keep_from_coordinator(&request, self.tier) {
            self.logs.withhold_lines_of_job(&id.job.0);
        }

        let copies = self.recovery.claim_job_copies(&id.job, self.clock.steady_ms());
        let clock = Arc::new(DeploymentClock::new(self.agent_context.clock.clone()));
        let task_clock = clock.clone();
        let context =
            AgentContext { copies, clock: Arc::new(move || task_clock.now_ms()), ..self.agent_context.clone() };
        let mut agent = DeploymentAgent::start(id.clone(), context);

        // Forward the agent's reports to the main loop, and then its end.
        let events = self.events.clone();
        let deployment = id.clone();
        tokio::spawn(async move {
            while let Some(report) = agent.reports.recv().await {
                let event = AgentEvent { agent_number: number, deployment: deployment.clone(), report: Some(report) };
                if events.send(event).await.is_err() {
                    return;
                }
            }
            // A send error only means that the worker's main loop has already stopped, so it is ignored.
            let _ = events.send(AgentEvent { agent_number: number, deployment, report: None }).await;
        });

        let commands = agent.commands;
        let metrics = agent.subtask_metrics;
        if let Some(shared_metrics) = &self.shared_metrics {
            lock(shared_metrics).insert((id.job.clone(), region), metrics.clone());
        }

        self.agents.insert(
            id.clone(),
            RunningAgent { number, commands, subtask_metrics: metrics, clock, activity: Default::default() },
        );
        self.send_command_to_agent(id, AgentCommand::Deploy(request))
    }

    pub(super) fn send_command_to_agent(&mut self, id: DeploymentId, command: AgentCommand) -> Option<session::Event> {
        let agent = self.agents.get_mut(&id)?;
        agent.activity.mark_active();
        if agent.commands.try_send(command).is_ok() {
            return None;
        }

        // The command queue is far larger than ever needed, so its reader, which controls the job's tasks, must be
        // stuck or gone.
        tracing::error!(job = %id.job, "the controller of the tasks of {id} does not accept commands");
        self.drop_agent(&id);
        Some(session::Event::AgentLost(id))
    }

    pub(super) fn drop_agent(&mut self, id: &DeploymentId) {
        // An agent that did not accept a command has already been dropped.
        if self.agents.contains_key(id) {
            // Send the final metrics now: the job may end before the next heartbeat.
            self.send_final_metrics(id);
            self.agents.remove(id);
            tracing::info!(job = %id.job, region = id.region, incarnation = %id.incarnation, "the job's tasks on this worker have ended");
        }
    }

    pub(super) async fn handle_agent_event(&mut self, event: AgentEvent) {
        let AgentEvent { agent_number, deployment, report } = event;
        if self.agents.get(&deployment).is_none_or(|agent| agent.number != agent_number) {
            return; // Ignore a late event from a job's tasks whose controller has already been removed.
        }

        // Log the failure, unless the worker is embedded in a process that shows metrics and failures to the user
        // itself.
        if let Some(rpc::DeploymentReport::Failed { error, .. }) = &report
            && self.shared_metrics.is_none()
        {
            tracing::warn!(job = %deployment.job, "{deployment} has failed: {error}");
        }

        let session_event = match report {
            Some(report) => session::Event::Agent { deployment, event: report },
            None => session::Event::AgentLost(deployment),
        };
        self.step(session_event).await;
    }
}
