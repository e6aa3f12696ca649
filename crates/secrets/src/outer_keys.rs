// SPDX-License-Identifier: Apache-2.0
//! The operator's keys for encryption at rest: where they come from, and whether they suit the data.
//!
//! A file or a command gives one key on each line, as 32 bytes in base64 or hexadecimal. The first key wraps new
//! rings. The other keys only open older rings, as during a rotation.
//!
//! Owns: the words for a wrong, a missing and an unexpected key. Must not know: where a ring is stored.
//! Invariant: no message holds a key, or the text of the command, which may contain credentials.

use crate::random;
use bytes::Bytes;
use model::base64;
use std::fmt::Display;
use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use storage::encrypted::{Cipher, KeyRing, OuterKey, RingError, RingHead, RingId};

/// A longer text is refused.
const TEXT_BYTES_MAX: u64 = 64 * 1024;
/// A slower command is killed.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(30);
const EXIT_POLL: Duration = Duration::from_millis(5);

/// The place of the outer keys, as the settings say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum KeySource {
    /// The data is not encrypted.
    #[default]
    Unset,
    File(PathBuf),
    /// A line for `sh -c`.
    Command(String),
}

/// The keys of one reading. The default has none, and suits only data in clear text.
#[derive(Clone, Default)]
pub struct OuterKeys {
    /// Names the setting.
    origin: String,
    keys: Vec<OuterKey>,
}

impl KeySource {
    /// Reads the file, or runs the command. Blocks for up to 30 s.
    ///
    /// # Errors
    /// The source fails, or gives anything but keys.
    pub fn read(&self) -> Result<OuterKeys, String> {
        let (origin, text) = match self {
            KeySource::Unset => return Ok(OuterKeys::default()),
            KeySource::File(path) => {
                let text = std::fs::File::open(path).and_then(read_bounded).map_err(|error| error.to_string());
                (format!("encryption.key_file ({})", path.display()), text)
            }
            KeySource::Command(line) => ("encryption.key_command".to_owned(), run(line)),
        };
        let text = text.map_err(|why| format!("cannot get the encryption key from {origin}: {why}"))?;
        let keys = parse(&text).map_err(|why| {
            format!("{origin} {why}. A key has 32 bytes in base64, as `openssl rand -base64 32` prints them")
        })?;
        Ok(OuterKeys { origin, keys })
    }
}

impl OuterKeys {
    /// The key that wraps new rings. `None` means that the operator wants no encryption.
    pub fn first(&self) -> Option<&OuterKey> {
        self.keys.first()
    }

    pub fn fingerprints(&self) -> Vec<String> {
        self.keys.iter().map(|key| key.fingerprint().to_string()).collect()
    }

    /// Returns the cipher of existing data. `wanted` comes from the identity of `place`, and `stored` is its ring.
    ///
    /// # Errors
    /// The keys are wrong, missing or unexpected, or the ring is missing, damaged or foreign.
    pub fn unlock(&self, place: &dyn Display, wanted: Option<RingId>, stored: Option<Bytes>) -> Result<Cipher, String> {
        let Some(wanted) = wanted else {
            return match self.first() {
                None => Ok(Cipher::default()),
                Some(_) => Err(format!(
                    "{place} is not encrypted, but {} is set. Only new data can be encrypted: remove the setting, or \
                     start an empty broker and move the data there with `polylog link`",
                    self.origin
                )),
            };
        };
        let stored = stored.ok_or_else(|| ring_fault(place, "is missing"))?;
        if RingHead::read(&stored).is_ok_and(|head| head.id != wanted) {
            return Err(ring_fault(place, "belongs to other data"));
        }
        Ok(Cipher::new(self.open(place, &stored)?, random::bytes))
    }

    /// Unwraps the ring of `place`, and fails like [`OuterKeys::unlock`].
    pub fn open(&self, place: &dyn Display, stored: &Bytes) -> Result<KeyRing, String> {
        KeyRing::open(stored, &self.keys).map_err(|error| match error {
            RingError::Damaged => ring_fault(place, "is damaged"),
            RingError::Newer => format!("a newer version wrote the key ring of {place}: upgrade Polylog"),
            RingError::NeedsKey(needed) if self.keys.is_empty() => format!(
                "missing encryption key: {place} is encrypted. Set encryption.key_file or encryption.key_command to \
                 give the key with the fingerprint {needed}"
            ),
            RingError::NeedsKey(needed) => format!(
                "wrong encryption key: {place} needs the key with the fingerprint {needed}, and {} gives {}. The data \
                 is not damaged, and nothing was changed",
                self.origin,
                self.fingerprints().join(" and ")
            ),
        })
    }
}

fn ring_fault(place: &dyn Display, fault: &str) -> String {
    format!(
        "{place} is encrypted, and its key ring {fault}. No tool can read the data without that ring. Bring back the \
         file `encryption.keys`, or the newest object under `keys/`: both have the same bytes"
    )
}

fn parse(text: &[u8]) -> Result<Vec<OuterKey>, String> {
    let text = String::from_utf8_lossy(text);
    let mut keys = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let bytes = if line.len() == 64 { read_hex(line) } else { base64::read(line) };
        let key = bytes.and_then(|bytes| bytes.try_into().ok());
        keys.push(OuterKey(key.ok_or_else(|| format!("has no key in line {number}"))?));
    }
    if keys.is_empty() { Err("gives no key".to_owned()) } else { Ok(keys) }
}

fn read_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |letter: u8| char::from(letter).to_digit(16);
    text.as_bytes().as_chunks().0.iter().map(|&[high, low]| Some((digit(high)? << 4 | digit(low)?) as u8)).collect()
}

fn read_bounded(source: impl Read) -> std::io::Result<Vec<u8>> {
    let mut text = Vec::new();
    source.take(TEXT_BYTES_MAX + 1).read_to_end(&mut text)?;
    if text.len() as u64 > TEXT_BYTES_MAX {
        return Err(std::io::Error::other(format!("the text has more than {TEXT_BYTES_MAX} bytes")));
    }
    Ok(text)
}

/// Returns the command's output. The command's own errors go to the standard error of this process.
fn run(line: &str) -> Result<Vec<u8>, String> {
    let started = Command::new("sh").args(["-c", line]).stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut child = started.map_err(|error| format!("cannot start `sh`: {error}"))?;
    let output = child.stdout.take().expect("the output is piped");
    let (sender, receiver) = mpsc::channel();
    let deadline = Instant::now() + COMMAND_TIME_MAX;
    let late = || format!("the command took more than {} s", COMMAND_TIME_MAX.as_secs());
    let wait = || -> Result<Vec<u8>, String> {
        std::thread::Builder::new().spawn(move || sender.send(read_bounded(output))).map_err(|why| why.to_string())?;
        let text = receiver.recv_timeout(COMMAND_TIME_MAX).map_err(|_| late())?.map_err(|why| why.to_string())?;
        loop {
            match child.try_wait().map_err(|error| error.to_string())? {
                Some(status) if status.success() => return Ok(text),
                Some(status) => return Err(format!("the command failed ({status})")),
                None if Instant::now() >= deadline => return Err(late()),
                None => std::thread::sleep(EXIT_POLL),
            }
        }
    };
    let outcome = wait();
    // Both calls fail harmlessly for a command that has ended.
    let _ = child.kill();
    let _ = child.wait();
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(text: &str) -> Result<OuterKeys, String> {
        KeySource::Command(format!("printf '{text}'")).read()
    }

    #[test]
    fn both_spellings_give_the_same_key_and_no_error_repeats_its_input() {
        let keys = printed(&format!("# new\\n{}\\n\\n {}\\r\\n", "01".repeat(32), base64::write(&[1; 32]))).unwrap();
        assert_eq!(keys.fingerprints(), [OuterKey([1; 32]).fingerprint().to_string().as_str(); 2]);
        let refusal = printed("\\nhunter2").err().unwrap();
        assert!(refusal.contains("no key in line 2") && !refusal.contains("hunter2"), "{refusal}");
        assert!(printed("").err().unwrap().contains("gives no key"));
        for (line, why) in [("exit 3 # hunter2", "exit status: 3"), ("yes", "more than 65536 bytes")] {
            let refusal = KeySource::Command(line.to_owned()).read().err().unwrap();
            assert!(refusal.contains(why) && !refusal.contains("hunter2"), "{refusal}");
        }
    }
}
