//! The subcommands of `millrace mirror` that go to the controllers. Only brokers connect to the source.

use crate::control::answers::{Answer, Form};
use crate::control::problems::some;
use crate::control::waiting::{ASK_TIME_MAX, LOOK_PAUSE, metadata};
use crate::status::mirror_status::{describe, lags, notes, problems, waiting};
use anyhow::{Context, Result, bail, ensure};
use control_api::calls::{ChangeMirror, DescribeMirrors, ImportOffsets, ReverseTopic};
use control_api::client::{ClientError, ControlClient};
use control_api::handover::Reversal;
use control_api::ids::TopicId;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::mirror::{
    ImportedOffsets, MirrorChange, MirrorDefinition, MirrorState, MirrorStatus, MirroredTopicStatus,
};
use kafka_client::address_of;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const FIRST_REPORT_TIME_MAX: Duration = Duration::from_secs(90);
/// A report that comes sooner after a change may be from a round that began before it.
const ROUND_TIME_USUAL: Duration = Duration::from_secs(2);
const CUTS_TIME_MAX: Duration = Duration::from_secs(15);

pub(crate) struct Mirrors<'a> {
    client: &'a ControlClient,
    form: Form,
}

impl<'a> Mirrors<'a> {
    /// Fails at a level whose commands would ignore a part of what is asked.
    pub(crate) async fn new(client: &'a ControlClient, form: Form) -> Result<Self> {
        let level = metadata(client).await?.feature_level;
        ensure!(
            level >= Level::SERVING_MIN,
            "the cluster is at feature level {level}, and this command needs {}; see `millrace status`",
            Level::SERVING_MIN
        );
        Ok(Mirrors { client, form })
    }

    /// The copies stay. A filter only decides which topics are added. A source that the brokers
    /// cannot reach is refused.
    pub(crate) async fn alter(
        &self,
        name: &str,
        edit: impl FnOnce(&mut MirrorDefinition) -> Result<()>,
    ) -> Result<Answer> {
        let old = self.find(name).await?.mirror.definition;
        let mut new = old.clone();
        edit(&mut new)?;
        let has_new_route =
            new.bootstrap != old.bootstrap || new.client_config != old.client_config;
        let answer = self
            .apply(name, MirrorChange::Alter(new), "altered")
            .await?;
        if has_new_route && let Some(reason) = self.wait_for_contact(name).await? {
            self.change(name, MirrorChange::Alter(old)).await?;
            bail!("mirror {name} keeps its settings, because the new ones fail: {reason}");
        }
        Ok(answer)
    }

    /// Waits for a round that began after now. Returns why it has not reached the source.
    async fn wait_for_contact(&self, name: &str) -> Result<Option<String>> {
        let start = Instant::now();
        let is_new =
            |age_ms: u64| Duration::from_millis(age_ms) + ROUND_TIME_USUAL < start.elapsed();
        let status = self
            .wait(name, FIRST_REPORT_TIME_MAX, |it| {
                it.report.is_some() && is_new(it.report_age_ms)
            })
            .await?;
        let has_progress = status
            .report
            .as_ref()
            .is_some_and(|it| it.progress.is_some());
        if has_progress && is_new(status.progress_age_ms) {
            return Ok(None);
        }
        let reason = status.report.and_then(|it| it.problems.into_iter().next());
        Ok(Some(reason.unwrap_or_else(|| {
            "no broker has reached the source".to_owned()
        })))
    }

    /// Takes one step of a topic's reversal.
    pub(crate) async fn reverse_topic(&self, name: &str, reversal: Reversal) -> Result<()> {
        let failure = format!("cannot reverse topic {}", reversal.topic_name);
        let call = ReverseTopic {
            name: name.to_owned(),
            reversal,
        };
        let results = self
            .client
            .call(call, ASK_TIME_MAX)
            .await
            .context(failure.clone())?;
        results
            .into_iter()
            .try_for_each(|it| it.with_context(|| failure.clone()))
    }

    pub(crate) async fn import_offsets(&self, import: ImportedOffsets) -> Result<()> {
        let failure = format!("cannot change the offsets of group {}", import.group);
        let results = self
            .client
            .call(ImportOffsets(vec![import]), ASK_TIME_MAX)
            .await;
        let results = results.context(failure.clone())?;
        results
            .into_iter()
            .try_for_each(|it| it.with_context(|| failure.clone()))
    }

    /// Waits for the first report. A mirror whose source cannot be reached is removed again.
    pub(crate) async fn create(&self, name: &str, creation: MirrorChange) -> Result<Answer> {
        self.change(name, creation).await?;
        let status = self
            .wait(name, FIRST_REPORT_TIME_MAX, |it| it.report.is_some())
            .await?;
        if status.mirror.source_cluster_id.is_empty() {
            self.change(
                name,
                MirrorChange::Delete {
                    deletes_topics: false,
                },
            )
            .await?;
            let reason = problems(&status).pop();
            bail!(
                "cannot create mirror {name}: {}",
                reason
                    .as_deref()
                    .unwrap_or("no broker has reached the source")
            );
        }
        Ok(self.answer(&status, format!("created mirror {name}\n"), Value::Null))
    }

    /// One mirror, or all.
    pub(crate) async fn status(&self, name: Option<&str>) -> Result<Answer> {
        if let Some(name) = name {
            return Ok(self.answer(&self.find(name).await?, String::new(), Value::Null));
        }
        let all = self.all().await?;
        let (texts, values): (Vec<_>, Vec<_>) = all.iter().map(describe).unzip();
        let text = match self.form {
            Form::Json => format!("{:#}\n", Value::from(values)),
            Form::Table if all.is_empty() => "there are no mirrors\n".to_owned(),
            Form::Table => texts.join("\n"),
        };
        Ok(Answer {
            text,
            healthy: all.iter().all(|it| problems(it).is_empty()),
        })
    }

    /// Pauses, resumes or deletes. `done` is the past participle.
    pub(crate) async fn apply(
        &self,
        name: &str,
        change: MirrorChange,
        done: &str,
    ) -> Result<Answer> {
        self.find(name).await?;
        self.change(name, change).await?;
        let text = match self.form {
            Form::Json => format!("{:#}\n", json!({ "name": name, "status": done })),
            Form::Table => format!("mirror {name} is {done}\n"),
        };
        Ok(Answer {
            text,
            healthy: true,
        })
    }

    /// Without `topics`, all. After `time_max` the promotion is cancelled, so that it does not happen unattended.
    pub(crate) async fn promote(
        &self,
        name: &str,
        topics: &[String],
        ignores_groups: bool,
        time_max: Duration,
    ) -> Result<Answer> {
        let ids = Vec::from_iter(
            choose(&self.find(name).await?, topics)?
                .iter()
                .filter(|it| !topics.is_empty() || !it.record.is_deleted_at_source())
                .map(|it| it.id),
        );
        ensure!(
            !ids.is_empty(),
            "the source has deleted every topic that is left; keep them with --force"
        );
        let named = (!topics.is_empty()).then(|| ids.clone());
        self.change(
            name,
            MirrorChange::Drain {
                topics: named.clone(),
                ignores_groups,
            },
        )
        .await?;
        let is_decided = |status: &MirrorStatus| {
            among(status, &ids).any(|it| {
                !matches!(it.record.state, MirrorState::Draining(_))
                    || !it.record.stopped.is_empty()
            })
        };
        let last = self.wait(name, time_max, is_decided).await?;
        self.change(name, MirrorChange::CancelDrain(named)).await?;
        let status = self.find(name).await?;
        if among(&status, &ids)
            .filter(|it| it.record.is_promoted())
            .count()
            < ids.len()
        {
            let mut reasons = problems(&last);
            reasons.extend(waiting(&last));
            if reasons.is_empty() {
                reasons.push("it was cancelled, or the time was too short".to_owned());
            }
            bail!("the promotion did not finish: {}", reasons.join("; "));
        }
        let mut status = self.wait_for_cuts(name, &ids).await?;
        // The notes about these topics end with their promotion.
        if let Some(report) = &mut status.report {
            report.waiting.clear();
            report.notes = notes(&last);
        }
        let note = "the promoted topics are writable now\n".to_owned();
        Ok(Answer {
            healthy: true,
            ..self.answer(&status, note, Value::Null)
        })
    }

    /// A partition without a leader stores its cut when it has one again.
    async fn wait_for_cuts(&self, name: &str, ids: &[TopicId]) -> Result<MirrorStatus> {
        let has_cuts =
            |status: &MirrorStatus| among(status, ids).all(|it| it.record.awaited_cuts.is_empty());
        self.wait(name, CUTS_TIME_MAX, has_cuts).await
    }

    /// `confirm` gets what may be lost, to follow the word "This".
    pub(crate) async fn force_promote(
        &self,
        name: &str,
        topics: &[String],
        confirm: impl FnOnce(&str) -> Result<()>,
    ) -> Result<Answer> {
        let before = self.find(name).await?;
        let chosen = choose(&before, topics)?;
        let risk = risk_of(&before, &chosen);
        confirm(&risk)?;
        let ids = Vec::from_iter(chosen.iter().map(|it| it.id));
        self.change(name, MirrorChange::ForcePromote(ids.clone()))
            .await?;
        let note = format!(
            "promoted {} topics without verification. This {risk}\n",
            chosen.len()
        );
        Ok(Answer {
            healthy: true,
            ..self.answer(&self.wait_for_cuts(name, &ids).await?, note, json!(risk))
        })
    }

    fn answer(&self, status: &MirrorStatus, note: String, warning: Value) -> Answer {
        let (text, mut json) = describe(status);
        if !warning.is_null() {
            json["warning"] = warning;
        }
        let text = match self.form {
            Form::Json => format!("{json:#}\n"),
            Form::Table => text + &note,
        };
        Answer {
            text,
            healthy: problems(status).is_empty(),
        }
    }

    async fn change(&self, name: &str, change: MirrorChange) -> Result<()> {
        match self
            .client
            .call(
                ChangeMirror {
                    name: name.to_owned(),
                    change,
                },
                ASK_TIME_MAX,
            )
            .await
        {
            Err(ClientError::Refused(ControlError::InvalidRequest(reason))) => bail!("{reason}"),
            result => result.with_context(|| format!("cannot change mirror {name}")),
        }
    }

    /// The addresses that the live brokers have registered.
    pub(crate) async fn broker_addresses(&self) -> Result<Vec<String>> {
        let image = metadata(self.client).await?;
        let brokers = image.live_brokers();
        Ok(brokers
            .map(|it| address_of(&it.host, it.port.into()))
            .collect())
    }

    async fn all(&self) -> Result<Vec<MirrorStatus>> {
        self.client
            .call(DescribeMirrors, ASK_TIME_MAX)
            .await
            .context("cannot fetch the mirrors")
    }

    pub(crate) async fn find(&self, name: &str) -> Result<MirrorStatus> {
        let found = self.all().await?.into_iter().find(|it| it.name == name);
        found.with_context(|| {
            format!("mirror {name} does not exist; `millrace mirror status` shows the mirrors")
        })
    }

    /// The status once it is `is_done`, or after `time_max`.
    async fn wait(
        &self,
        name: &str,
        time_max: Duration,
        is_done: impl Fn(&MirrorStatus) -> bool,
    ) -> Result<MirrorStatus> {
        let start = Instant::now();
        loop {
            let status = self.find(name).await;
            if status.as_ref().is_ok_and(&is_done) || start.elapsed() >= time_max {
                return status;
            }
            sleep(LOOK_PAUSE).await;
        }
    }
}

fn among<'a>(
    status: &'a MirrorStatus,
    ids: &'a [TopicId],
) -> impl Iterator<Item = &'a MirroredTopicStatus> {
    status
        .topics
        .iter()
        .filter(|it| ids.binary_search(&it.id).is_ok())
}

/// The named topics, or all, that are not promoted yet, in the order of their ids.
fn choose<'a>(status: &'a MirrorStatus, names: &[String]) -> Result<Vec<&'a MirroredTopicStatus>> {
    if let Some(unknown) = names
        .iter()
        .find(|name| !status.topics.iter().any(|it| it.name == **name))
    {
        bail!("mirror {} has no topic {unknown}", status.name);
    }
    let is_chosen = |it: &&MirroredTopicStatus| {
        !it.record.is_promoted() && (names.is_empty() || names.contains(&it.name))
    };
    let chosen = Vec::from_iter(status.topics.iter().filter(is_chosen));
    ensure!(!chosen.is_empty(), "there is no topic left to promote");
    Ok(chosen)
}

fn risk_of(status: &MirrorStatus, topics: &[&MirroredTopicStatus]) -> String {
    let lags = lags(status);
    let behind = topics.iter().filter_map(|it| match lags.get(&it.id) {
        Some(0) => None,
        Some(lag) => Some(format!("{} ({lag} offsets)", it.name)),
        None => Some(format!("{} (unknown)", it.name)),
    });
    let (behind, seconds) = (Vec::from_iter(behind), status.progress_age_ms / 1000);
    let known = match (lags.is_empty(), behind.is_empty()) {
        (true, _) => "the lag is not known".to_owned(),
        (false, true) => format!("there was no lag {seconds} s ago"),
        (false, false) => format!(
            "{seconds} s ago, {} topics were behind: {}",
            behind.len(),
            some(&behind)
        ),
    };
    format!(
        "gives up the records that were not copied, may split transactions, and may make groups repeat records; {known}"
    )
}
