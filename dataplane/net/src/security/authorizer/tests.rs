//! The rules of the authorizer, and its caches.

use super::cache::{CACHE_BYTES_MAX, MISSES_WHEN_FULL_MAX};
use super::*;
use control_api::security::acl::{AclEntry, Permission, ResourcePattern};
use std::cell::Cell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

fn settings(class_name: &str, super_users: &str) -> AuthorizerSettings {
    AuthorizerSettings {
        authorizer_audit_only: None,
        authorizer_class_name: Some(class_name.to_owned()),
        super_users: Some(super_users.to_owned()),
        allow_everyone_if_no_acl_found: None,
    }
}

fn authorizer(allows_everyone: bool) -> Authorizer {
    let settings = AuthorizerSettings {
        allow_everyone_if_no_acl_found: Some(allows_everyone),
        ..settings("standard", "User:root; User:CN=a,O=b;")
    };
    Authorizer::load(&settings).unwrap().unwrap()
}

/// Each line is `permission principal host operation resource-type pattern-type name`.
fn add(acls: &mut Acls, line: &str) {
    let words: Vec<&str> = line.split(' ').collect();
    let pattern = ResourcePattern {
        resource_type: words[4].parse().unwrap(),
        pattern_type: words[5].parse().unwrap(),
        name: words[6].to_owned(),
    };
    let mut entries = acls.get(&pattern).cloned().unwrap_or_default();
    entries.insert(AclEntry {
        principal: format!("User:{}", words[1]),
        host: words[2].to_owned(),
        operation: words[3].parse().unwrap(),
        permission: words[0].parse::<Permission>().unwrap(),
    });
    acls.insert(pattern, entries);
}

fn acls(lines: &[&str]) -> Acls {
    let mut acls = Acls::default();
    lines.iter().for_each(|line| add(&mut acls, line));
    acls
}

fn requester<'a>(principal: &'a str, address: &str) -> Requester<'a> {
    let address = address.parse().unwrap();
    Requester { principal, address }
}

fn alice() -> Requester<'static> {
    requester("User:alice", "10.1.2.3")
}

fn may(acls: &Acls, operation: Operation, topic: &str) -> bool {
    let grants = authorizer(false).grants(acls, alice(), ResourceType::Topic, topic);
    grants.allows(operation)
}

fn may_write_any(authorizer: &Authorizer, acls: &Acls) -> bool {
    let mut scan = pin!(authorizer.may_write_any_topic(acls, alice()));
    loop {
        if let Poll::Ready(result) = scan.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
    }
}

#[test]
fn settings_are_checked() {
    let load = |class_name, super_users| {
        let loaded = Authorizer::load(&settings(class_name, super_users));
        loaded.map(|it| it.is_some()).map_err(|it| it.to_string())
    };
    assert_eq!(load("", ""), Ok(false));
    assert_eq!(load(STANDARD_AUTHORIZER, "User:a"), Ok(true));
    let unknown = load("kafka.security.authorizer.AclAuthorizer", "").unwrap_err();
    assert!(unknown.contains("unknown authorizer"), "{unknown}");
    assert!(load("standard", "admin").unwrap_err().contains("User:NAME"));
}

#[test]
fn literal_wildcard_and_prefixed_patterns_cover_their_resources() {
    let acls = acls(&[
        "allow alice * read topic literal orders",
        "allow alice * write topic prefixed logs-",
        "allow * * create topic literal *",
        "allow alice * delete topic prefixed *",
        "allow alice * all group literal *",
        "allow alice2 * all topic literal *",
    ]);
    assert!(may(&acls, Operation::Read, "orders"));
    assert!(!may(&acls, Operation::Read, "orders2"));
    assert!(may(&acls, Operation::Write, "logs-"));
    assert!(may(&acls, Operation::Write, "logs-a"));
    assert!(!may(&acls, Operation::Write, "logs"));
    assert!(may(&acls, Operation::Create, "anything"));
    assert!(!may(&acls, Operation::Delete, "anything"));
}

#[test]
fn the_prefix_search_finds_what_a_scan_finds() {
    let mut names = vec![String::new()];
    for start in 0..40 {
        let stem = names[start].clone();
        names.extend(['a', 'é', 'è'].map(|letter| format!("{stem}{letter}")));
    }
    let operations = [Operation::Read, Operation::Write, Operation::Create];
    for stride in [2, 3, 5, 7, 11] {
        let prefixes: Vec<_> = names[1..].iter().step_by(stride).collect();
        let prefixes = || prefixes.iter().zip(operations.iter().cycle());
        let mut acls = acls(&["allow bob * all topic literal a"]);
        for (prefix, operation) in prefixes() {
            let line = format!("allow alice * {operation} topic prefixed {prefix}");
            add(&mut acls, &line);
        }
        for name in &names {
            for wanted in operations {
                let mut covering = prefixes().filter(|(prefix, _)| name.starts_with(**prefix));
                let expected = covering.any(|(_, operation)| *operation == wanted);
                assert_eq!(may(&acls, wanted, name), expected, "{name} {wanted}");
            }
        }
    }
}

#[test]
fn deny_wins_over_any_allow() {
    for deny in [
        "deny alice * read topic literal orders",
        "deny * * all topic literal *",
        "deny alice 10.0.0.0/8 read topic prefixed o",
    ] {
        let acls = acls(&["allow alice * all topic literal orders", deny]);
        assert!(!may(&acls, Operation::Read, "orders"), "{deny}");
    }
}

#[test]
fn only_allow_implies_other_operations() {
    use Operation::*;
    for granted in Operation::VALUES {
        let allow = acls(&[&format!("allow alice * {granted} topic literal t")]);
        let deny = format!("deny alice * {granted} topic literal t");
        let deny = acls(&["allow alice * all topic literal t", &deny]);
        for asked in Operation::VALUES.into_iter().filter(|it| *it != All) {
            let is_named = granted == asked || granted == All;
            let is_implied = matches!(
                (granted, asked),
                (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
            );
            assert_eq!(may(&allow, asked, "t"), is_named || is_implied);
            assert_eq!(may(&deny, asked, "t"), !is_named);
        }
    }
}

#[test]
fn hosts_match_as_in_kafka() {
    for (host, address, expected) in [
        ("10.1.2.3", "10.1.2.3", true),
        ("10.1.2.3", "::ffff:10.1.2.3", true),
        ("10.1.2.3", "10.1.2.30", false),
        ("localhost", "127.0.0.1", false),
        ("0:0:0:0:0:0:0:1", "::1", true),
        ("::1", "::1", false),
        ("2001:db8:0:0:0:0:0:a", "2001:db8::a", true),
        ("10.1.0.0/16", "10.1.255.255", true),
        ("10.1.0.0/16", "10.2.0.0", false),
        ("10.1.2.3/31", "10.1.2.2", true),
        ("10.1.2.3/32", "10.1.2.2", false),
        ("0.0.0.0/0", "192.0.2.1", true),
        ("0.0.0.0/0", "::1", false),
        ("::/0", "192.0.2.1", false),
        ("::1/128", "::1", true),
        ("2001:db8::/32", "2001:db8:1::1", true),
        ("2001:db8::/32", "2001:db9::1", false),
        ("10.1.2.3/33", "10.1.2.3", false),
    ] {
        let acls = acls(&[&format!("allow alice {host} read topic literal t")]);
        let alice = requester("User:alice", address);
        let grants = authorizer(false).grants(&acls, alice, ResourceType::Topic, "t");
        assert_eq!(grants.allows(Operation::Read), expected, "{host} {address}");
    }
}

#[test]
fn super_users_ignore_deny() {
    let acls = acls(&["deny * * all topic literal *"]);
    for (principal, expected) in [
        ("User:root", true),
        ("User:CN=a,O=b", true),
        ("User:Root", false),
    ] {
        let user = requester(principal, "::1");
        let grants = authorizer(false).grants(&acls, user, ResourceType::Topic, "t");
        assert_eq!(grants.allows(Operation::Delete), expected, "{principal}");
    }
}

#[test]
fn allow_everyone_ends_with_any_acl_on_the_resource() {
    let is_open = |lines: &[&str]| {
        let grants = authorizer(true).grants(&acls(lines), alice(), ResourceType::Topic, "orders");
        grants.allows(Operation::Write)
    };
    assert!(is_open(&[]));
    assert!(is_open(&["allow bob * read topic literal other"]));
    assert!(is_open(&["allow bob * read group literal orders"]));
    assert!(!is_open(&["allow bob * read topic literal orders"]));
    assert!(!is_open(&["deny bob * read topic prefixed or"]));
    assert!(!is_open(&["allow bob * read topic literal *"]));
    assert!(!may(&Acls::default(), Operation::Write, "orders"));
}

#[test]
fn write_on_any_topic_needs_an_allow_that_no_deny_covers() {
    // One authorizer for all cases, so that a stale cached result would show.
    let strict = authorizer(false);
    for (allow, deny, expected) in [
        ("write topic literal ab", "write topic literal other", true),
        ("write topic literal ab", "write topic literal ab", false),
        ("all topic prefixed ab", "write topic literal ab", true),
        ("write topic literal ab", "all topic prefixed a", false),
        ("write topic prefixed ab", "write topic prefixed abc", true),
        ("write topic prefixed ab", "write topic prefixed ab", false),
        ("write topic literal *", "write topic prefixed h", true),
        ("write topic literal ab", "write topic literal *", false),
        ("read topic literal ab", "read topic literal other", false),
        ("all group literal ab", "read topic literal other", false),
    ] {
        let (allow, deny) = (format!("allow alice * {allow}"), format!("deny * * {deny}"));
        let acls = acls(&[&allow, &deny]);
        for _ in 0..2 {
            assert_eq!(may_write_any(&strict, &acls), expected, "{allow}, {deny}");
        }
    }
    assert!(!may_write_any(&strict, &Acls::default()));
    assert!(may_write_any(&authorizer(true), &Acls::default()));
}

#[test]
fn the_cache_answers_until_the_acls_change() {
    let (authorizer, cache, lookups) = (authorizer(false), GrantCache::default(), Cell::new(0));
    let may_read = |acls: &Acls| {
        let grants = cache.topic(acls, "t", || {
            lookups.set(lookups.get() + 1);
            authorizer.grants(acls, alice(), ResourceType::Topic, "t")
        });
        grants.allows(Operation::Read)
    };
    let mut acls = acls(&["allow alice * read topic literal t"]);
    assert!(may_read(&acls) && may_read(&acls.clone()));
    assert_eq!(lookups.get(), 1);
    add(&mut acls, "deny alice * read topic literal t");
    assert!(!may_read(&acls));
    assert!(!may_read(&Acls::default()));
    assert_eq!(lookups.get(), 3);
}

#[test]
fn the_cache_is_bounded_and_admits_new_topics_in_time() {
    let (acls, cache, lookups) = (Acls::default(), GrantCache::default(), Cell::new(0));
    let ask = |name: &str| {
        cache.topic(&acls, name, || {
            lookups.set(lookups.get() + 1);
            Grants::ALL
        });
        assert!(cache.bytes() <= CACHE_BYTES_MAX);
    };
    (0..2_000).for_each(|number| ask(&format!("topic-{number}")));
    ask(&"x".repeat(100_000));
    (0..MISSES_WHEN_FULL_MAX).for_each(|_| ask("a-new-topic"));
    let before = lookups.get();
    ask("a-new-topic");
    assert_eq!(lookups.get(), before);
}
