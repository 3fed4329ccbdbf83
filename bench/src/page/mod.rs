//! `report`: one self-contained HTML page from the JSON that other commands wrote. It loads nothing and runs no script; the raw figures are
//! in it as links.
//!
//! ```text
//! files -> input   which of them hold what; what is damaged is named and left out
//!            |     model     their shapes
//!          series  rounds of the same workload become one series with a median
//!            |
//!          html <- plots: bars, curves on axis, in the colours of style.css
//! ```

mod axis;
mod html;
mod input;
mod model;
mod numbers;
mod plots;
mod series;
mod tables;

use std::fs;
use std::io::{Write, stderr, stdout};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use input::Input;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// JSON result files, or directories that contain them
    #[arg(long, required = true, num_args = 1.., value_name = "DIR|FILE")]
    runs: Vec<PathBuf>,
    /// HTML file to write
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Suite results with their targets, as written by scripts/bench
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
    /// Description of the measured build, shown in the report
    #[arg(long, value_name = "TEXT")]
    measured: Option<String>,
}

pub fn run(arguments: Arguments) -> Result<()> {
    let mut input = Input::read(&arguments.runs, arguments.results.as_deref())?;
    input.measured = arguments.measured;
    for line in &input.left_out {
        writeln!(stderr(), "millrace-bench: skipped: {line}").context("cannot write the output")?;
    }
    ensure!(!input.is_empty(), "no valid result files were found");
    let page = html::page(&input)?;
    fs::write(&arguments.out, page)
        .with_context(|| format!("cannot write {}", arguments.out.display()))?;
    writeln!(stdout(), "wrote {}", arguments.out.display()).context("cannot write the output")
}
