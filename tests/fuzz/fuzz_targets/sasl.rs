//! The messages of PLAIN and OAUTHBEARER. What a parser accepts must be what the client sent.
#![no_main]

use dataplane::security::sasl::bearer::BearerMessage;
use dataplane::security::sasl::plain::PlainMessage;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(PlainMessage { user, password }) = PlainMessage::parse(bytes) {
        assert!(!user.is_empty() && !password.is_empty());
        let is_sent_with = |id: &str| bytes == format!("{id}\0{user}\0{password}").as_bytes();
        assert!(is_sent_with("") || is_sent_with(user));
    }
    check_bearer(bytes);
    // The frame takes a fuzzer long to find.
    check_bearer(&[b"n,,\x01auth=Bearer ", bytes, b"\x01\x01"].concat());
});

fn check_bearer(bytes: &[u8]) {
    let Ok(message) = BearerMessage::parse(bytes) else {
        return;
    };
    let text = std::str::from_utf8(bytes).expect("an accepted message is UTF-8");
    assert!(!message.token.is_empty());
    assert!(message.token.bytes().all(|byte| byte.is_ascii_graphic()));
    assert!(text.contains(&format!(" {}\x01", message.token)));
    let header = match message.authorization_id {
        Some(id) => format!("n,a={},\x01", id.replace('=', "=3D").replace(',', "=2C")),
        None => "n,,\x01".to_owned(),
    };
    assert!(text.starts_with(&header));
}
