//! Checks the schema ids of a batch for a topic with `confluent.value.schema.validation`.
//!
//! A shard keeps the ids of each subject that it needs, and asks the leader of `_schemas` again
//! before it refuses one. So no registry needs to run, and a new id is valid at once.

use super::schema_cache::Subjects;
use crate::connection::frame_memory::SharedRecords;
use crate::io::Io;
use crate::messages::broker::{BrokerRequest, BrokerResponse};
use crate::partition::admission::bad_records::AllowedIds;
use crate::partition::admission::slow_steps::{Prepared, SchemaCheck, SlowStep};
use crate::shard::Shard;
use crate::shard::calls::internal_client;
use crate::task::select;
use config_tables::schema_validation::Strategy;
use control_api::ids::TopicId;
use control_api::level::Level;
use kafka_client::schemas::Guid;
use std::rc::Rc;
use wire::ErrorCode;
use wire::schema_id::SchemaId;

const LOOKUP_MS_MAX: u64 = 5_000;

/// Runs any step, and gives a check of schema ids what it needs.
pub(crate) async fn run_step<I: Io>(
    shard: &Shard<I>,
    step: SlowStep,
    payload: SharedRecords,
    prepared: &mut Prepared,
) {
    match step.schema_check() {
        // Boxed, so that other requests do not carry this future.
        Some(check) => Box::pin(run_check(shard, check, &payload, prepared)).await,
        None => {
            step.run(&shard.partitions, &shard.frame_memory, payload, prepared)
                .await
        }
    }
}

async fn run_check<I: Io>(
    shard: &Shard<I>,
    check: &SchemaCheck,
    payload: &SharedRecords,
    prepared: &mut Prepared,
) {
    for must_ask in [false, true] {
        let ids = async |strategy: Option<Strategy>, part: &str| match strategy {
            Some(strategy) => ids_of(shard, subjects(strategy, &check.topic, part), must_ask)
                .await
                .map(Some),
            None => Ok(None),
        };
        let key = ids(check.validation.key, "key").await;
        let value = ids(check.validation.value, "value").await;
        let (Ok(key), Ok(value)) = (key, value) else {
            return prepared.lacks_schema_ids();
        };
        if check
            .run(
                &shard.partitions,
                AllowedIds { key, value },
                payload,
                prepared,
            )
            .await
        {
            return;
        }
    }
}

fn subjects(strategy: Strategy, topic: &str, part: &str) -> Subjects {
    Subjects {
        name: match strategy {
            Strategy::Topic => format!("{topic}-{part}"),
            Strategy::TopicAndRecord => format!("{topic}-"),
            Strategy::Record => String::new(),
        },
        is_prefix: strategy != Strategy::Topic,
    }
}

async fn ids_of<I: Io>(
    shard: &Shard<I>,
    subjects: Subjects,
    must_ask: bool,
) -> Result<Rc<[SchemaId]>, ErrorCode> {
    let now = shard.io.now();
    let known = shard.schema_cache.get(&subjects, now).filter(|_| !must_ask);
    if let Some((ids, false)) = known {
        return Ok(ids);
    }
    let asking = select::until(
        &shard.io,
        now.after_ms(LOOKUP_MS_MAX),
        ask(shard, &subjects),
    );
    match asking.await.unwrap_or(Err(ErrorCode::RequestTimedOut)) {
        Ok(mut ids) => {
            ids.sort_unstable();
            let ids = Rc::<[SchemaId]>::from(ids);
            shard.schema_cache.insert(subjects, ids.clone(), now);
            Ok(ids)
        }
        // Known ids stay valid while the leader is unavailable.
        Err(error) => known.map(|it| it.0).ok_or(error),
    }
}

async fn ask<I: Io>(shard: &Shard<I>, subjects: &Subjects) -> Result<Vec<SchemaId>, ErrorCode> {
    let find = || shard.partitions.topic_named(kafka_client::schemas::TOPIC);
    if find().is_none() {
        let refreshed = internal_client::refresh_metadata(shard).await;
        refreshed.map_err(|_| ErrorCode::BrokerNotAvailable)?;
    }
    let Some(topic) = find().map(|it| it.id) else {
        return Ok(Vec::new());
    };
    let Subjects { name, is_prefix } = subjects.clone();
    let leader = internal_client::leader_of(shard, (topic, 0))?;
    let both = |schemas: Vec<(i32, Guid)>| {
        let schemas = schemas.into_iter();
        Vec::from_iter(schemas.flat_map(|(id, guid)| [SchemaId::Id(id), SchemaId::Guid(guid)]))
    };
    if leader == shard.broker {
        return list_here(shard, topic, &name, is_prefix).await.map(both);
    }
    let request = if shard.image().feature_level >= Level::SCHEMA_IDS {
        BrokerRequest::ListSchemas {
            topic,
            name,
            is_prefix,
        }
    } else {
        BrokerRequest::ListSchemaIds {
            topic,
            name,
            is_prefix,
        }
    };
    match internal_client::call(shard, leader, &request, LOOKUP_MS_MAX).await? {
        BrokerResponse::Schemas(schemas) => Ok(both(schemas)),
        BrokerResponse::SchemaIds(ids) => Ok(Vec::from_iter(ids.into_iter().map(SchemaId::Id))),
        _ => Err(ErrorCode::BrokerNotAvailable),
    }
}

/// For the leader of `_schemas`.
pub(crate) async fn list_here<I: Io>(
    shard: &Shard<I>,
    topic: TopicId,
    name: &str,
    is_prefix: bool,
) -> Result<Vec<(i32, Guid)>, ErrorCode> {
    let owner = internal_client::owner_of(shard, internal_client::key_of((topic, 0)))?;
    (shard.schema_index)
        .ids((&shard.peers, owner), topic, name, is_prefix)
        .await
}
