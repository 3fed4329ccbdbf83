//! ACLs, users, quotas and endpoints. `Cluster::run` also checks the events, the digest and the size accounting of every command.

use super::{Cluster, registration};
use crate::command::{MetaCommand, RegisteredBroker};
use crate::meta::MetaState;
use crate::rules::Rules;
use crate::testing::security::{acl, endpoints, quota_change, user_change};
use control_api::codec;
use control_api::frame::FRAME_BYTES_MAX;
use control_api::ids::{BrokerId, Position};
use control_api::image::MetadataEvent;
use control_api::level::Level;
use control_api::message::{ControlError, Response};
use control_api::security::acl::{Acl, AclFilter, PatternFilter, ResourceType};
use control_api::security::scram::{ScramMechanism, UserChange};

const RULES: &Rules = Rules::of(Level::SECURITY);

fn done(response: Response) -> Vec<Result<(), ControlError>> {
    let Response::Done(results) = response else {
        panic!("{response:?}")
    };
    results
}

fn deleted(response: Response) -> Vec<Result<Vec<Acl>, ControlError>> {
    let Response::AclsDeleted(results) = response else {
        panic!("{response:?}")
    };
    results
}

fn of_user(user: &str) -> AclFilter {
    AclFilter {
        principal: Some(format!("User:{user}")),
        ..AclFilter::default()
    }
}

/// Without the checks of `Cluster::run`, whose cost grows with the state.
fn apply(state: &mut MetaState, command: &MetaCommand) -> (Response, Vec<MetadataEvent>) {
    let index = state.image().index + 1;
    state.apply(Position { term: 9, index }, command)
}

fn is_limit<T>(result: &Result<T, ControlError>) -> bool {
    matches!(result, Err(ControlError::LimitReached(_)))
}

#[test]
fn a_repeated_command_changes_nothing() {
    let mut cluster = Cluster::at(Level::SECURITY);
    let broker = cluster.register(1, 1).unwrap();
    let endpoints = endpoints();
    for command in [
        MetaCommand::CreateAcls(vec![acl("t", "a"), acl("t", "a"), acl("u", "b")]),
        MetaCommand::DeleteAcls(vec![of_user("a")]),
        MetaCommand::AlterUsers(vec![user_change("a")]),
        MetaCommand::AlterQuotas(vec![quota_change("a")]),
        MetaCommand::SetEndpoints { broker, endpoints },
    ] {
        let digest = cluster.state.digest();
        cluster.run(command.clone());
        assert_ne!(cluster.state.digest(), digest, "{command:?}");
        let state = cluster.state.clone();
        cluster.run(command);
        assert_eq!(cluster.state, state);
    }
    let stored = codec::encode_at(Level::SECURITY, &cluster.state);
    let read = codec::decode::<MetaState>(&stored).unwrap();
    assert_eq!(read.security_bytes, cluster.state.security_bytes);
    assert_eq!(read, cluster.state);
}

/// CVE-2024-27309.
#[test]
fn deleting_one_of_three_acls_leaves_two() {
    let mut cluster = Cluster::at(Level::SECURITY);
    let [a, b, c] = ["a", "b", "c"].map(|user| acl("t", user));
    cluster.run(MetaCommand::CreateAcls(vec![
        a.clone(),
        b.clone(),
        c.clone(),
    ]));
    let filters = vec![of_user("b"), of_user("x"), of_user("b")];
    let results = deleted(cluster.run(MetaCommand::DeleteAcls(filters)));
    assert_eq!(results, [Ok(vec![b.clone()]), Ok(vec![]), Ok(vec![b])]);
    let results = deleted(cluster.run(MetaCommand::DeleteAcls(vec![AclFilter::default()])));
    assert_eq!(results, [Ok(vec![a, c])]);
    assert!(cluster.state.image().security.acls.is_empty());
}

#[test]
fn a_user_changes_whole_or_not_at_all_and_ends_with_its_last_credential() {
    use ScramMechanism::{Sha256, Sha512};
    let mut cluster = Cluster::at(Level::SECURITY);
    cluster.run(MetaCommand::AlterUsers(vec![user_change("a")]));
    let mut delete = |mechanisms: &[ScramMechanism]| {
        let change = UserChange {
            name: "a".into(),
            credentials: mechanisms.iter().map(|it| (*it, None)).collect(),
        };
        let result = done(cluster.run(MetaCommand::AlterUsers(vec![change]))).remove(0);
        let left = cluster.state.image().security.users.get("a");
        (result, left.map(|credentials| credentials.len()))
    };
    assert_eq!(delete(&[Sha256]), (Ok(()), Some(1)));
    let unknown = Err(ControlError::UnknownCredential);
    assert_eq!(delete(&[Sha512, Sha256]), (unknown, Some(1)));
    assert_eq!(delete(&[Sha512]), (Ok(()), None));
}

#[test]
fn an_entity_ends_with_its_last_quota() {
    let mut cluster = Cluster::at(Level::SECURITY);
    let mut change = quota_change("a");
    cluster.run(MetaCommand::AlterQuotas(vec![change.clone()]));
    for place in 0..change.values.len() {
        assert!(!cluster.state.image().security.quotas.is_empty());
        change.values[place].1 = None;
        let results = done(cluster.run(MetaCommand::AlterQuotas(vec![change.clone()])));
        assert_eq!(results, [Ok(())]);
    }
    assert!(cluster.state.image().security.quotas.is_empty());
}

#[test]
fn endpoints_belong_to_one_process_of_a_broker() {
    let mut cluster = Cluster::at(Level::SECURITY);
    let publish = |cluster: &mut Cluster, broker: RegisteredBroker| {
        let endpoints = endpoints();
        cluster.run(MetaCommand::SetEndpoints { broker, endpoints })
    };
    let ports = |cluster: &Cluster| {
        let endpoint = |name: &str| Some(cluster.state.image().endpoint(BrokerId(1), name)?.1);
        (endpoint("PLAINTEXT"), endpoint("SASL_SSL"))
    };
    let default = (Some(registration(1, 1).port), None);
    let first = cluster.register(1, 1).unwrap();
    assert_eq!(ports(&cluster), default);
    publish(&mut cluster, first);
    cluster.register(1, 1).unwrap();
    assert_eq!(ports(&cluster), (None, Some(9093)));

    let second = cluster.register(1, 2).unwrap();
    let stale = Response::Error(ControlError::StaleBrokerEpoch);
    assert_eq!(publish(&mut cluster, first), stale);
    assert_eq!(ports(&cluster), default);

    publish(&mut cluster, second);
    cluster.run(MetaCommand::UnregisterBroker(second));
    assert_eq!(ports(&cluster), (None, None));
    let unknown = Response::Error(ControlError::UnknownBroker);
    assert_eq!(publish(&mut cluster, second), unknown);
}

#[test]
fn a_hundred_thousand_acls_fit_and_are_deleted_ten_thousand_at_a_time() {
    let mut state = Cluster::at(Level::SECURITY).state;
    let user = "CN=service,OU=payments,O=Example Corporation,L=Amsterdam,C=NL";
    // Half of them have a pattern each, and the others share one.
    let acls = (0..50_000).flat_map(|number| {
        let name = format!("{user}-{number}");
        [acl(&name, user), acl("shared", &name)]
    });
    let (response, _) = apply(&mut state, &MetaCommand::CreateAcls(acls.collect()));
    assert!(done(response).iter().all(Result::is_ok));
    let image = codec::encode_at(Level::SECURITY, state.image());
    assert!(image.len() <= state.security_bytes.acls);

    let (_, events) = apply(
        &mut state,
        &MetaCommand::CreateAcls(vec![acl("shared", "a")]),
    );
    assert!(codec::encode_at(Level::SECURITY, &events[0]).len() < 1_000);

    // Exact filters are lookups, so the comparisons suffice for them.
    let exact = (0..=10_000).map(|number| AclFilter {
        resource_type: Some(ResourceType::Topic),
        name: Some("shared".into()),
        pattern: PatternFilter::Any,
        ..of_user(&format!("{user}-{number}"))
    });
    let filters = [AclFilter::default()].into_iter().chain(exact);
    let (response, _) = apply(&mut state, &MetaCommand::DeleteAcls(filters.collect()));
    let results = deleted(response);
    let [everything, exact @ .., one_too_many] = &results[..] else {
        panic!("a result for each filter")
    };
    assert!(is_limit(everything) && is_limit(one_too_many));
    assert!(exact.iter().all(|it| it.as_ref().unwrap().len() == 1));
    assert_eq!(state.image().security.summary().acl_count, 90_001);
    assert_eq!(state.digest(), state.image().digest());
}

#[test]
fn the_limits_keep_the_image_and_every_response_within_a_frame() {
    let mut state = Cluster::at(Level::SECURITY).state;
    let long = "x".repeat(30_000);
    let names = || (0..1_000).map(|number| format!("{number}{long}"));
    for command in [
        MetaCommand::CreateAcls(names().map(|name| acl("t", &name)).collect()),
        MetaCommand::AlterUsers(names().map(|name| user_change(&name)).collect()),
        MetaCommand::AlterQuotas(names().map(|name| quota_change(&name)).collect()),
    ] {
        let results = done(apply(&mut state, &command).0);
        assert!(results[0].is_ok() && is_limit(&results[999]));
    }
    let bytes_max = RULES.acl_bytes_max + RULES.user_bytes_max + RULES.quota_bytes_max;
    assert!(codec::encode_at(Level::SECURITY, state.image()).len() <= bytes_max);

    let filters = MetaCommand::DeleteAcls(vec![AclFilter::default(); 3]);
    let (response, _) = apply(&mut state, &filters);
    assert!(codec::encode_at(Level::SECURITY, &response).len() < FRAME_BYTES_MAX / 2);
    let results = deleted(response);
    assert!(results[0].is_ok() && is_limit(&results[1]) && is_limit(&results[2]));
    let again = MetaCommand::CreateAcls(vec![acl("t", &long)]);
    assert_eq!(done(apply(&mut state, &again).0), [Ok(())]);
}

#[test]
fn the_comparisons_of_one_deletion_are_limited() {
    let mut state = Cluster::at(Level::SECURITY).state;
    let acls = (0..1_000).map(|number| acl("t", &number.to_string()));
    apply(&mut state, &MetaCommand::CreateAcls(acls.collect()));
    let scan = AclFilter {
        host: Some("elsewhere".into()),
        ..AclFilter::default()
    };
    let mut filters = vec![scan; RULES.acl_visits_max / 1_000];
    filters.push(AclFilter::default());
    let (response, events) = apply(&mut state, &MetaCommand::DeleteAcls(filters));
    let results = deleted(response);
    assert!(results[0].is_ok() && is_limit(results.last().unwrap()));
    assert_eq!(events, []);
}
