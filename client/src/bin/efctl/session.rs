//! The environment of a command that talks to a coordinator: client, output streams, clock and Ctrl-C handling. Tests
//! replace each of them.

use super::connection::{CliEnvironment, ConnectionArgs, CoordinatorTarget};
use super::exit::Exit;
use super::format::{DescribeFormat, format_output};
use ef_client::contexts::Store;
use ef_client::output;
use ef_client::remote::Client;
use ef_client::show::table::Table;
use serde::Serialize;
use std::fmt::Display;
use std::io::{BufRead, BufReader, IsTerminal, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::Notify;

/// Interval at which `--watch` and `efctl top` refresh their tables.
const REFRESH: Duration = Duration::from_secs(1);

/// The environment of a command that talks to a coordinator: client, output streams, clock and Ctrl-C handling.
pub struct CliSession {
    pub client: Client,
    /// The name of the saved login context in use. Commands that change the cluster print it.
    pub context: Option<String>,
    /// The saved login whose token is used: the file that stores the logins, and the login's name.
    pub login: Option<(Store, String)>,
    /// Returns the current time in milliseconds since the Unix epoch.
    pub now: fn() -> u64,
    /// Whether stdout is a terminal.
    pub terminal: bool,
    pub refresh: Duration,
    pub interrupt: InterruptSource,
    /// Input for interactive prompts. None if stdin or stderr is not a terminal.
    pub person: Option<Box<dyn BufRead>>,
    /// The output format of a command that changes something. With JSON or YAML, stdout gets only the result, and the
    /// lines for users go to stderr.
    pub format: DescribeFormat,
    out: Box<dyn Write>,
    err: Box<dyn Write>,
}

/// Opens a client that also knows the coordinators that the cluster has advertised to earlier commands.
pub fn client(urls: &str, options: ef_client::remote::Options) -> Result<Client, ef_proto::error::Error> {
    match Store::of_user() {
        Some(logins) => Client::open_remembering(urls, options, &logins.0.with_file_name("coordinators")),
        None => Client::open(urls, options),
    }
}

impl CliSession {
    pub fn open(connection: &ConnectionArgs) -> Result<CliSession, Exit> {
        let CoordinatorTarget { urls, options, context, login } = connection.target(CliEnvironment::of_process())?;
        let context = context.filter(|_| std::io::stderr().is_terminal());
        Ok(CliSession { context, login, ..CliSession::of(client(&urls, options)?) })
    }

    /// A session for a command that sends no request, and so must work even if the saved login is broken.
    pub fn without_login() -> Result<CliSession, Exit> {
        Ok(CliSession::of(Client::connect(ef_client::remote::URL_DEFAULT, false)?))
    }

    #[cfg(feature = "embedded")]
    pub fn for_change(connection: &ConnectionArgs) -> Result<CliSession, Exit> {
        let mut session = CliSession::open(connection)?;
        session.name_context();
        Ok(session)
    }

    /// Shows which saved login a command is about to change the cluster with.
    pub fn name_context(&mut self) {
        if let Some(context) = self.context.clone() {
            self.tell(format_args!("context {context}: {}", self.client.urls()));
        }
    }

    pub fn of(client: Client) -> CliSession {
        CliSession {
            client,
            context: None,
            login: None,
            now: wall_ms,
            terminal: std::io::stdout().is_terminal(),
            refresh: REFRESH,
            interrupt: InterruptSource::Keyboard,
            person: asks_person().then(|| Box::new(BufReader::new(std::io::stdin())) as Box<dyn BufRead>),
            format: DescribeFormat::Text,
            out: Box::new(std::io::stdout()),
            err: Box::new(std::io::stderr()),
        }
    }

    /// A CLI session that writes to the given streams instead of stdout and stderr, for tests.
    #[cfg(test)]
    pub fn with(client: Client, out: Box<dyn Write>, err: Box<dyn Write>, interrupt: Arc<Notify>) -> CliSession {
        CliSession {
            now: || 10_000,
            terminal: false,
            refresh: Duration::from_millis(5),
            interrupt: InterruptSource::Test(interrupt),
            person: None,
            out,
            err,
            ..CliSession::of(client)
        }
    }

    /// While the cluster's root certificate is being replaced, updates the saved login token to pin the new root,
    /// before the old root is dropped.
    pub fn follow_root(&mut self) {
        let Some(root) = self.client.newer_root() else { return };
        let Some((store, name)) = &self.login else {
            return self.tell(format_args!(
                "the cluster has a new root certificate: replace the part between the first two dots of \
                 EFCTL_TOKEN with {root}, or create a new token"
            ));
        };

        let kept = store.change(|contexts| {
            let mut context = contexts.contexts.iter_mut().find(|context| context.name == *name);
            context.as_mut().map_or(Ok(()), |context| context.follow(root))
        });
        if let Err(error) = kept {
            self.tell(format_args!("the cluster's new root certificate cannot be saved: {error}"));
        }
    }

    pub fn now_ms(&self) -> u64 {
        (self.now)()
    }

    /// Prints to stdout, unless that is reserved for the result.
    pub fn print(&mut self, text: &str) -> Result<(), Exit> {
        if self.format == DescribeFormat::Text {
            return self.write_stdout(text);
        }
        let _ = self.err.write_all(text.as_bytes());
        Ok(())
    }

    /// Prints the result of a change, if JSON or YAML was asked for.
    pub fn print_result(&mut self, result: &impl Serialize) -> Result<(), Exit> {
        self.write_stdout(&format_output(result, self.format, |_| String::new()))
    }

    /// Prints a change as a line for users, and as a result for scripts.
    pub fn report(&mut self, result: &impl Serialize, line: impl Display) -> Result<(), Exit> {
        self.line(line)?;
        self.print_result(result)
    }

    pub fn print_table(&mut self, noun: &str, table: &Table) -> Result<(), Exit> {
        if table.rows.is_empty() {
            // On stderr, so that a script does not mistake the notice for a row.
            self.tell(format_args!("no {noun}s found"));
            return Ok(());
        }
        self.print(&table.to_string())
    }

    /// If the reader has closed the pipe, returns `Err(Exit::Done)`, which ends the command successfully.
    fn write_stdout(&mut self, text: &str) -> Result<(), Exit> {
        match output::write(&mut *self.out, text) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Exit::Done),
            Err(message) => Err(Exit::Failed(message)),
        }
    }

    pub fn line(&mut self, line: impl Display) -> Result<(), Exit> {
        self.print(&format!("{line}\n"))
    }

    /// Writes a line to stderr, ignoring errors.
    pub fn tell(&mut self, line: impl Display) {
        let _ = writeln!(self.err, "{line}");
    }

    /// Asks a yes/no question and returns whether the user answered yes.
    pub fn agrees(&mut self, question: &str) -> bool {
        let Some(person) = &mut self.person else { return false };
        let _ = write!(self.err, "{question} [y/N] ").and_then(|()| self.err.flush());
        let mut answer = String::new();
        person.read_line(&mut answer).is_ok() && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
    }

    /// Awaits `work`. On Ctrl-C, prints `pending_message` instead, which explains what is still running and how to stop it.
    pub async fn unless_interrupted<T, E>(
        &mut self,
        pending_message: impl Display,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Exit>
    where
        Exit: From<E>,
    {
        let interrupt = self.interrupt.clone();
        tokio::select! {
            done = work => Ok(done?),
            () = interrupt.happens() => {
                self.tell(format_args!("\n{pending_message}"));
                Err(Exit::Interrupted)
            }
        }
    }
}

/// The source of a command's Ctrl-C interrupts: the real signal, or a test that simulates it.
#[derive(Clone)]
pub enum InterruptSource {
    Keyboard,
    /// Simulated Ctrl-C, because the test process must not receive real signals.
    #[cfg_attr(not(test), expect(dead_code, reason = "made by tests only"))]
    Test(Arc<Notify>),
}

impl InterruptSource {
    pub async fn happens(&self) {
        match self {
            // If no handler can be installed, Ctrl-C simply ends the process.
            InterruptSource::Keyboard if tokio::signal::ctrl_c().await.is_err() => std::future::pending().await,
            InterruptSource::Keyboard => {}
            InterruptSource::Test(notify) => notify.notified().await,
        }
    }
}

fn asks_person() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

fn wall_ms() -> u64 {
    #[expect(clippy::disallowed_methods, reason = "ages shown to the user need the wall clock")]
    let now = SystemTime::now();
    now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
