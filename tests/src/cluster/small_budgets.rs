//! A history in which one principal keeps the controllers' budgets full, and coordinators keep no
//! idle transactional id in memory. The other clients must notice nothing.

use std::rc::Rc;

use control_api::calls::{ImportOffsets, ReportOwners};
use control_api::groups::PartitionOffset;
use control_api::ids::TopicId;
use control_api::message::{ControlError, Request, Response};
use control_api::mirror::{ImportKind, ImportedOffsets};
use control_api::owners::{OwnerReport, Subject};
use dataplane::io::Io;
use wire::ErrorCode;

use super::Cluster;
use super::coverage::Effect;
use super::customer::Customer;
use super::transactional::calls::{
    Body, Call, CoordinatorType, NO_PRODUCER, Protocol, is_retriable,
};
use super::transactional::producer::{Failure, Instance};
use super::transactional::workload::deliver;
use super::workload::Work;

const HOG: &str = "User:hog";
const PAUSE_MS_MAX: u64 = 100;
const TIMEOUT_MS: i32 = 5_000;
/// About ten such ids fill their budget.
const ID_BYTES: usize = 4_000;

pub(super) fn start(cluster: &Cluster, work: &Rc<Work>, has_transactions: bool) {
    work.start(cluster.customer(), flood);
    if has_transactions {
        work.start(cluster.customer(), repeat_old_commits);
    }
}

async fn flood(work: Rc<Work>, mut customer: Customer) {
    let ask = |customer: &Customer, request: Request| {
        (work.control.borrow_mut()).answer(request, customer.io.now())
    };
    for number in 0.. {
        let group = format!("hog-{number}");
        let id = format!("{number:x}-").repeat(ID_BYTES)[..ID_BYTES].to_owned();
        let reports = [Subject::Group(&group), Subject::TransactionalId(&id)];
        let reports = reports.map(|it| OwnerReport::new(it, HOG).to_ownership());
        ask(&customer, ReportOwners(reports.to_vec()).into()).unwrap();
        let imported = ask(&customer, ImportOffsets(vec![large_offsets(group)]).into());
        if let Ok(Response::Done(results)) = imported
            && let [Err(ControlError::LimitReached(_))] = results[..]
        {
            work.records.coverage.count(Effect::LargestOwnerRefused);
        }
        // An import stores no owner.
        ask(&customer, ReportOwners(reports.to_vec()).into()).unwrap();
        let init = Call {
            id: id.into(),
            protocol: Protocol::V2,
            producer: NO_PRODUCER,
            body: Body::Init {
                timeout_ms: TIMEOUT_MS,
            },
        };
        send(&mut customer, &init).await;
        work.pause(&customer, PAUSE_MS_MAX).await;
        if work.stop.get() {
            return;
        }
    }
}

fn large_offsets(group: String) -> ImportedOffsets {
    let offset = |partition| PartitionOffset {
        topic: TopicId([0x3f; 16]),
        partition,
        offset: 0,
        leader_epoch: 0,
        metadata: "x".repeat(4_000),
        timestamp_ms: 0,
        retention_ms: -1,
    };
    ImportedOffsets {
        group,
        sequence: 1,
        offsets: (0..5).map(offset).collect(),
        removed: Vec::new(),
        kind: ImportKind::Commits,
    }
}

/// As Flink's sink does: each transaction has its own id, and a restore repeats an old commit.
async fn repeat_old_commits(work: Rc<Work>, mut customer: Customer) {
    let mut commits = Vec::new();
    for number in 0.. {
        work.pause(&customer, PAUSE_MS_MAX).await;
        if work.stop.get() {
            return;
        }
        let id = format!("sink-{number}");
        let restores = work.transactions.restores();
        let mut instance = Instance::new(&work, customer.another(), &id, Protocol::V2, TIMEOUT_MS);
        if let Ok(commit) = commit_once(&work, &mut instance).await
            && instance.is_sole()
        {
            commits.push((commit, restores));
        }
        if commits.is_empty() {
            continue;
        }
        let (commit, restores) = &commits[customer.draw(commits.len() as u64) as usize];
        // Restored controllers begin every transactional id anew, so they refuse an earlier commit.
        if let Some(error) = send(&mut customer, commit).await
            && work.transactions.restores() == *restores
        {
            assert_eq!(error, ErrorCode::None, "a late commit of {}", commit.id);
            work.records.coverage.count(Effect::OldCommitRepeated);
        }
    }
}

async fn commit_once(work: &Work, instance: &mut Instance) -> Result<Call, Failure> {
    let place = (work.any_partition(&instance.customer)).ok_or(Failure::Abortable)?;
    instance.init().await?;
    instance.begin().await?;
    instance.produce(&[place], 1).await?;
    let commit = instance.call(Body::End { commit: true });
    instance.commit().await.map(|()| commit)
}

/// One attempt. `None` unless the response is definite.
async fn send(customer: &mut Customer, call: &Call) -> Option<ErrorCode> {
    let found = customer.find_coordinator(CoordinatorType::Transaction, &call.id);
    let coordinator = found.await?;
    let error = deliver(customer, coordinator, call).await;
    error.filter(|it| !is_retriable(*it))
}
