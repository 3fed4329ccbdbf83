//! Converts between Avro's binary encoding and JSON, along a schema.
//!
//! The library's own conversion ignores the schema, so it confuses decimals and the branches of
//! unions. This form is that of Avro's specification, except that a decimal is its digits, and a
//! union names its branch only if the value could be of another one.

use super::avro::{Encoded, Names, default_of, encoded, follow};
use anyhow::{Context, Result, anyhow, bail, ensure};
use apache_avro::Schema;
use apache_avro::schema::{DecimalSchema, RecordSchema};
use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;
use prost_reflect::prost::encoding::{decode_varint, encode_varint};
use serde_json::{Map, Value, json};
use std::cell::Cell;
use std::fmt::Write;

const DEPTH_MAX: usize = 10_000;
/// Nulls take no bytes, so a short record could have any number of them.
const JSON_BYTES_MAX: usize = 64 << 20;
const STEPS_MAX: usize = 10_000_000;
const DECIMAL_DIGITS_MAX: usize = 1_000;
/// A JSON number with more may have been rounded by the parser.
const EXACT_DIGITS_MAX: u64 = 15;

/// What the JSON of a type looks like.
#[derive(PartialEq)]
enum Shape {
    Object,
    Text,
    Fraction,
    Integer,
    Other,
}

fn shape(schema: &Schema) -> Shape {
    match encoded(schema) {
        Encoded::Record(_) | Encoded::Map(_) => Shape::Object,
        Encoded::Enum(_) | Encoded::Fixed(_) | Encoded::Primitive("bytes" | "string") => {
            Shape::Text
        }
        Encoded::Primitive("float" | "double") => Shape::Fraction,
        Encoded::Primitive("int" | "long") => Shape::Integer,
        Encoded::Primitive(_) | Encoded::Array(_) | Encoded::Union(_) => Shape::Other,
    }
}

fn branch_name(schema: &Schema) -> String {
    match encoded(schema) {
        Encoded::Primitive(name) => name.to_owned(),
        Encoded::Array(_) => "array".to_owned(),
        Encoded::Map(_) | Encoded::Union(_) => "map".to_owned(),
        Encoded::Record(record) => record.name.fullname(None),
        Encoded::Enum(symbols) => symbols.name.fullname(None),
        Encoded::Fixed(fixed) => fixed.name.fullname(None),
    }
}

fn needs_name(branch: &Schema, branches: &[Schema], names: &Names<'_>) -> bool {
    let own = shape(branch);
    let mut alike = branches.iter().filter(|it| shape(follow(it, names)) == own);
    // A plain integer goes to the first branch that takes it.
    if own == Shape::Integer {
        return alike.next().is_some_and(|it| !std::ptr::eq(it, branch));
    }
    own != Shape::Other
        && !matches!(encoded(branch), Encoded::Primitive("string" | "double"))
        && alike.count() > 1
}

/// Whether the key of an object with one member selects this branch of a union.
fn is_name_of(branch: &Schema, key: &str) -> bool {
    let name = branch_name(branch);
    name == key || name.rsplit('.').next() == Some(key)
}

/// Confluent's serializers write no length if the whole schema is `bytes`.
fn is_raw(root: &Schema) -> bool {
    matches!(encoded(root), Encoded::Primitive("bytes"))
}

pub(super) fn encode(
    schema: &Schema,
    names: &Names<'_>,
    value: &Value,
    bytes: &mut Vec<u8>,
) -> Result<()> {
    if !is_raw(schema) {
        return Encoder::new(names).encode(schema, value, false, bytes);
    }
    let place = Place {
        depth: 0,
        is_default: false,
    };
    bytes.extend(content(schema, value, place, 0)?);
    Ok(())
}

pub(super) fn decode(schema: &Schema, names: &Names<'_>, payload: &[u8]) -> Result<String> {
    let mut decoder = Decoder {
        names,
        rest: payload,
        json: String::new(),
    };
    if is_raw(schema) {
        decoder.push_bytes(schema, payload)?;
        return Ok(decoder.json);
    }
    decoder.value(schema, 0)?;
    let left = decoder.rest.len();
    ensure!(left == 0, "{left} bytes are left over");
    Ok(decoder.json)
}

struct Decoder<'a> {
    names: &'a Names<'a>,
    rest: &'a [u8],
    json: String,
}

impl<'a> Decoder<'a> {
    fn long(&mut self) -> Result<i64> {
        let zigzag = decode_varint(&mut self.rest).map_err(|_| anyhow!("a number is cut off"))?;
        Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    fn length(&mut self) -> Result<usize> {
        usize::try_from(self.long()?).context("a length or an index is negative")
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..count).context("it is cut off")
    }

    fn bytes(&mut self) -> Result<&'a [u8]> {
        let count = self.length()?;
        self.take(count)
    }

    fn push(&mut self, value: impl serde::Serialize) -> Result<()> {
        self.json += &serde_json::to_string(&value)?;
        Ok(())
    }

    fn push_float(&mut self, number: impl serde::Serialize + Into<f64> + Copy) -> Result<()> {
        match number.into() {
            f64::INFINITY => self.push("Infinity"),
            f64::NEG_INFINITY => self.push("-Infinity"),
            other if other.is_nan() => self.push("NaN"),
            _ => self.push(number),
        }
    }

    fn push_bytes(&mut self, schema: &Schema, bytes: &[u8]) -> Result<()> {
        let decimal = match schema {
            Schema::Decimal(it) if bytes.len().max(it.scale) <= DECIMAL_DIGITS_MAX => it,
            _ => return self.push(String::from_iter(bytes.iter().copied().map(char::from))),
        };
        let number = BigDecimal::new(BigInt::from_signed_bytes_be(bytes), decimal.scale as i64);
        self.push(number.to_plain_string())
    }

    /// The key of the next value, if that may be an object with one member.
    fn sole_key(&self, schema: &'a Schema) -> Option<&'a str> {
        match encoded(schema) {
            Encoded::Record(record) if record.fields.len() == 1 => Some(&record.fields[0].name),
            Encoded::Map(_) => {
                let mut ahead = Decoder {
                    json: String::new(),
                    ..*self
                };
                match ahead.long().ok()? {
                    1 => {}
                    -1 => ahead.long().ok().map(drop)?,
                    _ => return None,
                }
                str::from_utf8(ahead.bytes().ok()?).ok()
            }
            _ => None,
        }
    }

    /// Whether the next value is a number that is printed as a string.
    fn is_not_finite(&self, schema: &Schema) -> bool {
        match (
            encoded(schema),
            self.rest.first_chunk(),
            self.rest.first_chunk(),
        ) {
            (Encoded::Primitive("float"), Some(bytes), _) => {
                !f32::from_le_bytes(*bytes).is_finite()
            }
            (Encoded::Primitive("double"), _, Some(bytes)) => {
                !f64::from_le_bytes(*bytes).is_finite()
            }
            _ => false,
        }
    }

    /// Replaces the comma after the last member, if there is one.
    fn close(&mut self, bracket: char) {
        self.json.truncate(self.json.trim_end_matches(',').len());
        self.json.push(bracket);
    }

    fn value(&mut self, schema: &'a Schema, depth: usize) -> Result<()> {
        ensure!(depth < DEPTH_MAX, "it is nested too deeply");
        ensure!(self.json.len() < JSON_BYTES_MAX, "its JSON is too large");
        let schema = follow(schema, self.names);
        match encoded(schema) {
            Encoded::Primitive("null") => self.push(()),
            Encoded::Primitive("boolean") => self.take(1).and_then(|it| self.push(it != [0])),
            Encoded::Primitive("int" | "long") => self.long().and_then(|it| self.push(it)),
            Encoded::Primitive("float") => {
                let number = f32::from_le_bytes(self.take(4)?.try_into()?);
                self.push_float(number)
            }
            Encoded::Primitive("double") => {
                let number = f64::from_le_bytes(self.take(8)?.try_into()?);
                self.push_float(number)
            }
            Encoded::Primitive("string") => {
                // Java also replaces what is not UTF-8.
                (self.bytes()).and_then(|it| self.push(String::from_utf8_lossy(it)))
            }
            Encoded::Primitive(_) => self.bytes().and_then(|it| self.push_bytes(schema, it)),
            Encoded::Fixed(fixed) => self
                .take(fixed.size)
                .and_then(|it| self.push_bytes(schema, it)),
            Encoded::Enum(symbols) => {
                let symbol = symbols.symbols.get(self.length()?);
                self.push(symbol.context("the enum has no symbol with its index")?)
            }
            Encoded::Union(branches) => {
                let branch = branches.get(self.length()?);
                let branch = follow(
                    branch.context("the union has no branch with its index")?,
                    self.names,
                );
                let is_named = needs_name(branch, branches, self.names)
                    || self.is_not_finite(branch)
                        && branches
                            .iter()
                            .any(|it| shape(follow(it, self.names)) == Shape::Text)
                    || (self.sole_key(branch)).is_some_and(|key| {
                        (branches.iter()).any(|it| is_name_of(follow(it, self.names), key))
                    });
                if is_named {
                    write!(self.json, "{{{}:", json!(branch_name(branch)))?;
                }
                self.value(branch, depth + 1)?;
                self.json.extend(is_named.then_some('}'));
                Ok(())
            }
            Encoded::Array(items) => self.blocks(items, false, depth),
            Encoded::Map(values) => self.blocks(values, true, depth),
            Encoded::Record(record) => {
                self.json.push('{');
                for field in &record.fields {
                    self.push(&field.name)?;
                    self.json.push(':');
                    self.value(&field.schema, depth + 1)?;
                    self.json.push(',');
                }
                self.close('}');
                Ok(())
            }
        }
    }

    fn blocks(&mut self, items: &'a Schema, has_keys: bool, depth: usize) -> Result<()> {
        self.json.push(if has_keys { '{' } else { '[' });
        loop {
            let count = self.long()?;
            if count == 0 {
                self.close(if has_keys { '}' } else { ']' });
                return Ok(());
            }
            // The block's size in bytes follows a negative count.
            if count < 0 {
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                if has_keys {
                    self.value(&Schema::String, depth + 1)?;
                    self.json.push(':');
                }
                self.value(items, depth + 1)?;
                self.json.push(',');
            }
        }
    }
}

pub(super) struct Encoder<'a> {
    names: &'a Names<'a>,
    /// Unions are tried, and defaults may contain defaults.
    steps: Cell<usize>,
}

#[derive(Clone, Copy)]
struct Place {
    depth: usize,
    /// A default has no names of branches, and gives a decimal as its bytes.
    is_default: bool,
}

/// Data frames write their nullable integers with a point.
fn whole_number(value: &Value) -> Option<i64> {
    let is_exact = |it: &f64| it.fract() == 0.0 && it.abs() < 10_f64.powi(EXACT_DIGITS_MAX as i32);
    (value.as_i64()).or_else(|| value.as_f64().filter(is_exact).map(|it| it as i64))
}

fn put_long(number: i64, bytes: &mut Vec<u8>) {
    encode_varint(((number << 1) ^ (number >> 63)) as u64, bytes);
}

fn put_bytes(content: &[u8], bytes: &mut Vec<u8>) {
    put_long(content.len() as i64, bytes);
    bytes.extend_from_slice(content);
}

impl<'a> Encoder<'a> {
    pub(super) fn new(names: &'a Names<'a>) -> Self {
        Encoder {
            names,
            steps: Cell::new(0),
        }
    }

    pub(super) fn encode(
        &self,
        schema: &Schema,
        value: &Value,
        is_default: bool,
        bytes: &mut Vec<u8>,
    ) -> Result<()> {
        self.value(
            schema,
            value,
            Place {
                depth: 0,
                is_default,
            },
            bytes,
        )
    }

    fn value(
        &self,
        schema: &Schema,
        value: &Value,
        mut place: Place,
        bytes: &mut Vec<u8>,
    ) -> Result<()> {
        place.depth += 1;
        self.steps.update(|it| it + 1);
        ensure!(
            place.depth < 500 && self.steps.get() < STEPS_MAX,
            "it is too complex"
        );
        let schema = follow(schema, self.names);
        let mismatch = || format!("expected a value of the type {}", branch_name(schema));
        let float = || match value.as_str() {
            Some(text @ ("NaN" | "Infinity" | "-Infinity")) => text.parse().ok(),
            _ => value.as_f64(),
        };
        match (encoded(schema), value) {
            (Encoded::Primitive("null"), Value::Null) => {}
            (Encoded::Primitive("boolean"), Value::Bool(flag)) => bytes.push(u8::from(*flag)),
            (Encoded::Primitive(name @ ("int" | "long")), _) => {
                let fits = |it: &i64| name == "long" || i32::try_from(*it).is_ok();
                put_long(
                    whole_number(value).filter(fits).with_context(mismatch)?,
                    bytes,
                );
            }
            (Encoded::Primitive("float"), _) => {
                let number = float().filter(|it| (*it as f32).is_finite() == it.is_finite());
                bytes.extend((number.with_context(mismatch)? as f32).to_le_bytes());
            }
            (Encoded::Primitive("double"), _) => {
                bytes.extend(float().with_context(mismatch)?.to_le_bytes())
            }
            (Encoded::Primitive("string"), Value::String(text)) => {
                put_bytes(text.as_bytes(), bytes)
            }
            (Encoded::Primitive("bytes"), _) => {
                put_bytes(&content(schema, value, place, 0)?, bytes)
            }
            (Encoded::Fixed(fixed), _) => {
                let content = content(schema, value, place, fixed.size)?;
                ensure!(content.len() == fixed.size, "expected {} bytes", fixed.size);
                bytes.extend(content);
            }
            (Encoded::Enum(symbols), Value::String(text)) => {
                let index = symbols.symbols.iter().position(|it| it == text);
                put_long(
                    index.with_context(|| format!("the enum has no symbol {text}"))? as i64,
                    bytes,
                );
            }
            (Encoded::Array(schema), Value::Array(items)) => {
                put_long(items.len() as i64, bytes);
                for (index, item) in items.iter().enumerate() {
                    self.value(schema, item, place, bytes)
                        .with_context(|| format!("item {index}"))?;
                }
                bytes.extend((!items.is_empty()).then_some(0));
            }
            (Encoded::Map(schema), Value::Object(members)) => {
                put_long(members.len() as i64, bytes);
                for (key, member) in members {
                    put_bytes(key.as_bytes(), bytes);
                    self.value(schema, member, place, bytes)
                        .with_context(|| format!("key {key}"))?;
                }
                bytes.extend((!members.is_empty()).then_some(0));
            }
            (Encoded::Record(record), Value::Object(members)) => {
                self.record(record, members, place, bytes)?
            }
            (Encoded::Union(branches), _) => bytes.extend(self.union(branches, value, place)?),
            _ => bail!(mismatch()),
        }
        Ok(())
    }

    fn record(
        &self,
        record: &RecordSchema,
        members: &Map<String, Value>,
        place: Place,
        bytes: &mut Vec<u8>,
    ) -> Result<()> {
        let is_known = |key: &&String| record.fields.iter().any(|it| it.name == **key);
        if let Some(key) = members.keys().find(|it| !is_known(it)) {
            bail!("{} has no field {key}", record.name.name());
        }
        for field in &record.fields {
            let given = members.get(&field.name);
            let value = given.or(default_of(field));
            let value = value.with_context(|| format!("the field {} is missing", field.name))?;
            let is_default = place.is_default || given.is_none();
            let encoded = self.value(
                &field.schema,
                value,
                Place {
                    is_default,
                    ..place
                },
                bytes,
            );
            encoded.with_context(|| format!("field {}", field.name))?;
        }
        Ok(())
    }

    fn union(&self, branches: &[Schema], value: &Value, place: Place) -> Result<Vec<u8>> {
        let branch = |index: usize| follow(&branches[index], self.names);
        let attempt = |index: usize, value: &Value| {
            let mut bytes = Vec::new();
            put_long(index as i64, &mut bytes);
            self.value(branch(index), value, place, &mut bytes)
                .map(|()| bytes)
        };
        let wrapper = value
            .as_object()
            .filter(|it| it.len() == 1 && !place.is_default);
        let named = wrapper
            .and_then(|it| it.iter().next())
            .and_then(|(key, inner)| {
                let mut fitting = (0..branches.len()).filter(|it| is_name_of(branch(*it), key));
                let exact = fitting.clone().find(|it| branch_name(branch(*it)) == *key);
                let index =
                    exact.or_else(|| fitting.next().filter(|_| fitting.next().is_none()))?;
                Some((index, inner))
            });
        // A map or a record may have such a key too, but a name comes first.
        let mut named_error = None;
        if let Some((index, inner)) = named {
            match attempt(index, inner) {
                Err(error) if !needs_name(branch(index), branches, self.names) => {
                    named_error = Some(error);
                }
                result => return result,
            }
        }
        // Those that keep a value exactly come first.
        let rank = |index: &usize| match encoded(branch(*index)) {
            Encoded::Primitive("int" | "long") if value.is_f64() => 3,
            Encoded::Primitive("float") if value.is_string() && !place.is_default => 4,
            Encoded::Primitive("double") if value.is_string() && !place.is_default => 3,
            Encoded::Primitive("int" | "long" | "string") => 0,
            Encoded::Primitive("double") => 1,
            _ => 2,
        };
        let mut order = Vec::from_iter(0..branches.len());
        order.sort_by_key(rank);
        let mut matches = Vec::new();
        let mut errors = Vec::new();
        for index in order {
            match attempt(index, value) {
                Ok(bytes)
                    if place.is_default || !needs_name(branch(index), branches, self.names) =>
                {
                    return Ok(bytes);
                }
                Ok(bytes) => matches.push((index, bytes)),
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
        match (matches.pop(), named_error) {
            (Some((_, bytes)), _) if matches.is_empty() => Ok(bytes),
            (Some((index, _)), _) => {
                bail!(
                    "several branches fit; name one, as in {{\"{}\": ...}}",
                    branch_name(branch(index))
                )
            }
            (None, Some(error)) => Err(error),
            (None, None) => bail!("no branch fits: {:.500}", errors.join("; or ")),
        }
    }
}

/// The bytes of a string with one character for each, or of a decimal in at least `size` bytes.
fn content(schema: &Schema, value: &Value, place: Place, size: usize) -> Result<Vec<u8>> {
    match schema {
        Schema::Decimal(decimal) if !place.is_default => unscaled(decimal, value, size),
        _ => {
            let bytes = value
                .as_str()
                .and_then(|it| it.chars().map(|it| u8::try_from(it).ok()).collect());
            bytes.context("expected bytes, as a string of the characters \\u0000 to \\u00ff")
        }
    }
}

fn unscaled(decimal: &DecimalSchema, value: &Value, size: usize) -> Result<Vec<u8>> {
    let DecimalSchema {
        precision, scale, ..
    } = *decimal;
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    ensure!(
        text.len().max(scale).max(size) <= DECIMAL_DIGITS_MAX,
        "the decimal is too long"
    );
    let number: BigDecimal = text
        .parse()
        .ok()
        .context("expected a decimal, such as \"12.34\"")?;
    let number = number.normalized();
    ensure!(
        !value.is_f64() || number.digits() <= EXACT_DIGITS_MAX,
        "put so long a decimal in quotes"
    );
    let places = number.fractional_digit_count();
    let is_near = places.unsigned_abs() <= DECIMAL_DIGITS_MAX as u64 && places <= scale as i64;
    let scaled = is_near.then(|| number.with_scale(scale as i64));
    let scaled = scaled.filter(|it| it.digits() <= precision.get() as u64);
    let scaled = scaled.with_context(|| {
        format!("expected at most {precision} digits, {scale} of them after the point")
    })?;
    let digits = scaled.into_bigint_and_scale().0.to_signed_bytes_be();
    let sign = if digits[0] < 0x80 { 0 } else { 0xff };
    Ok([vec![sign; size.saturating_sub(digits.len())], digits].concat())
}
