// SPDX-License-Identifier: Apache-2.0
//! Access keys and bearer tokens: secrets that the node verifies in microseconds.
//!
//! Owns: the master key, its file, and these stored forms:
//! ```text
//! key$NAME$hash$base64(nonce 12 B, AES-256-GCM(secret))    a signature check needs the secret itself
//! token$NAME$hash$expiry in Unix ms                        the client sends plt.base64url(USER).SECRET
//! ```
//! Must not know: passwords, or who may create a key.
//! Invariants:
//! - `hash` is an HMAC under the master key, so the log alone allows no guessing of a weak imported secret.
//! - Hash and encryption both cover the user's name, so a credential is useless in another account.
//! - The master key is durable before the first credential depends on that key.

use crate::fingerprint_file::StoredFingerprint;
use crate::passwords::is_same;
use crate::private_file;
use crate::random;
use contract::login::{Secret, SigV4, USER_TOKEN_PREFIX as TOKEN_PREFIX};
use contract::users::{ACCESS_KEY, TOKEN};
use kernel::auth::entries::UserDefinition;
use model::base64;
use ops::admin::AdminError;
use parking_lot::Mutex;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The default name of the master key's file in the data directory.
pub const MASTER_KEY_FILE: &str = "master.key";
/// Keeps the purposes of sealed texts apart from the names of users.
const SEALED: &str = "\0sealed\0";
const NAME_BYTES_MAX: usize = 64;
const SECRET_BYTES_MAX: usize = 512;

/// The keys that derive from the master key.
pub struct Keyring {
    hashing: hmac::Key,
    signing: hmac::Key,
    encryption: LessSafeKey,
    /// The path and the text of a new master key that no credential needs yet.
    unsaved: Mutex<Option<(PathBuf, String)>>,
    fingerprint: [u8; 16],
    /// The data directory, and the fingerprint that belongs there.
    expected: Option<(PathBuf, StoredFingerprint)>,
}

impl Keyring {
    /// Reads the master key, or makes a new one. Without a `path`, the key ends with the process.
    ///
    /// # Errors
    /// The file exists, but is unreadable or malformed.
    pub fn open(path: Option<PathBuf>) -> Result<Keyring, String> {
        let stored = path.as_deref().map(read_master_key).transpose()?.flatten();
        let master = stored.unwrap_or_else(random::bytes);
        let unsaved = path.filter(|_| stored.is_none()).map(|path| (path, base64::write(&master)));
        Ok(Keyring { unsaved: Mutex::new(unsaved), ..Keyring::from_master(master) })
    }

    /// Like [`Keyring::open`], for the data in a directory, which remembers its key.
    ///
    /// # Errors
    /// As for `open`, or the data belongs to another key, or to a key whose file is missing.
    pub fn open_for(data_dir: &Path, key_file: PathBuf) -> Result<Keyring, String> {
        let keyring = Keyring::open(Some(key_file.clone()))?;
        let expected = StoredFingerprint { hash: keyring.fingerprint, key_file };
        expected.check(data_dir)?;
        Ok(Keyring { expected: Some((data_dir.to_owned(), expected)), ..keyring })
    }

    /// Lets the directory remember a key that exists already. Call after recovery: a refused start changes no file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn store_fingerprint(&self) -> Result<(), String> {
        self.expected
            .as_ref()
            .filter(|_| self.unsaved.lock().is_none())
            .map_or(Ok(()), |(dir, expected)| expected.write(dir))
    }

    /// Derives the keys from a master key that is durable already.
    pub fn from_master(master: [u8; 32]) -> Keyring {
        let derive = |purpose: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &master), purpose);
        let encryption =
            UnboundKey::new(&AES_256_GCM, derive(b"encryption").as_ref()).expect("SHA-256 yields 32 bytes");
        Keyring {
            hashing: hmac::Key::new(hmac::HMAC_SHA256, derive(b"hashing").as_ref()),
            signing: hmac::Key::new(hmac::HMAC_SHA256, derive(b"signing").as_ref()),
            encryption: LessSafeKey::new(encryption),
            unsaved: Mutex::default(),
            fingerprint: fingerprint(&master),
            expected: None,
        }
    }

    /// Whether this process has made a new master key, although the account has credentials under an older key.
    pub fn has_lost_the_key_of(&self, account: &UserDefinition) -> bool {
        self.unsaved.lock().is_some() && stored(ACCESS_KEY, account).chain(stored(TOKEN, account)).next().is_some()
    }

    /// For each of the user's access keys, whether this master key has sealed it.
    pub fn opens_access_keys(&self, user: &str, account: &UserDefinition) -> impl Iterator<Item = bool> {
        stored(ACCESS_KEY, account).map(move |(_, sealed)| self.decrypt(user, sealed).is_some())
    }

    /// Returns the stored form of an access key. The first call blocks on the disk.
    ///
    /// # Errors
    /// The name or the secret is invalid, or the master key cannot be saved.
    pub fn access_key(&self, user: &str, name: &str, secret: &[u8]) -> Result<Arc<str>, AdminError> {
        let invalid = || AdminError::invalid(format!("a secret has 1 to {SECRET_BYTES_MAX} bytes"));
        if !(1..=SECRET_BYTES_MAX).contains(&secret.len()) {
            return Err(invalid());
        }
        self.prepare(name)?;
        let sealed = self.encrypt(user, secret).ok_or_else(invalid)?;
        Ok(format!("{ACCESS_KEY}${name}${}${sealed}", self.hash(user, secret)).into())
    }

    /// Returns a new bearer token and its stored form. Blocks and fails like [`Keyring::access_key`].
    pub fn token(&self, user: &str, name: &str, expires_at_ms: u64) -> Result<(String, Arc<str>), AdminError> {
        self.prepare(name)?;
        let token = format!("{TOKEN_PREFIX}{}.{}", base64::write_id(user.as_bytes()), random::secret());
        let stored = format!("{TOKEN}${name}${}${expires_at_ms}", self.hash(user, token.as_bytes()));
        Ok((token, stored.into()))
    }

    /// Whether `secret` belongs to one of the user's access keys.
    pub fn is_access_key(&self, user: &str, account: &UserDefinition, secret: &[u8]) -> bool {
        self.find(ACCESS_KEY, user, account, secret).is_some()
    }

    /// Returns the expiry of one of the user's tokens, in Unix milliseconds.
    pub fn token_expiry_ms(&self, user: &str, account: &UserDefinition, token: &str) -> Option<u64> {
        self.find(TOKEN, user, account, token.as_bytes())?.parse().ok()
    }

    /// Whether `signature` is the HMAC-SHA1 of the parts under one of the user's access keys.
    pub fn has_signed(&self, user: &str, account: &UserDefinition, parts: &[Secret], signature: &[u8]) -> bool {
        stored(ACCESS_KEY, account).filter_map(|(_, sealed)| self.signing_key(user, sealed)).any(|key| {
            let mut mac = hmac::Context::with_key(&key);
            parts.iter().for_each(|part| mac.update(&part.0));
            is_same(mac.sign().as_ref(), signature)
        })
    }

    /// Whether one of the user's access keys made the signature. Source: AWS, "Create a signed AWS API request".
    pub fn has_signed_v4(&self, user: &str, account: &UserDefinition, proof: &SigV4) -> bool {
        let key_of = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        stored(ACCESS_KEY, account).filter_map(|(_, sealed)| self.decrypt(user, sealed)).any(|secret| {
            let first = key_of(&[b"AWS4", &secret[..]].concat());
            let key =
                proof.scope.split('/').fold(first, |key, part| key_of(hmac::sign(&key, part.as_bytes()).as_ref()));
            hmac::verify(&key, proof.signed.as_bytes(), &proof.signature.0).is_ok()
        })
    }

    fn signing_key(&self, user: &str, sealed: &str) -> Option<hmac::Key> {
        Some(hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &self.decrypt(user, sealed)?))
    }

    /// Returns the last field of the credential that matches `secret`.
    fn find<'a>(&self, kind: &'static str, user: &str, account: &'a UserDefinition, secret: &[u8]) -> Option<&'a str> {
        let wanted = self.hash(user, secret);
        stored(kind, account).find(|(hash, _)| is_same(hash.as_bytes(), wanted.as_bytes())).map(|(_, last)| last)
    }

    fn hash(&self, user: &str, secret: &[u8]) -> String {
        let mut mac = hmac::Context::with_key(&self.hashing);
        mac.update(&(user.len() as u64).to_le_bytes());
        mac.update(user.as_bytes());
        mac.update(secret);
        base64::write(mac.sign().as_ref())
    }

    /// Checks the name of a new credential, and saves a new master key.
    fn prepare(&self, name: &str) -> Result<(), AdminError> {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !is_plain || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(AdminError::invalid(format!("a key's name has 1 to {NAME_BYTES_MAX} of a-z A-Z 0-9 . _ -")));
        }
        self.save()
    }

    /// Encrypts a text that the node must read again. The first call blocks on the disk.
    ///
    /// # Errors
    /// The master key cannot be saved.
    pub fn seal(&self, purpose: &str, text: &str) -> Result<String, AdminError> {
        self.save()?;
        self.encrypt(&format!("{SEALED}{purpose}"), text.as_bytes()).ok_or_else(|| AdminError::invalid("too long"))
    }

    /// Returns `None` unless this master key has sealed the text for the same `purpose`.
    pub fn unseal(&self, purpose: &str, sealed: &str) -> Option<String> {
        String::from_utf8(self.decrypt(&format!("{SEALED}{purpose}"), sealed)?).ok()
    }

    fn encrypt(&self, owner: &str, secret: &[u8]) -> Option<String> {
        let nonce = random::bytes();
        let mut sealed = secret.to_vec();
        let unique = Nonce::assume_unique_for_key(nonce);
        self.encryption.seal_in_place_append_tag(unique, Aad::from(owner), &mut sealed).ok()?;
        Some(base64::write(&[&nonce[..], &sealed].concat()))
    }

    fn decrypt(&self, owner: &str, sealed: &str) -> Option<Vec<u8>> {
        let mut bytes = base64::read(sealed)?;
        let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        Some(self.encryption.open_in_place(nonce, Aad::from(owner), sealed).ok()?.to_vec())
    }

    /// Signs a list of texts for the console's cookies and forms. Every node of a cluster gives the same signature.
    pub fn sign<'a>(&self, parts: impl IntoIterator<Item = &'a str>) -> String {
        let mut mac = hmac::Context::with_key(&self.signing);
        for part in parts {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part.as_bytes());
        }
        base64::write_id(mac.sign().as_ref())
    }

    /// Saves a new master key, so that signatures survive a restart. The first call blocks on the disk.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self) -> Result<(), AdminError> {
        let mut unsaved = self.unsaved.lock();
        if let Some((path, text)) = &*unsaved {
            write_master_key(path, text).map_err(AdminError::unavailable)?;
            if let Some((dir, expected)) = &self.expected {
                expected.write(dir).map_err(AdminError::unavailable)?;
            }
        }
        *unsaved = None;
        Ok(())
    }
}

/// A hash that recognizes a master key, and reveals nothing about the key or the keys that derive from it.
pub fn fingerprint(master: &[u8; 32]) -> [u8; 16] {
    let hash = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, master), b"fingerprint");
    *hash.as_ref().first_chunk().expect("SHA-256 yields 32 bytes")
}

/// Returns the user that one of the node's own tokens claims to belong to.
pub fn token_user(token: &str) -> Option<String> {
    String::from_utf8(base64::read_id(token.strip_prefix(TOKEN_PREFIX)?.split_once('.')?.0)?).ok()
}

/// Copies the master key, if one exists, from one data directory to another.
pub fn copy_master_key(source: &Path, target: &Path) -> Result<(), String> {
    let Some(key) = read_master_key(&source.join(MASTER_KEY_FILE))? else { return Ok(()) };
    write_master_key(&target.join(MASTER_KEY_FILE), &base64::write(&key))
}

/// Returns `None` if the file does not exist.
pub fn read_master_key(path: &Path) -> Result<Option<[u8; 32]>, String> {
    match std::fs::read_to_string(path) {
        Ok(text) => base64::read(text.trim()).and_then(|key| key.try_into().ok()).map(Some).ok_or_else(|| {
            format!("{} must hold 32 bytes in base64: restore the file, or delete it and lose all keys", path.display())
        }),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

/// Checks the key file with which the directory's last node ran. A file outside the directory may be absent here.
///
/// # Errors
/// The key is missing or malformed, or does not fit the data.
pub fn check_master_key(dir: &Path) -> Result<(), String> {
    let key_file = StoredFingerprint::read(dir).map_or_else(|| dir.join(MASTER_KEY_FILE), |expected| expected.key_file);
    let key = read_master_key(&key_file)?;
    if key.is_none() && !key_file.starts_with(dir) {
        return Ok(());
    }
    StoredFingerprint { hash: key.as_ref().map(fingerprint).unwrap_or_default(), key_file }.check(dir)
}

/// Returns a data directory's master key, after saving the `proposal` in a directory without a key.
pub fn keep_master_key(dir: &Path, proposal: [u8; 32]) -> Result<[u8; 32], String> {
    let path = dir.join(MASTER_KEY_FILE);
    match read_master_key(&path)? {
        Some(key) => StoredFingerprint { hash: fingerprint(&key), key_file: path }.check(dir).map(|()| key),
        None => {
            StoredFingerprint { hash: fingerprint(&proposal), key_file: path.clone() }.check(dir)?;
            write_master_key(&path, &base64::write(&proposal)).map(|()| proposal)
        }
    }
}

fn write_master_key(path: &Path, text: &str) -> Result<(), String> {
    private_file::write(path, text, true).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// The hash and the last field of each credential of one kind.
fn stored<'a>(kind: &'static str, account: &'a UserDefinition) -> impl Iterator<Item = (&'a str, &'a str)> {
    let fields =
        move |text: &'a Arc<str>| text.strip_prefix(kind)?.strip_prefix('$')?.split_once('$')?.1.split_once('$');
    account.credentials.iter().filter_map(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_works_only_for_its_user_and_under_its_master_key() {
        let [keyring, other] = [None, None].map(|path| Keyring::open(path).unwrap());
        let account = UserDefinition {
            credentials: vec![keyring.access_key("ann", "k", b"Jefe").unwrap()],
            ..UserDefinition::default()
        };
        // RFC 2202, test case 2.
        let parts = ["what do ya ", "want for nothing?"].map(|part| Secret(part.into()));
        let signature = base64::read("7/zfauXrL6LSdBbV8YTfnCWafHk=").unwrap();
        for (keyring, user, is_right) in [(&keyring, "ann", true), (&keyring, "bob", false), (&other, "ann", false)] {
            assert_eq!(keyring.is_access_key(user, &account, b"Jefe"), is_right);
            assert_eq!(keyring.has_signed(user, &account, &parts, &signature), is_right);
        }
        assert!(!keyring.is_access_key("ann", &account, b"Jeff"));
        assert!(!keyring.has_signed("ann", &account, &parts[..1], &signature));
        assert!(!keyring.has_signed("ann", &account, &parts, b""));
    }

    #[test]
    fn a_signature_of_version_4_covers_its_scope_and_its_text() {
        let keyring = Keyring::open(None).unwrap();
        let credentials = [("old", b"Jeff"), ("new", b"Jefe")].map(|(name, it)| keyring.access_key("ann", name, it));
        let account =
            UserDefinition { credentials: credentials.map(Result::unwrap).into(), ..UserDefinition::default() };
        let right = SigV4 {
            user: "ann".into(),
            scope: "20260101/us-east-1/sqs/aws4_request".into(),
            signed: "text".into(),
            signature: Secret(base64::read("MfaakNvy9eLbQ7qVIh/MwhGZu0apUcXaqxRqE8+CYCY=").unwrap().into()),
            attempt: None,
            session_token: None,
        };
        assert!(keyring.has_signed_v4("ann", &account, &right));
        assert!(!keyring.has_signed_v4("bob", &account, &right));
        for wrong in [
            SigV4 { scope: "20260102/us-east-1/sqs/aws4_request".into(), ..right.clone() },
            SigV4 { signed: "test".into(), ..right.clone() },
            SigV4 { signature: Secret::default(), ..right.clone() },
        ] {
            assert!(!keyring.has_signed_v4("ann", &account, &wrong));
        }
    }

    #[test]
    fn a_token_is_no_password_and_so_cannot_outlive_its_expiry() {
        let keyring = Keyring::open(None).unwrap();
        let (token, stored) = keyring.token("a.b", "ci", 7).unwrap();
        let account = UserDefinition { credentials: vec![stored], ..UserDefinition::default() };
        assert_eq!(token_user(&token).as_deref(), Some("a.b"));
        assert_eq!(keyring.token_expiry_ms("a.b", &account, &token), Some(7));
        assert!(!keyring.is_access_key("a.b", &account, token.as_bytes()));
        assert!(keyring.token("a.b", "c$i", 7).is_err());
    }
}
