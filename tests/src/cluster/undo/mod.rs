//! A history in which an operator keeps undoing things to one name, while its clients run.
//!
//! The clients know the topic only by its name, and keep their positions and sequences when it gets
//! another log, as Kafka's clients do. `clients.rs` has them, `operator.rs` what is done to the
//! name, and `model.rs` the checks.

mod clients;
mod member;
mod model;
mod operator;

use std::rc::Rc;

use control_api::security::acl::{
    Acl, AclEntry, Operation, PatternType, Permission, ResourcePattern, ResourceType, WILDCARD,
    WILDCARD_PRINCIPAL,
};
use controlplane::command::MetaCommand;
use dataplane::io::Io;

use super::control::ControlPlane;
use super::customer::Customer;
use super::kinds::Kinds;
use super::run::{Outcome, start_some};
use super::{Cluster, backup, history};
use crate::sim::{CrashKind, SimOptions};
use model::Model;
use operator::Operator;

const NAME: &str = "ledger";
const PARTITIONS: i32 = 2;
const BROKERS: i32 = 3;
/// The client on this host may use every topic but [`NAME`].
const DENIED_ADDRESS: [u8; 4] = [127, 0, 0, 66];
const BACKUP_INTERVAL_MS: u64 = 1_000;
const PATIENCE_MS: u64 = 120_000;

pub fn run(seed: u64, steps: u64) -> Outcome {
    run_with(seed, |cluster, operator| {
        cluster.control.borrow_mut().loses_one_in = 30;
        for _ in 0..steps {
            operator.step(cluster);
        }
    })
}

pub fn undelete_under_a_rejoin(seed: u64) {
    run_with(seed, |cluster, it| it.undelete_under_a_rejoin(cluster));
}

fn run_with(seed: u64, operate: impl FnOnce(&mut Cluster, &mut Operator)) -> Outcome {
    let options = SimOptions {
        keeps_memory: seed % 4 < 2,
        ..SimOptions::seeded(seed)
    };
    let mut control = ControlPlane::new();
    control.has_authorizer = true;
    control.propose(&MetaCommand::CreateAcls(acls()));
    let shape = (BROKERS, 1 + (seed % 2) as usize);
    let mut cluster = Cluster::with_store(control, options, shape, None, true);
    history::set_length(&cluster, history::DAY_MS);
    backup::set_interval(&cluster, BACKUP_INTERVAL_MS);
    let model = Rc::new(Model::new(&cluster));
    let mut operator = Operator::new(&mut cluster, &model);
    let denied = cluster.clients.with_address(DENIED_ADDRESS.into());
    clients::start(&cluster, &model, Customer::new(denied, BROKERS));
    operate(&mut cluster, &mut operator);
    calm(&mut cluster);
    model.finish(&mut cluster);
    let acknowledged = (0..PARTITIONS).map(|it| model.acknowledged_in(it)).sum();
    Outcome::of(&cluster, acknowledged, Kinds::NONE)
}

fn acls() -> Vec<Acl> {
    let acl = |resource_type, name: &str, host: String, permission| Acl {
        pattern: ResourcePattern {
            resource_type,
            pattern_type: PatternType::Literal,
            name: name.to_owned(),
        },
        entry: AclEntry {
            principal: WILDCARD_PRINCIPAL.to_owned(),
            host,
            operation: Operation::All,
            permission,
        },
    };
    let types = [
        ResourceType::Topic,
        ResourceType::Group,
        ResourceType::TransactionalId,
    ];
    let allowed = types.map(|it| acl(it, WILDCARD, WILDCARD.to_owned(), Permission::Allow));
    let host = std::net::Ipv4Addr::from(DENIED_ADDRESS).to_string();
    let denied = acl(ResourceType::Topic, NAME, host, Permission::Deny);
    allowed.into_iter().chain([denied]).collect()
}

/// Lets up to so much time pass, and now and then breaks something. One broker is down at most.
fn disturb(cluster: &mut Cluster, ms_max: u64) {
    cluster.pass(cluster.draw(ms_max) >> cluster.draw(5));
    start_some(cluster, 4);
    let are_all_up = cluster.brokers().all(|it| cluster.is_in_service(it));
    let victim = cluster.pick(cluster.brokers().collect()).unwrap();
    match cluster.draw(40) {
        0..=1 if are_all_up => cluster.crash(victim, CrashKind::ProcessKilled),
        2 if are_all_up => cluster.crash(victim, CrashKind::PowerLost),
        3 => cluster.control.borrow_mut().elect(),
        4 => {
            let until = cluster.clients.now().after_ms(cluster.draw(4_000));
            cluster
                .bucket
                .iter()
                .for_each(|it| it.down_until.set(until));
        }
        _ => {}
    }
}

/// Goes on with faults until `attempt` has a result.
fn persist<T>(
    cluster: &mut Cluster,
    what: &str,
    mut attempt: impl FnMut(&Cluster) -> Option<T>,
) -> T {
    let deadline = cluster.clients.now().after_ms(PATIENCE_MS);
    loop {
        if let Some(result) = attempt(cluster) {
            return result;
        }
        assert!(cluster.clients.now() < deadline, "{what} does not end");
        cluster.pass(200);
        disturb(cluster, 400);
    }
}

fn calm(cluster: &mut Cluster) {
    cluster.control.borrow_mut().loses_one_in = 0;
    start_some(cluster, 1);
}
