//! The steps of `millrace mirror reverse` and `millrace mirror rollback`, which use both clusters.

use super::changes::Mirrors;
use super::check::connect_source;
use super::reverse::{self, Pair, cut_of};
use super::rollback::{self, Plan, RollbackOptions, freeze};
use crate::control::answers::{Answer, Form};
use crate::model::records::RecordCount;
use crate::output::Table;
use crate::target::Brokers;
use anyhow::{Context, Result, ensure};
use control_api::handover::{Reversal, ReversalStep};
use control_api::mirror::{ImportKind, ImportedOffsets, MirrorChange, MirrorDefinition};
use dataplane::mirror::selection::Selection;
use kafka_client::{Client, block_on};
use serde_json::json;
use std::path::Path;

/// Keeps a call well below the size of a command.
const PARTITIONS_PER_CALL_MAX: usize = 1_000;
/// So many times in a row the log may end elsewhere than when its records were saved.
const SAVES_MAX: usize = 3;

/// The cluster that the command is run against, and the other one.
pub(crate) struct Clusters<'a> {
    pub(crate) brokers: &'a Brokers,
    /// If the controllers were asked: the id that the brokers must have.
    pub(crate) cluster_id: Option<&'a str>,
    pub(crate) source: &'a MirrorDefinition,
}

pub(crate) struct ReverseOptions<'a> {
    pub(crate) mirror: &'a str,
    pub(crate) creation: MirrorChange,
    pub(crate) save_to: Option<&'a Path>,
    pub(crate) form: Form,
}

impl Clusters<'_> {
    /// `work` gets a client of this cluster, and one of the source.
    fn connect<T>(
        &self,
        work: impl AsyncFnOnce(&mut Client, &mut Client) -> Result<T>,
    ) -> Result<T> {
        block_on(async {
            let mut here = self
                .brokers
                .connect()
                .await
                .context("cannot reach the brokers of --bootstrap")?;
            let mut source = connect_source(self.source)
                .await
                .context("cannot reach --source")?;
            let own_id = here.metadata(Some(&[])).await?.cluster_id;
            ensure!(
                self.cluster_id
                    .is_none_or(|it| own_id.as_deref() == Some(it)),
                "--bootstrap and --controllers name different clusters"
            );
            let source_id = source.metadata(Some(&[])).await?.cluster_id;
            ensure!(
                source_id != own_id,
                "--source and --bootstrap name the same cluster"
            );
            work(&mut here, &mut source).await
        })
    }
}

/// Every step can be repeated. `confirm` gets the risk, to follow the word "This".
pub(crate) async fn reverse(
    mirrors: &Mirrors<'_>,
    clusters: &Clusters<'_>,
    options: ReverseOptions<'_>,
    confirm: impl FnOnce(&str) -> Result<()>,
) -> Result<Answer> {
    let name = options.mirror;
    let selection = Selection::new(&clusters.source.filter)?;
    let pairs = clusters
        .connect(async |here, source| reverse::find_pairs(source, here, &selection).await)?;
    ensure!(
        !pairs.is_empty(),
        "the source has no selected topic that was promoted from this cluster"
    );
    if let Some(pair) = pairs.iter().find(|it| it.handover.is_rolled_back) {
        anyhow::bail!(
            "topic {} was rolled back to this cluster; leave it out with --exclude-topic",
            pair.name
        );
    }
    let records = clusters.connect(async |here, _| count_after_cuts(here, &pairs).await)?;
    confirm(&format!(
        "makes {} topics read-only here, and replaces their group offsets and {records} after the cut with the source's",
        pairs.len()
    ))?;
    mirrors.create(name, options.creation).await?;
    for pair in &pairs {
        mirrors
            .reverse_topic(name, step(pair, ReversalStep::Freeze))
            .await?;
    }
    let status = mirrors.find(name).await?;
    let is_frozen = |pair: &&Pair| {
        status
            .topics
            .iter()
            .any(|it| it.id == pair.local_id && it.record.is_frozen)
    };
    let frozen = Vec::from_iter(pairs.iter().filter(is_frozen));
    let names = Vec::from_iter(frozen.iter().map(|it| it.name.as_str()));
    let groups = match names.is_empty() {
        true => Vec::new(),
        false => clusters.connect(async |here, _| rollback::read_groups(here, &names).await)?,
    };
    let mut table = Table::new(&["topic", "saved_records", "file"]);
    for pair in frozen {
        let (plans, saved) = clusters
            .connect(async |here, source| save(here, source, pair, options.save_to).await)?;
        let partitions = Vec::from_iter((0..pair.partitions as u32).map(|it| (pair.local_id, it)));
        for group in groups
            .iter()
            .filter(|it| it.offsets.keys().any(|(topic, _)| *topic == pair.name))
        {
            for removed in partitions.chunks(PARTITIONS_PER_CALL_MAX) {
                let clearing = ImportedOffsets {
                    group: group.name.clone(),
                    // No import is later.
                    sequence: u64::MAX,
                    offsets: Vec::new(),
                    removed: removed.to_vec(),
                    kind: ImportKind::Clearing,
                };
                mirrors.import_offsets(clearing).await?;
            }
        }
        let rewind = ReversalStep::Rewind(plans.iter().map(|it| it.point).collect());
        mirrors.reverse_topic(name, step(pair, rewind)).await?;
        let file = saved.file.map(|it| it.display().to_string());
        table.row([json!(pair.name), json!(saved.records), json!(file)]);
    }
    let text = match options.form {
        Form::Table => format!(
            "{}mirror {name} copies {} reversed topics\n",
            table.text(),
            pairs.len()
        ),
        Form::Json => format!("{:#}\n", json!({ "name": name, "topics": table.json() })),
    };
    Ok(Answer {
        text,
        healthy: true,
    })
}

async fn count_after_cuts(client: &mut Client, pairs: &[Pair]) -> Result<RecordCount> {
    let mut count = RecordCount::default();
    let names = Vec::from_iter(pairs.iter().map(|it| it.name.as_str()));
    let partitions = client.partitions(&names, &[]).await?;
    let ranges = client.log_ranges(&partitions).await?;
    for partition in &partitions {
        match ranges.get(partition) {
            Some(log) => {
                let start = cut_of(pairs, partition).max(log.start).min(log.end);
                count.records = count.records.saturating_add(log.end.abs_diff(start));
            }
            None => count.offline_partitions += 1,
        }
    }
    Ok(count)
}

/// Saves what a topic will lose. It first waits until no leader takes records any more.
async fn save(
    here: &mut Client,
    source: &mut Client,
    pair: &Pair,
    directory: Option<&Path>,
) -> Result<(Vec<reverse::PartitionPlan>, reverse::Saved)> {
    reverse::wait_until_frozen(here, pair).await?;
    let mut plans = reverse::plan(here, source, pair).await?;
    for _ in 0..SAVES_MAX {
        let mut saved = reverse::save(here, pair, &plans, directory).await?;
        let again = reverse::plan(here, source, pair).await?;
        if again
            .iter()
            .zip(&plans)
            .all(|(new, old)| new.left_behind.end == old.left_behind.end)
        {
            let published = saved.file.map(|it| reverse::publish(&it, &pair.name));
            saved.file = published.transpose()?;
            return Ok((plans, saved));
        }
        plans = again;
    }
    anyhow::bail!(
        "topic {} is still changing here; run the command again",
        pair.name
    )
}

fn step(pair: &Pair, step: ReversalStep) -> Reversal {
    Reversal {
        topic: pair.local_id,
        topic_name: pair.name.clone(),
        partitions: pair.partitions as u32,
        source_id: pair.source_id,
        // The later time tells which of two handovers of a topic is the newer one.
        current_as_of_ms: pair.handover.current_as_of_ms.saturating_add(1),
        step,
    }
}

pub(crate) fn rollback(
    clusters: &Clusters<'_>,
    options: &RollbackOptions,
    form: Form,
    confirm: impl FnOnce(&str) -> Result<()>,
) -> Result<Answer> {
    let selection = Selection::new(&clusters.source.filter)?;
    let pairs = clusters
        .connect(async |here, former| reverse::find_pairs(here, former, &selection).await)?;
    ensure!(
        !pairs.is_empty(),
        "no selected topic here was promoted from the source"
    );
    let names = Vec::from_iter(pairs.iter().map(|it| it.name.as_str()));
    if options.cancel {
        confirm(&format!("makes {} topics writable here again", pairs.len()))?;
        clusters.connect(async |here, _| freeze::cancel(here, &names).await)?;
        let text = match form {
            Form::Table => format!("writable again: {}\n", names.join(", ")),
            Form::Json => format!("{:#}\n", json!({ "topics": names })),
        };
        return Ok(Answer {
            text,
            healthy: true,
        });
    }
    // A rollback that is refused at this point leaves the topics writable.
    let (records, keys) = clusters.connect(async |here, former| {
        let plan = Plan::make(here, former, &pairs, options).await?;
        Ok((count_after_cuts(here, &pairs).await?, plan.missing_keys()))
    })?;
    confirm(&format!(
        "makes {} topics read-only here, appends {records} to them at the source, deletes {keys} keys there, and replaces their group offsets there",
        pairs.len()
    ))?;
    let totals = clusters.connect(async |here, former| {
        freeze::freeze(here, &names).await?;
        let plan = Plan::make(here, former, &pairs, options).await?;
        plan.run(here, former).await
    });
    let totals = totals.context(
        "the rollback is not finished, and its topics may be read-only; run it again, or add --cancel",
    )?;
    let text = match form {
        Form::Table => format!(
            "{}rolled back {}: appended {} records and {} tombstones of deleted keys, and set the offsets of {} groups\n",
            String::from_iter(totals.warnings.iter().map(|it| format!("warning: {it}\n"))),
            names.join(", "),
            totals.records,
            totals.tombstones,
            totals.groups
        ),
        Form::Json => {
            let answer = json!({
                "topics": names,
                "records": totals.records,
                "tombstones": totals.tombstones,
                "groups": totals.groups,
                "warnings": totals.warnings,
            });
            format!("{answer:#}\n")
        }
    };
    Ok(Answer {
        text,
        healthy: true,
    })
}
