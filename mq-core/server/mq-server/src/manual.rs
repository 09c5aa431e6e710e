//! `mq completions` and `mq manpages`: generates both from the definition of the command line.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use clap_complete::aot::{Shell, generate};

use crate::arguments::Arguments;

pub(crate) fn print_completions(shell: Shell) -> Result<()> {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script: Vec<u8> = Vec::new();
    generate(shell, &mut Arguments::definition(), "mq", &mut script);
    std::io::stdout().write_all(&script).context("cannot write the completions to stdout")
}

pub(crate) fn write_man_pages(directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(Arguments::definition(), directory))
        .with_context(|| format!("cannot write the man pages into {}", directory.display()))
}
