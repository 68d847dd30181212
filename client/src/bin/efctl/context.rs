//! `efctl context list|use|show|delete`: manages the coordinators that the user has logged in to.

use super::connection::ConnectionArgs;
use super::get::{ListFormat, document};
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
    /// List all contexts
    #[command(visible_alias = "ls")]
    List {
        #[arg(short, long, value_enum, default_value = "table")]
        output: ListFormat,
    },
    /// Make this the current context for later commands
    Use { name: String },
    /// Show the current context, or the one named by --context
    Show {
        #[arg(short, long, value_enum, default_value = "table")]
        output: ListFormat,
    },
    /// Delete a context and its saved token; the token stays valid until it is revoked
    #[command(visible_alias = "rm")]
    Delete { name: String },
}

/// Runs an `efctl context` subcommand and returns the text to print.
pub fn run(args: ContextArgs, connection: &ConnectionArgs, store: &Store) -> Result<String, Error> {
    match args.what {
        ContextCommand::List { output } => {
            let contexts = store.read()?;
            let all: Vec<&Context> = contexts.contexts.iter().collect();
            Ok(shown(&all, &contexts, output))
        }
        ContextCommand::Show { output } => {
            let contexts = store.read()?;
            let none = || Error::new(ErrorCode::NotFound, "no context is in use; `efctl context use NAME` chooses one");
            let found = match &connection.context {
                Some(name) => contexts.find(name)?,
                None => contexts.current().ok_or_else(none)?,
            };
            Ok(shown(&[found], &contexts, output))
        }
        ContextCommand::Use { name } => store.change(|contexts| {
            contexts.find(&name)?;
            contexts.current = Some(name.clone());
            Ok(format!("context {name} is in use\n"))
        }),
        ContextCommand::Delete { name } => {
            store.change(|contexts| contexts.delete(&name))?;
            Ok(format!("context {name} deleted\n"))
        }
    }
}

/// Formats saved login contexts. Only the id of a token is shown, never its secret.
fn shown(found: &[&Context], contexts: &Contexts, output: ListFormat) -> String {
    let token = |context: &Context| context.token().ok().flatten().map(|token| token.id);
    let ca = |context: &Context| context.ca.as_ref().map(|path| path.display().to_string());
    let in_use = |context: &Context| contexts.current.as_ref() == Some(&context.name);
    if matches!(output, ListFormat::Json | ListFormat::Yaml) {
        let all = found.iter().map(|context| {
            json!({
                "name": context.name, "current": in_use(context), "coordinator": context.coordinator,
                "token": token(context), "ca": ca(context), "insecure": context.insecure,
            })
        });
        return document(&Value::Array(all.collect()), output);
    }

    let wide = output == ListFormat::Wide;
    let names = ["CURRENT", "NAME", "COORDINATOR", "TOKEN", "CA"].into_iter().take(if wide { 5 } else { 3 });
    let mut table = Table::new(names.map(Column::new).collect());
    for context in found {
        let mut cells =
            vec![if in_use(context) { "*" } else { "" }.into(), context.name.clone(), context.coordinator.clone()];
        if wide {
            cells.extend([token(context), ca(context)].map(|text| or_nothing(&text.unwrap_or_default())));
        }
        table.push(&context.name, cells);
    }
    table.to_string()
}
