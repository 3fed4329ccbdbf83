//! Client quotas: the entities that can have one, their keys and their values (KIP-546, KIP-612).

use super::check_length;
use process_support::printable::Printable;
use rkyv::{Archive, Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;

/// The entity types of the Kafka protocol.
pub const USER: &str = "user";
pub const CLIENT_ID: &str = "client-id";
pub const IP: &str = "ip";

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[rkyv(derive(PartialEq, Eq, PartialOrd, Ord))]
pub enum EntityName {
    /// Applies to each user, client id or address that has no quota of its own.
    Default,
    /// As the administrator wrote it. An IP address has several spellings, so compare it parsed.
    Named(String),
}

impl EntityName {
    /// `None` for the default, as in the Kafka protocol.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            EntityName::Default => None,
            EntityName::Named(name) => Some(name),
        }
    }
}

/// Ordered by user, then client id, then address, so the entities of addresses come first.
#[derive(
    Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash,
)]
#[rkyv(derive(PartialEq, Eq, PartialOrd, Ord))]
pub struct QuotaEntity {
    pub user: Option<EntityName>,
    pub client_id: Option<EntityName>,
    pub ip: Option<EntityName>,
}

impl QuotaEntity {
    /// The parts that are set, each with its entity type.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, &EntityName)> {
        let parts = [
            (USER, &self.user),
            (CLIENT_ID, &self.client_id),
            (IP, &self.ip),
        ];
        (parts.into_iter()).filter_map(|(entity_type, name)| Some((entity_type, name.as_ref()?)))
    }

    fn validate(&self) -> Result<(), String> {
        for (entity_type, name) in self.parts() {
            match name.as_str() {
                Some("") => return Err(format!("Empty {entity_type} not supported")),
                Some(name) => check_length(entity_type, name)?,
                None => {}
            }
        }
        match (&self.ip, self.parts().count()) {
            (_, 0) => Err("Invalid empty client quota entity".to_owned()),
            (Some(_), 2..) => {
                Err("An ip entity cannot be combined with a user or a client-id".to_owned())
            }
            // Kafka also resolves host names. Here no request makes a server look up a name.
            (Some(EntityName::Named(ip)), _) if ip.parse::<IpAddr>().is_err() => {
                Err(format!("{} is not a valid IP address", Printable(ip)))
            }
            _ => Ok(()),
        }
    }
}

/// As `user=alice,client-id=<default>`, with names escaped.
impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (entity_type, name)) in self.parts().enumerate() {
            let separator = if place == 0 { "" } else { "," };
            let name = Printable(name.as_str().unwrap_or("<default>"));
            write!(f, "{separator}{entity_type}={name}")?;
        }
        Ok(())
    }
}

/// Archives hold a variant's position, so new variants go last.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash,
)]
#[rkyv(derive(PartialEq, Eq, PartialOrd, Ord))]
pub enum QuotaKey {
    ProducerByteRate,
    ConsumerByteRate,
    RequestPercentage,
    ControllerMutationRate,
    ConnectionCreationRate,
}

impl QuotaKey {
    pub const VALUES: [QuotaKey; 5] = [
        QuotaKey::ProducerByteRate,
        QuotaKey::ConsumerByteRate,
        QuotaKey::RequestPercentage,
        QuotaKey::ControllerMutationRate,
        QuotaKey::ConnectionCreationRate,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            QuotaKey::ProducerByteRate => "producer_byte_rate",
            QuotaKey::ConsumerByteRate => "consumer_byte_rate",
            QuotaKey::RequestPercentage => "request_percentage",
            QuotaKey::ControllerMutationRate => "controller_mutation_rate",
            QuotaKey::ConnectionCreationRate => "connection_creation_rate",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::VALUES.into_iter().find(|key| key.name() == name)
    }

    fn validate(self, entity: &QuotaEntity, value: f64) -> Result<(), String> {
        let name = self.name();
        if entity.ip.is_some() != (self == QuotaKey::ConnectionCreationRate) {
            return Err(format!("Invalid configuration key {name}"));
        }
        if !value.is_finite() {
            return Err(format!("Quota {name} must be a finite number"));
        }
        if value <= 0.0 {
            return Err(format!("Quota {name} must be greater than 0"));
        }
        let (max, type_name) = match self {
            QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => (i64::MAX as f64, "a LONG"),
            QuotaKey::ConnectionCreationRate => (f64::from(i32::MAX), "an INT"),
            QuotaKey::RequestPercentage | QuotaKey::ControllerMutationRate => return Ok(()),
        };
        if value > max {
            return Err(format!(
                "Proposed value for {name} is too large for {type_name}."
            ));
        }
        match value.fract() > 1e-6 {
            true => Err(format!("{name} cannot be a fractional value.")),
            false => Ok(()),
        }
    }
}

/// The bits of an `f64`, so that images can be compared exactly.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq)]
pub struct QuotaValue(u64);

impl QuotaValue {
    pub const fn new(value: f64) -> Self {
        QuotaValue(value.to_bits())
    }

    pub const fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

impl fmt::Debug for QuotaValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.get(), f)
    }
}

/// Changes of one entity's quotas, applied all or not at all.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct QuotaChange {
    pub entity: QuotaEntity,
    /// `None` removes the quota, if there is one.
    pub values: Vec<(QuotaKey, Option<QuotaValue>)>,
}

impl QuotaChange {
    /// Kafka answers each of these errors with INVALID_REQUEST.
    pub fn validate(&self) -> Result<(), String> {
        self.entity.validate()?;
        for (place, (key, value)) in self.values.iter().enumerate() {
            if self.values[..place].iter().any(|it| it.0 == *key) {
                return Err(format!("Duplicate quota key {}", key.name()));
            }
            if let Some(value) = value {
                key.validate(&self.entity, value.get())?;
            }
        }
        Ok(())
    }
}
