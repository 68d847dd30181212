//! Finds the operator that limits a job's throughput. A backpressured task is only a symptom: the cause is the busy
//! task downstream, and within that task the operator that takes most of the time.

use super::finding::{FindingSeverity, FindingSubject};
use super::formatting::{format_count_with_noun, percent, quote_for_shell};
use super::subtask_rates::{RecentRates, SubtaskRates};
use ef_proto::ids::OperatorId;
use ef_proto::plan::{
    ExchangeStrategy, OperatorKind, Plan, PlanEdge, PlanOperator, PlanTask, TaskGraph, reword_generated_names,
};
use ef_proto::wire::generated::control::Finding;
use std::collections::BTreeSet;

/// A task that is busy for at least this share of its time is a bottleneck.
const BUSY: f64 = 0.8;
/// A task that is blocked for at least this share of its time is backpressured by a bottleneck.
const BLOCKED: f64 = 0.5;
/// The lower busy-time threshold for a bottleneck: with bursty input, a task can cause backpressure although it is busy
/// for only this fraction of the time.
const BUSY_IN_BURSTS: f64 = 0.4;

/// A subtask has a hot key if it gets this many times the rows of the others. Rates below `SKEW_ROWS_MIN` are too low to judge.
const SKEW: f64 = 3.0;
const SKEW_ROWS_MIN: f64 = 5.0;

/// A sink or a lookup join that takes this share of its task's time is waiting for its server.
const SERVER_BOUND: f64 = 0.7;

/// How busy one task (a chain of operators) is and how many rows it processes, across all of its subtasks.
#[derive(Clone, Copy, Debug)]
pub struct TaskLoad<'a> {
    pub task: &'a PlanTask,
    /// Index of the most loaded subtask.
    pub index: u32,
    pub pace: SubtaskRates,
    /// The subtask that gets the most rows, and its rows per second.
    hottest: (u32, f64),
    rows: f64,
    measured: u32,
}

impl<'a> TaskLoad<'a> {
    /// Computes a task's load from the rates of its subtasks. None if no subtask has been measured.
    pub fn from_subtask_rates(task: &'a PlanTask, paces: RecentRates<'_>) -> Option<TaskLoad<'a>> {
        let weight = |pace: &SubtaskRates| if pace.busy >= BUSY { 2.0 + pace.busy } else { pace.busy + pace.blocked };
        let mut subtasks = paces.list_subtask_rates(task.root);
        let (index, pace) = subtasks.next()?;
        let mut load = TaskLoad { task, index, pace, hottest: (index, pace.rows_in), rows: pace.rows_in, measured: 1 };

        for (index, pace) in subtasks {
            if weight(&pace) > weight(&load.pace) {
                (load.index, load.pace) = (index, pace);
            }
            if pace.rows_in > load.hottest.1 {
                load.hottest = (index, pace.rows_in);
            }
            (load.rows, load.measured) = (load.rows + pace.rows_in, load.measured + 1);
        }
        Some(load)
    }

    /// The input rate of the hottest subtask, divided by the mean of all subtasks.
    pub fn input_skew_ratio(&self) -> Option<f64> {
        let is_known = self.measured > 1 && self.measured == self.task.parallelism && self.hottest.1 >= SKEW_ROWS_MIN;
        is_known.then(|| self.hottest.1 * f64::from(self.measured) / self.rows)
    }

    fn is_skewed(&self) -> bool {
        let others = (self.rows - self.hottest.1) / f64::from(self.measured.max(2) - 1);
        self.input_skew_ratio().is_some() && self.hottest.1 >= SKEW * others
    }

    /// Splits the busy time of the most loaded subtask among the task's operators.
    pub fn split_busy_time_by_operator(&self, plan: &Plan, paces: RecentRates<'_>) -> Vec<(OperatorId, f64)> {
        let TaskLoad { task, index, pace, .. } = *self;
        let is_inside = |edge: &&PlanEdge| edge.to != task.root && task.operators.contains(&edge.to);
        let with_callees = |id: OperatorId| {
            if id == task.root { pace.busy + pace.blocked } else { paces.get(id, index).map_or(0.0, |pace| pace.work) }
        };
        let own = |id: &OperatorId| {
            let callees: f64 = plan.outputs_of(*id).filter(is_inside).map(|edge| with_callees(edge.to)).sum();
            (*id, (with_callees(*id) - callees).max(0.0))
        };
        let mut shares: Vec<(OperatorId, f64)> = task.operators.iter().map(own).collect();
        shares.sort_by(|a, b| b.1.total_cmp(&a.1));

        // Backpressured time is not work. Subtract it from the time of the operators that send to other tasks, and any
        // remainder from the time of the task's source.
        let mut blocked = pace.blocked;
        let sends = |id: OperatorId| plan.outputs_of(id).any(|edge| !is_inside(&edge));
        for waits in [&sends as &dyn Fn(OperatorId) -> bool, &|id| id == task.root] {
            for (_, share) in shares.iter_mut().filter(|(id, _)| waits(*id)) {
                let part = share.min(blocked);
                (*share, blocked) = (*share - part, blocked - part);
            }
        }

        shares.sort_by(|a, b| b.1.total_cmp(&a.1));
        shares
    }
}

/// How busy each task of a job is, for finding the job's bottleneck.
pub struct JobLoad<'a> {
    plan: &'a Plan,
    tasks: &'a TaskGraph,
    paces: RecentRates<'a>,
    /// The task loads in the plan's order, upstream first.
    pub loads: Vec<TaskLoad<'a>>,
}

impl<'a> JobLoad<'a> {
    pub fn new(plan: &'a Plan, tasks: &'a TaskGraph, paces: RecentRates<'a>) -> JobLoad<'a> {
        JobLoad {
            plan,
            tasks,
            paces,
            loads: tasks.tasks.iter().filter_map(|task| TaskLoad::from_subtask_rates(task, paces)).collect(),
        }
    }

    /// The busy ratio of the busiest task.
    pub fn highest_busy_ratio(&self) -> Option<f64> {
        self.loads.iter().map(|load| load.pace.busy.min(1.0)).reduce(f64::max)
    }

    pub fn highest_blocked_ratio(&self) -> Option<f64> {
        self.loads.iter().map(|load| load.pace.blocked.min(1.0)).reduce(f64::max)
    }

    /// Total rows per second that the sources read, and that the sinks receive.
    pub fn source_and_sink_row_rates(&self) -> (Option<f64>, Option<f64>) {
        let sum = |is: fn(&OperatorKind) -> bool| {
            let operators = self.plan.operators.iter().filter(|op| is(&op.kind));
            operators.filter_map(|op| self.paces.sum_over_subtasks(op.id, |pace| pace.rows_in)).reduce(|a, b| a + b)
        };
        (sum(|kind| matches!(kind, OperatorKind::Source(_))), sum(|kind| matches!(kind, OperatorKind::Sink(_))))
    }

    pub fn busiest_task(&self) -> Option<&TaskLoad<'a>> {
        self.loads.iter().max_by(|a, b| a.pace.busy.total_cmp(&b.pace.busy))
    }

    /// Why raising the job's `parallelism` would not raise its throughput, if it would not.
    pub fn explain_why_scaling_cannot_help(&self, parallelism: u32) -> Option<String> {
        let is_sink = |op: &&PlanOperator| matches!(op.kind, OperatorKind::Sink(_));
        let slow = |op: &PlanOperator| {
            Some(format!("`{}` waits for its server or disk, and more subtasks would add to their load", label(op)))
        };
        let is_last = |load: &&TaskLoad<'_>| load.pace.blocked >= BLOCKED && self.downstream(load.task).is_empty();
        if let Some(load) = self.loads.iter().find(is_last) {
            return slow(load.task.operators.iter().filter_map(|id| self.plan.operator(*id)).find(is_sink)?);
        }

        let load = self.busiest_task()?;
        let (id, share) = *load.split_busy_time_by_operator(self.plan, self.paces).first()?;
        let op = self.plan.operator(id)?;
        if share >= SERVER_BOUND && matches!(op.kind, OperatorKind::Sink(_) | OperatorKind::LookupJoin(_)) {
            return slow(op);
        }
        if load.is_skewed() {
            return Some(format!("the rows of `{}` are skewed: {}", label(op), hot_subtask(load)));
        }

        (load.task.parallelism < parallelism)
            .then(|| format!("`{}` has a fixed parallelism of {}", label(op), load.task.parallelism))
    }

    /// Diagnoses the job's bottleneck or, if there is none, a data skew that does not limit throughput yet.
    pub fn diagnose_bottleneck_or_skew(&self, job: FindingSubject<'_>) -> Option<Finding> {
        if let Some(load) = self.loads.iter().rfind(|load| load.pace.busy >= BUSY) {
            return self.busy(job, load);
        }

        if let Some(blocked) = self.loads.iter().rfind(|load| load.pace.blocked >= BLOCKED) {
            let downstream = self.downstream(blocked.task);
            let below = self.loads.iter().filter(|load| downstream.contains(&load.task.root));
            return match below.max_by(|a, b| a.pace.busy.total_cmp(&b.pace.busy)) {
                Some(load) if load.pace.busy >= BUSY_IN_BURSTS => self.busy(job, load),
                below => self.blocked(job, blocked, below.is_some()),
            };
        }

        let load = self.loads.iter().rfind(|load| load.is_skewed() && self.key(load.task).is_some())?;
        let op = self.plan.operator(load.task.root)?;
        let text = format!("`{}` keeps up, but its keys are skewed: {}.", label(op), hot_subtask(load));
        let finding = job.build_finding(FindingSeverity::Notice, "skew", text, &self.skew_remedy(load.task), &[]);
        Some(Finding { operator: op.id.to_string(), subtask: Some(load.hottest.0), ..finding })
    }

    fn busy(&self, job: FindingSubject<'_>, load: &TaskLoad<'_>) -> Option<Finding> {
        let shares = load.split_busy_time_by_operator(self.plan, self.paces);
        let (id, share) = *shares.first()?;
        let op = self.plan.operator(id)?;
        let mut text = match shares.len() {
            1 => format!("`{}` is the bottleneck: it is busy {} of the time", label(op), percent(load.pace.busy)),
            _ => format!("`{}` is the bottleneck: it takes {} of the time of its task", label(op), percent(share)),
        };
        let waits = |other: &&TaskLoad<'_>| {
            other.pace.blocked >= BLOCKED && self.downstream(other.task).contains(&load.task.root)
        };
        text += &match self.loads.iter().filter(waits).count() {
            0 => ".".into(),
            1 => ", and a task upstream waits for it.".into(),
            count => format!(", and {count} tasks upstream wait for it."),
        };

        let mut finding = if load.is_skewed() && load.hottest.0 == load.index {
            let text = format!("{text} Its rows are skewed: {}.", hot_subtask(load));
            let mut remedy = self.skew_remedy(load.task);
            let mut commands = Vec::new();
            if matches!(op.kind, OperatorKind::Sink(_)) && op.id != load.task.root {
                remedy += " Or give the sink a parallelism of its own, which spreads the rows over its subtasks; rows \
                 of the same key may then be written out of order.";
                let operator = quote_for_shell(&format!("{}={}", op.name, op.parallelism + 1));
                commands.push(format!("efctl rescale {} --operator {operator}", job.id));
            }
            let finding = job.build_finding(FindingSeverity::Warning, "skew", text, &remedy, &commands);
            Finding { subtask: Some(load.index), ..finding }
        } else {
            let wider = (op.parallelism * 2).min(self.plan.max_parallelism.into());
            let rescale = (wider > op.parallelism).then(|| format!("efctl rescale {} -p {wider}", job.id));
            job.build_finding(FindingSeverity::Warning, "bottleneck", text, remedy(op), rescale.as_slice())
        };

        if !finding.commands.is_empty() {
            finding.mend += " A rescale waits for a checkpoint, which can take minutes behind a bottleneck.";
        }
        Some(Finding { operator: op.id.to_string(), ..finding })
    }

    /// Builds the diagnosis for a backpressured task that has no busy task downstream.
    fn blocked(&self, job: FindingSubject<'_>, load: &TaskLoad<'_>, sends: bool) -> Option<Finding> {
        let operators = || load.task.operators.iter().filter_map(|id| self.plan.operator(*id));
        let sink = operators().find(|op| matches!(op.kind, OperatorKind::Sink(_))).filter(|_| !sends);
        let op = sink.or(operators().next_back())?;
        let share = percent(load.pace.blocked);

        let (text, remedy) = match sink {
            Some(_) => (
                format!(
                    "`{}` is the bottleneck: its task waits {share} of the time for this sink to accept rows.",
                    label(op)
                ),
                remedy(op),
            ),
            None => (
                format!(
                    "The exchange after `{}` is the bottleneck: its task is blocked {share} of the time, and \
                     no task downstream is busy.",
                    label(op)
                ),
                "Check the network between the workers, and whether checkpoint alignment takes long.",
            ),
        };

        Some(Finding {
            operator: op.id.to_string(),
            ..job.build_finding(FindingSeverity::Warning, "bottleneck", text, remedy, &[])
        })
    }

    /// Returns the head operator of every task downstream of `task`.
    fn downstream(&self, task: &PlanTask) -> BTreeSet<OperatorId> {
        let mut reached: BTreeSet<OperatorId> = task.operators.iter().copied().collect();
        for op in &self.plan.operators {
            if self.plan.inputs_of(op.id).any(|edge| reached.contains(&edge.from)) {
                reached.insert(op.id);
            }
        }
        let roots = self.tasks.tasks.iter().map(|other| other.root);
        roots.filter(|root| *root != task.root && reached.contains(root)).collect()
    }

    /// Describes the exchange that partitions a task's input by key, such as `hash(device)`.
    fn key(&self, task: &PlanTask) -> Option<String> {
        let edge = self.plan.inputs_of(task.root).find(|edge| matches!(edge.exchange, ExchangeStrategy::Hash(_)))?;
        Some(ef_proto::plan::edge_text(self.plan, edge).split(", changelog").next()?.to_string())
    }

    fn skew_remedy(&self, task: &PlanTask) -> String {
        match self.key(task) {
            Some(key) => format!(
                "Rows are partitioned by `{key}`, and all rows of one key go to one subtask, so more \
                 subtasks do not help. Add a column to the key, or filter the hot key out (often it is NULL \
                 or a default) if its rows are not needed. Both change the results."
            ),
            None => "One partition or file of the input has most of the rows. Spread them more evenly where they are written.".into(),
        }
    }
}

fn hot_subtask(load: &TaskLoad<'_>) -> String {
    let (index, rows) = load.hottest;
    let all = format_count_with_noun(load.measured.into(), "subtask");
    format!("subtask {index} gets {} of the rows of all {all}", percent(rows / load.rows))
}

/// The operator's name, with its expressions as SQL.
fn label(op: &PlanOperator) -> String {
    reword_generated_names(&op.name)
}

fn remedy(op: &PlanOperator) -> &'static str {
    match op.kind {
        OperatorKind::Sink(_) => {
            "The table's server or disk accepts rows more slowly than they arrive. Check its load, or write \
             with more subtasks."
        }
        OperatorKind::Source(_) => {
            "The job reads as fast as it can, which is normal while it catches up. If its lag grows, give it more subtasks."
        }
        OperatorKind::LookupJoin(_) => {
            "Each lookup waits for the table's server. Turn on the table's cache, or run the lookup join \
             with more subtasks."
        }
        _ => "Give the job more subtasks, or make this step of the query cheaper.",
    }
}
