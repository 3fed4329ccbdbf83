//! The rules of "Schema Resolution" in the Avro specification.
//!
//! The library's own check ignores the aliases of types, and does not follow names.

use super::avro::{Avro, Encoded, Names, UNKNOWN, default_of, encoded, follow};
use super::avro_data::Encoder;
use super::{PROBLEMS_MAX, problem};
use apache_avro::Schema;
use apache_avro::schema::{EnumSchema, FixedSchema, RecordSchema};
use serde_json::Value;
use std::collections::{HashMap, HashSet};

/// Of the types inside one another, through their names too.
const DEPTH_MAX: usize = 500;
const STEPS_MAX: usize = 2_000_000;

struct Checker<'a> {
    reader_names: &'a Names<'a>,
    writer_names: &'a Names<'a>,
    /// By reader and writer. A pair that is being checked has no problems, which ends recursion.
    records: HashMap<(*const RecordSchema, *const RecordSchema), Vec<String>>,
    defaults: Encoder<'a>,
    depth: usize,
    steps: usize,
}

pub(super) fn problems(reader: &Avro, writer: &Avro) -> Vec<String> {
    let reader_names = reader.names();
    let writer_names = writer.names();
    let mut checker = Checker {
        reader_names: &reader_names,
        writer_names: &writer_names,
        records: HashMap::new(),
        defaults: Encoder::new(&reader_names),
        depth: 0,
        steps: 0,
    };
    let problems = checker.check(reader.root(), writer.root(), "the schema");
    if checker.steps > STEPS_MAX {
        return vec![problem(
            "the schema",
            "UNDECIDED",
            "it is too complex to compare",
        )];
    }
    problems
}

impl<'a> Checker<'a> {
    fn check(&mut self, reader: &'a Schema, writer: &'a Schema, place: &str) -> Vec<String> {
        self.steps += if self.depth < DEPTH_MAX { 1 } else { STEPS_MAX };
        if self.steps > STEPS_MAX {
            return Vec::new();
        }
        self.depth += 1;
        let reader = follow(reader, self.reader_names);
        let writer = follow(writer, self.writer_names);
        let mut problems = self.check_types(reader, writer, place);
        self.depth -= 1;
        problems.truncate(PROBLEMS_MAX);
        problems
    }

    fn check_types(&mut self, reader: &'a Schema, writer: &'a Schema, place: &str) -> Vec<String> {
        let refuse = |rule: &str, text: String| vec![problem(place, rule, &text)];
        let mismatch = || {
            format!(
                "{} cannot be read as {}",
                describe(writer),
                describe(reader)
            )
        };
        if let (Schema::Decimal(new), Schema::Decimal(old)) = (reader, writer)
            && (new.scale != old.scale || new.precision < old.precision)
        {
            let text = "the reader's decimal has another scale or a lower precision";
            return refuse("TYPE_MISMATCH", text.to_owned());
        }
        match (encoded(reader), encoded(writer)) {
            (_, Encoded::Union(branches)) => {
                Vec::from_iter(branches.iter().flat_map(|it| self.check(reader, it, place)))
            }
            (Encoded::Union(branches), _) => {
                let mut closest = refuse("MISSING_UNION_BRANCH", mismatch());
                for branch in branches {
                    let problems = self.check(branch, writer, place);
                    if problems.is_empty() {
                        return problems;
                    }
                    if describe(follow(branch, self.reader_names)) == describe(writer) {
                        closest = problems;
                    }
                }
                closest
            }
            (Encoded::Primitive(new), Encoded::Primitive(old)) if is_promoted(old, new) => {
                Vec::new()
            }
            (Encoded::Array(new), Encoded::Array(old)) | (Encoded::Map(new), Encoded::Map(old)) => {
                self.check(new, old, place)
            }
            (Encoded::Record(_), Encoded::Record(_))
            | (Encoded::Enum(_), Encoded::Enum(_))
            | (Encoded::Fixed(_), Encoded::Fixed(_))
                if !names_match(reader, writer) =>
            {
                refuse("NAME_MISMATCH", mismatch() + " without an alias")
            }
            (Encoded::Record(new), Encoded::Record(old)) => self.check_records(new, old),
            (Encoded::Enum(new), Encoded::Enum(old)) => {
                self.steps += new.symbols.len() + old.symbols.len();
                let known = HashSet::<&String>::from_iter(&new.symbols);
                let missing = old.symbols.iter().find(|it| !known.contains(it));
                let missing = missing.filter(|_| new.default.is_none());
                missing.map_or_else(Vec::new, |symbol| {
                    let text = format!("the reader's enum lacks {symbol}, and has no default");
                    refuse("MISSING_ENUM_SYMBOLS", text)
                })
            }
            (Encoded::Fixed(new), Encoded::Fixed(old)) if new.size == old.size => Vec::new(),
            (Encoded::Fixed(new), Encoded::Fixed(old)) => refuse(
                "FIXED_SIZE_MISMATCH",
                format!("{} bytes cannot be read as {}", old.size, new.size),
            ),
            _ => refuse("TYPE_MISMATCH", mismatch()),
        }
    }

    fn is_valid(&self, schema: &Schema, default: &Value) -> bool {
        self.defaults
            .encode(schema, default, true, &mut Vec::new())
            .is_ok()
    }

    fn check_records(&mut self, reader: &'a RecordSchema, writer: &'a RecordSchema) -> Vec<String> {
        let key = (std::ptr::from_ref(reader), std::ptr::from_ref(writer));
        if let Some(known) = self.records.get(&key) {
            return known.clone();
        }
        self.records.insert(key, Vec::new());
        self.steps += reader.fields.len() + writer.fields.len();
        let written = writer.fields.iter().map(|it| (&it.name, &it.schema));
        let written = HashMap::<&String, &Schema>::from_iter(written);
        let mut problems = Vec::new();
        for field in &reader.fields {
            let place = format!("field {}.{}", reader.name.name(), field.name);
            let mut names = std::iter::once(&field.name).chain(&field.aliases);
            if let Some(schema) = names.find_map(|it| written.get(it)) {
                problems.extend(self.check(&field.schema, schema, &place));
            } else if !default_of(field).is_some_and(|it| self.is_valid(&field.schema, it)) {
                let text = "the writer lacks it, and it has no default of its type";
                problems.push(problem(&place, "READER_FIELD_MISSING_DEFAULT_VALUE", text));
            }
            problems.truncate(PROBLEMS_MAX);
        }
        self.records.insert(key, problems.clone());
        problems
    }
}

fn describe(schema: &Schema) -> String {
    match encoded(schema) {
        Encoded::Primitive(name) => name.to_owned(),
        Encoded::Array(_) => "an array".to_owned(),
        Encoded::Map(_) => "a map".to_owned(),
        Encoded::Union(_) => "any branch of the union".to_owned(),
        Encoded::Record(RecordSchema { name, .. })
        | Encoded::Enum(EnumSchema { name, .. })
        | Encoded::Fixed(FixedSchema { name, .. }) => name.name().to_owned(),
    }
}

fn is_promoted(writer: &str, reader: &str) -> bool {
    writer == reader && writer != UNKNOWN
        || matches!(
            (writer, reader),
            ("int", "long" | "float" | "double")
                | ("long", "float" | "double")
                | ("float", "double")
                | ("string", "bytes")
                | ("bytes", "string")
        )
}

fn names_match(reader: &Schema, writer: &Schema) -> bool {
    let (Some(new), Some(old)) = (reader.name(), writer.name()) else {
        return false;
    };
    let mut aliases = reader.aliases().into_iter().flatten();
    new.name() == old.name() || aliases.any(|it| it.fullname(new.namespace()) == old.fullname(None))
}
