//! Asks before a command does something that cannot be undone.

use anyhow::{Context, Result, ensure};
use clap::Args;
use process_support::printable::Printable;
use std::fmt::Display;
use std::io::{IsTerminal, Write, stderr, stdin};

#[derive(Args, Clone, Copy)]
pub(crate) struct Confirmation {
    /// Do not ask before a change that cannot be undone
    #[arg(short, long, global = true)]
    yes: bool,
}

impl Confirmation {
    /// `effect` completes the sentence "On `target`, this ...".
    /// Without a terminal, only `--yes` confirms.
    pub(crate) fn ask(self, target: &dyn Display, effect: &str) -> Result<()> {
        if self.yes {
            return Ok(());
        }
        ensure!(
            stdin().is_terminal(),
            "on {target}, this {effect}; add --yes to confirm"
        );
        let mut reply = String::new();
        let question = format!("On {target}, this {effect}. Continue?");
        write!(stderr(), "{} [y/N] ", Printable(&question))
            .and_then(|()| stdin().read_line(&mut reply))
            .context("cannot read the reply")?;
        let reply = reply.trim().to_lowercase();
        ensure!(
            reply == "y" || reply == "yes",
            "cancelled; nothing was changed"
        );
        Ok(())
    }
}
