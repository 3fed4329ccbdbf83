//! The file of `millrace group export` and `import`.
//!
//! Export writes rpk's `TOPIC PARTITION OFFSET` lines, or JSON. Import also reads the CSV of
//! `kafka-consumer-groups.sh --export`, which begins with a group column if it has several groups.

use crate::output;
use anyhow::{Context, Result, bail, ensure};
use csv::{ReaderBuilder, Trim};
use kafka_client::offsets::Offsets;
use process_support::printable::Printable;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const COLUMNS: [&str; 4] = ["group", "topic", "partition", "offset"];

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

/// Of a file with a group column, only the rows of `group` count. The others are checked too, and
/// their number goes to stderr.
pub(super) fn parse(text: &str, group: &str) -> Result<Offsets> {
    let mut by_group = if text.trim_start().starts_with('[') {
        BTreeMap::from([(group.to_owned(), parse_json(text)?)])
    } else {
        parse_rows(text, group)?
    };
    let offsets = by_group.remove(group).unwrap_or_default();
    ensure!(!offsets.is_empty(), "it has no offsets for group {group}");
    for (other, offsets) in by_group {
        let count = output::counted(offsets.len() as u64, "offset");
        output::note(&format!("skipping {count} of group {other}"));
    }
    Ok(offsets)
}

fn parse_json(text: &str) -> Result<Offsets> {
    let mut offsets = Offsets::new();
    let rows: Vec<Value> = serde_json::from_str(text).context("invalid JSON")?;
    for (row, number) in rows.iter().zip(1..) {
        ensure!(
            row.get("group").is_none(),
            "entry {number} names a group; only a CSV file may hold several groups"
        );
        let topic = row["topic"].as_str().unwrap_or_default();
        let index = row["partition"].to_string();
        let added = add(&mut offsets, topic, &index, &row["offset"].to_string());
        added.with_context(|| format!("entry {number}"))?;
    }
    Ok(offsets)
}

/// All rows must have the same columns. Otherwise a stray comma would turn a topic into a group.
fn parse_rows(text: &str, group: &str) -> Result<BTreeMap<String, Offsets>> {
    let mut by_group: BTreeMap<String, Offsets> = BTreeMap::new();
    let mut first_width = None;
    let text = text.replace("\r\n", "\n");
    for (line, number) in text.split(['\n', '\r']).map(str::trim).zip(1..) {
        let fields = split(line).with_context(|| format!("line {number}"))?;
        let is_comment = |first: &String| first.starts_with('#') && first != group;
        if fields.first().is_none_or(is_comment) {
            continue;
        }
        let width = *first_width.get_or_insert(fields.len());
        let (name, row) = match fields.as_slice() {
            [topic, index, offset] if width == 3 => (group, [topic, index, offset]),
            [name, topic, index, offset] if width == 4 && line.contains([',', ';']) => {
                (name.as_str(), [topic, index, offset])
            }
            _ => bail!(
                "line {number}: expected TOPIC PARTITION OFFSET, separated by spaces or commas, \
                 or GROUP,TOPIC,PARTITION,OFFSET on every line"
            ),
        };
        let mut titles = fields.iter().rev().zip(COLUMNS.iter().rev());
        if titles.all(|(field, title)| field.eq_ignore_ascii_case(title)) {
            continue;
        }
        let offsets = by_group.entry(name.to_owned()).or_default();
        add(offsets, row[0], row[1], row[2]).with_context(|| format!("line {number}"))?;
    }
    Ok(by_group)
}

/// The fields of a line, without the empty ones that spreadsheets leave at its end.
fn split(line: &str) -> Result<Vec<String>> {
    let Some(separator) = [b',', b';']
        .into_iter()
        .find(|it| line.as_bytes().contains(it))
    else {
        return Ok(line.split_whitespace().map(str::to_owned).collect());
    };
    let mut reader = ReaderBuilder::new()
        .has_headers(false)
        .delimiter(separator)
        .trim(Trim::All)
        .buffer_capacity(line.len())
        .from_reader(line.as_bytes());
    let record = reader.records().next().transpose()?.unwrap_or_default();
    let mut fields = Vec::from_iter(record.iter().map(str::to_owned));
    while fields.pop_if(|it| it.is_empty()).is_some() {}
    Ok(fields)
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
