// SPDX-License-Identifier: Apache-2.0
//! The provider's public keys, and the check of a token's signature with them.
//!
//! `jsonwebtoken` reads keys and tokens. Its own providers would add a second cryptography library, so this file lends
//! it the verifiers of `ring`. No key suits `none` or an HMAC.
//!
//! Must not know: where the keys come from, or what a claim means. Source: RFC 7517, RFC 7518, RFC 8037.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, Validation};
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::Value;

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(RingVerifier { algorithm: *algorithm, key: key.clone() })),
    // Only the making of a key calls these functions.
    key_utils: KeyUtils::new_unimplemented(),
};

#[derive(Default, PartialEq)]
pub struct Keys(Vec<Jwk>);

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl Keys {
    /// Reads a key set, without the keys for encryption and those of an unknown type.
    pub fn read(document: &Value) -> Result<Keys, String> {
        // A second call finds the same provider installed.
        let _ = RING.install_default();
        let keys = document["keys"].as_array().ok_or("the key set lacks the list \"keys\"")?;
        let keys = keys.iter().filter_map(|key| {
            let mut key = key.clone();
            // Some providers pad their numbers.
            for (_, number) in key.as_object_mut()?.iter_mut().filter(|(name, _)| name.len() == 1) {
                *number = number.as_str()?.trim_end_matches('=').into();
            }
            serde_json::from_value::<Jwk>(key).ok()
        });
        Ok(Keys(keys.filter(|key| matches!(key.common.public_key_use, None | Some(PublicKeyUse::Signature))).collect()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the claims of a token that passes `validation`, or `None` if the set lacks the token's key.
    pub fn decode(&self, token: &str, mut validation: Validation) -> Result<Option<Value>, Error> {
        let header = jsonwebtoken::decode_header(token)?;
        validation.algorithms = vec![header.alg];
        let mut outcome = Ok(None);
        for key in self.0.iter().filter(|key| header.kid.is_none() || key.common.key_id == header.kid) {
            let suits =
                key.common.key_algorithm.as_ref().is_none_or(|own| own.to_string() == format!("{:?}", header.alg));
            let key = DecodingKey::from_jwk(key).ok().filter(|_| suits);
            match key.map(|key| jsonwebtoken::decode(token, &key, &validation)) {
                Some(Ok(decoded)) => return Ok(Some(decoded.claims)),
                Some(Err(error)) if *error.kind() != ErrorKind::InvalidSignature => return Err(error),
                _ => outcome = Err(ErrorKind::InvalidSignature.into()),
            }
        }
        outcome
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl jsonwebtoken::signature::Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> Result<(), jsonwebtoken::signature::Error> {
        let rsa = |parameters| {
            let DecodingKeyKind::RsaModulusExponent { n, e } = self.key.kind() else { return false };
            // Some providers write the modulus with a sign byte.
            let key = RsaPublicKeyComponents { n: n.strip_prefix(&[0]).unwrap_or(n), e: &e[..] };
            key.verify(parameters, message, signed).is_ok()
        };
        let curve = |algorithm: &'static dyn VerificationAlgorithm| {
            let point = self.key.try_get_as_bytes();
            point.is_ok_and(|point| UnparsedPublicKey::new(algorithm, point).verify(message, signed).is_ok())
        };
        let is_valid = match self.algorithm {
            other if !self.key.family().algorithms().contains(&other) => false,
            Algorithm::RS256 => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => rsa(&signature::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => rsa(&signature::RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => curve(&signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => curve(&signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => curve(&signature::ED25519),
            _ => false,
        };
        if is_valid { Ok(()) } else { Err(jsonwebtoken::signature::Error::new()) }
    }
}
