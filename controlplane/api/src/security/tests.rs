//! Validation, filters and key derivation.

use super::acl::{Operation, Permission, ResourceType};
use super::quota::{EntityName, QuotaChange};
use super::scram::UserChange;
use super::*;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

fn acl(pattern_type: PatternType, name: &str, principal: &str, host: &str) -> Acl {
    Acl {
        pattern: ResourcePattern {
            resource_type: ResourceType::Topic,
            pattern_type,
            name: name.into(),
        },
        entry: AclEntry {
            principal: principal.into(),
            host: host.into(),
            operation: Operation::All,
            permission: Permission::Deny,
        },
    }
}

#[test]
fn acls_are_validated_as_in_kafka() {
    let long = "x".repeat(NAME_BYTES_MAX + 1);
    for (name, principal, host, is_valid) in [
        ("t", "User:a", "*", true),
        ("t", "Group:a", "any text", true),
        ("t", "User:a", "10.0.0.0/8", true),
        ("t", "User:a", "2001:db8::/128", true),
        ("", "User:a", "*", false),
        (long.as_str(), "User:a", "*", false),
        ("t", "a", "*", false),
        ("t", "User:a", "", false),
        ("t", "User:a", "10.0.0.0/33", false),
        ("t", "User:a", "10.0.0.0/+8", false),
        ("t", "User:a", "host/8", false),
    ] {
        let checked = acl(PatternType::Literal, name, principal, host).validate();
        assert_eq!(checked.is_ok(), is_valid, "{principal} {host}: {checked:?}");
    }
    for (name, is_valid) in [(acl::CLUSTER_NAME, true), ("*", false)] {
        let mut acl = acl(PatternType::Literal, name, "User:a", "*");
        acl.pattern.resource_type = ResourceType::Cluster;
        assert_eq!(acl.validate().is_ok(), is_valid);
    }
}

#[test]
fn filters_select_patterns_as_in_kafka_with_and_without_lookups() {
    use PatternType::{Literal, Prefixed};
    let patterns = [
        (Literal, "*"),
        (Literal, "ab"),
        (Literal, "abc"),
        (Prefixed, "a"),
        (Prefixed, "ab"),
        (Prefixed, "abc"),
    ];
    let mut image = SecurityImage::default();
    for (pattern_type, name) in patterns {
        for principal in ["User:*", "User:a", "User:ab"] {
            let Acl { pattern, entry } = acl(pattern_type, name, principal, "*");
            image.change_acls(&pattern, &[entry].into(), &BTreeSet::new());
        }
    }
    for (pattern, name, expected) in [
        (PatternFilter::Any, None, &[0, 1, 2, 3, 4, 5][..]),
        (PatternFilter::Any, Some("ab"), &[1, 4][..]),
        (PatternFilter::Match, Some("ab"), &[0, 1, 3, 4][..]),
        (PatternFilter::Only(Literal), Some("ab"), &[1][..]),
        (PatternFilter::Only(Prefixed), None, &[3, 4, 5][..]),
    ] {
        let expected = expected.iter().map(|&place: &usize| patterns[place]);
        let expected: Vec<_> = expected.map(|it| acl(it.0, it.1, "User:a", "*")).collect();
        for resource_type in [None, Some(ResourceType::Topic)] {
            let filter = AclFilter {
                resource_type,
                name: name.map(str::to_owned),
                pattern,
                principal: Some("User:a".into()),
                ..AclFilter::default()
            };
            let found = image.matching_acls(&filter).map(|(pattern, entry)| Acl {
                pattern: pattern.clone(),
                entry: entry.clone(),
            });
            assert_eq!(found.collect::<Vec<_>>(), expected, "{filter:?}");
            assert!(expected.iter().all(|acl| filter.matches(acl)));
        }
    }
    assert_eq!(image.matching_acls(&AclFilter::default()).count(), 18);
}

#[test]
fn quotas_are_validated_as_in_kafka() {
    use QuotaKey::{ConnectionCreationRate, ProducerByteRate, RequestPercentage};
    for (user, ip, key, value, is_valid) in [
        (Some("a"), None, ProducerByteRate, 1e6, true),
        (Some("a"), None, RequestPercentage, 0.5, true),
        (None, Some("::1"), ConnectionCreationRate, 5.0, true),
        (None, None, ProducerByteRate, 1.0, false),
        (Some(""), None, ProducerByteRate, 1.0, false),
        (Some("a"), None, ProducerByteRate, 0.0, false),
        (Some("a"), None, ProducerByteRate, 1.5, false),
        (Some("a"), None, ProducerByteRate, 1e19, false),
        (Some("a"), None, RequestPercentage, f64::NAN, false),
        (Some("a"), None, RequestPercentage, f64::INFINITY, false),
        (Some("a"), None, ConnectionCreationRate, 5.0, false),
        (Some("a"), Some("::1"), ConnectionCreationRate, 5.0, false),
        (None, Some("::1"), ProducerByteRate, 5.0, false),
        (None, Some("::1"), ConnectionCreationRate, 3e9, false),
        (None, Some("host"), ConnectionCreationRate, 5.0, false),
    ] {
        let named = |name: &str| EntityName::Named(name.into());
        let mut change = QuotaChange {
            entity: QuotaEntity {
                user: user.map(named),
                client_id: None,
                ip: ip.map(named),
            },
            values: vec![(key, Some(QuotaValue::new(value)))],
        };
        assert_eq!(change.validate().is_ok(), is_valid, "{change:?}");
        change.values.push((key, None));
        assert!(change.validate().is_err(), "{change:?}");
    }
}

/// The example of RFC 7677, section 3.
#[test]
fn the_keys_of_a_password_give_the_signatures_of_the_rfc() {
    let (mechanism, salt) = (ScramMechanism::Sha256, "W22ZaJ0SNY7soEsUEjb6gQ==");
    let decode = |text: &str| STANDARD.decode(text).unwrap();
    let keys = ScramCredential::from_password(mechanism, decode(salt), 4096, b"pencil");
    let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let message =
        format!("n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s={salt},i=4096,c=biws,r={nonce}");
    assert_eq!(
        mechanism.hmac(&keys.server_key, message.as_bytes()),
        decode("6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
    );
    let proof = decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
    let signature = mechanism.hmac(&keys.stored_key, message.as_bytes());
    let client_key: Vec<u8> = proof.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    assert_eq!(mechanism.hash(&client_key), keys.stored_key);
    let shown = format!("{keys:?}");
    assert_eq!(shown, "ScramCredential { iterations: 4096, .. }");
}

#[test]
fn credentials_are_validated_as_in_kafka() {
    use ScramMechanism::{Sha256, Sha512};
    for (name, mechanism, iterations, salt_bytes, is_valid) in [
        ("a", Sha512, 4096, 32, true),
        ("a", Sha512, 16_384, 32, true),
        ("", Sha512, 4096, 32, false),
        ("a", Sha512, 4095, 32, false),
        ("a", Sha512, 16_385, 32, false),
        ("a", Sha512, 4096, 1025, false),
        ("a", Sha256, 4096, 32, false),
    ] {
        let salt = vec![1; salt_bytes];
        let credential = ScramCredential::from_salted_password(Sha512, salt, iterations, b"x");
        let mut change = UserChange {
            name: name.into(),
            credentials: vec![(mechanism, Some(credential))],
        };
        assert_eq!(change.validate().is_ok(), is_valid, "{change:?}");
        change.credentials.push((mechanism, None));
        assert!(change.validate().is_err(), "{change:?}");
    }
}

#[test]
fn endpoints_need_distinct_names_and_an_address() {
    let endpoint = |listener: &str, host: &str, port| Endpoint {
        listener: listener.into(),
        host: host.into(),
        port,
    };
    let first = endpoint("A", "::1", 1);
    assert_eq!(first.to_string(), "A://[::1]:1");
    for (second, is_valid) in [
        (endpoint("B", "h", 2), true),
        (endpoint("A", "h", 2), false),
        (endpoint("B", "", 2), false),
        (endpoint("B", "h", 0), false),
    ] {
        assert_eq!(check_endpoints(&[first.clone(), second]).is_ok(), is_valid);
    }
}
