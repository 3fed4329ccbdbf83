//! DescribeUserScramCredentials: lists users' mechanisms and iteration counts, and never their salts or keys (KIP-554).

use super::admin::{Refusal, outcome};
use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::security::SecurityImage;
use control_api::security::scram::{ScramCredential, ScramMechanism};
use std::collections::BTreeMap;
use wire::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult, UserName,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=0;

type Described<'a> = (&'a str, Result<Vec<CredentialInfo>, Refusal>);

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DescribeUserScramCredentialsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let allowed = match context.access.allows_cluster() {
        true => Staleness::of(services).check_admin(),
        false => Err(Refusal::without_words(
            ErrorCode::ClusterAuthorizationFailed,
        )),
    };
    let image = services.image();
    let named = request.users.clone().unwrap_or_default();
    let described = match allowed {
        Ok(()) => describe(&image.security, &named).await,
        Err(_) => Vec::new(),
    };
    let (mut results, mut pace) = (Vec::new(), Pace::default());
    for (user, credentials) in &described {
        let (error_code, error_message) = outcome(credentials);
        results.push(DescribeUserScramCredentialsResult {
            user,
            error_code,
            error_message: error_message.or(Some("")),
            credential_infos: credentials.as_ref().map(Array::from).unwrap_or_default(),
        });
        pace.step().await;
    }
    let (error_code, error_message) = outcome(&allowed);
    if allowed.is_err() {
        // Kafka repeats the error for each user, without the name.
        for _ in 0..named.len() {
            results.push(DescribeUserScramCredentialsResult {
                error_code,
                error_message,
                ..Default::default()
            });
            pace.step().await;
        }
    }
    let response = DescribeUserScramCredentialsResponse {
        error_code,
        error_message: if allowed.is_ok() {
            Some("")
        } else {
            error_message
        },
        results: Array::from(&results),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await?;
    pace.let_go(described, 1).await;
    Ok(())
}

/// One result for each distinct name. No names means all users.
async fn describe<'a>(
    image: &'a SecurityImage,
    named: &Array<'a, UserName<'a>>,
) -> Vec<Described<'a>> {
    let (mut described, mut pace) = (Vec::new(), Pace::default());
    if named.is_empty() {
        for (name, credentials) in image.users.iter() {
            described.push((name.as_str(), Ok(infos(credentials))));
            pace.step().await;
        }
        return described;
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for user in named {
        *counts.entry(user.name).or_default() += 1;
        pace.step().await;
    }
    for (name, count) in counts {
        let result = match (count, image.users.get(name)) {
            (1, Some(credentials)) => Ok(infos(credentials)),
            (1, None) => Err(Refusal::new(
                ErrorCode::ResourceNotFound,
                format!("Attempt to describe a user credential that does not exist: {name}"),
            )),
            _ => Err(Refusal::new(
                ErrorCode::DuplicateResource,
                format!(
                    "Cannot describe SCRAM credentials for the same user twice in a single request: {name}"
                ),
            )),
        };
        described.push((name, result));
        pace.step().await;
    }
    described
}

fn infos(credentials: &BTreeMap<ScramMechanism, ScramCredential>) -> Vec<CredentialInfo> {
    let infos = credentials
        .iter()
        .map(|(mechanism, credential)| CredentialInfo {
            mechanism: mechanism.code(),
            iterations: i32::try_from(credential.iterations).unwrap_or(i32::MAX),
        });
    infos.collect()
}
