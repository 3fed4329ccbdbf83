//! Asks before a command does something that cannot be undone.

use crate::output;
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
    /// Whether [`Confirmation::ask`] could succeed.
    pub(crate) fn is_possible(self) -> bool {
        self.yes || stdin().is_terminal()
    }

    /// For a command that scripts may run without `--yes`. If it does not ask, it states the effect.
    pub(crate) fn ask_on_terminal(self, target: &dyn Display, effect: &str) -> Result<()> {
        if !self.yes && stdin().is_terminal() {
            return self.ask(target, effect);
        }
        output::note(&format!("this {effect}"));
        Ok(())
    }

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

#[derive(Args)]
pub(crate) struct Confirmed<T: Args> {
    #[command(flatten)]
    pub(crate) args: T,
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
}

impl<T: Args> Confirmed<T> {
    /// Asks if `effect` finds one.
    pub(crate) fn confirm(
        self,
        target: &dyn Display,
        effect: impl FnOnce(&T) -> Option<String>,
    ) -> Result<T> {
        effect(&self.args).map_or(Ok(()), |it| self.confirmation.ask(target, &it))?;
        Ok(self.args)
    }
}
