//! Asks the user to confirm an action, unless `--yes` is given.

use std::io::{BufRead, Write};

use anyhow::{Result, ensure};
use clap::Args;

/// The confirmation of an action that cannot be undone.
#[derive(Debug, Args)]
pub(crate) struct ConfirmationFlag {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

impl ConfirmationFlag {
    /// Waits until the user has typed the name once more.
    pub(crate) fn wait_for(&self, action: &str, name: &str) -> Result<()> {
        if self.yes { Ok(()) } else { confirm_name(action, name, "--yes skips the question") }
    }
}

fn confirm_name(action: &str, name: &str, skip: &str) -> Result<()> {
    ensure!(prompt_for_name(action, name)? == name, "nothing was done: {name} was not typed ({skip})");
    Ok(())
}

/// Prompts for the name and returns what the user types.
pub(crate) fn prompt_for_name(action: &str, name: &str) -> Result<String> {
    let mut prompt = std::io::stderr().lock();
    let _ = write!(prompt, "{action}. Type {name} to continue: ");
    let _ = prompt.flush();
    let mut input = String::new();
    std::io::stdin().lock().read_line(&mut input)?;
    Ok(input.trim().to_owned())
}
