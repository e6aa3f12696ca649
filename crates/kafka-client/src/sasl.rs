// SPDX-License-Identifier: Apache-2.0
//! The client side of the SASL mechanisms PLAIN, SCRAM and OAUTHBEARER.
//!
//! Must not know: the requests that carry these messages.
//! Invariant: a SCRAM login succeeds only after the broker has proved that it knows the user's verifier.
//! Like Apache Kafka, the client applies no SASLprep to names and passwords, and offers no channel binding.
//! Source: RFC 4616 (PLAIN), RFC 5802 and RFC 7677 (SCRAM), RFC 7628 (OAUTHBEARER).

use crate::error::ClientError;
use bytes::Bytes;
use model::base64;
use ring::{digest, hmac, pbkdf2};
use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Fewer rounds would let a false broker guess the password cheaply. More rounds would stall the client.
const SCRAM_ROUNDS: RangeInclusive<u32> = 4096..=1_000_000;
/// No channel binding, and no authorization id.
const GS2_HEADER: &str = "n,,";

/// A mechanism with its credentials. Only SCRAM hides the secret from a broker or, without TLS, from the network.
#[derive(Clone)]
pub enum Sasl {
    Plain {
        user: String,
        password: String,
    },
    ScramSha256 {
        user: String,
        password: String,
    },
    ScramSha512 {
        user: String,
        password: String,
    },
    OauthBearer {
        token: String,
    },
    /// OAUTHBEARER with a token that changes: each new connection asks the function.
    RenewedOauthBearer {
        token: Arc<dyn Fn() -> String + Send + Sync>,
    },
}

/// Sends one message to the broker and returns the broker's answer.
type Ask<'a> = &'a mut dyn FnMut(String) -> Result<Bytes, ClientError>;

impl Sasl {
    /// The mechanism's name in the IANA registry.
    pub fn mechanism(&self) -> &'static str {
        match self {
            Sasl::Plain { .. } => "PLAIN",
            Sasl::ScramSha256 { .. } => "SCRAM-SHA-256",
            Sasl::ScramSha512 { .. } => "SCRAM-SHA-512",
            Sasl::OauthBearer { .. } | Sasl::RenewedOauthBearer { .. } => "OAUTHBEARER",
        }
    }

    /// Runs the mechanism's whole exchange.
    pub(crate) fn log_in(&self, ask: Ask<'_>) -> Result<(), ClientError> {
        match self {
            Sasl::Plain { user, password } => ask(format!("\0{user}\0{password}")).map(drop),
            Sasl::ScramSha256 { user, password } => SHA_256.log_in(user, password, &nonce()?, ask),
            Sasl::ScramSha512 { user, password } => SHA_512.log_in(user, password, &nonce()?, ask),
            Sasl::RenewedOauthBearer { token } => Sasl::OauthBearer { token: token() }.log_in(ask),
            Sasl::OauthBearer { token } => {
                let problem = ask(format!("{GS2_HEADER}\x01auth=Bearer {token}\x01\x01"))?;
                if problem.is_empty() {
                    return Ok(());
                }
                // Apache Kafka describes a bad token in a challenge, and sends its error after this acknowledgement.
                ask("\x01".to_owned())?;
                Err(failed(format!("the broker refused the token: {}", String::from_utf8_lossy(&problem))))
            }
        }
    }
}

/// Shows the mechanism alone, so that a logged configuration holds no secret.
impl fmt::Debug for Sasl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.mechanism())
    }
}

/// SCRAM with one hash function.
struct Scram {
    hmac: hmac::Algorithm,
    pbkdf2: pbkdf2::Algorithm,
}

static SHA_256: Scram = Scram { hmac: hmac::HMAC_SHA256, pbkdf2: pbkdf2::PBKDF2_HMAC_SHA256 };
static SHA_512: Scram = Scram { hmac: hmac::HMAC_SHA512, pbkdf2: pbkdf2::PBKDF2_HMAC_SHA512 };

/// The broker's first SCRAM message.
struct Challenge<'a> {
    nonce: &'a str,
    salt: Vec<u8>,
    rounds: NonZeroU32,
}

impl Scram {
    fn log_in(&self, user: &str, password: &str, own_nonce: &str, ask: Ask<'_>) -> Result<(), ClientError> {
        let first = format!("n={},r={own_nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let answer = ask(format!("{GS2_HEADER}{first}"))?;
        let answer = String::from_utf8_lossy(&answer);
        let challenge = Challenge::read(&answer).ok_or_else(|| failed("the SCRAM challenge is malformed"))?;
        if challenge.nonce.strip_prefix(own_nonce).is_none_or(str::is_empty) {
            return Err(failed("the SCRAM challenge belongs to another login"));
        }
        if !SCRAM_ROUNDS.contains(&challenge.rounds.get()) {
            return Err(failed(format!("the broker asks for {} SCRAM rounds, not {SCRAM_ROUNDS:?}", challenge.rounds)));
        }

        let hash = self.hmac.digest_algorithm();
        let mut salted = vec![0; hash.output_len()];
        pbkdf2::derive(self.pbkdf2, challenge.rounds, &challenge.salt, password.as_bytes(), &mut salted);
        let last = format!("c={},r={}", base64::write(GS2_HEADER.as_bytes()), challenge.nonce);
        let transcript = format!("{first},{answer},{last}");
        let client_key = self.sign(&salted, "Client Key");
        let signature = self.sign(digest::digest(hash, client_key.as_ref()).as_ref(), &transcript);
        let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(key, bit)| key ^ bit).collect();

        let verdict = ask(format!("{last},p={}", base64::write(&proof)))?;
        let verdict = String::from_utf8_lossy(&verdict);
        let claimed = verdict.split(',').next().and_then(|field| base64::read(field.strip_prefix("v=")?));
        let server_key = hmac::Key::new(self.hmac, self.sign(&salted, "Server Key").as_ref());
        hmac::verify(&server_key, transcript.as_bytes(), &claimed.unwrap_or_default())
            .map_err(|_| failed("the SCRAM signature is wrong: this broker does not know the password"))
    }

    fn sign(&self, key: &[u8], text: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(self.hmac, key), text.as_bytes())
    }
}

impl Challenge<'_> {
    /// Parses `r=NONCE,s=SALT,i=ROUNDS`, and ignores further fields.
    fn read(text: &str) -> Option<Challenge<'_>> {
        let mut fields = text.split(',');
        let mut field = |name: &str| fields.next()?.strip_prefix(name);
        Some(Challenge { nonce: field("r=")?, salt: base64::read(field("s=")?)?, rounds: field("i=")?.parse().ok()? })
    }
}

fn nonce() -> Result<String, ClientError> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    let bytes = random.map_err(|_| failed("the system has no random bytes for a nonce".to_owned()))?.expose();
    Ok(format!("{:032x}", u128::from_ne_bytes(bytes)))
}

fn failed(why: impl Into<String>) -> ClientError {
    ClientError::Login { why: why.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3.
    const OWN_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const CHALLENGE: &str = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    const VERDICT: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

    /// Returns the outcome and the client's messages.
    fn scram(user: &str, answers: [&str; 2]) -> (Result<(), ClientError>, Vec<String>) {
        let mut sent = Vec::new();
        let outcome = SHA_256.log_in(user, "pencil", OWN_NONCE, &mut |message| {
            sent.push(message);
            Ok(answers[sent.len() - 1].to_owned().into())
        });
        (outcome, sent)
    }

    #[test]
    fn scram_sends_the_messages_of_the_rfc() {
        let (outcome, sent) = scram("user", [CHALLENGE, VERDICT]);
        assert_eq!(outcome, Ok(()));
        assert_eq!(sent[0], "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        assert!(sent[1].ends_with("hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="), "{}", sent[1]);
        assert_eq!(scram("a=b,c", [CHALLENGE, VERDICT]).1[0], "n,,n=a=3Db=2Cc,r=rOprNGfwEbeRWgbNEkqO");
    }

    #[test]
    fn a_broker_without_the_right_signature_is_refused() {
        for verdict in ["", "v=", "e=invalid-proof", &VERDICT.replace("6rri", "7rri")] {
            let (outcome, _) = scram("user", [CHALLENGE, verdict]);
            assert!(matches!(outcome, Err(ClientError::Login { .. })), "{verdict}");
        }
    }

    #[test]
    fn a_weak_costly_or_foreign_challenge_gets_no_proof() {
        let changed = [("4096", "1"), ("4096", "0"), ("4096", "4000000000"), ("rOpr", "xOpr"), ("s=W2", "s=?")];
        let echo = format!("r={OWN_NONCE},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        for challenge in changed.map(|(old, new)| CHALLENGE.replace(old, new)).into_iter().chain([echo]) {
            let (outcome, sent) = scram("user", [&challenge, VERDICT]);
            assert!(outcome.is_err() && sent.len() == 1, "{challenge}");
        }
    }

    #[test]
    fn a_challenge_after_a_token_is_a_refusal() {
        let sasl = Sasl::OauthBearer { token: "secret".to_owned() };
        assert_eq!(sasl.log_in(&mut |_| Ok(Bytes::new())), Ok(()));
        assert!(sasl.log_in(&mut |_| Ok(r#"{"status":"invalid_token"}"#.into())).is_err());
        assert_eq!(format!("{sasl:?}"), "OAUTHBEARER");
    }
}
