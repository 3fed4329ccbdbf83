//! Restores a deleted topic from the object store, and shows the restore of a whole cluster.

use super::answers::{Answer, Form};
use super::waiting::{ASK_TIME_MAX, metadata};
use anyhow::{Context, bail, ensure};
use config_tables::backup::BackupConfig;
use control_api::calls::RestoreTopic;
use control_api::client::ControlClient;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::tiering::TopicRestore;
use serde_json::json;

/// For `status`, until every partition of a restored cluster is loaded and has reached a new cut.
pub(super) fn restore_problem(image: &MetadataImage) -> Option<String> {
    let config = BackupConfig::resolve(image.broker_configs.get(&None));
    let text = "the restore has not ended: brokers are loading records from the backup";
    config.restore_sequence.map(|_| text.to_owned())
}

pub async fn restore_topic(
    client: &ControlClient,
    name: &str,
    new_name: &str,
    form: Form,
) -> anyhow::Result<Answer> {
    let failed = format!("cannot restore topic {name}");
    let level = metadata(client).await?.feature_level;
    ensure!(level >= Level::TIERING, "{failed}: it was not tiered");
    let restore = TopicRestore {
        name: name.to_owned(),
        new_name: new_name.to_owned(),
        new_id: TopicId::random(rand::random),
    };
    let results = client.call(RestoreTopic(restore), ASK_TIME_MAX).await;
    let topic = match results.context(failed.clone())?.pop() {
        Some(Err(ControlError::TopicExists)) => {
            bail!("{failed}: topic {new_name} exists; choose another name with --as")
        }
        Some(Err(ControlError::InvalidRequest(reason))) => bail!("{failed}: {reason}"),
        result => result.context("the reply is empty")?.context(failed)?,
    };
    let partitions = topic.partitions.len();
    let text = match form {
        Form::Json => format!(
            "{:#}\n",
            json!({ "topic": new_name, "partitions": partitions })
        ),
        Form::Table => format!(
            "restored topic {new_name} with {partitions} partitions and its configs\n\
             not restored: the records that had not been uploaded, and the groups' committed offsets\n"
        ),
    };
    Ok(Answer {
        text,
        healthy: true,
    })
}
