//! `efctl completion bash|zsh|fish|elvish|powershell`.

use super::Cli;
use super::exit::{self, Exit};
use clap::CommandFactory;
use clap_complete::Shell;

#[derive(clap::Args)]
pub struct CompletionArgs {
    shell: Shell,
}

pub fn run(args: CompletionArgs) -> Result<(), Exit> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "efctl", &mut script);
    exit::print(&String::from_utf8_lossy(&script))
}
