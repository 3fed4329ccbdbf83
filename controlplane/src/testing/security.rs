//! Sample ACLs, users, quotas and endpoints. The golden files hold these values, so they never change.

use control_api::security::Endpoint;
use control_api::security::acl::{
    Acl, AclEntry, Operation, PatternType, Permission, ResourcePattern, ResourceType,
};
use control_api::security::quota::{EntityName, QuotaChange, QuotaEntity, QuotaKey, QuotaValue};
use control_api::security::scram::{ScramCredential, ScramMechanism, UserChange};

pub(crate) fn acl(topic: &str, user: &str) -> Acl {
    Acl {
        pattern: ResourcePattern {
            resource_type: ResourceType::Topic,
            pattern_type: PatternType::Literal,
            name: topic.into(),
        },
        entry: AclEntry {
            principal: format!("User:{user}"),
            host: "*".into(),
            operation: Operation::Read,
            permission: Permission::Allow,
        },
    }
}

pub(crate) fn credential(mechanism: ScramMechanism) -> ScramCredential {
    ScramCredential::from_salted_password(mechanism, vec![5; 32], 8192, b"salted")
}

pub(crate) fn user_change(name: &str) -> UserChange {
    let credentials = ScramMechanism::VALUES.map(|it| (it, Some(credential(it))));
    UserChange {
        name: name.into(),
        credentials: credentials.into(),
    }
}

pub(crate) fn quota_change(user: &str) -> QuotaChange {
    let keys = QuotaKey::VALUES[..4].iter();
    QuotaChange {
        entity: QuotaEntity {
            user: Some(EntityName::Named(user.into())),
            client_id: Some(EntityName::Default),
            ip: None,
        },
        values: (keys.map(|key| (*key, Some(QuotaValue::new(1024.0))))).collect(),
    }
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let endpoints = [("SASL_SSL", 9093), ("INTERNAL", 9094)].map(|(listener, port)| Endpoint {
        listener: listener.into(),
        host: "broker-4.example".into(),
        port,
    });
    endpoints.into()
}
