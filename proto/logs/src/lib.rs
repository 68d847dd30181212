//! The setup that coordinator, worker and `efctl` share: the log on standard error, and flags from the environment.

mod environment;
mod tap;

pub use environment::parse_with_environment;
pub use tap::{TappedLine, take_tapped_lines, tap};

use ef_proto::redaction::redact_log_line;
use std::fmt::Display;
use std::io::{self, Write};
use std::sync::OnceLock;
use tracing::{Level, Subscriber};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{EnvFilter, Layer, fmt, reload};

/// Replaces the filter of this process's log.
static SET_LEVEL: OnceLock<Box<dyn Fn(Option<Level>) + Send + Sync>> = OnceLock::new();

/// Overrides the log level of this process. None restores the level of its start.
pub fn set_level(level: Option<Level>) {
    if let Some(set) = SET_LEVEL.get() {
        set(level);
    }
}

/// Standard error, without the secrets that this process has seen. `tracing` writes a whole line at a time.
struct RedactedStderr;

impl Write for RedactedStderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut line = String::from_utf8_lossy(bytes).into_owned();
        redact_log_line(&mut line);
        io::stderr().write_all(line.as_bytes()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum LogFormat {
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

// The command-line flags that configure logging, shared by all binaries.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct LogFlags {
    /// The format of the log on standard error
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    log_format: LogFormat,
}

impl LogFlags {
    /// Returns the `tracing` layer that writes the log to standard error. `level` applies unless RUST_LOG is set.
    pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>(self, level: &str) -> Box<dyn Layer<S> + Send + Sync> {
        let initial = level.to_string();
        let filter_for = move |level: Option<Level>| match level {
            None => EnvFilter::try_from_default_env().unwrap_or_else(|_| initial.as_str().into()),
            // Libraries log each network frame at the lowest levels.
            Some(level) => format!("{},ef_={level}", level.min(Level::INFO)).into(),
        };
        let (filter, handle) = reload::Layer::new(filter_for(None));

        // A process has one log. Reloading fails only after that has been dropped.
        let _ = SET_LEVEL.set(Box::new(move |level| drop(handle.reload(filter_for(level)))));
        // Drop a log line that cannot be written. By default `tracing` reports that failure on standard error, and
        // panics if it cannot write there either.
        let layer = fmt::layer().with_writer(|| RedactedStderr).log_internal_errors(false);

        match self.log_format {
            LogFormat::Text => layer.and_then(tap::TapLayer).with_filter(filter).boxed(),
            LogFormat::Json => layer
                .json()
                .flatten_event(true)
                .with_span_list(false)
                .and_then(tap::TapLayer)
                .with_filter(filter)
                .boxed(),
        }
    }

    /// Logs the fatal error that ends the process.
    pub fn fatal(self, error: impl Display) {
        match self.log_format {
            // Ignore write errors, because standard error may be closed.
            LogFormat::Text => drop(writeln!(io::stderr(), "error: {error}")),
            LogFormat::Json => tracing::error!("{error}"),
        }
    }
}
