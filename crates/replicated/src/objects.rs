// SPDX-License-Identifier: Apache-2.0
//! Carries out the six requests of a bucket.
//!
//! Owns: which objects are files, and where a reader looks for a chunk.
//! Invariants:
//! - A file gets its name only after a majority of the voters has synced each chunk.
//! - A block counts as lost only if every place has denied having an intact copy. A lost block of a segment or a
//!   checkpoint reads as zeros, like a bad sector. Their own checksums then report exactly that damage, so a shard
//!   still opens, and a salvage keeps the rest. Any other file with a lost block counts as missing.

use crate::client::{Bucket, Client, unexpected};
use crate::disk::chunks::{self, ChunkId, Extent};
use crate::net::message::{CallError, MemberCall, Response};
use crate::net::pool::Lane;
use crate::raft::{Address, MemberId, Membership, has_majority};
use crate::state::{Applied, Command, File, Found, GroupId, PutMode, Query, UploadId};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use model::storage::BlobKind;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use storage::bucket::names::{self, Name};
use storage::bucket::store::{Answer, Outcome, Request, Span, StoreError, UploadStep};

/// A log object up to this size is one Raft entry, so that an acknowledgement costs one round trip and one sync.
const LOG_OBJECT_BYTES_MAX: u64 = 3 << 20;
/// Other small objects stay in the memory of every member for as long as they exist.
const OTHER_OBJECT_BYTES_MAX: u64 = 64 << 10;

/// The verified blocks of an extent, or `None` if no place has an intact copy.
pub type ExtentResult = Result<Option<Bytes>, StoreError>;

/// The folder of a group's chunks in the bucket. A salvaged copy of a cluster writes and deletes only in its own.
pub fn bucket_folder(group: GroupId) -> String {
    format!("chunks/{group:016x}/")
}

/// The folder of the objects with which the members mark their bucket (`member/offload.rs`).
pub fn marker_prefix(group: GroupId) -> String {
    format!("{}members/", bucket_folder(group))
}

pub fn bucket_key(group: GroupId, chunk: ChunkId) -> String {
    format!("{}{chunk}", bucket_folder(group))
}

fn begin_command(key: &str) -> Command {
    match names::parse(key) {
        Some(Name::Blob(name)) => Command::BeginByOwner { shard: name.shard.0, epoch: (name.number >> 32) as u32 },
        Some(Name::Wal { shard, epoch, .. }) => Command::BeginByOwner { shard: shard.0, epoch: epoch.0 },
        Some(Name::Node(_) | Name::Claim { .. }) | None => Command::Begin,
    }
}

impl Client {
    pub async fn execute(self: &Arc<Self>, request: Request) -> Outcome {
        match request {
            Request::Create { key, parts } => self.put(key, PutMode::IfAbsent, parts).await,
            Request::Overwrite { key, parts } => self.put(key, PutMode::Overwrite, parts).await,
            Request::Get { key, span } => self.get(key, span).await,
            Request::List { prefix, after } => match self.read(Query::List { prefix, after }).await? {
                Found::Listed(listed) => Ok(Answer::Listed(listed)),
                _ => Err(unexpected()),
            },
            Request::Delete { keys } => self.change(Command::Delete { keys }).await,
            Request::Upload { key, step } => self.upload(key, step).await,
        }
    }

    async fn change(&self, command: Command) -> Outcome {
        Ok(match self.write(command).await? {
            Applied::Done => Answer::Done,
            Applied::Taken => Answer::Taken,
            Applied::Begun(upload) => Answer::Receipt(upload.to_string()),
            Applied::Outdated => Answer::Missing,
        })
    }

    async fn put(self: &Arc<Self>, key: String, mode: PutMode, parts: Vec<Bytes>) -> Outcome {
        let len = length(&parts);
        let is_inline = match names::parse(&key) {
            Some(Name::Blob(_)) => false,
            Some(Name::Wal { .. }) => len <= LOG_OBJECT_BYTES_MAX,
            Some(Name::Node(_) | Name::Claim { .. }) | None => len <= OTHER_OBJECT_BYTES_MAX,
        };
        if is_inline {
            return self.change(Command::Put { key, mode, bytes: parts.concat().into() }).await;
        }
        let Applied::Begun(upload) = self.write(begin_command(&key)).await? else { return Err(unexpected()) };
        if let Err(error) = self.write_part(upload, 0, parts).await {
            self.write(Command::Abort { upload }).await?;
            return Err(error);
        }
        match self.change(Command::Finish { key, mode, upload, parts: [len].into() }).await? {
            Answer::Missing => Err(StoreError::Unavailable("the voters changed during the put".to_owned())),
            answer => Ok(answer),
        }
    }

    /// The receipt of a part is its length.
    async fn upload(self: &Arc<Self>, key: String, step: UploadStep) -> Outcome {
        let number = |text: &String| text.parse().map_err(|_| StoreError::Refused(format!("{text:?} is no receipt")));
        match step {
            UploadStep::Begin => self.change(begin_command(&key)).await,
            UploadStep::Part { upload, index, parts } => self.write_part(number(&upload)?, index, parts).await,
            UploadStep::Finish { upload, receipts } => {
                let parts = receipts.iter().map(number).collect::<Result<_, _>>()?;
                self.change(Command::Finish { key, mode: PutMode::Overwrite, upload: number(&upload)?, parts }).await
            }
            UploadStep::Abort { upload } => self.change(Command::Abort { upload: number(&upload)? }).await,
        }
    }

    async fn write_part(self: &Arc<Self>, upload: UploadId, part: u32, data: Vec<Bytes>) -> Outcome {
        let Found::Upload(members) = self.read(Query::Upload(upload)).await? else { return Ok(Answer::Missing) };
        let len = length(&data);
        let mut data = VecDeque::from(data);
        for whole in chunks::of_part(upload, part, len) {
            self.write_chunk(&members.0, whole, whole.encode(&mut data)).await?;
        }
        Ok(Answer::Receipt(len.to_string()))
    }

    /// Returns once a majority has the chunk. The writes that have started go on.
    async fn write_chunk(
        self: &Arc<Self>,
        members: &Membership,
        whole: Extent,
        stored: Bytes,
    ) -> Result<(), StoreError> {
        let mut writes = FuturesUnordered::new();
        for (id, address) in members.nodes() {
            let write = self.clone().write_copy(*id, address.clone(), MemberCall::WriteChunk(whole, stored.clone()));
            writes.push(async move { write.await.map(|()| *id).map_err(|error| format!("{address}: {error}")) });
        }
        let mut written = BTreeSet::new();
        let mut failures = Vec::new();
        while !has_majority(members, |id| written.contains(&id)) {
            match writes.next().await {
                Some(Ok(id)) => _ = written.insert(id),
                Some(Err(why)) => failures.push(why),
                None => return Err(unavailable("no majority of the voters can store a file", &failures)),
            }
        }
        Ok(())
    }

    async fn write_copy(self: Arc<Self>, id: MemberId, address: Address, call: MemberCall) -> Result<(), CallError> {
        let permit = self.chunk_writes(&address).acquire_owned().await;
        let write = tokio::spawn(async move {
            let _permit = permit;
            self.call(id, &address, Lane::Chunks, call).await.map(drop)
        });
        write.await.map_err(|error| CallError::InDoubt(error.to_string()))?
    }

    async fn get(&self, key: String, span: Span) -> Outcome {
        let query = Query::Object { key: key.clone() };
        let found = self.read(query.clone()).await?;
        match &found {
            Found::Nothing => Ok(Answer::Missing),
            Found::Inline(bytes) => Ok(part_of(bytes, span)),
            Found::File { file, members, bucket } => {
                let read = |extent| self.read_extent(file, extent, &members.0, bucket);
                if let Some(answer) = read_intact(file, span, read).await? {
                    return Ok(answer);
                }
                if self.read(query.clone()).await? == found {
                    let answer = read_damaged(&key, file, span, read).await?;
                    if self.read(query).await? == found {
                        return Ok(answer);
                    }
                }
                Err(StoreError::Unavailable("the object was replaced or moved during the read".to_owned()))
            }
            Found::Listed(_) | Found::Upload(_) | Found::Peers(_) => Err(unexpected()),
        }
    }

    async fn read_extent(&self, file: &File, extent: Extent, members: &Membership, bucket: &str) -> ExtentResult {
        let Some(group) = file.offloaded_by else { return self.read_from_members(members, extent).await };
        match read_from_bucket(self.bucket.as_ref(), bucket, group, extent).await? {
            None if self.member.get().is_some() && !self.is_bucket_confirmed.load(Relaxed) => Err(wrong_store(bucket)),
            stored => Ok(stored),
        }
    }

    /// Tries this node's disk, then the members that answer, then the others. `None`: no member has an intact copy.
    pub async fn read_from_members(&self, members: &Membership, extent: Extent) -> ExtentResult {
        let reports = self.reports();
        let mut sources: Vec<_> = members.nodes().collect();
        sources.sort_by_key(|(id, address)| (self.own(**id).is_none(), !matches!(reports.get(*address), Some(Ok(_)))));
        let mut failures = Vec::new();
        for (id, address) in sources {
            match self.call(*id, address, Lane::Chunks, MemberCall::ReadChunk(extent)).await {
                Ok(Response::Chunk(Some(stored))) if extent.is_intact(&stored) => return Ok(Some(stored)),
                Ok(Response::Chunk(None)) => {}
                Ok(_) => failures.push(format!("{address}: the chunk arrived damaged")),
                Err(error) => failures.push(format!("{address}: {error}")),
            }
        }
        if failures.is_empty() { Ok(None) } else { Err(unavailable("no reachable member has the file", &failures)) }
    }
}

/// `url` names the cluster's bucket, and `bucket` is that of this process.
pub async fn read_from_bucket(bucket: Option<&Bucket>, url: &str, group: GroupId, extent: Extent) -> ExtentResult {
    let bucket = bucket.filter(|bucket| bucket.url == url);
    let bucket = bucket.ok_or_else(|| StoreError::Refused(lacks_bucket(url)))?;
    let key = bucket_key(group, extent.chunk);
    let span = Span::Range { at: extent.stored_at(), len: extent.stored_len() as u32 };
    match (bucket.execute)(Request::Get { key, span }).await? {
        Answer::Object { bytes, .. } if extent.is_intact(&bytes) => Ok(Some(bytes)),
        Answer::Object { .. } => Ok(None),
        _ => match (bucket.execute)(Request::List { prefix: marker_prefix(group), after: None }).await? {
            Answer::Listed(markers) if !markers.is_empty() => Ok(None),
            _ => Err(wrong_store(url)),
        },
    }
}

fn wrong_store(url: &str) -> StoreError {
    StoreError::Unavailable(format!("{url} lacks the cluster's files. Check the bucket's endpoint"))
}

/// `None` if `read` finds no intact copy of some extent.
pub async fn read_intact<F>(file: &File, span: Span, read: impl Fn(Extent) -> F) -> Result<Option<Answer>, StoreError>
where
    F: Future<Output = ExtentResult>,
{
    let range = span.within(file.len());
    let mut data = Vec::with_capacity((range.end - range.start) as usize);
    for (extent, wanted) in chunks::covering(file, range) {
        let Some(stored) = read(extent).await? else { return Ok(None) };
        chunks::copy_data(&stored, wanted, &mut data);
    }
    Ok(Some(Answer::Object { bytes: data.into(), object_len: file.len() }))
}

/// Reads block by block, which also joins copies that are damaged in different places.
pub async fn read_damaged<F>(key: &str, file: &File, span: Span, read: impl Fn(Extent) -> F) -> Outcome
where
    F: Future<Output = ExtentResult>,
{
    let checked_kinds = [BlobKind::Segment, BlobKind::Checkpoint];
    let has_checksums = matches!(names::parse(key), Some(Name::Blob(name)) if checked_kinds.contains(&name.kind));
    let read = &read;
    let by_blocks = |extent: Extent| async move {
        let mut stored = Vec::with_capacity(extent.stored_len());
        for block in extent.blocks() {
            match read(block).await? {
                Some(intact) => stored.extend_from_slice(&intact),
                None if has_checksums => stored.resize(stored.len() + block.stored_len(), 0),
                None => return Ok(None),
            }
        }
        Ok(Some(stored.into()))
    };
    Ok(read_intact(file, span, by_blocks).await?.unwrap_or(Answer::Missing))
}

pub fn part_of(object: &Bytes, span: Span) -> Answer {
    let object_len = object.len() as u64;
    let range = span.within(object_len);
    Answer::Object { bytes: object.slice(range.start as usize..range.end as usize), object_len }
}

pub fn lacks_bucket(url: &str) -> String {
    format!("the cluster keeps its segments in {url}. Give every node --bucket {url}")
}

fn unavailable(what: &str, failures: &[String]) -> StoreError {
    StoreError::Unavailable(format!("{what} ({})", failures.join("; ")))
}

fn length(parts: &[Bytes]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}
