//! The operations of the API, each with its permission.

use super::request::{self, Query};
use super::response::Reply;
use super::{Registry, Work};
use crate::access::Caller;
use crate::changes::{self, Candidate, Plan, Registration, version_json};
use crate::error::{Code, Outcome, require};
use crate::record::Mode;
use crate::schema::{Definition, REFERENCES_MAX, SchemaType, worker};
use crate::state::{State, Version};
use crate::store::Snapshot;
use control_api::security::acl::Operation;
use process_support::scrapers::HttpClient;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) struct Call<'a> {
    pub(super) registry: &'a Registry,
    pub(super) client: &'a HttpClient,
    pub(super) caller: Caller,
    pub(super) query: Query,
    pub(super) body: &'a [u8],
}

impl Call<'_> {
    pub(super) async fn route(&self, method: &str, path: &[&str]) -> Outcome<Reply> {
        self.query.check_context()?;
        let json = match (method, path) {
            ("GET" | "POST", []) => json!({}),
            ("GET", ["schemas", "types"]) => json!(["AVRO", "JSON", "PROTOBUF"]),
            ("GET", ["schemas"]) => return self.list_schemas().await,
            ("GET", ["schemas", "guids", guid, rest @ ..]) => {
                return self.by_guid(guid, rest).await;
            }
            ("GET", ["schemas", "ids", id, rest @ ..]) => return self.by_id(id, rest).await,
            ("GET", ["subjects"]) => self.list_subjects().await?,
            ("GET", ["subjects", subject, "versions", rest @ ..]) => {
                return self.by_subject(request::subject(subject)?, rest).await;
            }
            ("POST", ["subjects", subject]) => self.look_up(request::subject(subject)?).await?,
            ("POST", ["subjects", subject, "versions"]) => {
                self.register(request::subject(subject)?).await?
            }
            ("DELETE", ["subjects", subject]) => {
                self.delete(request::subject(subject)?, None).await?
            }
            ("DELETE", ["subjects", subject, "versions", version]) => {
                self.delete(request::subject(subject)?, Some(version))
                    .await?
            }
            (
                "POST",
                [
                    "compatibility",
                    "subjects",
                    subject,
                    "versions",
                    version @ ..,
                ],
            ) if version.len() <= 1 => {
                self.check(request::subject(subject)?, version.first().copied())
                    .await?
            }
            (_, [kind @ ("config" | "mode"), subject @ ..]) if subject.len() <= 1 => {
                let subject = subject.first().map(|it| request::subject(it)).transpose()?;
                self.setting(method, *kind == "mode", subject).await?
            }
            ("GET", ["contexts"]) => json!(["."]),
            (_, ["contexts" | "exporters" | "dek-registry", ..]) => {
                let text =
                    "Contexts, exporters and the registry of encryption keys are not supported.";
                return Err(Code::NotPermitted.error(text));
            }
            _ => return Err(not_found()),
        };
        Ok(Reply::Json(json))
    }

    async fn list_subjects(&self) -> Outcome<Value> {
        self.caller.record_listing().await?;
        let _listing = self.registry.unsent.begin_listing(self.client).await?;
        let snapshot = self.registry.store.current().await?;
        let mut is_deleted_by_subject = BTreeMap::new();
        for (subject, version) in snapshot
            .state
            .versions_with_prefix(self.query.subject_prefix())
        {
            *is_deleted_by_subject.entry(subject).or_insert(true) &= version.is_deleted;
        }
        is_deleted_by_subject.retain(|_, is_deleted| self.query.shows(*is_deleted));
        let subjects = Vec::from_iter(is_deleted_by_subject.into_keys());
        Ok(self
            .query
            .page(self.caller.visible(subjects, |it| it).await?))
    }

    async fn list_schemas(&self) -> Outcome<Reply> {
        self.caller.record_listing().await?;
        let listing = self.registry.unsent.begin_listing(self.client).await?;
        let snapshot = self.registry.store.current().await?;
        let state = &snapshot.state;
        let versions = state.versions_with_prefix(self.query.subject_prefix());
        let mut versions = Vec::from_iter(versions.filter(|it| self.query.shows(it.1.is_deleted)));
        if self.query.has("latestOnly") {
            versions = Vec::from_iter(BTreeMap::from_iter(versions));
        }
        let versions = self.caller.visible(versions, |it| it.0).await?.into_iter();
        let selected = self.query.select(versions);
        let selected = Vec::from_iter(selected.map(|(subject, it)| (subject.to_owned(), it)));
        let objects = selected.into_iter().map(move |(subject, it)| {
            let state = &snapshot.state;
            version_json(state, &subject, it, state.definition_of(it))
        });
        Ok(Reply::Listing(listing, Box::new(objects)))
    }

    async fn by_guid(&self, guid: &str, rest: &[&str]) -> Outcome<Reply> {
        let missing = || Code::SchemaNotFound.error(format!("Schema {guid} not found."));
        let guid = guid.parse().map_err(|_| missing())?;
        let mut snapshot = self.registry.store.shared.snapshot();
        if snapshot.state.id_of(guid).is_none() {
            snapshot = self.registry.store.current().await?;
        }
        let id = snapshot.state.id_of(guid).ok_or_else(missing)?;
        // It checks the permissions.
        let schema = self.by_id_in(snapshot, id, &[]).await?;
        match rest {
            [] => Ok(schema),
            ["ids"] => Ok(Reply::Json(json!([{"context": ".", "id": id}]))),
            _ => Err(not_found()),
        }
    }

    async fn by_id(&self, id: &str, rest: &[&str]) -> Outcome<Reply> {
        let missing = || Code::SchemaNotFound.error(format!("Schema {id} not found."));
        let id: i32 = id.parse().map_err(|_| missing())?;
        // An id keeps its schema, so consumers go on while the topic is unavailable.
        let known = self.registry.store.shared.snapshot();
        if matches!(rest, [] | ["schema"])
            && let Ok(reply) = self.by_id_in(known, id, rest).await
        {
            return Ok(reply);
        }
        self.by_id_in(self.registry.store.current().await?, id, rest)
            .await
    }

    async fn by_id_in(&self, snapshot: Arc<Snapshot>, id: i32, rest: &[&str]) -> Outcome<Reply> {
        let uses = Vec::from_iter(snapshot.state.uses_of(id));
        require!(!uses.is_empty(), SchemaNotFound, "Schema {id} not found.");
        let mut uses = self.caller.any_visible(uses, |it| it.0).await?;
        require!(
            !uses.is_empty(),
            Denied,
            "User {} needs Describe on the topic of a subject with this id.",
            self.caller.name()
        );
        let version = uses[0].1;
        uses.retain(|it| self.query.shows(it.1.is_deleted));
        Ok(Reply::Json(match rest {
            [] => {
                let definition = self.formatted(&snapshot, version).await?;
                changes::schema_json(&snapshot.state, id, &definition)
            }
            ["schema"] => return Ok(Reply::Text(self.formatted(&snapshot, version).await?.text)),
            ["subjects"] => {
                uses.dedup_by_key(|it| it.0);
                self.query.page(uses.iter().map(|it| it.0))
            }
            ["versions"] => {
                let pair = |(subject, it): &(&str, Version)| json!({"subject": subject, "version": it.number});
                self.query.page(uses.iter().map(pair))
            }
            _ => return Err(not_found()),
        }))
    }

    async fn by_subject(&self, subject: &str, rest: &[&str]) -> Outcome<Reply> {
        self.caller
            .require(Operation::Describe, Some(subject))
            .await?;
        let number = rest.first().map(|it| request::version(it)).transpose()?;
        let snapshot = self.registry.store.current().await?;
        let state = &snapshot.state;
        let version = state.version(subject, number.flatten(), self.query.shows(true))?;
        Ok(Reply::Json(match rest {
            [] => {
                let shown = state
                    .versions_of(subject)
                    .filter(|it| self.query.shows(it.is_deleted));
                self.query.page(shown.map(|it| it.number))
            }
            [_] => version_json(
                state,
                subject,
                version,
                &self.formatted(&snapshot, version).await?,
            ),
            [_, "schema"] => {
                return Ok(Reply::Text(self.formatted(&snapshot, version).await?.text));
            }
            [_, "referencedby"] => {
                let referrers = state.referrers_of(subject, version.number);
                let is_live = |id: &i32| state.uses_of(*id).any(|it| !it.1.is_deleted);
                self.query.page(referrers.filter(is_live))
            }
            _ => return Err(not_found()),
        }))
    }

    /// With `format=serialized`, a Protobuf schema is its descriptor.
    async fn formatted(&self, snapshot: &Arc<Snapshot>, version: Version) -> Outcome<Definition> {
        let mut definition = snapshot.state.definition_of(version).clone();
        if self.query.get("format") != Some("serialized")
            || definition.schema_type != SchemaType::Protobuf
        {
            return Ok(definition);
        }
        let work = Work::of_lookup(&snapshot.state, &definition);
        let serializing = move |state: &State| {
            let invalid = |error| Code::InvalidSchema.error(error);
            let source = state.source(&definition).map_err(invalid)?;
            definition.text = worker::describe(source)?.map_err(invalid)?;
            Ok(definition)
        };
        self.registry.compute(work, snapshot, serializing).await
    }

    /// An error about a reference could otherwise tell what its subject has.
    async fn registration(&self) -> Outcome<Registration> {
        let mut registration = request::registration(self.body)?;
        registration.normalizes = self.query.has("normalize");
        let references = &registration.definition.references;
        require!(
            references.len() <= REFERENCES_MAX,
            InvalidSchema,
            "A schema may have {REFERENCES_MAX} references."
        );
        for reference in references {
            let subject = request::subject(&reference.subject)?;
            self.caller
                .require(Operation::Describe, Some(subject))
                .await?;
        }
        Ok(registration)
    }

    async fn look_up(&self, subject: &str) -> Outcome<Value> {
        self.caller
            .require(Operation::Describe, Some(subject))
            .await?;
        let definition = self.registration().await?.definition;
        let snapshot = self.registry.store.current().await?;
        let with_deleted = self.query.has("deleted");
        let descriptor = definition.as_descriptor();
        // This needs no parsing, so it does not wait behind other clients' checks.
        let exact = changes::find_exact(&snapshot.state, subject, &definition, with_deleted);
        let work = Work::of_lookup(&snapshot.state, &definition);
        let name = subject.to_owned();
        let normalizes = self.query.has("normalize");
        let finding = move |state: &State| {
            state.version(&name, None, with_deleted)?;
            let mut found = changes::find(state, &name, &definition, with_deleted)?;
            if found.is_none() && (normalizes || state.normalizes(&name)) {
                found = changes::find_normalized(state, &name, &definition, with_deleted)?;
            }
            found.ok_or_else(|| Code::SchemaNotFound.error("Schema not found."))
        };
        let version = match exact {
            Some(version) => version,
            None => self.registry.compute(work, &snapshot, finding).await?,
        };
        let formatted = self.formatted(&snapshot, version).await?;
        let response = version_json(&snapshot.state, subject, version, &formatted);
        Ok(with_descriptor(response, descriptor))
    }

    async fn check(&self, subject: &str, version: Option<&str>) -> Outcome<Value> {
        self.caller
            .require(Operation::Describe, Some(subject))
            .await?;
        let number = version.map(request::version).transpose()?;
        let definition = self.registration().await?.definition;
        let snapshot = self.registry.store.current().await?;
        let subject = subject.to_owned();
        let checking = move |state: &State| {
            let only = match number {
                Some(Some(_)) => Some(state.version(&subject, number.flatten(), false)?),
                Some(None) => state.version(&subject, None, false).ok(),
                None => None,
            };
            Candidate::new(state, &definition)?.problems(state, &subject, only)
        };
        let problems = self
            .registry
            .compute(Work::Check, &snapshot, checking)
            .await?;
        let mut response = json!({"is_compatible": problems.is_empty()});
        if self.query.has("verbose") {
            response["messages"] = problems.into();
        }
        Ok(response)
    }

    async fn register(&self, subject: &str) -> Outcome<Value> {
        self.caller.require(Operation::Write, Some(subject)).await?;
        let registration = self.registration().await?;
        // All subjects share the ids.
        if registration.id.is_some() {
            self.caller.require(Operation::AlterConfigs, None).await?;
        }
        let snapshot = self.registry.store.current().await?;
        if let Some(response) = changes::repeat_exactly(&snapshot.state, subject, &registration) {
            return Ok(response);
        }
        let descriptor = registration.definition.as_descriptor();
        let work = Work::of_registration(&snapshot.state, subject, &registration.definition);
        let request = Arc::new((subject.to_owned(), registration));
        if request.1.id.is_none() {
            let request = request.clone();
            let finding = move |state: &State| changes::repeat(state, &request.0, &request.1);
            if let Some(response) = self.registry.compute(work, &snapshot, finding).await? {
                return Ok(with_descriptor(response, descriptor));
            }
        }
        let registering = move |state: &State| changes::register(state, &request.0, &request.1);
        let changing = self.change_from(snapshot, "register", Some(subject), registering);
        let response = changing.await?;
        Ok(with_descriptor(response, descriptor))
    }

    async fn delete(&self, subject: &str, version: Option<&str>) -> Outcome<Value> {
        self.caller
            .require(Operation::Delete, Some(subject))
            .await?;
        let number = version.map(request::version).transpose()?;
        let is_permanent = self.query.has("permanent");
        let name = subject.to_owned();
        let deleting = move |state: &State| match number {
            Some(number) => changes::delete_version(state, &name, number, is_permanent),
            None => changes::delete_subject(state, &name, is_permanent),
        };
        let action = if is_permanent {
            "delete permanently"
        } else {
            "delete"
        };
        self.change(action, Some(subject), deleting).await
    }

    async fn setting(&self, method: &str, is_mode: bool, subject: Option<&str>) -> Outcome<Value> {
        if method == "GET" {
            if subject.is_some() {
                self.caller.require(Operation::Describe, subject).await?;
            }
            let snapshot = self.registry.store.current().await?;
            let show = if is_mode {
                changes::mode_json
            } else {
                changes::config_json
            };
            return show(&snapshot.state, subject, self.query.has("defaultToGlobal"));
        }
        let is_put = method == "PUT";
        require!(
            is_put || method == "DELETE",
            MethodNotAllowed,
            "Use GET, PUT or DELETE."
        );
        self.caller
            .require(Operation::AlterConfigs, subject)
            .await?;
        let name = subject.map(str::to_owned);
        if !is_mode {
            let config = is_put.then(|| request::config(self.body)).transpose()?;
            return self
                .change("set config", subject, move |state| {
                    changes::set_config(state, name.as_deref(), config)
                })
                .await;
        }
        let mode: Option<Mode> = is_put.then(|| request::mode(self.body)).transpose()?;
        let is_forced = self.query.has("force");
        let setting = move |state: &State| match mode {
            Some(mode) => changes::set_mode(state, name.as_deref(), mode, is_forced),
            None => changes::delete_mode(state, name.as_deref()),
        };
        self.change("set mode", subject, setting).await
    }

    async fn change(
        &self,
        action: &str,
        subject: Option<&str>,
        decide: impl Fn(&State) -> Outcome<Plan> + Send + Sync + 'static,
    ) -> Outcome<Value> {
        let snapshot = self.registry.store.current().await?;
        self.change_from(snapshot, action, subject, decide).await
    }

    /// A request that is refused, or changes nothing, fences no other instance.
    async fn change_from(
        &self,
        snapshot: Arc<Snapshot>,
        action: &str,
        subject: Option<&str>,
        decide: impl Fn(&State) -> Outcome<Plan> + Send + Sync + 'static,
    ) -> Outcome<Value> {
        let store = &self.registry.store;
        let decide = Arc::new(decide);
        let first = decide.clone();
        let plan = self
            .registry
            .compute(Work::Check, &snapshot, move |state| first(state))
            .await?;
        if plan.records.is_empty() {
            return Ok(plan.response);
        }
        let response = store.write(decide, &snapshot, plan).await?;
        let id = response.get("id").and_then(Value::as_i64);
        tracing::info!(user = ?self.caller.name(), action, ?subject, id, "registry change");
        Ok(response)
    }
}

/// A client that sends a descriptor caches the response, and cannot parse the source.
fn with_descriptor(mut response: Value, descriptor: Option<String>) -> Value {
    if let Some(descriptor) = descriptor {
        response["schema"] = descriptor.into();
    }
    response
}

fn not_found() -> crate::error::ApiError {
    Code::NotFound.error("HTTP 404 Not Found")
}
