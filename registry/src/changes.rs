//! Decides which records a request adds to a state. It has no I/O.

use crate::error::{Code, Outcome, require};
use crate::record::{Config, Key, KeyType, Mode, Record, StoredVersion};
use crate::schema::worker::{self, Interruption};
use crate::schema::{Definition, Fingerprint, SCHEMA_BYTES_MAX, SchemaType};
use crate::state::{State, Version};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

/// A subject's versions are deleted in one transaction, and a transitive level compares them all.
const VERSIONS_MAX: usize = 10_000;

pub(crate) struct Plan {
    /// Empty if the state is already as requested.
    pub(crate) records: Vec<Record>,
    pub(crate) response: Value,
}

pub(crate) struct Registration {
    pub(crate) definition: Definition,
    pub(crate) id: Option<i32>,
    pub(crate) version: Option<i32>,
    pub(crate) normalizes: bool,
}

/// A schema from a request, in the form in which it would be stored.
pub(crate) struct Candidate {
    definition: Definition,
    fingerprint: Fingerprint,
}

impl Candidate {
    pub(crate) fn new(state: &State, definition: &Definition) -> Outcome<Candidate> {
        check_size(definition)?;
        let mut definition = definition.clone();
        for reference in definition
            .references
            .iter_mut()
            .filter(|it| it.version == -1)
        {
            let latest = state.version(&reference.subject, None, false);
            reference.version = latest.map_or(-1, |it| it.number);
        }
        let invalid = |error| Code::InvalidSchema.error(format!("Invalid schema: {error:#}"));
        let summary = state.summarize(&definition)?.map_err(invalid)?;
        if let Some(text) = summary.text_to_store {
            definition.text = text;
            check_size(&definition)?;
        }
        Ok(Candidate {
            definition,
            fingerprint: summary.fingerprint,
        })
    }

    /// Against one version, or else against those that the subject's level names.
    pub(crate) fn problems(
        &self,
        state: &State,
        subject: &str,
        only: Option<Version>,
    ) -> Outcome<Vec<String>> {
        let level = state.level(Some(subject));
        let live = state.versions_of(subject).rev().filter(|it| !it.is_deleted);
        let count = if level.is_transitive() { usize::MAX } else { 1 };
        let compare = |reader: &Definition, writer: &Definition| match (
            state.source(reader),
            state.source(writer),
        ) {
            (Ok(reader), Ok(writer)) => worker::compare(reader, writer),
            (Err(error), _) | (_, Err(error)) => Ok(Err(error)),
        };
        for version in only.map_or_else(|| live.take(count).collect(), |it| vec![it]) {
            let number = version.number;
            let old = state.definition_of(version);
            let new = &self.definition;
            let directions = [
                (
                    level.is_backward(),
                    new,
                    old,
                    format!("as the reader of version {number}"),
                ),
                (
                    level.is_forward(),
                    old,
                    new,
                    format!("with version {number} as the reader"),
                ),
            ];
            let mut problems = Vec::new();
            for (_, reader, writer, role) in directions.into_iter().filter(|it| it.0) {
                match compare(reader, writer) {
                    Ok(Ok(found)) => problems.extend(found.iter().map(|it| format!("{role}: {it}"))),
                    Ok(Err(error)) => {
                        return Ok(vec![format!(
                            "compatibility cannot be decided, because version {number} is invalid: {error:#}"
                        )]);
                    }
                    Err(Interruption::OutOfTime) => problems.push(format!(
                        "the time has run out at version {number}; delete old versions, or choose a level that is not transitive (UNDECIDED)"
                    )),
                    Err(failure) => return Err(failure.into()),
                }
            }
            if !problems.is_empty() {
                problems.dedup();
                return Ok(problems);
            }
        }
        Ok(Vec::new())
    }
}

fn first_where<T: Copy>(
    items: impl Iterator<Item = T>,
    is_wanted: impl Fn(T) -> Outcome<bool>,
) -> Outcome<Option<T>> {
    for item in items {
        if is_wanted(item)? {
            return Ok(Some(item));
        }
    }
    Ok(None)
}

/// The newest version with this text, which need not parse.
pub(crate) fn find_exact(
    state: &State,
    subject: &str,
    definition: &Definition,
    with_deleted: bool,
) -> Option<Version> {
    let mut versions = (state.versions_of(subject)).filter(|it| with_deleted || !it.is_deleted);
    versions.rfind(|it| state.definition_of(*it) == definition)
}

/// The response to a registration whose schema the subject has with the same text.
pub(crate) fn repeat_exactly(
    state: &State,
    subject: &str,
    request: &Registration,
) -> Option<Value> {
    let definition = with_inherited(state, subject, &request.definition);
    let known = find_exact(state, subject, &definition, false).filter(|_| request.id.is_none())?;
    Some(version_json(state, subject, known, &definition))
}

fn with_inherited(state: &State, subject: &str, definition: &Definition) -> Definition {
    let mut definition = definition.clone();
    if let Ok(latest) = state.version(subject, None, false) {
        (definition.contract).inherit(&state.definition_of(latest).contract);
    }
    definition
}

/// As [`find_exact`], or else the newest version with the same normal form.
pub(crate) fn find(
    state: &State,
    subject: &str,
    definition: &Definition,
    with_deleted: bool,
) -> Outcome<Option<Version>> {
    let versions = || (state.versions_of(subject)).filter(|it| with_deleted || !it.is_deleted);
    if let Some(exact) = find_exact(state, subject, definition, with_deleted) {
        return Ok(Some(exact));
    }
    if versions().next().is_none() {
        return Ok(None);
    }
    let Candidate {
        definition,
        fingerprint,
    } = Candidate::new(state, definition)?;
    let is_same = |it: Version| state.is_same(it.id, &definition, fingerprint);
    let same = first_where(versions().rev(), is_same)?;
    if same.is_some() || !definition.references.is_empty() {
        return Ok(same);
    }
    // A generated class has its schema with the references written out.
    first_where(versions().rev(), |it| {
        state.is_same_apart_from_references(it.id, &definition, fingerprint)
    })
}

/// For a client that has normalized its schema, and so has sorted the values of its enums.
pub(crate) fn find_normalized(
    state: &State,
    subject: &str,
    definition: &Definition,
    with_deleted: bool,
) -> Outcome<Option<Version>> {
    if definition.schema_type != SchemaType::Protobuf {
        return Ok(None);
    }
    let wanted = Candidate::new(state, definition)?;
    let versions = (state.versions_of(subject)).filter(|it| with_deleted || !it.is_deleted);
    first_where(versions.rev(), |it| {
        let own = state.fingerprint_for(it.id, &wanted.definition)?;
        Ok(
            own.is_some_and(|own| own.normalized == wanted.fingerprint.normalized)
                && (state.definition_of(it)).has_type_and_references_of(&wanted.definition),
        )
    })
}

/// The response to a registration whose schema the subject has, in any spelling. Serializers
/// register at every start, which must work in every mode.
pub(crate) fn repeat(
    state: &State,
    subject: &str,
    request: &Registration,
) -> Outcome<Option<Value>> {
    let inherited = with_inherited(state, subject, &request.definition);
    let mut known = find(state, subject, &inherited, false)?;
    if known.is_none() && inherited != request.definition {
        known = find(state, subject, &request.definition, false)?;
    }
    if known.is_none() && (request.normalizes || state.normalizes(subject)) {
        known = find_normalized(state, subject, &inherited, false)?;
    }
    let known = known.filter(|known| request.id.is_none_or(|it| it == known.id));
    Ok(known.map(|it| version_json(state, subject, it, state.definition_of(it))))
}

fn check_size(definition: &Definition) -> Outcome<()> {
    let mib = SCHEMA_BYTES_MAX >> 20;
    let contract_bytes = json!(definition.contract).to_string().len();
    require!(
        definition.text.len().max(contract_bytes) <= SCHEMA_BYTES_MAX,
        SchemaTooLarge,
        "The schema is larger than {mib} MiB."
    );
    Ok(())
}

fn check_writable(state: &State, subject: Option<&str>) -> Outcome<()> {
    let is_writable = matches!(state.mode(subject), Mode::Readwrite | Mode::Import);
    let what = subject.map_or_else(|| "The registry".to_owned(), |it| format!("Subject {it}"));
    require!(is_writable, NotPermitted, "{what} is in read-only mode.");
    Ok(())
}

/// Such a config may ask for a rule that every new schema must have.
fn check_supported(state: &State, subject: Option<&str>) -> Outcome<()> {
    let Some(setting) = state.own_config(subject).and_then(|it| it.unsupported) else {
        return Ok(());
    };
    let path = subject.map_or_else(String::new, |it| format!("/{it}"));
    Err(Code::InvalidRules.error(format!(
        "Another registry has set `{setting}`, which is not supported. To go on without it, send DELETE /config{path}."
    )))
}

/// `definition` may be another form of the id's schema, or one that is yet to be stored.
pub(crate) fn schema_json(state: &State, id: i32, definition: &Definition) -> Value {
    let mut object = json!(definition);
    let guid = state.guid(id).unwrap_or_else(|| definition.guid());
    object["guid"] = guid.to_string().into();
    object
}

pub(crate) fn version_json(
    state: &State,
    subject: &str,
    version: Version,
    definition: &Definition,
) -> Value {
    let mut object = schema_json(state, version.id, definition);
    object["subject"] = subject.into();
    object["version"] = version.number.into();
    object["id"] = version.id.into();
    object
}

fn version_record(
    state: &State,
    subject: &str,
    version: Version,
    definition: &Definition,
) -> Record {
    let computed = definition.guid();
    let guid = state.guid(version.id).unwrap_or(computed);
    let is_needed = guid != computed || definition.upgraded_text().is_some();
    let stored = StoredVersion {
        subject: subject.to_owned(),
        version: version.number,
        id: version.id,
        definition: definition.clone(),
        md5: is_needed.then(|| BASE64_STANDARD.encode(guid)),
        deleted: version.is_deleted,
    };
    Record::new(Key::of_version(subject, version.number), stored)
}

fn next_version(state: &State, subject: &str) -> Outcome<i32> {
    let latest = state.versions_of(subject).next_back();
    let next = latest.map_or(0, |it| it.number).checked_add(1);
    let next = next.filter(|_| state.versions_of(subject).count() < VERSIONS_MAX);
    next.ok_or_else(|| Code::NotPermitted.error("The subject has too many versions."))
}

pub(crate) fn register(state: &State, subject: &str, request: &Registration) -> Outcome<Plan> {
    if let Some(id) = request.id
        && state.mode(Some(subject)) == Mode::Import
    {
        return import(state, subject, request, id);
    }
    if let Some(response) = repeat(state, subject, request)? {
        return Ok(Plan {
            records: Vec::new(),
            response,
        });
    }
    let inherited = with_inherited(state, subject, &request.definition);
    let mut candidate = Candidate::new(state, &inherited)?;
    check_supported(state, None)?;
    check_supported(state, Some(subject))?;
    check_writable(state, Some(subject))?;
    require!(
        request.id.is_none(),
        NotPermitted,
        "Subject {subject} is not in import mode."
    );
    let is_open = state.mode(Some(subject)) == Mode::Readwrite;
    require!(
        is_open,
        NotPermitted,
        "Subject {subject} is in import mode, so the schema needs an id."
    );
    for reference in &candidate.definition.references {
        let found = state.version(&reference.subject, Some(reference.version), false);
        require!(
            found.is_ok(),
            InvalidSchema,
            "The reference {} is deleted.",
            reference.name
        );
    }
    let number = next_version(state, subject)?;
    let is_next = request.version.is_none_or(|it| it == number);
    require!(
        is_next,
        InvalidSchema,
        "The next version of {subject} is {number}."
    );
    let problems = candidate.problems(state, subject, None)?.join("; ");
    require!(
        problems.is_empty(),
        Incompatible,
        "Schema being registered is incompatible with an earlier schema for subject \"{subject}\" at the level {}: {problems}",
        json!(state.level(Some(subject)))
    );
    let latest = state.version(subject, None, false);
    let is_numbered = latest.is_ok_and(|it| state.definition_of(it).contract.version().is_some());
    candidate.definition.contract.prepare(number, is_numbered);
    let definition = &candidate.definition;
    let has_contract = |it: &Definition| it.contract == definition.contract;
    let known = first_where(state.ids_like(definition), |id| {
        Ok(state.definition(id).is_some_and(|it| has_contract(it))
            && state.is_same(id, definition, candidate.fingerprint)?)
    })?;
    let id = known.or(state.highest_id.checked_add(1));
    let version = Version {
        number,
        id: id.ok_or_else(|| Code::NotPermitted.error("All ids are used up."))?,
        is_deleted: false,
    };
    // An id keeps its text.
    let definition = state.definition(version.id).map_or(definition, |it| it);
    Ok(Plan {
        records: vec![version_record(state, subject, version, definition)],
        response: version_json(state, subject, version, definition),
    })
}

/// It also takes a schema that only the other registry can parse, because records have its id.
fn import(state: &State, subject: &str, request: &Registration, id: i32) -> Outcome<Plan> {
    check_size(&request.definition)?;
    let candidate = match Candidate::new(state, &request.definition) {
        Err(error) if error.code == Code::Busy => return Err(error),
        candidate => candidate.ok(),
    };
    let mut definition = candidate
        .as_ref()
        .map_or(&request.definition, |it| &it.definition);
    if let Some(known) = state.definition(id) {
        let is_same = |it: &Candidate| state.is_same(id, definition, it.fingerprint);
        let is_same = **known == *definition || candidate.as_ref().map_or(Ok(false), is_same)?;
        require!(
            is_same,
            NotPermitted,
            "Overwrite new schema with id {id} is not permitted."
        );
        definition = known;
    }
    let is_wanted = |it: &Version| {
        request
            .version
            .map_or(it.id == id, |number| it.number == number)
    };
    let known = state.versions_of(subject).find(is_wanted);
    let next = next_version(state, subject)?;
    let version = known.unwrap_or(Version {
        number: request.version.unwrap_or(next),
        id,
        is_deleted: false,
    });
    let number = version.number;
    require!(
        version.id == id,
        NotPermitted,
        "Version {number} of {subject} has the id {}.",
        version.id
    );
    let record = known
        .is_none()
        .then(|| version_record(state, subject, version, definition));
    Ok(Plan {
        records: Vec::from_iter(record),
        response: version_json(state, subject, version, definition),
    })
}

pub(crate) fn delete_subject(state: &State, subject: &str, is_permanent: bool) -> Outcome<Plan> {
    state.version(subject, None, true)?;
    let has_live = state.version(subject, None, false).is_ok();
    require!(
        !(is_permanent && has_live),
        SubjectNotSoftDeleted,
        "Subject '{subject}' was not deleted first before being permanently deleted."
    );
    require!(
        is_permanent || has_live,
        SubjectSoftDeleted,
        "Subject '{subject}' was soft deleted. Set permanent=true to delete permanently."
    );
    let versions = Vec::from_iter(
        state
            .versions_of(subject)
            .filter(|it| it.is_deleted == is_permanent),
    );
    Ok(Plan {
        records: delete(state, subject, &versions)?,
        response: versions.iter().map(|it| it.number).collect(),
    })
}

pub(crate) fn delete_version(
    state: &State,
    subject: &str,
    number: Option<i32>,
    is_permanent: bool,
) -> Outcome<Plan> {
    let version = state.version(subject, number, is_permanent || number.is_some())?;
    let number = version.number;
    require!(
        !is_permanent || version.is_deleted,
        VersionNotSoftDeleted,
        "Subject '{subject}' Version {number} was not deleted first before being permanently deleted."
    );
    require!(
        is_permanent || !version.is_deleted,
        VersionSoftDeleted,
        "Subject '{subject}' Version {number} was soft deleted. Set permanent=true to delete permanently."
    );
    Ok(Plan {
        records: delete(state, subject, &[version])?,
        response: number.into(),
    })
}

/// Soft deletes live versions, or erases soft deleted ones.
fn delete(state: &State, subject: &str, versions: &[Version]) -> Outcome<Vec<Record>> {
    check_writable(state, Some(subject))?;
    let is_permanent = versions.iter().all(|it| it.is_deleted);
    let stays = |(other, version): (&str, Version)| {
        let goes = other == subject && versions.iter().any(|it| it.number == version.number);
        !goes && (is_permanent || !version.is_deleted)
    };
    let mut records = Vec::new();
    for version in versions {
        let number = version.number;
        // After compaction, the other record would be the first.
        if let Some((other, other_number)) = state.rival_of(version.id) {
            return Err(Code::NotPermitted.error(format!(
                "The id {} would then mean another schema. First erase the record of version {other_number} of {other} from the topic _schemas.",
                version.id
            )));
        }
        let mut referrers = state.referrers_of(subject, number);
        if let Some(id) = referrers.find(|id| state.uses_of(*id).any(stays)) {
            let text = format!("The schema with id {id} refers to version {number} of {subject}.");
            return Err(Code::ReferenceExists.error(text));
        }
        records.push(if is_permanent {
            Record::tombstone(Key::of_version(subject, number))
        } else {
            let deleted = Version {
                is_deleted: true,
                ..*version
            };
            version_record(state, subject, deleted, state.definition_of(*version))
        });
    }
    if is_permanent {
        // Compaction removes the only other record of the id.
        records.push(Record::highest_id(state.highest_id));
        if state.versions_of(subject).count() == versions.len() {
            let settings = [KeyType::Config, KeyType::Mode, KeyType::DeleteSubject];
            records.extend(settings.map(|it| Record::tombstone(Key::of(it, Some(subject)))));
        }
    }
    Ok(records)
}

pub(crate) fn config_json(state: &State, subject: Option<&str>, or_global: bool) -> Outcome<Value> {
    let own = state.own_config(subject);
    if let Some(subject) = subject.filter(|_| !or_global) {
        require!(
            own.is_some(),
            ConfigNotSet,
            "Subject '{subject}' does not have subject-level compatibility configured."
        );
    }
    Ok(json!(Config {
        level: Some(state.level(subject)),
        ..own.or(state.own_config(None)).unwrap_or_default()
    }))
}

/// `None` deletes the config.
pub(crate) fn set_config(
    state: &State,
    subject: Option<&str>,
    new: Option<Config>,
) -> Outcome<Plan> {
    check_writable(state, subject)?;
    let key = Key::of(KeyType::Config, subject);
    let Some(new) = new else {
        let old = config_json(state, subject, false);
        return Ok(Plan {
            response: old.map_err(|error| Code::SubjectNotFound.error(error.message))?,
            records: vec![Record::tombstone(key)],
        });
    };
    check_supported(state, subject)?;
    let old = state.own_config(subject).unwrap_or_default();
    let stored = Config {
        level: new.level.or(old.level),
        normalize: new.normalize.or(old.normalize),
        unsupported: None,
    };
    let mut response = json!({"compatibility": new.level.unwrap_or(state.level(subject))});
    if let Some(normalize) = new.normalize {
        response["normalize"] = normalize.into();
    }
    Ok(Plan {
        records: vec![Record::new(key, stored)],
        response,
    })
}

pub(crate) fn mode_json(state: &State, subject: Option<&str>, or_global: bool) -> Outcome<Value> {
    if let Some(subject) = subject.filter(|_| !or_global) {
        let is_set = state.own_mode(Some(subject)).is_some();
        require!(
            is_set,
            ModeNotSet,
            "Subject '{subject}' does not have subject-level mode configured."
        );
    }
    Ok(json!({"mode": state.mode(subject)}))
}

pub(crate) fn set_mode(
    state: &State,
    subject: Option<&str>,
    mode: Mode,
    is_forced: bool,
) -> Outcome<Plan> {
    if mode == Mode::Import && !is_forced && state.mode(subject) != Mode::Import {
        let is_empty = match subject {
            Some(subject) => state.version(subject, None, false).is_err(),
            None => state.versions_with_prefix("").all(|(_, it)| it.is_deleted),
        };
        require!(
            is_empty,
            NotPermitted,
            "Cannot import since found existing subjects. Set force=true to import anyway."
        );
    }
    let stored = json!({"subject": subject, "mode": mode});
    Ok(Plan {
        records: vec![Record::new(Key::of(KeyType::Mode, subject), stored)],
        response: json!({"mode": mode}),
    })
}

pub(crate) fn delete_mode(state: &State, subject: Option<&str>) -> Outcome<Plan> {
    let old = mode_json(state, subject, false);
    Ok(Plan {
        response: old.map_err(|error| Code::SubjectNotFound.error(error.message))?,
        records: vec![Record::tombstone(Key::of(KeyType::Mode, subject))],
    })
}

#[cfg(test)]
mod tests;
