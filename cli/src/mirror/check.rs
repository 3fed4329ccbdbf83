//! `millrace mirror check`: reads a source cluster, and lists what a mirror would and would not copy.

use crate::control::answers::{Answer, Form};
use crate::output::Table;
use crate::target::Brokers;
use anyhow::{Result, ensure};
use config_tables::topic_config::TopicConfig;
use control_api::handover::{CONFIG_KEY, Handover};
use control_api::ids::TopicId;
use control_api::mirror::MirrorDefinition;
use dataplane::mirror::configs::translate;
use dataplane::mirror::selection::Selection;
use kafka_client::error::{check, code_of};
use kafka_client::metadata::Metadata;
use kafka_client::settings::Settings;
use kafka_client::share_groups::SHARE;
use kafka_client::{Client, ErrorCode};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use wire::messages::DescribeUserScramCredentialsRequest;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use wire::{ApiKey, Array};

const TOPICS_PER_REQUEST: usize = 100;
const SHORT_RETENTION_MS: u64 = 3_600_000;

#[derive(Clone, Copy, PartialEq)]
enum Verdict {
    Copied,
    NotCopied,
    /// It would stop the mirror or its promotion.
    Blocked,
}

struct Findings {
    table: Table,
    is_blocked: bool,
}

impl Findings {
    fn add(&mut self, verdict: Verdict, kind: &str, name: &str, detail: String) {
        let result = match verdict {
            Verdict::Copied => "copied",
            Verdict::NotCopied => "not copied",
            Verdict::Blocked => "blocked",
        };
        self.is_blocked |= verdict == Verdict::Blocked;
        self.table
            .row([json!(kind), json!(name), json!(result), json!(detail)]);
    }

    /// `found` is how many the source has.
    fn add_count(&mut self, kind: &str, flag: &str, found: Option<Result<usize>>) {
        match found {
            None => self.add(Verdict::NotCopied, kind, "*", format!("{flag} is set")),
            Some(Ok(count)) => {
                self.add(Verdict::Copied, kind, "*", format!("{count} at the source"))
            }
            Some(Err(error)) if code_of(&error) == Some(ErrorCode::SecurityDisabled) => {
                self.add(
                    Verdict::Copied,
                    kind,
                    "*",
                    "none: the source has no authorizer".to_owned(),
                );
            }
            Some(Err(error)) => self.add(
                Verdict::Blocked,
                kind,
                "*",
                format!("{error:#}; or add {flag}"),
            ),
        }
    }
}

pub(crate) fn run(
    definition: &MirrorDefinition,
    destination: &Brokers,
    form: Form,
) -> Result<Answer> {
    let findings = kafka_client::block_on(inspect(definition, destination))?;
    let text = match form {
        Form::Table => findings.table.text(),
        Form::Json => format!("{:#}\n", findings.table.json()),
    };
    Ok(Answer {
        text,
        healthy: !findings.is_blocked,
    })
}

pub(crate) async fn connect_source(definition: &MirrorDefinition) -> Result<Client> {
    let settings = definition
        .client_config
        .as_deref()
        .map(|it| Settings::load(it.as_ref()));
    let settings = Arc::new(settings.transpose()?.unwrap_or_default());
    Client::connect(
        settings.bootstrap_addresses(definition.bootstrap.clone())?,
        settings,
    )
    .await
}

async fn inspect(definition: &MirrorDefinition, destination: &Brokers) -> Result<Findings> {
    let selection = Selection::new(&definition.filter)?;
    let client = &mut connect_source(definition).await?;
    let metadata = client.metadata_with_errors(None).await?;
    let mut findings = Findings {
        table: Table::new(&["kind", "name", "result", "detail"]),
        is_blocked: false,
    };
    let names = Vec::from_iter(
        metadata
            .topics
            .keys()
            .map(String::as_str)
            .filter(|it| selection.has_topic(it)),
    );
    inspect_version(client, &mut findings).await?;
    for name in metadata.topics.keys() {
        if let Some(reason) = selection.reason_to_omit(name) {
            findings.add(Verdict::NotCopied, "topic", name, reason.to_owned());
        }
    }
    if names.is_empty() {
        findings.add(
            Verdict::Blocked,
            "topic",
            "*",
            "no topic matches; a topic needs Describe to be seen".to_owned(),
        );
    }
    for names in names.chunks(TOPICS_PER_REQUEST) {
        inspect_topics(client, &metadata, names, &mut findings).await?;
    }
    inspect_groups(client, &selection, &mut findings).await?;
    let acls = match definition.copies_acls {
        true => Some(client.acls().await.map(|it| it.len())),
        false => None,
    };
    let is_protected = client.has_authorizer().await.unwrap_or(true);
    let if_open = is_protected.then_some(if definition.copies_acls {
        Verdict::Blocked
    } else {
        Verdict::Copied
    });
    findings.add_count("ACLs", "--no-acls", acls);
    if let Err(error) =
        inspect_destination(destination, &metadata, &names, if_open, &mut findings).await
    {
        findings.add(
            Verdict::NotCopied,
            "destination",
            "*",
            format!("not inspected: {error:#}"),
        );
    }
    let quotas = match definition.copies_quotas {
        true => Some(client.quotas().await.map(|it| it.len())),
        false => None,
    };
    findings.add_count("quotas", "--no-quotas", quotas);
    const USERS: &str = "Kafka does not reveal SCRAM secrets; use `millrace user create`";
    match scram_users(client).await {
        Ok(users) => users
            .iter()
            .for_each(|user| findings.add(Verdict::NotCopied, "user", user, USERS.to_owned())),
        Err(_) => findings.add(Verdict::NotCopied, "user", "*", USERS.to_owned()),
    }
    for (kind, detail) in [
        (
            "broker and group configs",
            "set them with `millrace cluster config` and `millrace group config`",
        ),
        (
            "transactional ids",
            "producers get new ids here, so transactions must end at the source",
        ),
        ("delegation tokens", "Millrace has none"),
    ] {
        findings.add(Verdict::NotCopied, kind, "*", detail.to_owned());
    }
    Ok(findings)
}

/// A broker does not tell its release, but its versions of Fetch do.
async fn inspect_version(client: &mut Client, findings: &mut Findings) -> Result<()> {
    let (verdict, detail) = match client.agreed_version(ApiKey::Fetch).await? {
        ..13 => (
            Verdict::Blocked,
            "older than Kafka 3.1, so it has no topic ids in fetches",
        ),
        13..15 => (Verdict::Copied, "compatible with Kafka 3.1 to 3.4"),
        15 => (Verdict::Copied, "compatible with Kafka 3.5 or 3.6"),
        16.. => (Verdict::Copied, "compatible with Kafka 3.7 or later"),
    };
    findings.add(verdict, "source version", "*", detail.to_owned());
    Ok(())
}

/// `if_open` is the verdict on a destination without an authorizer, if the source has one.
async fn inspect_destination(
    destination: &Brokers,
    source: &Metadata,
    names: &[&str],
    if_open: Option<Verdict>,
    findings: &mut Findings,
) -> Result<()> {
    ensure!(
        !destination.addresses.is_empty(),
        "name its brokers with --bootstrap"
    );
    let mut client = destination.connect().await?;
    let here = client.metadata(None).await?;
    ensure!(
        here.cluster_id != source.cluster_id,
        "--bootstrap names the source"
    );
    let taken = Vec::from_iter(
        names
            .iter()
            .copied()
            .filter(|it| here.topics.contains_key(*it)),
    );
    let handovers = client.topic_config_values(&taken, CONFIG_KEY).await?;
    for name in taken {
        let handover = handovers
            .get(name)
            .and_then(|it| it.parse::<Handover>().ok());
        let source_id = source.topic_ids.get(name).map(|it| TopicId(it.0));
        if handover.is_none_or(|it| Some(it.source_id) != source_id) {
            let detail = "the destination has another topic of this name; exclude it, or use `mirror reverse` if it was the source of this one";
            findings.add(Verdict::Blocked, "destination", name, detail.to_owned());
        }
    }
    if let Some(verdict) = if_open
        && !client.has_authorizer().await?
    {
        let detail = "it has no authorizer, so anybody could read the copies; turn one on, or allow that with --no-acls";
        findings.add(verdict, "destination", "*", detail.to_owned());
    }
    findings.add(
        Verdict::Copied,
        "destination",
        "*",
        format!("{} brokers", here.brokers.len()),
    );
    Ok(())
}

async fn inspect_topics(
    client: &mut Client,
    metadata: &Metadata,
    names: &[&str],
    findings: &mut Findings,
) -> Result<()> {
    let mut configs = client.topic_configs(names).await?;
    let partitions = client.partitions(names, &[]).await?;
    let (ranges, stable) = (
        client.log_ranges(&partitions).await?,
        client.last_stable_offsets(&partitions).await?,
    );
    for name in names {
        let own =
            Vec::from_iter(ranges.range(((*name).to_owned(), 0)..=((*name).to_owned(), i32::MAX)));
        let readable = match own.first() {
            Some(((_, number), range)) => {
                try_to_read(client, metadata, (name, *number), range.start).await
            }
            None => Err(anyhow::anyhow!("no partition has a leader")),
        };
        let configs = configs
            .remove(*name)
            .unwrap_or_else(|| Err(anyhow::anyhow!("the source did not describe its configs")));
        let configs = match readable.and(configs) {
            Ok(configs) => configs,
            Err(error) => {
                findings.add(Verdict::Blocked, "topic", name, format!("{error:#}"));
                continue;
            }
        };
        let offsets = own.iter().fold(0_i64, |sum, (_, it)| {
            sum.saturating_add(it.end.saturating_sub(it.start))
        });
        let mut detail = format!(
            "{} partitions, {offsets} offsets",
            metadata.topic(name)?.len()
        );
        if own
            .iter()
            .any(|(key, range)| stable.get(key).is_some_and(|it| *it < range.end))
        {
            detail.push_str("; the copy waits for an open transaction");
        }
        let translation = translate(&configs, &BTreeMap::new());
        let compaction = TopicConfig::resolve(&translation.configs, &BTreeMap::new()).compaction;
        if let Some(ms) = compaction
            .map(|it| it.delete_retention_ms)
            .filter(|ms| *ms < SHORT_RETENTION_MS)
        {
            detail.push_str(&format!(
                "; raise delete.retention.ms={ms} unless the first copy takes less"
            ));
        }
        findings.add(Verdict::Copied, "topic", name, detail);
        for omitted in translation.omitted {
            findings.add(Verdict::NotCopied, "topic config", name, omitted);
        }
    }
    Ok(())
}

/// Fetches the first batch, which shows a missing Read permission and an old message format.
async fn try_to_read(
    client: &mut Client,
    metadata: &Metadata,
    (topic, partition): (&str, i32),
    fetch_offset: i64,
) -> Result<()> {
    let partitions = [FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes: 1,
        ..Default::default()
    }];
    let topics = [FetchTopic {
        topic,
        partitions: Array::from(&partitions),
        ..Default::default()
    }];
    let request = FetchRequest {
        max_bytes: 1,
        topics: Array::from(&topics),
        ..Default::default()
    };
    let fetched = client.call(metadata.leader(topic, partition)?, &request, |response| {
        for data in response
            .responses
            .iter()
            .flat_map(|it| it.partitions.iter())
        {
            if data.error_code != ErrorCode::OffsetOutOfRange.code() {
                check(data.error_code, None)?;
            }
            if let Some(Err(error @ wire::BatchError::WrongMagic(_))) =
                data.records.unwrap_or_default().batches().next()
            {
                return Err(error.into());
            }
        }
        Ok(())
    });
    fetched.await
}

async fn inspect_groups(
    client: &mut Client,
    selection: &Selection,
    findings: &mut Findings,
) -> Result<()> {
    for (name, group) in client
        .list_groups()
        .await?
        .into_iter()
        .filter(|it| selection.has_group(&it.0))
    {
        let (kind, partitions) = match group.kind.eq_ignore_ascii_case(SHARE) {
            true => (
                "share group",
                client
                    .share_offsets(&name)
                    .await
                    .map(|it| Vec::from_iter(it.into_keys())),
            ),
            false => (
                "group",
                client
                    .committed(&name)
                    .await
                    .map(|it| Vec::from_iter(it.into_keys())),
            ),
        };
        match partitions.map(|it| it.iter().filter(|key| selection.has_topic(&key.0)).count()) {
            Ok(0) => {}
            Ok(count) => findings.add(
                Verdict::Copied,
                kind,
                &name,
                format!("{count} offsets; {}", group.state),
            ),
            Err(error) => findings.add(Verdict::Blocked, kind, &name, format!("{error:#}")),
        }
    }
    Ok(())
}

async fn scram_users(client: &mut Client) -> Result<Vec<String>> {
    let request = DescribeUserScramCredentialsRequest { users: None };
    let users = client.call_any(&request, |response| {
        check(response.error_code, response.error_message)?;
        Ok(response
            .results
            .iter()
            .map(|it| it.user.to_owned())
            .collect())
    });
    users.await
}
