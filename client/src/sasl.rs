//! The client's side of PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628). It builds and checks messages, and sends none.

use crate::properties::{Properties, jaas_options};
use crate::settings::read;
use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use control_api::security::scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramMechanism};
use std::path::PathBuf;

const TOKEN_URL_KEY: &str = "sasl.oauthbearer.token.endpoint.url";

/// It has no `Debug`, because it holds a password.
#[derive(Clone)]
pub(crate) enum Login {
    Plain(Password),
    Scram(ScramMechanism, Password),
    /// The file is read for each login, so another process can renew the token.
    Bearer(PathBuf),
}

#[derive(Clone)]
pub(crate) struct Password {
    pub(crate) user: String,
    password: String,
}

impl Login {
    pub(crate) fn new(properties: &Properties) -> Result<Self> {
        let mechanism = properties.get("sasl.mechanism");
        let mechanism = mechanism.or_else(|| properties.get("sasl.mechanisms"));
        Ok(
            match mechanism.unwrap_or_default().to_uppercase().as_str() {
                "PLAIN" => Login::Plain(Password::new(properties)?),
                "SCRAM-SHA-256" => Login::Scram(ScramMechanism::Sha256, Password::new(properties)?),
                "SCRAM-SHA-512" => Login::Scram(ScramMechanism::Sha512, Password::new(properties)?),
                "OAUTHBEARER" => {
                    let url = properties.get(TOKEN_URL_KEY);
                    let path = url.and_then(|url| url.strip_prefix("file:"));
                    let path = path.with_context(|| {
                        format!(
                            "OAUTHBEARER needs a token in a file: set {TOKEN_URL_KEY}=file:/PATH"
                        )
                    })?;
                    Login::Bearer(path.strip_prefix("//").unwrap_or(path).into())
                }
                _ => bail!(
                    "sasl.mechanism must be PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER"
                ),
            },
        )
    }

    /// The mechanisms with which another user may have a password, this one's first.
    pub(crate) fn for_user(&self, user: &str, password: &str) -> [Login; 2] {
        let password = Password {
            user: user.to_owned(),
            password: password.to_owned(),
        };
        let scram = |mechanism| Login::Scram(mechanism, password.clone());
        match self {
            Login::Plain(_) => [
                Login::Plain(password.clone()),
                scram(ScramMechanism::Sha512),
            ],
            Login::Scram(ScramMechanism::Sha256, _) => {
                [ScramMechanism::Sha256, ScramMechanism::Sha512].map(scram)
            }
            Login::Scram(ScramMechanism::Sha512, _) | Login::Bearer(_) => {
                [ScramMechanism::Sha512, ScramMechanism::Sha256].map(scram)
            }
        }
    }

    pub(crate) fn user_and_password(&self) -> Option<(&str, &str)> {
        match self {
            Login::Plain(it) | Login::Scram(_, it) => Some((&it.user, &it.password)),
            Login::Bearer(_) => None,
        }
    }

    pub(crate) fn mechanism(&self) -> &'static str {
        match self {
            Login::Plain(_) => "PLAIN",
            Login::Scram(mechanism, _) => mechanism.name(),
            Login::Bearer(_) => "OAUTHBEARER",
        }
    }

    /// The first message, and the state that handles the broker's response to it.
    pub(crate) fn start(&self) -> Result<(Vec<u8>, Exchange)> {
        let (message, exchange) = match self {
            Login::Plain(Password { user, password }) => {
                (format!("\0{user}\0{password}"), Exchange::Plain)
            }
            Login::Scram(mechanism, password) => {
                let scram = Scram {
                    mechanism: *mechanism,
                    password: password.clone(),
                    nonce: BASE64_STANDARD.encode(rand::random::<[u8; 24]>()),
                };
                (format!("n,,{}", scram.first()), Exchange::Scram(scram))
            }
            Login::Bearer(path) => {
                let bytes = read(path)?;
                let token = bytes.trim_ascii();
                ensure!(
                    !token.is_empty() && token.iter().all(u8::is_ascii_graphic),
                    "{} must hold a token and nothing else",
                    path.display()
                );
                let token = String::from_utf8_lossy(token);
                let message = format!("n,,\x01auth=Bearer {token}\x01\x01");
                (message, Exchange::Bearer)
            }
        };
        Ok((message.into_bytes(), exchange))
    }
}

impl Password {
    fn new(properties: &Properties) -> Result<Self> {
        let jaas = properties.get("sasl.jaas.config").map(jaas_options);
        let jaas = jaas.transpose().context("sasl.jaas.config is invalid")?;
        let [user, password] = match &jaas {
            Some(options) => ["username", "password"].map(|key| options.get(key)),
            None => ["sasl.username", "sasl.password"].map(|key| properties.get(key)),
        };
        let (user, password) = user.zip(password).context(
            "SASL needs sasl.username and sasl.password, or sasl.jaas.config with username and password",
        )?;
        Ok(Password {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }
}

/// What the client expects from the broker next.
pub(crate) enum Exchange {
    Plain,
    Scram(Scram),
    ScramSignature(String),
    Bearer,
    BearerRejected,
}

impl Exchange {
    /// The next message, or `None` once the client is authenticated.
    pub(crate) fn step(&mut self, response: &[u8]) -> Result<Option<Vec<u8>>> {
        let response = String::from_utf8_lossy(response);
        match self {
            Exchange::Plain => Ok(None),
            Exchange::Scram(scram) => {
                let (message, signature) = scram.last(&response)?;
                *self = Exchange::ScramSignature(signature);
                Ok(Some(message.into_bytes()))
            }
            Exchange::ScramSignature(expected) => {
                ensure!(
                    response.split(',').next() == Some(expected.as_str()),
                    "the broker's SCRAM signature is wrong: it does not know this user's password"
                );
                Ok(None)
            }
            Exchange::Bearer if response.is_empty() => Ok(None),
            // The broker reports the failure once the client has acknowledged its error message.
            Exchange::Bearer => {
                *self = Exchange::BearerRejected;
                Ok(Some(vec![1]))
            }
            Exchange::BearerRejected => bail!("the broker rejected the token"),
        }
    }
}

pub(crate) struct Scram {
    mechanism: ScramMechanism,
    password: Password,
    nonce: String,
}

impl Scram {
    /// `client-first-message-bare`.
    fn first(&self) -> String {
        let user = self.password.user.replace('=', "=3D").replace(',', "=2C");
        format!("n={user},r={}", self.nonce)
    }

    /// `client-final-message`, and the signature that the broker must return.
    fn last(&self, challenge: &str) -> Result<(String, String)> {
        let challenged = parse_challenge(challenge);
        let (nonce, salt, iterations) =
            challenged.context("the broker's SCRAM challenge is malformed")?;
        ensure!(
            nonce.len() > self.nonce.len() && nonce.starts_with(&self.nonce),
            "the broker's SCRAM nonce does not extend the client's"
        );
        // Few iterations would give a false broker a proof that is cheap to crack.
        ensure!(
            (ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations),
            "the broker asks for {iterations} SCRAM iterations, outside {ITERATIONS_MIN} to {ITERATIONS_MAX}"
        );
        let mechanism = self.mechanism;
        let password = self.password.password.as_bytes();
        let salted = mechanism.salted_password(password, &salt, iterations);
        let without_proof = format!("c=biws,r={nonce}");
        let transcript = format!("{},{challenge},{without_proof}", self.first());
        let client_key = mechanism.hmac(&salted, b"Client Key");
        let signature = mechanism.hmac(&mechanism.hash(&client_key), transcript.as_bytes());
        let proof = client_key.iter().zip(&signature).map(|(a, b)| a ^ b);
        let proof = BASE64_STANDARD.encode(proof.collect::<Vec<u8>>());
        let server_key = mechanism.hmac(&salted, b"Server Key");
        let expected = BASE64_STANDARD.encode(mechanism.hmac(&server_key, transcript.as_bytes()));
        Ok((
            format!("{without_proof},p={proof}"),
            format!("v={expected}"),
        ))
    }
}

/// The nonce, the salt and the iterations of `server-first-message`.
fn parse_challenge(challenge: &str) -> Option<(&str, Vec<u8>, u32)> {
    let mut fields = challenge.split(',');
    let nonce = fields.next()?.strip_prefix("r=")?;
    let salt = BASE64_STANDARD.decode(fields.next()?.strip_prefix("s=")?);
    let iterations = fields.next()?.strip_prefix("i=")?.parse().ok()?;
    Some((nonce, salt.ok()?, iterations))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    const CHALLENGE: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    const SIGNATURE: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

    /// The client's final message, if it accepts both messages of the broker.
    fn log_in(challenge: &str, signature: &str) -> Result<String> {
        let password = Password {
            user: "user".to_owned(),
            password: "pencil".to_owned(),
        };
        let mut exchange = Exchange::Scram(Scram {
            mechanism: ScramMechanism::Sha256,
            password,
            nonce: "rOprNGfwEbeRWgbNEkqO".to_owned(),
        });
        let message = exchange.step(challenge.as_bytes())?.unwrap();
        assert!(exchange.step(signature.as_bytes())?.is_none());
        Ok(String::from_utf8(message)?)
    }

    #[test]
    fn scram_gives_the_proof_of_the_rfc() {
        let message = log_in(CHALLENGE, SIGNATURE).unwrap();
        assert!(message.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
    }

    #[test]
    fn scram_rejects_a_broker_that_does_not_follow_it() {
        for (challenge, signature, reason) in [
            (CHALLENGE.to_owned(), "", "signature"),
            (CHALLENGE.to_owned(), "v=AAAA", "signature"),
            (CHALLENGE.replace("r=r", "r=x"), SIGNATURE, "nonce"),
            (CHALLENGE.replace("4096", "1"), SIGNATURE, "iterations"),
            (
                CHALLENGE.replace("4096", "4000000000"),
                SIGNATURE,
                "iterations",
            ),
            (String::new(), SIGNATURE, "malformed"),
        ] {
            let error = log_in(&challenge, signature).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
