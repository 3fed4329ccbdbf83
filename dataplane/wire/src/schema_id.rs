//! A key or a value with a schema begins with a zero byte, and then the id in big-endian order.
//! A header of the record may have that prefix instead, or a byte 1 and the schema's GUID.

use std::fmt;

pub const PREFIX_BYTES: usize = 5;

pub fn prefix(id: i32) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = id.to_be_bytes();
    [0, a, b, c, d]
}

pub fn read(bytes: &[u8]) -> Option<i32> {
    let [0, id @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()? else {
        return None;
    };
    Some(i32::from_be_bytes(id))
}

/// The names of the headers for a record's key and for its value.
pub const HEADERS: [&str; 2] = ["__key_schema_id", "__value_schema_id"];
/// Of a header's value. Protobuf's message indexes may follow.
pub const GUID_PREFIX_BYTES: usize = 17;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    Id(i32),
    Guid([u8; 16]),
}

impl SchemaId {
    /// Also returns the rest of the header.
    pub fn of_header(header: &[u8]) -> Option<(SchemaId, &[u8])> {
        if let Some(([1, guid @ ..], rest)) = header.split_first_chunk::<GUID_PREFIX_BYTES>() {
            return Some((SchemaId::Guid(*guid), rest));
        }
        Some((SchemaId::Id(read(header)?), &header[PREFIX_BYTES..]))
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaId::Id(id) => id.fmt(formatter),
            SchemaId::Guid(guid) => guid.iter().enumerate().try_for_each(|(index, byte)| {
                let dash = if matches!(index, 4 | 6 | 8 | 10) {
                    "-"
                } else {
                    ""
                };
                write!(formatter, "{dash}{byte:02x}")
            }),
        }
    }
}
