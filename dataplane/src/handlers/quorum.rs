//! What the handlers of requests about the controllers share: questions to the leaders of the Raft groups, and how a controller's
//! disk looks to Kafka's tools.

use super::admin::{self, Refusal};
use super::audit;
use crate::io::Io;
use crate::request::access::Access;
use crate::shard::services::Services;
use control_api::calls::{ChangeQuorum, DescribeQuorum, QuorumProgress};
use control_api::message::{ControlError, QUORUM_GROUPS, QuorumChange, QuorumStatus};
use control_api::security::acl::ResourceType;
use wire::{ErrorCode, Uuid};

/// Between two looks at whether a change has come further.
const PENDING_PAUSE_MS: u64 = 100;
const DISK_BITS: u32 = 48;
/// A UUID of version 4 but for the 48 bits that are the disk's.
const DIRECTORY_ID: u128 = 0x4000_8000_0000_0000_0000;

/// Refuses a change of the quorum, the feature level or the registered brokers if this broker is set to take none from Kafka clients.
pub(super) fn check_changes_are_enabled<I: Io>(services: &Services<I>) -> Result<(), Refusal> {
    match services.security.allows_quorum_changes {
        true => Ok(()),
        false => Err(Refusal::new(
            ErrorCode::ClusterAuthorizationFailed,
            "This broker runs with --allow-quorum-changes=false. Use millrace-controller to make this change.",
        )),
    }
}

/// Whether the client may add or remove a voter.
pub(super) fn authorize_voter_change<I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
) -> Result<(), (ErrorCode, String)> {
    if !access.allows_cluster() {
        let (code, message) = admin::denial(ResourceType::Cluster);
        return Err((code, message.to_owned()));
    }
    check_changes_are_enabled(services).map_err(|refusal| (refusal.code, refusal.message))
}

/// What the leader of a group says of its members.
pub(super) async fn describe<I: Io>(
    services: &Services<I>,
    group: u8,
) -> Result<QuorumStatus, ControlError> {
    let by_leader = true;
    services
        .peers
        .call_controller(DescribeQuorum { group, by_leader })
        .await
}

/// Changes the members of both groups, one after the other, and waits for so long until it is done.
pub(super) async fn change<I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    change: QuorumChange,
    time_ms: u64,
) -> Result<(), Refusal> {
    let deadline = services.io.now().after_ms(time_ms);
    for group in QUORUM_GROUPS {
        for attempt in 0_u64.. {
            let call = || ChangeQuorum {
                group,
                change: change.clone(),
            };
            let progress = match attempt {
                0 => audit::call(services, access, call()).await,
                _ => services.peers.call_controller(call()).await,
            };
            match progress? {
                QuorumProgress::Done if attempt == 0 => break,
                QuorumProgress::Done => {
                    audit::log_done(services, access, call());
                    break;
                }
                QuorumProgress::Pending(_) if services.io.now() < deadline => {}
                QuorumProgress::Pending(reason) => {
                    let message = format!("The quorum change timed out: {reason}");
                    return Err(Refusal::new(ErrorCode::RequestTimedOut, message));
                }
            }
            let pause = services.io.now().after_ms(PENDING_PAUSE_MS);
            services.io.sleep_until(pause).await;
        }
    }
    Ok(())
}

/// Whether a controller votes in both groups, or in one of them, with this disk or any.
pub(super) async fn votes<I: Io>(
    services: &Services<I>,
    node: u64,
    disk: Option<u64>,
) -> Result<[bool; 2], ControlError> {
    let mut votes = [false; 2];
    for (group, votes) in QUORUM_GROUPS.into_iter().zip(&mut votes) {
        let quorum = describe(services, group).await?;
        *votes = quorum.members.iter().any(|member| {
            member.votes && member.node == node && disk.is_none_or(|disk| disk == member.disk)
        });
    }
    Ok(votes)
}

/// A client may name the cluster that it means.
pub(super) fn check_cluster<I: Io>(
    services: &Services<I>,
    named: Option<&str>,
) -> Result<(), (ErrorCode, String)> {
    let image = services.image();
    let own = &image.cluster_id;
    match named {
        Some(named) if named != own => Err((
            ErrorCode::InconsistentClusterId,
            format!("The cluster id in the request does not match this cluster's id, {own}."),
        )),
        _ => Ok(()),
    }
}

/// A disk as a directory id of KIP-853.
pub(super) fn directory_id(disk: u64) -> Uuid {
    Uuid((DIRECTORY_ID | u128::from(disk)).to_be_bytes())
}

/// The disk that a client means, `Ok(None)` where it leaves it open, `Err` for an id that no disk has.
pub(super) fn disk_of(directory: Uuid) -> Result<Option<u64>, ()> {
    if directory == Uuid::ZERO {
        return Ok(None);
    }
    let bits = u128::from_be_bytes(directory.0);
    let disk = bits & ((1 << DISK_BITS) - 1);
    match bits ^ disk == DIRECTORY_ID {
        true => u64::try_from(disk).map(Some).map_err(|_| ()),
        false => Err(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_id_names_one_disk() {
        for disk in [0, 1, (1 << DISK_BITS) - 1] {
            assert_eq!(disk_of(directory_id(disk)), Ok(Some(disk)));
        }
        let id = directory_id(0xabc).to_string();
        // A tool would take it for a flag, or Kafka for one of the first hundred, which mean something else.
        assert_eq!((id.as_str(), id.len()), ("AAAAAAAAQACAAAAAAAAKvA", 22));
        assert_eq!(disk_of(Uuid::ZERO), Ok(None));
        assert_eq!(disk_of(Uuid([7; 16])), Err(()));
    }
}
