//! `millrace losses`: lists the partitions that may have lost records, or acknowledges that.

use crate::confirm::Confirmed;
use crate::control::args::AskArgs;
use crate::control::{check_target, client, form, on_runtime, show};
use crate::health::storage_health;
use crate::target::{Access, Sources};
use anyhow::Result;
use clap::Args;
use std::process::ExitCode;

#[derive(Args)]
pub(crate) struct LossesArgs {
    /// Only the partitions of this topic
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Acknowledge the listed losses
    #[arg(long)]
    acknowledge: bool,
    #[command(flatten)]
    ask: AskArgs,
}

pub(crate) fn run(mut command: Confirmed<LossesArgs>, sources: &Sources) -> Result<ExitCode> {
    let access = Access::change_if(command.args.acknowledge);
    let cluster = check_target(&mut command.args.ask, sources, access)?;
    let args = command.confirm(&cluster, |it| {
        (it.acknowledge).then(|| "erases the record of these losses".to_owned())
    })?;
    on_runtime(execute(args))
}

async fn execute(args: LossesArgs) -> anyhow::Result<ExitCode> {
    let form = form(args.ask.json);
    let client = client(args.ask)?;
    let answer =
        storage_health::losses(&client, args.topic.as_deref(), args.acknowledge, form).await?;
    Ok(show(answer))
}
