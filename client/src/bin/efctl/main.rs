//! `efctl`: the command-line tool, with one file per command. Outcomes and exit codes are in `ef_client::cli::exit`.
//! The same executable acts as `ef-coordinator` or `ef-worker` when started under these names, and as a standalone
//! binary when a job is appended to it.

#[cfg(feature = "embedded")]
mod apply;
mod audit;
#[cfg(feature = "small")]
mod build;
mod ca;
#[cfg(feature = "embedded")]
mod camera;
mod cancel;
mod checkpoint;
#[cfg(feature = "small")]
mod cluster;
mod completion;
mod connection;
#[cfg(feature = "small")]
mod connectors;
mod consent;
mod context;
mod corrections;
mod delete;
#[cfg(feature = "small")]
mod demo;
mod describe;
mod events;
#[cfg(feature = "small")]
mod explain;
mod format;
mod get;
mod help;
mod job;
mod location;
mod login;
mod logs;
#[cfg(not(feature = "embedded"))]
mod missing;
mod model;
mod namesakes;
#[cfg(feature = "embedded")]
mod operator;
mod registry;
#[cfg(feature = "embedded")]
mod release;
mod replace;
mod rescale;
mod resources;
mod resume;
mod revoke;
#[cfg(feature = "small")]
mod run;
#[cfg(feature = "small")]
mod sample;
mod savepoint;
#[cfg(feature = "embedded")]
mod serve;
mod session;
mod site_settings;
mod stop;
mod submit;
mod tail;
#[cfg(feature = "small")]
mod test;
#[cfg(all(test, feature = "small"))]
mod tests;
mod token;
mod top;
mod upgrade;
mod version;
mod wait;
mod why;
mod worker;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use connection::ConnectionArgs;
use ef_client::cli::exit::{self, Exit};
use ef_client::output::tell;
use help::HelpLayout;
use session::CliSession;
use std::process::ExitCode;

/// Uses mimalloc because a record batch is a few large buffers that live for a millisecond. glibc's allocator would
/// return them to the kernel and request them again, which costs a third of a job's CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(name = "efctl", version, about = "EdgeFlow: stream processing from the edge to the cloud")]
#[command(after_help = "`efctl COMMAND --help` shows the options and examples of a command.")]
#[command(with_groups_and_examples())]
struct Cli {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a SQL file in this process: coordinator and worker included
    #[cfg(feature = "small")]
    Run(run::RunArgs),
    #[cfg(not(feature = "small"))]
    #[command(hide = true)]
    Run(missing::MissingCommandArgs),
    /// Print a CREATE TABLE for a file or topic, and record messages for tests
    #[cfg(feature = "small")]
    Sample(sample::SampleArgs),
    #[cfg(not(feature = "small"))]
    #[command(hide = true)]
    Sample(missing::MissingCommandArgs),
    /// Test a job's SQL with scripted input and a simulated clock, without servers
    #[cfg(feature = "small")]
    Test(test::TestArgs),
    #[cfg(not(feature = "small"))]
    #[command(hide = true)]
    Test(missing::MissingCommandArgs),
    /// Build a small standalone binary from a SQL file; it runs without efctl
    #[cfg(feature = "small")]
    Build(build::BuildArgs),
    #[cfg(not(feature = "small"))]
    #[command(hide = true)]
    Build(missing::MissingCommandArgs),
    /// Show the operator graph of a SQL file without running it
    #[cfg(feature = "small")]
    Explain(explain::ExplainArgs),
    #[cfg(not(feature = "small"))]
    #[command(hide = true)]
    Explain(missing::MissingCommandArgs),
    /// Save a frame of a camera, to check its view, a detector and counting lines
    #[cfg(feature = "embedded")]
    #[command(subcommand)]
    Camera(camera::CameraCommand),
    #[cfg(not(feature = "embedded"))]
    #[command(hide = true)]
    Camera(missing::MissingCommandArgs),
    /// Run a demo job on simulated pumps: cleaning, windows, a model, alerts
    #[cfg(feature = "small")]
    Demo(demo::DemoArgs),
    #[cfg(not(feature = "small"))]
    #[command(hide = true)]
    Demo(missing::MissingCommandArgs),
    /// Start a cluster on this machine
    #[cfg(feature = "small")]
    Cluster(cluster::ClusterArgs),
    #[cfg(not(feature = "small"))]
    #[command(hide = true)]
    Cluster(missing::MissingCommandArgs),
    /// Run a whole cluster in this process, for a machine at the edge or a small server
    #[cfg(feature = "embedded")]
    Serve(serve::ServeArgs),
    #[cfg(not(feature = "embedded"))]
    #[command(hide = true)]
    Serve(missing::MissingCommandArgs),
    /// Make the cluster's jobs equal to the specifications in files
    #[cfg(feature = "embedded")]
    Apply(apply::ApplyArgs),
    #[cfg(not(feature = "embedded"))]
    #[command(hide = true)]
    Apply(missing::MissingCommandArgs),
    /// Run the Kubernetes operator, which applies StreamJob resources and scales pools of workers
    #[cfg(feature = "embedded")]
    Operator(operator::OperatorArgs),
    /// Sign and upload the releases to which sites are upgraded
    #[cfg(feature = "embedded")]
    Release(release::ReleaseArgs),
    #[cfg(not(feature = "embedded"))]
    #[command(hide = true)]
    Release(missing::MissingCommandArgs),
    /// Save a coordinator's address and your token for later commands
    Login(login::LoginArgs),
    /// Choose among the coordinators that you have logged in to
    Context(context::ContextArgs),
    #[command(flatten)]
    Remote(RemoteCommand),
    /// Print the version and the features of this build
    Version(format::OutputArgs),
    /// Print a completion script for your shell
    Completion(completion::CompletionArgs),
}

/// Commands that send requests to a coordinator.
#[derive(Subcommand)]
enum RemoteCommand {
    /// Submit a SQL file as a new job, or as a new revision of a running job
    Submit(submit::SubmitArgs),
    /// List jobs, checkpoints, savepoints, models, workers, coordinators, tiers, sites, releases, members, tokens,
    /// contexts or connectors
    Get(get::GetArgs),
    /// Show the details of anything that `efctl get` lists
    Describe(describe::DescribeArgs),
    /// Follow the rows of a job, and show an updating result as a table
    Tail(tail::TailArgs),
    /// Show what needs attention in the cluster or limits a job, and how to fix it
    Why(why::WhyArgs),
    /// Show the events of a job
    Events(events::EventsArgs),
    /// Show the log lines of a job's workers, or of sites
    Logs(logs::LogsArgs),
    /// Show the activity of jobs and workers, refreshed every second
    Top(top::TopArgs),
    /// Take a checkpoint of a job now
    Checkpoint(checkpoint::CheckpointArgs),
    /// Take a savepoint of a running job; it is retained until you delete it
    #[command(visible_alias = "sp")]
    Savepoint(savepoint::SavepointArgs),
    /// Register model versions, and promote, roll out or roll back a version
    #[command(visible_alias = "models")]
    Model(model::ModelArgs),
    /// Change the parallelism of a running job
    Rescale(rescale::RescaleArgs),
    /// Stop a job gracefully after a final checkpoint, optionally with a savepoint
    Stop(stop::StopArgs),
    /// Start a stopped, failed or cancelled job again from its savepoint or last checkpoint
    Resume(resume::ResumeArgs),
    /// Cancel a job immediately, without a final checkpoint
    Cancel(cancel::CancelArgs),
    /// Stop scheduling tasks on a worker; its current tasks keep running
    Cordon(worker::CordonArgs),
    /// Allow scheduling tasks on a cordoned worker again
    Uncordon(worker::CordonArgs),
    /// Cordon a worker and move its tasks to other workers
    Drain(worker::DrainArgs),
    /// Create join tokens for machines and login tokens for users
    Token(token::TokenArgs),
    /// Upgrade sites to a release, in waves
    Upgrade(upgrade::UpgradeArgs),
    /// Change the labels of a site
    Label(site_settings::LabelArgs),
    /// Change a site's log level or disk budget, or decide on its held rows
    Set(site_settings::SetArgs),
    /// Delete a job, savepoint, worker, coordinator, site, release, member, token or context
    Delete(delete::DeleteArgs),
    /// Show or replace the cluster's root certificate
    Ca(ca::CaArgs),
    /// Show the audit log, and check that it was not altered
    Audit(audit::AuditArgs),
}

impl RemoteCommand {
    fn open_session(&self, connection: &ConnectionArgs) -> Result<CliSession, Exit> {
        let is_local = match self {
            RemoteCommand::Get(args) => args.is_local(),
            RemoteCommand::Describe(args) => args.is_local(),
            RemoteCommand::Delete(args) => args.is_local(),
            _ => false,
        };
        if is_local { CliSession::without_login() } else { CliSession::open(connection) }
    }

    fn changes(&self) -> bool {
        match self {
            RemoteCommand::Get(_)
            | RemoteCommand::Describe(_)
            | RemoteCommand::Events(_)
            | RemoteCommand::Logs(_)
            | RemoteCommand::Top(_) => false,
            RemoteCommand::Audit(_) | RemoteCommand::Tail(_) | RemoteCommand::Why(_) => false,
            RemoteCommand::Model(args) => args.changes(),
            RemoteCommand::Ca(args) => args.changes(),
            RemoteCommand::Upgrade(args) => args.changes(),
            RemoteCommand::Label(_) | RemoteCommand::Set(_) => true,
            RemoteCommand::Submit(_)
            | RemoteCommand::Savepoint(_)
            | RemoteCommand::Checkpoint(_)
            | RemoteCommand::Rescale(_)
            | RemoteCommand::Stop(_)
            | RemoteCommand::Resume(_)
            | RemoteCommand::Cancel(_) => true,
            RemoteCommand::Cordon(_)
            | RemoteCommand::Uncordon(_)
            | RemoteCommand::Drain(_)
            | RemoteCommand::Delete(_)
            | RemoteCommand::Token(_) => true,
        }
    }

    async fn run(self, session: &mut CliSession) -> Result<(), Exit> {
        if self.changes() {
            session.name_context();
        }

        match self {
            RemoteCommand::Submit(args) => submit::run(args, session).await,
            RemoteCommand::Get(args) => get::run(args, session).await,
            RemoteCommand::Describe(args) => describe::run(args, session).await,
            RemoteCommand::Tail(args) => tail::run(args, session).await,
            RemoteCommand::Why(args) => why::run(args, session).await,
            RemoteCommand::Events(args) => events::run(args, session).await,
            RemoteCommand::Logs(args) => logs::run(args, session).await,
            RemoteCommand::Top(args) => top::run(args, session).await,
            RemoteCommand::Checkpoint(args) => checkpoint::run(args, session).await,
            RemoteCommand::Savepoint(args) => savepoint::run(args, session).await,
            RemoteCommand::Model(args) => model::run(args, session).await,
            RemoteCommand::Rescale(args) => rescale::run(args, session).await,
            RemoteCommand::Stop(args) => stop::run(args, session).await,
            RemoteCommand::Resume(args) => resume::run(args, session).await,
            RemoteCommand::Cancel(args) => cancel::run(args, session).await,
            RemoteCommand::Cordon(args) => worker::cordon(args, true, session).await,
            RemoteCommand::Uncordon(args) => worker::cordon(args, false, session).await,
            RemoteCommand::Drain(args) => worker::drain(args, session).await,
            RemoteCommand::Token(args) => token::run(args, session).await,
            RemoteCommand::Upgrade(args) => upgrade::run(args, session).await,
            RemoteCommand::Label(args) => site_settings::label(args, session).await,
            RemoteCommand::Set(args) => site_settings::set(args, session).await,
            RemoteCommand::Delete(args) => delete::run(args, session).await,
            RemoteCommand::Ca(args) => ca::run(args, session).await,
            RemoteCommand::Audit(args) => audit::run(args, session).await,
        }
    }
}

fn main() -> ExitCode {
    #[cfg(feature = "small")]
    if let Some(ended) = ef_client::program::main() {
        return ended;
    }

    #[cfg(feature = "embedded")]
    match std::env::args_os().next().as_deref().and_then(|path| std::path::Path::new(path).file_name()?.to_str()) {
        Some("ef-coordinator") => return ef_coordinator::cli::main(),
        Some("ef-worker") => return ef_worker::command_line::main(),
        _ => {}
    }

    let cli = parse_command_line();
    let ended = match cli.command {
        #[cfg(feature = "embedded")]
        Command::Camera(command) => camera::run(command),
        #[cfg(not(feature = "embedded"))]
        Command::Camera(_) => Err(missing::run("camera")),
        #[cfg(feature = "small")]
        Command::Build(args) => build::run(args),
        #[cfg(not(feature = "small"))]
        Command::Build(_) => Err(missing::run("build")),
        #[cfg(feature = "small")]
        Command::Sample(args) => sample::run(args),
        #[cfg(not(feature = "small"))]
        Command::Sample(_) => Err(missing::run("sample")),
        #[cfg(feature = "small")]
        Command::Test(args) => test::run(args),
        #[cfg(not(feature = "small"))]
        Command::Test(_) => Err(missing::run("test")),
        #[cfg(feature = "small")]
        Command::Run(args) => run::run(args),
        #[cfg(feature = "small")]
        Command::Explain(args) if args.places => block_on(async {
            let mut session = CliSession::open(&cli.connection)?;
            explain::ask(args, &mut session).await
        }),
        #[cfg(feature = "small")]
        Command::Explain(args) => explain::run(args),
        #[cfg(feature = "small")]
        Command::Demo(args) => demo::run(args),
        #[cfg(feature = "small")]
        Command::Cluster(args) => block_on(cluster::run(args)),
        #[cfg(feature = "embedded")]
        Command::Serve(args) => serve::run(args),
        #[cfg(not(feature = "small"))]
        Command::Run(_) => Err(missing::run("run")),
        #[cfg(not(feature = "small"))]
        Command::Explain(_) => Err(missing::run("explain")),
        #[cfg(not(feature = "small"))]
        Command::Demo(_) => Err(missing::run("demo")),
        #[cfg(not(feature = "small"))]
        Command::Cluster(_) => Err(missing::run("cluster")),
        #[cfg(not(feature = "embedded"))]
        Command::Serve(_) => Err(missing::run("serve")),
        #[cfg(feature = "embedded")]
        Command::Apply(args) => {
            block_on(async { apply::run(args, &mut CliSession::for_change(&cli.connection)?).await })
        }
        #[cfg(feature = "embedded")]
        Command::Operator(args) => block_on(operator::run(args, &cli.connection)),
        #[cfg(feature = "embedded")]
        Command::Release(args) => block_on(release::run(args, &cli.connection)),
        #[cfg(not(feature = "embedded"))]
        Command::Apply(_) => Err(missing::run("apply")),
        #[cfg(not(feature = "embedded"))]
        Command::Release(_) => Err(missing::run("release")),
        Command::Login(args) => block_on(login::run(args, &cli.connection)),
        Command::Context(args) => contexts(args, &cli.connection),
        Command::Remote(command) => block_on(async {
            let mut session = command.open_session(&cli.connection)?;
            let ended = command.run(&mut session).await;
            session.follow_root();
            ended
        }),
        Command::Version(output) => version::run(output),
        Command::Completion(args) => completion::run(args),
    };

    let code = ended.err().unwrap_or(Exit::Done).report();
    #[cfg(feature = "embedded")]
    if ef_worker::agent::WorkerHost::has_stuck_tasks() {
        let status = (0..=u8::MAX).find(|status| ExitCode::from(*status) == code).unwrap_or(1);
        // SAFETY: ends the process; standard output is flushed line by line.
        unsafe { libc::_exit(status.into()) }
    }
    code
}

/// Exits after printing the help, or a usage error with advice.
fn parse_command_line() -> Cli {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    #[cfg(feature = "embedded")]
    if arguments.iter().any(|argument| argument == "serve") {
        return ef_logs::parse_with_environment(Some("serve"));
    }

    let matches = Cli::command().try_get_matches().unwrap_or_else(|mut error| {
        if error.use_stderr() {
            corrections::add_advice(&mut error, &Cli::command(), &arguments);
        }
        error.exit()
    });

    corrections::list_warnings(&matches).iter().for_each(|warning| tell(format_args!("warning: {warning}")));
    Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

/// Runs an async command on the calling thread, not on a pool thread: the kernel kills the processes of a local cluster
/// when the thread that started them ends.
fn block_on(work: impl Future<Output = Result<(), Exit>>) -> Result<(), Exit> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Exit::Failed(format!("cannot start the async runtime: {error}")))?.block_on(work)
}

fn contexts(args: context::ContextArgs, connection: &ConnectionArgs) -> Result<(), Exit> {
    exit::print(&context::run(args, connection, &context::locate_store()?)?)
}
