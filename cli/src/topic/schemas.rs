//! What `topic consume --decode` and `topic produce --schema` do to a record's key and value.

use super::record_json::{self, Origin};
use crate::output;
use crate::schema::codec::{Decoded, Decoder, Encoder};
use crate::schema::{Registry, RegistryOption};
use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use kafka_client::records::Fetched;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;

const PARTS: [&str; 2] = ["key", "value"];

fn base64(bytes: &[u8]) -> Value {
    json!({"base64": BASE64_STANDARD.encode(bytes)})
}

/// `None` for a part without a schema.
#[derive(Default)]
pub(super) struct DecodedRecord {
    pub(super) key: Option<DecodedPart>,
    pub(super) value: Option<DecodedPart>,
}

pub(super) struct DecodedPart {
    /// `None` if it cannot be decoded.
    schema_id: Option<i32>,
    pub(super) json: String,
}

impl DecodedRecord {
    pub(super) fn new(
        decoder: &mut Decoder,
        origin: Origin<'_>,
        fetched: &Fetched<'_>,
    ) -> Result<Self> {
        let part = |id, json| {
            Some(DecodedPart {
                schema_id: id,
                json,
            })
        };
        let [key_header, value_header] = wire::schema_id::HEADERS.map(|name| {
            let headers = fetched.record.headers.clone();
            headers.filter(|it| it.key == name.as_bytes()).last()?.value
        });
        let key = match decoder.decode(fetched.record.key, key_header)? {
            Decoded::Json { id, value } => part(Some(id), value),
            // A key that is a number begins with a zero byte too.
            Decoded::WithoutSchema | Decoded::Invalid(_) => None,
        };
        let value = match decoder.decode(fetched.record.value, value_header)? {
            Decoded::Json { id, value } => part(Some(id), value),
            Decoded::WithoutSchema => None,
            Decoded::Invalid(error) => {
                let Origin {
                    topic, partition, ..
                } = origin;
                let offset = fetched.offset;
                output::note(&format!(
                    "cannot decode offset {offset} of {topic}-{partition}: {error:#}"
                ));
                part(
                    None,
                    base64(fetched.record.value.unwrap_or_default()).to_string(),
                )
            }
        };
        Ok(DecodedRecord { key, value })
    }

    pub(super) fn to_json(&self, origin: Origin<'_>, fetched: &Fetched<'_>) -> String {
        let mut object = record_json::encode(origin, fetched);
        let mut decoded = String::new();
        for (name, part) in PARTS.into_iter().zip([&self.key, &self.value]) {
            if let Some(DecodedPart {
                schema_id: Some(id),
                json,
            }) = part
            {
                object.as_object_mut().and_then(|it| it.remove(name));
                decoded += &format!(r#","{name}":{json},"{name}_schema_id":{id}"#);
            }
        }
        // As text, because a `Value` would round long numbers.
        let mut text = object.to_string();
        text.insert_str(text.len() - 1, &decoded);
        text
    }
}

#[derive(Args, Clone)]
pub(super) struct SchemaOptions {
    /// Read each value as JSON, and encode it with this schema of the registry: an id, a subject
    /// or SUBJECT:VERSION [default: TOPIC-value]
    #[arg(long, value_name = "SCHEMA")]
    schema: Option<Option<String>>,
    /// The same for each key [default: TOPIC-key]
    #[arg(long, value_name = "SCHEMA")]
    key_schema: Option<Option<String>>,
    /// The Protobuf message of the values [default: the schema's first]
    #[arg(long, value_name = "NAME", requires = "schema")]
    message: Option<String>,
    #[command(flatten)]
    registry: RegistryOption,
}

/// For the key and the value.
#[derive(Default)]
pub(super) struct Encoders([Option<Encoder>; 2]);

type Parts<T> = [Option<T>; 2];

impl SchemaOptions {
    pub(super) fn registry(&self) -> Option<&RegistryOption> {
        (self.schema.is_some() || self.key_schema.is_some()).then_some(&self.registry)
    }

    pub(super) fn encoders(&self, registry: &Registry, topic: &str) -> Result<Encoders> {
        let load = |name: &Option<String>, part: &str, message: Option<&str>| {
            let name = name.clone().unwrap_or_else(|| format!("{topic}-{part}"));
            Encoder::new(registry, &name, message)
        };
        let key = self.key_schema.as_ref().map(|it| load(it, "key", None));
        let value = self
            .schema
            .as_ref()
            .map(|it| load(it, "value", self.message.as_deref()));
        Ok(Encoders([key.transpose()?, value.transpose()?]))
    }
}

impl Encoders {
    pub(super) fn has_value_schema(&self) -> bool {
        self.0[1].is_some()
    }

    pub(super) fn encode_texts<'a>(&self, texts: Parts<&'a [u8]>) -> Result<Parts<Cow<'a, [u8]>>> {
        let mut parts = texts.map(|it| it.map(Cow::Borrowed));
        for (index, encoder) in self.0.iter().enumerate() {
            if let (Some(encoder), Some(text)) = (encoder, &mut parts[index]) {
                let encoded = encoder.encode(text);
                *text = encoded
                    .with_context(|| format!("the {}", PARTS[index]))?
                    .into();
            }
        }
        Ok(parts)
    }

    /// Turns a line of `topic consume --json --decode` into one without `--decode`.
    pub(super) fn encode_members(&self, line: &[u8]) -> Result<Value> {
        let mut record = record_json::parse(line)?;
        for (name, encoder) in PARTS.into_iter().zip(&self.0) {
            let (Some(encoder), Some(members)) = (encoder, record.as_object_mut()) else {
                continue;
            };
            let had_schema = members.remove(&format!("{name}_schema_id")).is_some();
            if let Some(part) = members
                .get_mut(name)
                .filter(|it| had_schema || !it.is_null())
            {
                let texts: BTreeMap<String, &RawValue> = serde_json::from_slice(line)?;
                let encoded = encoder.encode(texts[name].get().as_bytes());
                *part = base64(&encoded.with_context(|| format!("`{name}`"))?);
            }
        }
        Ok(record)
    }
}
