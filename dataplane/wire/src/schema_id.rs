//! A key or a value with a schema begins with a zero byte, and then the id in big-endian order.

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
