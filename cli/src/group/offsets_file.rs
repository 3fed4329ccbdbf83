//! The file of `millrace group export` and `import`.
//!
//! Export writes rpk's `TOPIC PARTITION OFFSET` lines, or JSON. Import also reads the CSV of
//! `kafka-consumer-groups.sh --export`, which begins with a group column if it has several groups.

use anyhow::{Context, Result, bail, ensure};
use kafka_client::offsets::Offsets;
use process_support::printable::Printable;
use serde_json::{Value, json};

pub(super) fn to_text(offsets: &Offsets) -> String {
    let lines = offsets.iter();
    lines
        .map(|((topic, index), offset)| format!("{} {index} {offset}\n", Printable(topic)))
        .collect()
}

pub(super) fn to_json(offsets: &Offsets) -> Value {
    let rows = offsets.iter();
    rows.map(
        |((topic, index), offset)| json!({"topic": topic, "partition": index, "offset": offset}),
    )
    .collect()
}

/// Of a file with a group column, only the rows of `group` count.
pub(super) fn parse(text: &str, group: &str) -> Result<Offsets> {
    let mut offsets = Offsets::new();
    if text.trim_start().starts_with('[') {
        let rows: Vec<Value> = serde_json::from_str(text).context("invalid JSON")?;
        for (row, number) in rows.iter().zip(1..) {
            let topic = row["topic"].as_str().unwrap_or_default();
            let added = add(
                &mut offsets,
                topic,
                &row["partition"].to_string(),
                &row["offset"].to_string(),
            );
            added.with_context(|| format!("entry {number}"))?;
        }
    } else {
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if !line.is_empty() && !line.starts_with('#') {
                add_line(&mut offsets, line, group).with_context(|| format!("line {number}"))?;
            }
        }
    }
    ensure!(!offsets.is_empty(), "it has no offsets for group {group}");
    Ok(offsets)
}

fn add_line(offsets: &mut Offsets, line: &str, group: &str) -> Result<()> {
    // From the right, because only a group's name can have a comma.
    let fields: Vec<String> = match line.contains(',') {
        true => line.rsplitn(4, ',').map(unquote).collect(),
        false => line.split_whitespace().rev().map(str::to_owned).collect(),
    };
    match fields.as_slice() {
        [offset, index, topic] => add(offsets, topic, index, offset),
        [offset, index, topic, name] if line.contains(',') => match name == group {
            true => add(offsets, topic, index, offset),
            false => Ok(()),
        },
        _ => bail!("expected TOPIC PARTITION OFFSET, separated by spaces or commas"),
    }
}

fn unquote(field: &str) -> String {
    let field = field.trim();
    let inner = field.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    inner.map_or_else(|| field.to_owned(), |it| it.replace("\"\"", "\""))
}

fn add(offsets: &mut Offsets, topic: &str, index: &str, offset: &str) -> Result<()> {
    ensure!(!topic.is_empty(), "the topic is missing");
    let index = index.parse::<i32>().ok().filter(|it| *it >= 0);
    let index = index.context("the partition must be a whole number, 0 or more")?;
    let offset = offset.parse::<i64>().ok().filter(|it| *it >= 0);
    let offset = offset.context("the offset must be a whole number, 0 or more")?;
    let earlier = offsets.insert((topic.to_owned(), index), offset);
    ensure!(
        earlier.is_none_or(|it| it == offset),
        "partition {topic}-{index} has two different offsets"
    );
    Ok(())
}
