// SPDX-License-Identifier: Apache-2.0
//! The server side of the SASL mechanisms PLAIN, SCRAM and OAUTHBEARER, for every protocol.
//!
//! A client cannot act as another user: an authorization id must equal the user name. Channel binding is not offered.
//! Must not know: the frames that carry these messages.
//! Source: RFC 4616 (PLAIN), RFC 5802 and RFC 7677 (SCRAM), RFC 7628 (OAUTHBEARER).

use contract::login::{Mechanism, Secret};
use hmac::{Hmac, KeyInit, Mac};
use model::base64;
use secrets::passwords::{self, SCRAM_ROUNDS};
use sha2::{Digest, Sha256, Sha512};
use std::sync::Arc;

/// The longest first SCRAM message. An unauthenticated connection holds this message until its second step.
const FIRST_BYTES_MAX: usize = 2048;

/// Parses `authzid NUL user NUL password` into user and password.
pub fn plain(message: &Secret) -> Option<(Arc<str>, Secret)> {
    let mut fields = message.0.splitn(3, |byte| *byte == 0);
    let authzid = fields.next()?;
    let user = fields.next()?;
    let password = fields.next()?;
    let name = str::from_utf8(user).ok()?;
    (authzid.is_empty() || authzid == user).then(|| (name.into(), Secret(message.0.slice_ref(password))))
}

/// Parses `n,[a=authzid],^Aauth=Bearer TOKEN^A…^A` into the authorization id, which may be empty, and the token.
pub fn bearer(message: &[u8]) -> Option<(String, &str)> {
    let (authzid, pairs) = split_header(str::from_utf8(message).ok()?)?;
    let (scheme, token) = pairs.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| (unescape(authzid), token.trim()))
}

/// Splits the GS2 header off a first message. Returns the authorization id, which may be empty, and the rest.
fn split_header(text: &str) -> Option<(&str, &str)> {
    let (authzid, rest) = text.strip_prefix(['n', 'y'])?.strip_prefix(',')?.split_once(',')?;
    Some((if authzid.is_empty() { authzid } else { authzid.strip_prefix("a=")? }, rest))
}

fn unescape(name: &str) -> String {
    name.replace("=2C", ",").replace("=3D", "=")
}

/// The client's first SCRAM message.
pub struct ClientFirst<'a> {
    pub user: Arc<str>,
    header: &'a str,
    bare: &'a str,
    nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    pub fn parse(message: &'a [u8]) -> Option<ClientFirst<'a>> {
        let text = str::from_utf8(message).ok().filter(|text| text.len() <= FIRST_BYTES_MAX)?;
        let (authzid, bare) = split_header(text)?;
        let mut fields = bare.split(',');
        let name = fields.next()?.strip_prefix("n=")?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        let is_own = authzid.is_empty() || authzid == name;
        let is_printable = !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let user = unescape(name).into();
        (is_own && is_printable).then_some(ClientFirst { user, header: text.strip_suffix(bare)?, bare, nonce })
    }
}

/// A stored SCRAM credential, in the form that `passwords.rs` documents.
pub struct Verifier {
    rounds: u32,
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Verifier {
    pub fn find(credentials: &[Arc<str>], mechanism: Mechanism) -> Option<Verifier> {
        let text = credentials.iter().find_map(|text| text.strip_prefix(mechanism.name())?.strip_prefix('$'))?;
        let mut fields = text.split([':', '$']);
        let rounds = fields.next()?.parse().ok()?;
        let mut bytes = || base64::read(fields.next()?);
        Some(Verifier { rounds, salt: bytes()?, stored_key: bytes()?, server_key: bytes()? })
    }

    /// Stands in for an unknown user. No proof matches, because no hash equals the empty key.
    pub fn decoy(salt: Vec<u8>) -> Verifier {
        Verifier { rounds: SCRAM_ROUNDS, salt, stored_key: Vec::new(), server_key: Vec::new() }
    }
}

/// A SCRAM exchange between the server's challenge and the client's proof.
pub struct Scram {
    pub user: Arc<str>,
    pub mechanism: Mechanism,
    /// The start of the client's final message: the channel binding, up to the nonce.
    expected: String,
    nonce: String,
    /// The first two messages, which both signatures cover.
    transcript: String,
}

impl Scram {
    /// Returns the exchange and the challenge for the client. `server_nonce` must be fresh and unpredictable.
    pub fn start(
        mechanism: Mechanism,
        first: &ClientFirst<'_>,
        verifier: &Verifier,
        server_nonce: &str,
    ) -> (Scram, Secret) {
        let nonce = format!("{}{server_nonce}", first.nonce);
        let challenge = format!("r={nonce},s={},i={}", base64::write(&verifier.salt), verifier.rounds);
        let expected = format!("c={},r=", base64::write(first.header.as_bytes()));
        let transcript = format!("{},{challenge}", first.bare);
        (Scram { user: first.user.clone(), mechanism, expected, nonce, transcript }, Secret(challenge.into()))
    }

    /// Checks the client's proof and returns the server's signature. `None` means that the login failed.
    pub fn finish(&self, message: &[u8], verifier: &Verifier) -> Option<Secret> {
        let text = str::from_utf8(message).ok()?;
        // librdkafka before 2.6.1 repeats its own nonce in front of the whole nonce.
        text.strip_prefix(&self.expected)?.split_once(',').filter(|(nonce, _)| nonce.ends_with(&self.nonce))?;
        let (without_proof, proof) = text.rsplit_once(",p=")?;
        let signed = format!("{},{without_proof}", self.transcript);
        let proof = base64::read(proof)?;
        let signature = match self.mechanism {
            Mechanism::ScramSha256 => verify::<Sha256, Hmac<Sha256>>(verifier, &signed, &proof),
            Mechanism::ScramSha512 => verify::<Sha512, Hmac<Sha512>>(verifier, &signed, &proof),
            Mechanism::Plain | Mechanism::OauthBearer => None,
        };
        Some(Secret(format!("v={}", base64::write(&signature?)).into()))
    }
}

fn verify<D: Digest, M: Mac + KeyInit>(verifier: &Verifier, signed: &str, proof: &[u8]) -> Option<Vec<u8>> {
    let sign = |key: &[u8]| Some(M::new_from_slice(key).ok()?.chain_update(signed).finalize().into_bytes().to_vec());
    let signature = sign(&verifier.stored_key).filter(|signature| signature.len() == proof.len())?;
    let client_key: Vec<u8> = proof.iter().zip(signature).map(|(proof, signature)| proof ^ signature).collect();
    sign(&verifier.server_key).filter(|_| passwords::is_same(&D::digest(client_key), &verifier.stored_key))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3: the user `user` with the password `pencil`.
    const CREDENTIAL: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$\
        WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";
    const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    #[test]
    fn scram_accepts_the_example_of_the_rfc_and_no_variation() {
        let verifier = Verifier::find(&[CREDENTIAL.into()], Mechanism::ScramSha256).unwrap();
        let first = ClientFirst::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").unwrap();
        let start = |nonce| Scram::start(Mechanism::ScramSha256, &first, &verifier, nonce).0;
        let last = format!("c=biws,r=rOprNGfwEbeRWgbNEkqO{NONCE},p={PROOF}").into_bytes();
        assert_eq!(start(NONCE).finish(&last, &verifier).unwrap().0, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(start("another").finish(&last, &verifier), None, "a replay");
        assert_eq!(start(NONCE).finish(&last, &Verifier::decoy(Vec::new())), None);
        for at in 0..last.len() {
            let mut changed = last.clone();
            changed[at] ^= 0x20;
            assert_eq!(start(NONCE).finish(&changed, &verifier), None, "byte {at}");
            assert_eq!(start(NONCE).finish(&last[..at], &verifier), None, "cut at {at}");
        }
    }

    #[test]
    fn no_client_acts_as_another_user() {
        let scram = |text: &str| ClientFirst::parse(text.as_bytes()).map(|first| first.user);
        assert_eq!(scram("n,a=a=2Cb,n=a=2Cb,r=1").as_deref(), Some("a,b"));
        assert_eq!(scram("n,a=root,n=ann,r=1"), None);
        let user = |text: &'static str| plain(&Secret(text.into())).map(|(user, _)| user);
        assert_eq!(user("ann\0ann\0").as_deref(), Some("ann"));
        assert_eq!(user("root\0ann\0secret"), None);
    }
}
