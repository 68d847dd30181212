//! `efctl context use|show`: manages the coordinators that the user has logged in to.

use super::connection::ConnectionArgs;
use super::format::{self, ListFormat, OutputArgs, document};
use clap::Subcommand;
use ef_client::contexts::{Context, Contexts, Store};
use ef_client::show::human::or_nothing;
use ef_client::show::table::{Column, Table};
use ef_proto::error::{Error, ErrorCode};
use serde_json::{Value, json};

#[derive(clap::Args)]
pub struct ContextArgs {
    #[command(subcommand)]
    what: ContextCommand,
}

#[derive(Subcommand)]
enum ContextCommand {
    /// Make this the current context for later commands
    Use {
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show the current context, or the one named by --context
    Show {
        /// Output format
        #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "table")]
        output: ListFormat,
    },
}

/// Runs an `efctl context` subcommand and returns the text to print.
pub fn run(args: ContextArgs, connection: &ConnectionArgs, store: &Store) -> Result<String, Error> {
    match args.what {
        ContextCommand::Show { output } => {
            let contexts = store.read()?;
            let none = || Error::new(ErrorCode::NotFound, "no context is in use; `efctl context use NAME` chooses one");
            let found = match &connection.context {
                Some(name) => contexts.find(name)?,
                None => contexts.current().ok_or_else(none)?,
            };
            Ok(format_contexts(std::slice::from_ref(found), &contexts, output))
        }
        ContextCommand::Use { name, output } => store.change(|contexts| {
            let context = contexts.find(&name)?.clone();
            contexts.current = Some(name.clone());
            let document = convert_to_json(&context, contexts);
            Ok(format::format_output(&document, output.format, |_| format!("context {name} is in use\n")))
        }),
    }
}

pub fn locate_store() -> Result<Store, Error> {
    let message = "cannot locate the saved contexts: neither HOME nor XDG_CONFIG_HOME is set";
    Store::of_user().ok_or_else(|| Error::new(ErrorCode::Unavailable, message))
}

fn format_contexts(selected: &[Context], saved: &Contexts, output: ListFormat) -> String {
    match output {
        ListFormat::Table | ListFormat::Wide => tabulate(selected, saved, output == ListFormat::Wide).to_string(),
        ListFormat::Json | ListFormat::Yaml => {
            document(&Value::from_iter(selected.iter().map(|context| convert_to_json(context, saved))), output)
        }
    }
}

/// Has only the id of the token, never its secret.
pub fn convert_to_json(context: &Context, saved: &Contexts) -> Value {
    json!({
        "name": context.name,
        "current": saved.current.as_ref() == Some(&context.name),
        "coordinator": context.coordinator,
        "token": context.token().ok().flatten().map(|token| token.id),
        "ca": context.ca.as_ref().map(|path| path.display().to_string()),
        "insecure": context.insecure,
    })
}

pub fn tabulate(selected: &[Context], saved: &Contexts, wide: bool) -> Table {
    let names = ["CURRENT", "NAME", "COORDINATOR", "TOKEN", "CA"].into_iter().take(if wide { 5 } else { 3 });
    let mut table = Table::new(names.map(Column::new).collect());

    for context in selected {
        let fields = convert_to_json(context, saved);
        let marker = if fields["current"] == true { "*" } else { "" };
        let mut cells = vec![marker.into(), context.name.clone(), context.coordinator.clone()];
        if wide {
            cells.extend(["token", "ca"].map(|field| or_nothing(fields[field].as_str().unwrap_or_default())));
        }
        table.push(&context.name, cells);
    }
    table
}
