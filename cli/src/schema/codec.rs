//! Converts the keys and values of `topic consume` and `topic produce` to and from JSON.

use super::client::{Registry, Version, if_found};
use anyhow::{Context, Result, anyhow, bail, ensure};
use registry::schema::Schema;
use serde::Deserialize;
use std::collections::HashMap;
use uuid::Uuid;
use wire::schema_id::{self, SchemaId};

const CACHED_SCHEMAS_MAX: usize = 1_000;

pub(crate) struct Decoder {
    registry: Registry,
    /// Also remembers why an id has no usable schema.
    schemas: HashMap<i32, Result<Schema, String>>,
    ids: HashMap<Uuid, Option<i32>>,
}

pub(crate) enum Decoded {
    WithoutSchema,
    Json {
        id: i32,
        value: String,
    },
    /// It begins like data with a schema.
    Invalid(anyhow::Error),
}

impl Decoder {
    pub(crate) fn new(registry: Registry) -> Decoder {
        Decoder {
            registry,
            schemas: HashMap::new(),
            ids: HashMap::new(),
        }
    }

    /// Fails only if the registry cannot tell whether it has the schema. `header` is that in which
    /// a serializer may have put the schema's GUID or id, and any message indexes.
    pub(crate) fn decode(
        &mut self,
        bytes: Option<&[u8]>,
        header: Option<&[u8]>,
    ) -> Result<Decoded> {
        let Some(bytes) = bytes else {
            return Ok(Decoded::WithoutSchema);
        };
        let Some(header) = header else {
            return self.decode_with_prefix(bytes);
        };
        let Some((SchemaId::Guid(guid), indexes)) = SchemaId::of_header(header) else {
            return self.decode_with_prefix(&[header, bytes].concat());
        };
        let guid = Uuid::from_bytes(guid);
        match self.id_of(guid)? {
            Some(id) => self.decode_with_prefix(&[&schema_id::prefix(id), indexes, bytes].concat()),
            None => Ok(Decoded::Invalid(anyhow!(
                "{} does not have the schema {guid}",
                self.registry
            ))),
        }
    }

    fn id_of(&mut self, guid: Uuid) -> Result<Option<i32>> {
        #[derive(Deserialize)]
        struct Found {
            context: String,
            id: i32,
        }
        if let Some(id) = self.ids.get(&guid) {
            return Ok(*id);
        }
        let path = ["schemas", "guids", &guid.to_string(), "ids"];
        let found = if_found(self.registry.get::<Vec<Found>>(&path, ""));
        let found = found.with_context(|| format!("cannot get schema {guid}"))?;
        let id = found.into_iter().flatten().find(|it| it.context == ".");
        if self.ids.len() >= CACHED_SCHEMAS_MAX {
            self.ids.clear();
        }
        Ok(*self.ids.entry(guid).or_insert(id.map(|it| it.id)))
    }

    fn decode_with_prefix(&mut self, bytes: &[u8]) -> Result<Decoded> {
        let Some(id) = schema_id::read(bytes).filter(|it| *it > 0) else {
            return Ok(Decoded::WithoutSchema);
        };
        if !self.schemas.contains_key(&id) {
            let schema = self
                .load(id)
                .with_context(|| format!("cannot get schema {id}"))?;
            if self.schemas.len() >= CACHED_SCHEMAS_MAX {
                self.schemas.clear();
            }
            self.schemas.insert(id, schema);
        }
        let schema = self.schemas[&id].as_ref().map_err(|it| anyhow!("{it}"));
        let decoded = schema.and_then(|it| it.decode(&bytes[schema_id::PREFIX_BYTES..]));
        Ok(match decoded {
            Ok(value) => Decoded::Json { id, value },
            Err(error) => Decoded::Invalid(error.context(format!("schema {id}"))),
        })
    }

    fn load(&self, id: i32) -> Result<Result<Schema, String>> {
        let Some(definition) = if_found(self.registry.definition(id))? else {
            return Ok(Err(format!("{} does not have it", self.registry)));
        };
        if let Some(rule) = definition.contract.encoding_rule() {
            return Ok(Err(format!(
                "its rule `{rule}` has changed the record's bytes"
            )));
        }
        Ok(self
            .registry
            .parse(&definition)?
            .map_err(|error| format!("{error:#}")))
    }
}

pub(crate) struct Encoder {
    id: i32,
    schema: Schema,
    message: Option<String>,
}

impl Encoder {
    /// `name` is an id, a subject, or `SUBJECT:VERSION`.
    pub(crate) fn new(registry: &Registry, name: &str, message: Option<&str>) -> Result<Encoder> {
        let load = || {
            if let Ok(id) = name.parse() {
                return Ok((id, registry.definition(id)?));
            }
            let (subject, number) = super::split_version(name);
            let found: Version = registry.version(subject, number)?;
            anyhow::Ok((found.id, found.definition))
        };
        let (id, definition) = load().with_context(|| format!("cannot get the schema {name}"))?;
        ensure!(id > 0, "a schema's id must be positive");
        // It could be an encryption.
        if let Some(rule) = definition.contract.rule_for_writers() {
            bail!("schema {id} has the rule `{rule}`, which only a client's serializer can run");
        }
        Ok(Encoder {
            id,
            schema: registry.parse(&definition)??,
            message: message.map(str::to_owned),
        })
    }

    pub(crate) fn encode(&self, json: &[u8]) -> Result<Vec<u8>> {
        let mut bytes = schema_id::prefix(self.id).to_vec();
        let encoded = self
            .schema
            .encode(json, self.message.as_deref(), &mut bytes);
        encoded.with_context(|| format!("it does not match schema {}", self.id))?;
        Ok(bytes)
    }
}
