//! The server side of SCRAM (RFC 5802 and RFC 7677), without channel binding.
//!
//! ```text
//! client-first   n,,n=USER,r=CLIENT_NONCE
//! server-first   r=CLIENT_NONCE SERVER_NONCE,s=SALT,i=ITERATIONS
//! client-final   c=biws,r=CLIENT_NONCE SERVER_NONCE,p=PROOF
//! server-final   v=SIGNATURE
//! ```
//! The server computes only a few HMACs, so this runs on a shard. As in Kafka, names and passwords are not normalized.

use super::credentials::Credential;
use super::failure::Failure;
use super::gs2;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use control_api::security::scram::ScramMechanism;

/// The longest client message. The first one is kept until the second arrives.
const MESSAGE_BYTES_MAX: usize = 8 * 1024;
const HEADER_WITHOUT_AUTHORIZATION_ID: &[u8] = b"n,,";

pub struct ClientFirst<'a> {
    pub user: String,
    pub nonce: &'a str,
    /// The GS2 header, with its last comma.
    pub header: &'a str,
    /// Everything after the header.
    pub bare: &'a str,
}

impl<'a> ClientFirst<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Failure> {
        let message = text(message)?;
        let (authorization_id, bare) = gs2::split_header(message)?;
        let mut fields = bare.split(',');
        let user = gs2::unescape_name(attribute(fields.next(), "n=")?)?;
        let nonce = nonce(fields.next())?;
        for extension in fields {
            let (key, value) = gs2::split_pair(extension)?;
            if key == "tokenauth" && value.eq_ignore_ascii_case("true") {
                return Err(Failure::DelegationToken);
            }
        }
        if authorization_id.is_some_and(|id| id != user) {
            return Err(Failure::AuthorizationId);
        }
        Ok(ClientFirst {
            user,
            nonce,
            header: &message[..message.len() - bare.len()],
            bare,
        })
    }
}

pub struct ClientFinal<'a> {
    pub channel_binding: Vec<u8>,
    pub nonce: &'a str,
    pub proof: Vec<u8>,
    pub without_proof: &'a str,
}

impl<'a> ClientFinal<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Failure> {
        let split = text(message)?.rsplit_once(',');
        let (without_proof, proof) = split.ok_or(Failure::Malformed("no proof"))?;
        let mut fields = without_proof.split(',');
        let channel_binding = decode(attribute(fields.next(), "c=")?)?;
        let nonce = nonce(fields.next())?;
        for extension in fields {
            gs2::split_pair(extension)?;
        }
        Ok(ClientFinal {
            channel_binding,
            nonce,
            proof: decode(attribute(Some(proof), "p=")?)?,
            without_proof,
        })
    }
}

/// An exchange that waits for the client's final message. It holds no keys.
#[derive(Clone)]
pub struct Exchange {
    mechanism: ScramMechanism,
    user: String,
    header: String,
    client_first_bare: String,
    client_nonce: String,
    /// The client's nonce followed by the server's.
    nonce: String,
    server_first: String,
}

impl Exchange {
    /// `server_nonce` must be unpredictable and printable, without a comma.
    pub fn new(first: ClientFirst<'_>, credential: &Credential, server_nonce: &str) -> Exchange {
        let nonce = format!("{}{server_nonce}", first.nonce);
        let salt = STANDARD.encode(&credential.scram.salt);
        Exchange {
            mechanism: credential.mechanism,
            user: first.user,
            header: first.header.to_owned(),
            client_first_bare: first.bare.to_owned(),
            client_nonce: first.nonce.to_owned(),
            server_first: format!("r={nonce},s={salt},i={}", credential.scram.iterations),
            nonce,
        }
    }

    pub fn mechanism(&self) -> ScramMechanism {
        self.mechanism
    }

    pub fn user(&self) -> &str {
        &self.user
    }

    pub fn server_first(&self) -> &str {
        &self.server_first
    }

    /// Checks the client's final message against the user's current credential, and returns the server's final message.
    pub fn finish(&self, message: &[u8], credential: &Credential) -> Result<String, Failure> {
        let last = ClientFinal::parse(message)?;
        // librdkafka before 2.6.1 puts its own nonce in front once more. Nothing else may precede the nonce (CVE-2024-56128).
        let without_repetition = last.nonce.strip_prefix(self.client_nonce.as_str());
        if last.nonce != self.nonce && without_repetition != Some(self.nonce.as_str()) {
            return Err(Failure::WrongNonce);
        }
        // Some clients leave the authorization id out here. It equals the user name, which the proof covers.
        let binding = last.channel_binding.as_slice();
        if binding != self.header.as_bytes() && binding != HEADER_WITHOUT_AUTHORIZATION_ID {
            return Err(Failure::Malformed("the channel binding is wrong"));
        }
        let (mechanism, scram) = (credential.mechanism, &credential.scram);
        let (bare, server_first) = (&self.client_first_bare, &self.server_first);
        let signed = format!("{bare},{server_first},{}", last.without_proof);
        let signature = mechanism.hmac(&scram.stored_key, signed.as_bytes());
        if last.proof.len() != signature.len() {
            return Err(Failure::Malformed("the proof has the wrong length"));
        }
        let pairs = last.proof.iter().zip(&signature);
        let client_key: Vec<u8> = pairs.map(|(proof, signature)| proof ^ signature).collect();
        credential.check_stored_key(&mechanism.hash(&client_key))?;
        let server_signature = mechanism.hmac(&scram.server_key, signed.as_bytes());
        Ok(format!("v={}", STANDARD.encode(server_signature)))
    }
}

fn text(message: &[u8]) -> Result<&str, Failure> {
    match message.len() <= MESSAGE_BYTES_MAX {
        true => gs2::text(message),
        false => Err(Failure::Malformed("too long")),
    }
}

fn attribute<'a>(field: Option<&'a str>, prefix: &str) -> Result<&'a str, Failure> {
    let value = field.and_then(|field| field.strip_prefix(prefix));
    value.ok_or(Failure::Malformed("an attribute is missing or misplaced"))
}

fn nonce(field: Option<&str>) -> Result<&str, Failure> {
    let nonce = attribute(field, "r=")?;
    match !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(nonce),
        false => Err(Failure::Malformed("invalid nonce")),
    }
}

fn decode(base64: &str) -> Result<Vec<u8>, Failure> {
    let decoded = STANDARD.decode(base64);
    decoded.map_err(|_| Failure::Malformed("invalid base64"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::security::scram::ScramCredential;
    use control_api::security::scram::ScramMechanism::Sha256;

    // The example of RFC 7677, section 3.
    const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";

    /// The exchange, the credential and the salted password.
    fn example() -> (Exchange, Credential, Vec<u8>) {
        let salt = STANDARD.decode(SALT).unwrap();
        let salted = Sha256.salted_password(b"pencil", &salt, 4096);
        let credential = Credential {
            mechanism: Sha256,
            scram: ScramCredential::from_salted_password(Sha256, salt, 4096, &salted),
            is_decoy: false,
        };
        let first = format!("n,,n=user,r={CLIENT_NONCE}");
        let first = ClientFirst::parse(first.as_bytes()).unwrap();
        let exchange = Exchange::new(first, &credential, SERVER_NONCE);
        (exchange, credential, salted)
    }

    /// Sends a final message whose proof is right for what it says.
    fn finish(without_proof: &str) -> Result<String, Failure> {
        let (exchange, credential, salted) = example();
        let (bare, server_first) = (&exchange.client_first_bare, exchange.server_first());
        let signed = format!("{bare},{server_first},{without_proof}");
        let signature = Sha256.hmac(&credential.scram.stored_key, signed.as_bytes());
        let key = Sha256.hmac(&salted, b"Client Key");
        let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let message = format!("{without_proof},p={}", STANDARD.encode(proof));
        exchange.finish(message.as_bytes(), &credential)
    }

    #[test]
    fn the_example_of_rfc_7677_passes() {
        let (exchange, credential, _) = example();
        let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
        let server_first = format!("r={nonce},s={SALT},i=4096");
        assert_eq!(exchange.server_first(), server_first);
        let last = format!("c=biws,r={nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        assert_eq!(
            exchange.finish(last.as_bytes(), &credential).unwrap(),
            "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
        let wrong = last.replace("p=dHzb", "p=eHzb");
        let refused = exchange.finish(wrong.as_bytes(), &credential);
        assert_eq!(refused, Err(Failure::WrongPassword));
    }

    #[test]
    fn exactly_two_forms_of_the_nonce_are_accepted() {
        let (client, server) = (CLIENT_NONCE, SERVER_NONCE);
        assert!(finish(&format!("c=biws,r={client}{server}")).is_ok());
        assert!(finish(&format!("c=biws,r={client}{client}{server}")).is_ok());
        for nonce in [
            client.to_owned(),
            server.to_owned(),
            format!("x{client}{server}"),
            format!("{client}{server}x"),
            format!("{client}{client}{client}{server}"),
        ] {
            let refused = finish(&format!("c=biws,r={nonce}"));
            assert_eq!(refused, Err(Failure::WrongNonce), "{nonce}");
        }
    }

    #[test]
    fn the_channel_binding_must_repeat_the_header() {
        assert!(finish(&format!("c=eSws,r={CLIENT_NONCE}{SERVER_NONCE}")).is_err());
    }

    #[test]
    fn invalid_first_messages_are_refused() {
        let first = ClientFirst::parse(b"n,a=a=2Cb,n=a=2Cb,r=x,other=1").unwrap();
        assert_eq!((first.user.as_str(), first.header), ("a,b", "n,a=a=2Cb,"));
        for invalid in [
            "n,,n=a",
            "n,,n=,r=x",
            "n,,n=a,r=",
            "n,,n=a,r=x y",
            "n,,r=x,n=a",
            "n,,m=1,n=a,r=x",
            "n,,n=a,r=x,",
            "n,a=b,n=a,r=x",
            "n,,n=a,r=x,tokenauth=true",
            &format!("n,,n=a,r={}", "x".repeat(MESSAGE_BYTES_MAX)),
        ] {
            assert!(ClientFirst::parse(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }
}
