//! What the records of `_schemas` add up to. A clone takes constant time.

use crate::error::{Code, Outcome, require};
use crate::record::{Config, Key, KeyType, Level, Mode, StoredVersion, unsupported_setting};
use crate::schema::worker::{self, Finding, Summary};
use crate::schema::{Definition, Fingerprint, Reference, Source};
use anyhow::{Context, Result, anyhow, bail, ensure};
use kafka_client::schemas::stored_guid;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::Deserialize;
use std::sync::{Arc, OnceLock};
use uuid::Uuid;

/// So many schemas with a new one's outline are compared with it.
const SIMILAR_SCHEMAS_MAX: usize = 100;

/// A subject and the number of one of its versions.
pub(crate) type VersionKey = (String, i32);

#[derive(Clone, Default)]
pub(crate) struct State {
    schemas: Map<i32, StoredSchema>,
    versions: Map<VersionKey, Version>,
    /// The versions of each id.
    uses: Set<(i32, VersionKey)>,
    /// The versions that were skipped because their ids have other schemas.
    rivals: Map<VersionKey, i32>,
    guids: Set<(Uuid, i32)>,
    outlines: Set<(u64, i32)>,
    /// The ids that refer to each version.
    referrers: Set<(VersionKey, i32)>,
    /// This and the next are by subject, and have `None` for the global one.
    configs: Map<Option<String>, Config>,
    modes: Map<Option<String>, Mode>,
    /// Keys that another registry has written with other bytes, and which need their own tombstones.
    spellings: Set<(Key, Vec<u8>)>,
    /// Includes the ids that were deleted for good.
    pub(crate) highest_id: i32,
}

pub(crate) struct StoredSchema {
    pub(crate) definition: Arc<Definition>,
    guid: Uuid,
    /// Computed at its first use, so that a start parses nothing. `None` if the text is invalid.
    fingerprint: OnceLock<Option<Fingerprint>>,
}

#[derive(Clone, Copy)]
pub(crate) struct Version {
    pub(crate) number: i32,
    pub(crate) id: i32,
    pub(crate) is_deleted: bool,
}

impl State {
    /// After an error, the record has no effect, except that its id is never given out.
    pub(crate) fn apply(&mut self, key_bytes: &[u8], value: Option<&[u8]>) -> Result<()> {
        #[derive(Default, Deserialize)]
        struct Members {
            id: Option<i32>,
            version: Option<i32>,
            mode: Option<Mode>,
        }
        let key: Key = serde_json::from_slice(key_bytes).context("its key is invalid")?;
        if key.keytype == KeyType::Other {
            return Ok(());
        }
        // A start reads many schemas, so a valid one is parsed only once.
        let schema = value.filter(|_| key.keytype == KeyType::Schema);
        let schema = schema.map(serde_json::from_slice::<StoredVersion>);
        let members = match (&schema, value) {
            (Some(Ok(stored)), _) => Members {
                id: Some(stored.id),
                ..Members::default()
            },
            (_, Some(value)) => serde_json::from_slice(value)?,
            (_, None) => Members::default(),
        };
        self.highest_id = self.highest_id.max(members.id.unwrap_or(0));
        let subject = key.subject.clone();
        // Each context has ids of its own.
        let is_in_context = subject.as_ref().is_some_and(|it| it.starts_with(":."));
        ensure!(!is_in_context, "contexts are not supported");
        match (key.keytype, value) {
            (KeyType::Schema, _) => match schema {
                Some(stored) => self.put(stored?)?,
                None => self.erase(&subject.zip(key.version).context("no version")?),
            },
            (KeyType::Config, Some(value)) => {
                let config = Config {
                    unsupported: unsupported_setting(&serde_json::from_slice(value)?),
                    ..serde_json::from_slice(value)?
                };
                if let Some(setting) = config.unsupported {
                    tracing::warn!(
                        ?subject,
                        setting,
                        "an unsupported config blocks new schemas"
                    );
                }
                self.configs.insert_mut(subject, config);
            }
            (KeyType::Config, None) => drop(self.configs.remove_mut(&subject)),
            (KeyType::Mode, _) => match members.mode {
                Some(mode) => self.modes.insert_mut(subject, mode),
                None => drop(self.modes.remove_mut(&subject)),
            },
            (KeyType::DeleteSubject, Some(_)) => {
                let (subject, last) = subject.zip(members.version).context("no version")?;
                let versions = Vec::from_iter(self.versions_of(&subject));
                for mut version in versions.into_iter().filter(|it| it.number <= last) {
                    version.is_deleted = true;
                    (self.versions).insert_mut((subject.clone(), version.number), version);
                }
            }
            (KeyType::ClearSubject, Some(_)) => {
                let versions = self.versions.clone();
                for (key, version) in &versions {
                    if version.is_deleted && subject.as_ref().is_none_or(|it| *it == key.0) {
                        self.erase(key);
                    }
                }
            }
            (
                KeyType::DeleteSubject | KeyType::ClearSubject | KeyType::Noop | KeyType::Other,
                _,
            ) => {}
        }
        if key.to_bytes() != key_bytes {
            let spelling = (key, key_bytes.to_vec());
            if value.is_some() {
                self.spellings.insert_mut(spelling);
            } else {
                self.spellings.remove_mut(&spelling);
            }
        }
        Ok(())
    }

    fn put(&mut self, mut stored: StoredVersion) -> Result<()> {
        let StoredVersion { id, version, .. } = stored;
        let inherited = stored
            .md5
            .and_then(|it| stored_guid(&it))
            .map(Uuid::from_bytes);
        // An instance of version 0.5.0 copies a text without its GUID.
        let is_copy = (self.definition(id)).is_some_and(|it| it.text == stored.definition.text);
        if inherited.is_none()
            && !is_copy
            && let Some(text) = stored.definition.upgraded_text()
        {
            stored.definition.text = text;
        }
        let key = (stored.subject, version);
        self.rivals.remove_mut(&key);
        // Two leaders of Confluent's registry can give out one id. It keeps the first schema too.
        if let Some(known) = self.definition(id) {
            let fingerprint = |it| Some(self.summarize(it).ok()?.ok()?.fingerprint);
            let is_same = known.text == stored.definition.text
                || fingerprint(known).is_some_and(|it| fingerprint(&stored.definition) == Some(it));
            if !is_same || !known.has_type_and_references_of(&stored.definition) {
                self.rivals.insert_mut(key, id);
                bail!("its id {id} belongs to another schema");
            }
        }
        if self.versions.get(&key).is_some_and(|it| it.id != id) {
            self.erase(&key);
        }
        if self.definition(id).is_none() {
            let guid = inherited.unwrap_or_else(|| stored.definition.guid());
            self.guids.insert_mut((guid, id));
            self.outlines.insert_mut((stored.definition.outline(), id));
            for reference in &stored.definition.references {
                let target = (reference.subject.clone(), reference.version);
                self.referrers.insert_mut((target, id));
            }
            let schema = StoredSchema {
                definition: Arc::new(stored.definition),
                guid,
                fingerprint: OnceLock::new(),
            };
            self.schemas.insert_mut(id, schema);
        }
        self.uses.insert_mut((id, key.clone()));
        let version = Version {
            number: version,
            id,
            is_deleted: stored.deleted,
        };
        self.versions.insert_mut(key, version);
        Ok(())
    }

    pub(crate) fn rival_of(&self, id: i32) -> Option<&VersionKey> {
        self.rivals.iter().find(|it| *it.1 == id).map(|it| it.0)
    }

    fn erase(&mut self, key: &VersionKey) {
        self.rivals.remove_mut(key);
        let Some(&Version { id, .. }) = self.versions.get(key) else {
            return;
        };
        self.versions.remove_mut(key);
        self.uses.remove_mut(&(id, key.clone()));
        if self.uses_of(id).next().is_none() {
            self.forget_schema(id);
        }
    }

    fn forget_schema(&mut self, id: i32) {
        let definition = self.definition(id).cloned();
        for reference in definition.iter().flat_map(|it| &it.references) {
            let target = (reference.subject.clone(), reference.version);
            self.referrers.remove_mut(&(target, id));
        }
        if let Some((guid, definition)) = self.guid(id).zip(definition) {
            self.outlines.remove_mut(&(definition.outline(), id));
            self.guids.remove_mut(&(guid, id));
        }
        self.schemas.remove_mut(&id);
    }

    pub(crate) fn guid(&self, id: i32) -> Option<Uuid> {
        self.schemas.get(&id).map(|it| it.guid)
    }

    /// An import may have given one schema several ids. This is the lowest.
    pub(crate) fn id_of(&self, guid: Uuid) -> Option<i32> {
        let mut ids = self.guids.range((guid, i32::MIN)..=(guid, i32::MAX));
        ids.next().map(|it| it.1)
    }

    pub(crate) fn schema_count(&self) -> usize {
        self.schemas.size()
    }

    pub(crate) fn definition(&self, id: i32) -> Option<&Arc<Definition>> {
        self.schemas.get(&id).map(|it| &it.definition)
    }

    pub(crate) fn definition_of(&self, version: Version) -> &Definition {
        (self.definition(version.id)).expect("every version should have its schema")
    }

    /// The ids that may have this schema.
    pub(crate) fn ids_like(&self, definition: &Definition) -> impl Iterator<Item = i32> {
        let outline = definition.outline();
        let similar = self
            .outlines
            .range((outline, i32::MIN)..=(outline, i32::MAX));
        let similar = similar.map(|it| it.1).take(SIMILAR_SCHEMAS_MAX);
        similar.chain(self.id_of(definition.guid()))
    }

    /// Whether a version of the subject may be this schema.
    pub(crate) fn has_outline(&self, subject: &str, definition: &Definition) -> bool {
        let outline = definition.outline();
        (self.versions_of(subject)).any(|it| self.outlines.contains(&(outline, it.id)))
    }

    /// In the order of the subjects, from this prefix on.
    pub(crate) fn versions_with_prefix(
        &self,
        prefix: &str,
    ) -> impl Iterator<Item = (&str, Version)> {
        let later = self.versions.range((prefix.to_owned(), i32::MIN)..);
        let later = later.map(|((subject, _), version)| (subject.as_str(), *version));
        later.take_while(move |(subject, _)| subject.starts_with(prefix))
    }

    /// Soft deleted ones too, the oldest first.
    pub(crate) fn versions_of(&self, subject: &str) -> impl DoubleEndedIterator<Item = Version> {
        let all = (subject.to_owned(), i32::MIN)..=(subject.to_owned(), i32::MAX);
        self.versions.range(all).map(|(_, version)| *version)
    }

    pub(crate) fn uses_of(&self, id: i32) -> impl Iterator<Item = (&str, Version)> {
        let later = self.uses.range((id, (String::new(), i32::MIN))..);
        let own = later.take_while(move |it| it.0 == id);
        own.map(|(_, key)| (key.0.as_str(), self.versions[key]))
    }

    pub(crate) fn referrers_of(&self, subject: &str, version: i32) -> impl Iterator<Item = i32> {
        let bound = |id| ((subject.to_owned(), version), id);
        let referrers = self.referrers.range(bound(i32::MIN)..=bound(i32::MAX));
        referrers.map(|it| it.1)
    }

    pub(crate) fn spellings_of(&self, key: &Key) -> impl Iterator<Item = &[u8]> {
        let later = self.spellings.range((key.clone(), Vec::new())..);
        later.take_while(move |it| it.0 == *key).map(|it| &it.1[..])
    }

    /// `number` is `None` for the latest.
    pub(crate) fn version(
        &self,
        subject: &str,
        number: Option<i32>,
        with_deleted: bool,
    ) -> Outcome<Version> {
        let is_shown = |it: &Version| with_deleted || !it.is_deleted;
        let latest = self.versions_of(subject).rfind(is_shown);
        require!(
            latest.is_some(),
            SubjectNotFound,
            "Subject '{subject}' not found."
        );
        let found = match number {
            Some(number) => self.versions.get(&(subject.to_owned(), number)).copied(),
            None => latest,
        };
        let missing = || format!("Version {} not found.", number.unwrap_or(-1));
        (found.filter(is_shown)).ok_or_else(|| Code::VersionNotFound.error(missing()))
    }

    pub(crate) fn own_config(&self, subject: Option<&str>) -> Option<Config> {
        self.configs.get(&subject.map(str::to_owned)).copied()
    }

    pub(crate) fn level(&self, subject: Option<&str>) -> Level {
        let level = |subject| self.own_config(subject)?.level;
        level(subject).or_else(|| level(None)).unwrap_or_default()
    }

    pub(crate) fn normalizes(&self, subject: &str) -> bool {
        let normalize = |subject| self.own_config(subject)?.normalize;
        normalize(Some(subject)).or_else(|| normalize(None)) == Some(true)
    }

    pub(crate) fn own_mode(&self, subject: Option<&str>) -> Option<Mode> {
        self.modes.get(&subject.map(str::to_owned)).copied()
    }

    pub(crate) fn mode(&self, subject: Option<&str>) -> Mode {
        match self.own_mode(None).unwrap_or_default() {
            Mode::ReadonlyOverride => Mode::ReadonlyOverride,
            global => self.own_mode(subject).unwrap_or(global),
        }
    }

    /// Soft deleted versions resolve too, because records with their ids may still exist.
    pub(crate) fn source(&self, definition: &Definition) -> Result<Source> {
        Source::resolve(definition, &mut |reference: &Reference| {
            let found = self.version(&reference.subject, Some(reference.version), true);
            let found = found.map_err(|error| anyhow!(error.message))?;
            Ok(self.schemas[&found.id].definition.clone())
        })
    }

    pub(crate) fn summarize(&self, definition: &Definition) -> Finding<Summary> {
        (self.source(definition)).map_or_else(|error| Ok(Err(error)), worker::summarize)
    }

    /// Whether the id has this schema, in any spelling.
    pub(crate) fn is_same(
        &self,
        id: i32,
        definition: &Definition,
        fingerprint: Fingerprint,
    ) -> Outcome<bool> {
        Ok(
            (self.definition(id)).is_some_and(|it| it.has_type_and_references_of(definition))
                && self.is_same_apart_from_references(id, definition, fingerprint)?,
        )
    }

    pub(crate) fn is_same_apart_from_references(
        &self,
        id: i32,
        definition: &Definition,
        fingerprint: Fingerprint,
    ) -> Outcome<bool> {
        Ok(self.fingerprint_for(id, definition)? == Some(fingerprint))
    }

    /// That of a stored schema, if it is valid and its format and contract match those of `wanted`.
    pub(crate) fn fingerprint_for(
        &self,
        id: i32,
        wanted: &Definition,
    ) -> Outcome<Option<Fingerprint>> {
        let matches = |it: &Definition| {
            it.schema_type == wanted.schema_type && it.contract.matches(&wanted.contract)
        };
        let Some(stored) = self.schemas.get(&id).filter(|it| matches(&it.definition)) else {
            return Ok(None);
        };
        if let Some(known) = stored.fingerprint.get() {
            return Ok(*known);
        }
        let summary = self.summarize(&stored.definition)?;
        Ok(*(stored.fingerprint).get_or_init(|| summary.ok().map(|it| it.fingerprint)))
    }
}
