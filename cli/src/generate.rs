//! `millrace generate`: man pages and the Markdown reference, both from the clap definitions of the programs.

use crate::output;
use anyhow::{Context, Result};
use clap::{Arg, ArgAction, Subcommand};
use std::path::PathBuf;

const INTRODUCTION: &str = "# Command-line reference

<!-- Generated from the code by `millrace generate markdown`. Do not edit. -->

Every program and subcommand also prints its options with `--help`. A program exits with status 0 on success, and with status 1 and a
message on stderr on failure. [Configuration](configuration.md) describes the settings of the two servers.

";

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

pub(crate) fn run(command: Command, programs: [clap::Command; 4]) -> Result<()> {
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
            for mut program in programs {
                program.build();
                section(&mut page, &program, &[], &[]);
            }
            output::write(page.as_bytes())
        }
    }
}

/// Appends a command and its subcommands. `inherited` are the global options that an enclosing section lists.
fn section(page: &mut String, command: &clap::Command, parents: &[&str], inherited: &[&Arg]) {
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
    if !own.is_empty() {
        *page += "\n| Argument | Description |\n|---|---|\n";
        page.extend(own.iter().map(|arg| row(arg)));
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
            section(page, subcommand, &path, &inherited);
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
