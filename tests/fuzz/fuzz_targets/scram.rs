//! Both client messages of SCRAM. What a parser accepts must be what the client sent, and only the right key and nonce log in.
#![no_main]

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use control_api::security::scram::{ITERATIONS_MIN, ScramCredential, ScramMechanism};
use dataplane::security::sasl::credentials::Credential;
use dataplane::security::sasl::scram::{ClientFinal, ClientFirst, Exchange};
use libfuzzer_sys::fuzz_target;

const MECHANISM: ScramMechanism = ScramMechanism::Sha256;
const SALTED_PASSWORD: &[u8] = b"salted password";
const SERVER_NONCE: &str = "server";

// The input is the first message, a line break, and the final message.
fuzz_target!(|bytes: &[u8]| {
    let mut messages = bytes.splitn(2, |byte| *byte == b'\n');
    let first = messages.next().unwrap_or_default();
    let last = messages.next().unwrap_or_default();
    if let Ok(parsed) = ClientFinal::parse(last) {
        let proof = STANDARD.encode(&parsed.proof);
        assert!(last == format!("{},p={proof}", parsed.without_proof).as_bytes());
    }
    if let Ok(parsed) = ClientFirst::parse(first) {
        assert!(first == [parsed.header, parsed.bare].concat().as_bytes());
        let name = parsed.user.replace('=', "=3D").replace(',', "=2C");
        assert!(
            parsed
                .bare
                .starts_with(&format!("n={name},r={}", parsed.nonce))
        );
        check_exchange(parsed, last);
    }
});

fn check_exchange(first: ClientFirst<'_>, last: &[u8]) {
    let (bare, nonce, salt) = (first.bare, first.nonce, b"salt".to_vec());
    let scram =
        ScramCredential::from_salted_password(MECHANISM, salt, ITERATIONS_MIN, SALTED_PASSWORD);
    let credential = Credential {
        mechanism: MECHANISM,
        scram,
        is_decoy: false,
    };
    let exchange = Exchange::new(first, &credential, SERVER_NONCE);
    assert!(exchange.finish(last, &credential).is_err());

    // A client that knows the key sends the same text with a valid proof.
    let Ok(text) = std::str::from_utf8(last) else {
        return;
    };
    let without_proof = format!("c=biws,r={text}");
    let signed = format!("{bare},{},{without_proof}", exchange.server_first());
    let signature = MECHANISM.hmac(&credential.scram.stored_key, signed.as_bytes());
    let key = MECHANISM.hmac(SALTED_PASSWORD, b"Client Key");
    let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    let message = format!("{without_proof},p={}", STANDARD.encode(proof));
    if exchange.finish(message.as_bytes(), &credential).is_ok() {
        let sent = text.split(',').next().unwrap_or_default();
        let exact = format!("{nonce}{SERVER_NONCE}");
        assert!(sent == exact || sent == format!("{nonce}{exact}"));
    }
}
