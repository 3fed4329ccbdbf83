//! The tables of docs/reference/configuration.md and kafka-apis.md are generated from the code, and must be current.
//!
//! A table stands between `<!-- generated: NAME -->` and `<!-- end -->`. With `MILLRACE_WRITE_DOCS=1` the tests rewrite them.

use clap::Command;
use config_tables::config_key::ConfigKey;
use config_tables::group_config::group_keys;
use config_tables::kafka_settings::{Change, kafka_settings};
use config_tables::topic_config::{BROKER_KEYS, PROCESS_KEYS, TOPIC_KEYS};
use dataplane::handlers::{served, settings_in_force};
use millrace::server_args::kafka_keys::EQUIVALENTS;
use std::fs;
use std::path::{Path, PathBuf};

#[test]
fn the_configuration_reference_is_current() {
    let controller = millrace::controller::command();
    let serve = controller.find_subcommand("serve").unwrap();
    let equivalents = EQUIVALENTS.iter();
    let equivalents = equivalents.map(|row| vec![code(row.0), code(row.1), code(row.2)]);
    let equivalents = table("Kafka | Broker | Controller", equivalents);
    let (topic_keys, ignored_topic_keys) = TOPIC_KEYS.iter().partition(|key| key.acts);
    let (rates, ignored): (Vec<_>, Vec<_>) = of_kafka(Change::Hidden)
        .into_iter()
        .partition(|key| key.name.contains("throttled"));
    let mut ignored = [ignored, of_kafka(Change::Kept)].concat();
    ignored.extend(BROKER_KEYS.iter().filter(|key| !key.acts));
    ignored.sort_by_key(|key| key.name);
    let broker_keys = BROKER_KEYS.iter().filter(|key| key.acts).collect();
    let groups = group_keys().iter().filter(|key| key.acts).collect();
    let blocks = [
        ("broker", flags(&millrace::broker::command())),
        ("controller", flags(serve)),
        ("equivalents", equivalents),
        ("topic", described(topic_keys)),
        ("topic ignored", defaults(ignored_topic_keys)),
        ("broker dynamic", described(broker_keys)),
        ("broker rates", names(rates)),
        ("broker process", names(PROCESS_KEYS.iter().collect())),
        ("broker controller", names(of_kafka(Change::Controller))),
        ("broker constant", built_in()),
        ("broker ignored", names(ignored)),
        ("broker rejected", names(of_kafka(Change::Refused))),
        ("broker fixed", names(of_kafka(Change::Fixed))),
        ("group", described(groups)),
    ];
    check("configuration.md", &blocks);
}

#[test]
fn the_api_reference_is_current() {
    let definitions = fs::read_to_string(root().join("tests/conformance/messages.json")).unwrap();
    let definitions: serde_json::Value = serde_json::from_str(&definitions).unwrap();
    let mut apis: Vec<_> = definitions.as_object().unwrap().iter().collect();
    apis.sort_by_key(|(_, definition)| definition["key"].as_i64());
    let (mut rows, mut others) = (Vec::new(), Vec::new());
    for (name, definition) in apis {
        let key = i16::try_from(definition["key"].as_i64().unwrap()).unwrap();
        let mut row = vec![key.to_string(), name.clone()];
        let Some(api) = wire::ApiKey::from_i16(key) else {
            others.push(row);
            continue;
        };
        row.push(match served::versions(api).into_inner() {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        });
        let in_kafka = definition["request"]["versions"].as_str().unwrap();
        row.push(in_kafka.to_owned());
        rows.push(row);
    }
    assert_eq!(rows.len(), wire::APIS.len());
    let blocks = [
        ("served", table("Key | API | Versions | Kafka 4.4", rows)),
        ("not served", table("Key | API", others)),
    ];
    check("kafka-apis.md", &blocks);
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn check(page: &str, blocks: &[(&str, String)]) {
    let path = root().join("docs/reference").join(page);
    let found = fs::read_to_string(&path).expect("the page exists");
    assert_eq!(found.matches("<!-- generated: ").count(), blocks.len());
    let mut expected = found.clone();
    for (name, text) in blocks {
        let marker = format!("<!-- generated: {name} -->\n");
        let (before, rest) = expected.split_once(&marker).expect("the block's start");
        let (_, after) = rest.split_once("<!-- end -->").expect("the block's end");
        expected = format!("{before}{marker}\n{text}\n<!-- end -->{after}");
    }
    if std::env::var_os("MILLRACE_WRITE_DOCS").is_some() {
        fs::write(&path, expected).expect("the page is writable");
    } else {
        assert!(
            found == expected,
            "docs/reference/{page} is out of date: run this test with MILLRACE_WRITE_DOCS=1"
        );
    }
}

fn table(header: &str, rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rule = "|---".repeat(header.split('|').count());
    let line = |cells: Vec<String>| {
        let cells: Vec<String> = cells.iter().map(|it| it.replace('|', "\\|")).collect();
        format!("| {} |\n", cells.join(" | "))
    };
    let rows: String = rows.into_iter().map(line).collect();
    format!("| {header} |\n{rule}|\n{rows}")
}

fn code(text: &str) -> String {
    match text.is_empty() {
        true => String::new(),
        false => format!("`{text}`"),
    }
}

/// A default that is not a constant stands at the end of the help text, in brackets.
fn flags(command: &Command) -> String {
    let rows = command.get_arguments().map(|arg| {
        let flag = arg.get_long().expect("every setting is a flag");
        let variable = arg.get_env().expect("every setting has a variable");
        let help = arg.get_help().expect("every setting has help").to_string();
        let (meaning, note) = help.split_once(" [").unwrap_or((help.as_str(), "none"));
        let note = note.trim_start_matches("default: ").trim_end_matches(']');
        let default = match arg.get_default_values().first() {
            Some(value) => code(&value.to_string_lossy()),
            None if arg.is_required_set() => "required".to_owned(),
            None => note.to_owned(),
        };
        let value = arg.get_value_names().expect("every setting takes a value");
        let key = match flag {
            "config" => String::new(),
            _ => flag.replace('-', "_"),
        };
        vec![
            code(&format!("--{flag} {}", value[0])),
            code(&key),
            code(&variable.to_string_lossy()),
            default,
            format!("{meaning}."),
        ]
    });
    table("Flag | TOML key | Variable | Default | Meaning", rows)
}

fn of_kafka(change: Change) -> Vec<&'static ConfigKey> {
    let settings = kafka_settings().iter().filter(|it| it.change == change);
    settings.map(|setting| &setting.key).collect()
}

fn described(keys: Vec<&ConfigKey>) -> String {
    let rows = keys.into_iter().map(|key| {
        let kind = format!("{:?}", key.kind).to_lowercase();
        let meaning = key.documentation.to_owned();
        vec![code(key.name), kind, code(key.default), meaning]
    });
    table("Key | Type | Default | Meaning", rows)
}

fn defaults(keys: Vec<&ConfigKey>) -> String {
    let row = |key: &ConfigKey| vec![code(key.name), code(key.default)];
    table("Key | Value", keys.into_iter().map(row))
}

fn built_in() -> String {
    let in_force = settings_in_force::built_in(dataplane::limits::FRAME_BYTES_MAX);
    let rows = of_kafka(Change::Constant).into_iter().map(|key| {
        let value = in_force.get(key.name).map_or(key.default, String::as_str);
        vec![code(key.name), code(value)]
    });
    table("Key | Value", rows)
}

fn names(keys: Vec<&ConfigKey>) -> String {
    let names: Vec<String> = keys.into_iter().map(|key| code(key.name)).collect();
    let lines: Vec<String> = names.chunks(3).map(|line| line.join(", ")).collect();
    lines.join(",\n") + "\n"
}
