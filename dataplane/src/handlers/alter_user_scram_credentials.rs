//! AlterUserScramCredentials: sets and deletes SCRAM credentials through the controllers (KIP-554).
//!
//! The client sends the salted password. The broker derives the two keys from it, and only those leave this process.

use super::admin::{Refusal, check_cluster};
use super::security_admin::{self, Change, Item, Results, check_item_count, outcome_at};
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::calls::AlterUsers;
use control_api::message::ControlError;
use control_api::security::SecurityImage;
use control_api::security::scram::{ScramCredential, ScramMechanism, UserChange};
use std::collections::BTreeMap;
use wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult, ScramCredentialUpsertion,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=0;

/// A valid one has 32 or 64 bytes. The limit bounds the time that hashing it takes on the shard.
const SALTED_PASSWORD_BYTES_MAX: usize = 1024;

/// Deriving the keys of one credential takes as long as this many steps of a loop.
const DERIVATION_STEPS: usize = 8;

/// The first alteration that a request has for a user.
struct Alteration<'a> {
    mechanism: i8,
    /// `None` for a deletion.
    upsertion: Option<ScramCredentialUpsertion<'a>>,
    is_repeated: bool,
}

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &AlterUserScramCredentialsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let users = by_user(request).await;
    let altered = alter(services, context, &users).await;
    let (mut results, mut pace) = (Vec::with_capacity(users.len()), Pace::default());
    for (index, user) in users.into_keys().enumerate() {
        let (error_code, error_message) = outcome_at(&altered, index);
        results.push(AlterUserScramCredentialsResult {
            user,
            error_code,
            error_message,
        });
        pace.step().await;
    }
    let response = AlterUserScramCredentialsResponse {
        results: Array::from(&results),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn by_user<'a>(
    request: &AlterUserScramCredentialsRequest<'a>,
) -> BTreeMap<&'a str, Alteration<'a>> {
    let deletions = (request.deletions.iter()).map(|it| (it.name, it.mechanism, None));
    let upsertions = (request.upsertions.iter()).map(|it| (it.name, it.mechanism, Some(it)));
    let mut users: BTreeMap<&str, Alteration<'a>> = BTreeMap::new();
    let mut pace = Pace::default();
    for (name, mechanism, upsertion) in deletions.chain(upsertions) {
        let first = Alteration {
            mechanism,
            upsertion,
            is_repeated: false,
        };
        let user = users.entry(name);
        user.and_modify(|it| it.is_repeated = true).or_insert(first);
        pace.step().await;
    }
    users
}

async fn alter<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    users: &BTreeMap<&str, Alteration<'_>>,
) -> Results<()> {
    check_cluster(&context.access)?;
    check_item_count(users.len())?;
    let image = services.image();
    let (mut planned, mut pace) = (Vec::new(), Pace::default());
    for (name, alteration) in users {
        planned.push(plan(&image.security, name, alteration));
        pace.steps(DERIVATION_STEPS).await;
    }
    let mut results =
        security_admin::submit(services, &context.access, &planned, AlterUsers).await?;
    // The controller client repeats a slow request, and the second attempt misses what the first one deleted.
    for (change, result) in planned.iter().zip(&mut results) {
        let is_missing = matches!(result, Err(it) if it.code == ErrorCode::ResourceNotFound);
        if is_missing
            && change
                .as_ref()
                .is_ok_and(|it| !it.is_visible(&image.security))
        {
            *result = Ok(());
        }
        pace.step().await;
    }
    security_admin::wait_for_changes(services, planned, &results).await;
    Ok(results)
}

/// As in Kafka, a request may alter a user only once, whatever the mechanisms, and an error in the first alteration takes precedence.
fn plan(
    image: &SecurityImage,
    name: &str,
    alteration: &Alteration<'_>,
) -> Result<UserChange, Refusal> {
    let mut change = UserChange {
        name: name.to_owned(),
        credentials: Vec::new(),
    };
    change.validate().map_err(unacceptable)?;
    let mechanism = ScramMechanism::from_code(alteration.mechanism).ok_or_else(|| {
        Refusal::new(
            ErrorCode::UnsupportedSaslMechanism,
            "Unknown SCRAM mechanism",
        )
    })?;
    let credential = alteration
        .upsertion
        .as_ref()
        .map(|it| derive(mechanism, it));
    change
        .credentials
        .push((mechanism, credential.transpose()?));
    change.validate().map_err(unacceptable)?;
    if !alteration.is_repeated {
        return Ok(change);
    }
    if alteration.upsertion.is_none() && change.is_visible(image) {
        return Err(ControlError::UnknownCredential.into());
    }
    Err(Refusal::new(
        ErrorCode::DuplicateResource,
        "A user credential cannot be altered twice in the same request",
    ))
}

fn derive(
    mechanism: ScramMechanism,
    upsertion: &ScramCredentialUpsertion<'_>,
) -> Result<ScramCredential, Refusal> {
    if !(1..=SALTED_PASSWORD_BYTES_MAX).contains(&upsertion.salted_password.len()) {
        return Err(unacceptable(format!(
            "The salted password must have 1 to {SALTED_PASSWORD_BYTES_MAX} bytes"
        )));
    }
    Ok(ScramCredential::from_salted_password(
        mechanism,
        upsertion.salt.to_vec(),
        u32::try_from(upsertion.iterations).unwrap_or(0),
        upsertion.salted_password,
    ))
}

fn unacceptable(message: String) -> Refusal {
    Refusal::new(ErrorCode::UnacceptableCredential, message)
}

impl Item for UserChange {
    fn bytes(&self) -> usize {
        let credentials = self.credentials.iter().filter_map(|(_, it)| it.as_ref());
        self.name.len() + credentials.map(|it| it.salt.len()).sum::<usize>()
    }
}

impl Change for UserChange {
    fn is_visible(&self, image: &SecurityImage) -> bool {
        let stored = image.users.get(self.name.as_str());
        let mut credentials = self.credentials.iter();
        credentials.all(|(mechanism, new)| stored.and_then(|it| it.get(mechanism)) == new.as_ref())
    }
}
