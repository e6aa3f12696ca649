// SPDX-License-Identifier: Apache-2.0
//! The values that all nodes of a bucket share for ever: the identity, the master key and the cluster's name.
//!
//! ```text
//! identity            64 bytes, like the data directory's file
//! master.key          0 key 32 B | 32 crc u32 of bytes 0..32
//! master.fingerprint  0 hash of the key 16 B | 16 the bucket holds the key u8 | 17 crc u32 of bytes 0..17
//! name                the name in UTF-8 | crc u32 of the name
//! ```
//! Must not know: whether the bucket's value suits this node.
//! Invariants:
//! - The first put-if-absent decides, and every node returns the value that the node read from the bucket.
//! - A bucket with claims or heartbeats never gets a new identity, because the existing data would look foreign.

use super::names;
use super::retry::Retrier;
use super::store::{Answer, Outcome, Request, Span, StoreClient, StoreError, StoreRequestId};
use crate::identity::{self, Identity};
use crate::tiered::formats;
use bytes::Bytes;
use model::ShardId;
use model::crc::crc32c;
use model::format::Format;
use std::fmt;

/// A read may be damaged on its way, so only this many invalid reads show a damaged object.
const READS_MAX: u32 = 16;

/// Why a shared value is not known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetupError {
    /// The object does not exist, and the caller proposed no value.
    Absent,
    /// The object existed once, and somebody deleted the object.
    Deleted,
    /// The object is damaged, an unauthenticated client's, or from another version.
    Invalid(String),
    Store(StoreError),
}

impl fmt::Display for SetupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetupError::Absent => f.write_str("the object does not exist"),
            SetupError::Deleted => f.write_str("the object was deleted"),
            SetupError::Invalid(why) => f.write_str(why),
            SetupError::Store(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for SetupError {}

/// A value with a fixed key and a checksum.
pub trait Shared: Sized {
    const KEY: &str;
    /// Whether every node stores this value before the node's first claim.
    const PRECEDES_CLAIMS: bool;
    fn encode(self) -> Bytes;
    fn decode(bytes: &[u8]) -> Result<Self, String>;
}

impl Shared for Identity {
    const KEY: &str = names::IDENTITY;
    const PRECEDES_CLAIMS: bool = true;

    fn encode(self) -> Bytes {
        identity::encode(Identity { made: true, ..self })
    }

    fn decode(bytes: &[u8]) -> Result<Identity, String> {
        identity::decode(bytes).map_err(|error| error.to_string())
    }
}

impl Shared for [u8; 32] {
    const KEY: &str = names::MASTER_KEY;
    const PRECEDES_CLAIMS: bool = false;

    fn encode(self) -> Bytes {
        seal(&self)
    }

    fn decode(bytes: &[u8]) -> Result<[u8; 32], String> {
        unseal(bytes)?.try_into().map_err(|_| "the length is wrong".to_owned())
    }
}

/// Recognizes the master key, so that no node starts with another key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPrint {
    pub hash: [u8; 16],
    /// False if the nodes read the key from files of their own.
    pub is_key_in_bucket: bool,
}

impl Shared for KeyPrint {
    const KEY: &str = names::KEY_PRINT;
    const PRECEDES_CLAIMS: bool = false;

    fn encode(self) -> Bytes {
        seal(&[&self.hash[..], &[u8::from(self.is_key_in_bucket)]].concat())
    }

    fn decode(bytes: &[u8]) -> Result<KeyPrint, String> {
        match unseal(bytes)?.split_first_chunk() {
            Some((hash, [place])) => Ok(KeyPrint { hash: *hash, is_key_in_bucket: *place != 0 }),
            _ => Err("the length is wrong".to_owned()),
        }
    }
}

/// A shared value as a running node knows it, and puts it back.
#[derive(Clone)]
pub struct Constant {
    pub key: &'static str,
    pub bytes: Bytes,
}

impl Constant {
    pub fn of<T: Shared>(value: T) -> Constant {
        Constant { key: T::KEY, bytes: value.encode() }
    }

    pub fn read(&self) -> Request {
        read_request(self.key)
    }

    /// The put that mends the object, given the answer to [`Constant::read`]. An intact object is never replaced.
    pub fn mend(&self, found: &Answer) -> Option<Request> {
        let key = self.key.to_owned();
        let parts = vec![self.bytes.clone()];
        match found {
            Answer::Missing => Some(Request::Create { key, parts }),
            Answer::Object { bytes, .. } if !is_intact(bytes) => Some(Request::Overwrite { key, parts }),
            _ => None,
        }
    }
}

/// Whether a shared value has its checksum. Every version ends every shared value with that checksum.
pub fn is_intact(bytes: &[u8]) -> bool {
    unseal(bytes).is_ok()
}

/// The read of a shared value. An unauthenticated client's object may have any size.
pub fn read_request(key: &str) -> Request {
    Request::Get { key: key.to_owned(), span: Span::Range { at: 0, len: 4096 } }
}

/// The put that allows `format` in the bucket whose identity is `found`. The put never lowers the format.
pub fn raise_request(found: Identity, format: Format) -> Request {
    let raised = Identity { format: found.format.max(format), ..found };
    Request::Overwrite { key: names::IDENTITY.to_owned(), parts: vec![identity::encode(raised)] }
}

/// The operator's name for a cluster, which may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterName(pub String);

impl Shared for ClusterName {
    const KEY: &str = names::CLUSTER_NAME;
    const PRECEDES_CLAIMS: bool = false;

    fn encode(self) -> Bytes {
        seal(self.0.as_bytes())
    }

    fn decode(bytes: &[u8]) -> Result<ClusterName, String> {
        Ok(ClusterName(String::from_utf8_lossy(unseal(bytes)?).into_owned()))
    }
}

/// Reads a shared value, and creates the value if the bucket has none.
pub struct Agreement<T> {
    requests: Retrier<()>,
    proposal: Option<T>,
    /// A claim or a put has shown that the object was written.
    must_exist: bool,
    /// The unlisted prefixes whose objects would show that the value existed.
    evidence: Vec<String>,
    reads: u32,
    done: Option<Result<T, SetupError>>,
}

impl<T: Shared> Agreement<T> {
    /// Without a `proposal`, the machine writes nothing.
    pub fn new(seed: u64, timeout_us: u64, proposal: Option<T>) -> Agreement<T> {
        let requests = Retrier::new(seed, timeout_us);
        // Heartbeats and tiered claims are always young, so they outlast a lifecycle rule.
        let prefixes = vec![names::NODES.to_owned(), formats::PREFIX.to_owned(), names::shard(ShardId::META)];
        let evidence = if T::PRECEDES_CLAIMS { prefixes } else { Vec::new() };
        let mut agreement = Agreement { requests, proposal, evidence, must_exist: false, reads: 0, done: None };
        agreement.read();
        agreement
    }

    /// Yields the bucket's value once. That value may differ from the proposal.
    pub fn poll_done(&mut self) -> Option<Result<T, SetupError>> {
        self.done.take()
    }

    fn read(&mut self) {
        self.reads += 1;
        self.requests.send((), read_request(T::KEY));
    }

    /// Proposes the value once every prefix with evidence has proved empty.
    fn propose(&mut self) -> Result<(), SetupError> {
        if let Some(prefix) = self.evidence.pop() {
            self.requests.send((), Request::List { prefix, after: None });
            return Ok(());
        }
        let parts = vec![self.proposal.take().ok_or(SetupError::Absent)?.encode()];
        self.requests.send((), Request::Create { key: T::KEY.to_owned(), parts });
        Ok(())
    }

    fn advance(&mut self, outcome: Outcome) -> Result<Option<T>, SetupError> {
        match outcome.map_err(SetupError::Store)? {
            Answer::Object { bytes, .. } => match T::decode(&bytes) {
                Ok(value) => return Ok(Some(value)),
                Err(_) if self.reads < READS_MAX => self.read(),
                Err(why) => return Err(SetupError::Invalid(why)),
            },
            Answer::Missing if self.must_exist => return Err(SetupError::Deleted),
            Answer::Missing => self.propose()?,
            Answer::Listed(objects) if objects.is_empty() => self.propose()?,
            // Listed objects may come from a node that created the value after the first read.
            Answer::Listed(_) | Answer::Done | Answer::Taken | Answer::Receipt(_) => {
                self.must_exist = true;
                self.read();
            }
        }
        Ok(None)
    }
}

impl<T: Shared> StoreClient for Agreement<T> {
    fn poll_request(&mut self, now_us: u64) -> Option<(StoreRequestId, Request)> {
        self.requests.poll_request(now_us)
    }

    fn handle_outcome(&mut self, now_us: u64, id: StoreRequestId, outcome: Outcome) {
        if let Some(settled) = self.requests.handle_outcome(now_us, id, outcome) {
            self.done = self.advance(settled.outcome).transpose();
        }
    }

    fn poll_timeout(&self) -> Option<u64> {
        self.requests.poll_timeout()
    }
}

pub(super) fn seal(value: &[u8]) -> Bytes {
    [value, &crc32c(value).to_le_bytes()].concat().into()
}

pub(super) fn unseal(bytes: &[u8]) -> Result<&[u8], String> {
    let sealed = bytes.split_last_chunk().filter(|(value, crc)| crc32c(value) == u32::from_le_bytes(**crc));
    sealed.map(|(value, _)| value).ok_or_else(|| "the checksum is wrong".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::memory::{MemoryStore, run};
    use crate::bucket::retry::FOREVER;
    use model::ShardEpoch;
    use model::random::Random;

    fn cluster(number: u8) -> Identity {
        Identity {
            cluster_id: [number; 16],
            shard_count: 4,
            made: true,
            format: model::format::Format::NEWEST,
            key_ring: None,
        }
    }

    fn agree<T: Shared>(proposal: Option<T>, store: impl FnMut(Request) -> Outcome) -> Result<T, SetupError> {
        run(&mut Agreement::new(1, FOREVER, proposal), &mut 0, store, Agreement::poll_done)
    }

    fn claim(store: &mut MemoryStore) {
        store.objects.insert(names::claim(ShardId::META, ShardEpoch(1)), Bytes::new());
    }

    #[test]
    fn two_nodes_agree_wherever_one_overtakes_the_other() {
        for overtaken_at in 0..6 {
            let mut store = MemoryStore::new();
            let mut steps = 0..;
            let mut rival = None;
            let mine = agree(Some(cluster(1)), |request| {
                if steps.next() == Some(overtaken_at) {
                    rival = agree(Some(cluster(2)), |request| Ok(store.apply(request))).ok();
                    claim(&mut store);
                }
                Ok(store.apply(request))
            });
            assert_eq!(mine, Ok(rival.unwrap()));
        }
    }

    #[test]
    fn the_first_master_key_survives_lost_answers_and_damaged_reads() {
        for seed in 0..100 {
            let mut store = MemoryStore::new();
            let mut random = Random::new(seed);
            let mut agree = |proposal| agree(proposal, |request| store.apply_unreliably(request, &mut random));
            assert_eq!(agree(None), Err(SetupError::Absent));
            for proposal in [Some([1; 32]), Some([2; 32]), None] {
                assert_eq!(agree(proposal), Ok([1; 32]), "seed {seed}");
            }
        }
    }

    #[test]
    fn no_second_cluster_starts_beside_a_node_whose_old_objects_have_expired() {
        for young in [names::node(0), formats::claim_key(9)] {
            let mut store = MemoryStore::new();
            store.objects.insert(young, Bytes::new());
            assert_eq!(agree(Some(cluster(1)), |request| Ok(store.apply(request))), Err(SetupError::Deleted));
        }
    }

    #[test]
    fn a_deleted_or_foreign_identity_is_never_replaced() {
        let mut store = MemoryStore::new();
        claim(&mut store);
        assert_eq!(agree(Some(cluster(1)), |request| Ok(store.apply(request))), Err(SetupError::Deleted));
        assert_eq!(store.objects.insert(names::IDENTITY.into(), "hello".into()), None);
        assert!(matches!(agree(Some(cluster(1)), |request| Ok(store.apply(request))), Err(SetupError::Invalid(_))));
        assert_eq!(store.objects[names::IDENTITY], "hello");
    }
}
