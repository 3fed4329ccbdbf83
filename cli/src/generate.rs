//! `millrace generate`: man pages and the Markdown reference, both from the clap definitions of the programs.

use crate::output;
use anyhow::{Context, Result};
use clap::{Arg, ArgAction, Subcommand};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

const INTRODUCTION: &str = "# Command-line reference

<!-- Generated from the code by `millrace generate markdown`. Do not edit. -->

Every program and subcommand also prints its options with `--help`. A program exits with status 0 on success, and with status 1 and a
message on stderr on failure. [Configuration](configuration.md) describes the settings of the two servers.

";

const TABLE_HEAD: &str = "\n| Argument | Description |\n|---|---|\n";
/// An option that so many commands have is described once.
const COMMON_USES_MIN: usize = 20;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Write a man page for each program and subcommand
    Man {
        /// The directory to write to; created if it is missing
        directory: PathBuf,
    },
    /// Print the command-line reference
    Markdown,
}

pub(crate) fn run(command: Command, mut programs: [clap::Command; 4]) -> Result<()> {
    match command {
        Command::Man { directory } => {
            let failed = || format!("cannot write man pages to {}", directory.display());
            std::fs::create_dir_all(&directory).with_context(failed)?;
            for program in programs {
                clap_mangen::generate_to(program, &directory).with_context(failed)?;
            }
            Ok(())
        }
        Command::Markdown => {
            let mut page = INTRODUCTION.to_owned();
            for program in &programs {
                let name = program.get_name();
                page += &format!("- [`{name}`](#{name})\n");
            }
            programs.iter_mut().for_each(clap::Command::build);
            let common = common_rows(&programs);
            page += "\n## Common options\n\nEach command names those that it takes.\n";
            page += TABLE_HEAD;
            page.extend(common.iter().cloned());
            for program in &programs {
                section(&mut page, program, &[], &[], &common);
            }
            output::write(page.as_bytes())
        }
    }
}

/// The rows of the options that many commands have, such as the connection flags.
fn common_rows(programs: &[clap::Command]) -> BTreeSet<String> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut commands = Vec::from_iter(programs);
    while let Some(command) = commands.pop() {
        let is_option = |it: &&Arg| is_documented(it) && it.get_long().is_some();
        for arg in command.get_arguments().filter(is_option) {
            *counts.entry(row(arg)).or_default() += 1;
        }
        commands.extend(command.get_subcommands());
    }
    counts.retain(|_, count| *count >= COMMON_USES_MIN);
    counts.into_keys().collect()
}

/// Appends a command and its subcommands. `inherited` are the global options that an enclosing section lists.
fn section(
    page: &mut String,
    command: &clap::Command,
    parents: &[&str],
    inherited: &[&Arg],
    common: &BTreeSet<String>,
) {
    let path = [parents, &[command.get_name()]].concat();
    let level = if parents.is_empty() { "##" } else { "###" };
    *page += &format!("\n{level} {}\n\n", path.join(" "));
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        *page += &format!("{about}\n\n");
    }
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").lines().map(str::trim);
    *page += &format!("```text\n{}\n```\n", usage.collect::<Vec<_>>().join("\n"));

    let is_inherited = |arg: &Arg| inherited.iter().any(|it| it.get_id() == arg.get_id());
    let (shared, own): (Vec<&Arg>, Vec<&Arg>) = command
        .get_arguments()
        .filter(|arg| is_documented(arg))
        .partition(|arg| is_inherited(arg));
    let is_common = |arg: &&&Arg| common.contains(&row(arg));
    let rows = Vec::from_iter(own.iter().filter(|it| !is_common(it)).map(|it| row(it)));
    if !rows.is_empty() {
        *page += TABLE_HEAD;
        page.extend(rows);
    }
    let flags = own.iter().filter(is_common).filter_map(|it| it.get_long());
    if let Some(flags) = listed("[Common options](#common-options)", flags) {
        *page += &format!("\n{}.\n", flags.replace(" `", " `--"));
    }
    if !shared.is_empty() {
        *page += &format!(
            "\nAlso takes the global options of `{}`.\n",
            parents.join(" ")
        );
    }
    let global = own.iter().filter(|arg| arg.is_global_set());
    let inherited: Vec<&Arg> = inherited.iter().chain(global).copied().collect();
    for subcommand in command.get_subcommands() {
        if !subcommand.is_hide_set() && subcommand.get_name() != "help" {
            section(page, subcommand, &path, &inherited, common);
        }
    }
}

fn is_documented(arg: &Arg) -> bool {
    !arg.is_hide_set() && !matches!(arg.get_action(), ArgAction::Help | ArgAction::Version)
}

fn row(arg: &Arg) -> String {
    let short = arg.get_short().map(|letter| format!("-{letter}, "));
    let name = format!("{}{arg}", short.unwrap_or_default());
    let mut sentences = Vec::new();
    if let Some(help) = arg.get_long_help().or(arg.get_help()) {
        let help = help.to_string();
        let words: Vec<&str> = help.split_whitespace().collect();
        sentences.push(words.join(" ").trim_end_matches('.').to_owned());
    }
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set());
        sentences.extend(listed("Values", values.map(|value| value.get_name())));
        let defaults = arg.get_default_values().iter();
        sentences.extend(listed("Default", defaults.filter_map(|it| it.to_str())));
    }
    let variable = arg.get_env().and_then(|name| name.to_str());
    sentences.extend(listed("Environment", variable.into_iter()));
    if arg.is_global_set() {
        sentences.push("Global".to_owned());
    }
    let description: Vec<String> = sentences.iter().map(|it| format!("{it}.")).collect();
    let [name, description] = [name, description.join(" ")].map(|it| it.replace('|', "\\|"));
    format!("| `{name}` | {description} |\n")
}

fn listed<'a>(label: &str, items: impl Iterator<Item = &'a str>) -> Option<String> {
    let items: Vec<String> = items.map(|item| format!("`{item}`")).collect();
    (!items.is_empty()).then(|| format!("{label}: {}", items.join(", ")))
}
