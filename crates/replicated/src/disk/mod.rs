// SPDX-License-Identifier: Apache-2.0
//! A member's directory.
//!
//! ```text
//! group            the id of the Raft group
//! raft/member      the member's id, and the first needed frame of the WAL
//! raft/wal/        the Raft log and the vote
//! raft/snapshot    the index of all objects
//! raft/refused     another member has shown that this log was once longer
//! raft.refused/    the last log that was damaged or rolled back, for an operator to inspect
//! former/          the log from before a salvage, and the chunks that this log did not know
//! chunks/          the chunks of files
//! reserve          allocated space, which a full disk gets back
//! ```
//! Invariant: a member's id lives and dies with `raft/`. A log that has lost anything is set aside as a whole, so the
//! promises of its former id are never broken: that member merely stays silent for ever.

pub mod chunks;
pub mod log;
pub mod machine;
pub mod space;
mod wal;

use crate::raft::{Address, Coded, Membership, StoredMembership, Vote};
use crate::state::{GroupId, State};
use borsh::{BorshDeserialize, BorshSerialize};
use chunks::Chunks;
use log::Log;
use machine::Machine;
use model::crc::crc32c;
use openraft::storage::RaftLogStorage;
use secrets::private_file;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};
use storage::disk::real::DirLock;

/// The first byte of each small file. `raft/member` thereby also gives the format of the WAL's records and of chunks.
const FORMAT: u8 = 1;
const NO_LOG: &str = "this replica has no log, so nothing names its files. If a rolled-back log was refused, move \
                      `raft.refused` back to `raft`. Otherwise, use another replica or a backup";

/// An open and locked directory.
pub struct Directory {
    pub path: PathBuf,
    pub log: Log,
    pub machine: Machine,
    pub chunks: Chunks,
    /// The group when the directory was opened.
    pub group: GroupId,
}

#[derive(Debug)]
pub enum OpenError {
    /// Data that was once synced is damaged or missing.
    Damaged(String),
    /// The data may be intact: the disk fails or is full, a permission is missing, or the format is newer.
    Unusable(String),
}

/// Creates the directory for its system user alone, because the objects include the master key, and locks it.
pub fn lock(path: &Path) -> Result<DirLock, String> {
    DirLock::take(path).map_err(|error| error.to_string())
}

impl Directory {
    /// Opens the directory, or fills an empty one. The caller holds the lock. Blocks.
    pub fn open(path: &Path) -> Result<Directory, OpenError> {
        let raft = path.join("raft");
        if path.join("raft.salvaged").try_exists()? {
            finish_salvage(path)?;
        }
        if !raft.try_exists()? {
            let draft = path.join("raft.new");
            remove_directory(&draft)?;
            Log::create(&draft)?;
            fs::rename(draft, &raft)?;
        }
        let chunks = Chunks::open(path.join("chunks"))?;
        // After `kill -9`, a visible name may not be durable.
        sync_directory(path)?;
        sync_directory(&raft)?;
        let group = match read_file(&path.join("group")) {
            // The node learns its group again from the leader.
            Err(OpenError::Damaged(_)) => None,
            read => read?,
        };
        let log = Log::open(&raft)?;
        let machine = Machine::open(&raft, log.clone()).inspect_err(|_| log.close())?;
        Ok(Directory { path: path.to_owned(), log, machine, chunks, group: group.unwrap_or(0) })
    }

    /// Like [`Directory::open`], but replaces a damaged or rolled-back log by an empty log with a new id. The chunks
    /// stay, because their checksums prove them.
    pub fn open_or_rejoin(path: &Path) -> Result<Directory, OpenError> {
        let why = if path.join("raft/refused").try_exists()? {
            "the disk was rolled back: another member has seen a newer state of this log".to_owned()
        } else {
            match Directory::open(path) {
                Err(OpenError::Damaged(why)) => why,
                opened => return opened,
            }
        };
        let kept = set_log_aside(path)?;
        tracing::error!(
            why,
            kept = %kept.display(),
            "this node's Raft log is refused. The node joins as a new member, and votes again once a majority of the \
             other members has brought it up to date"
        );
        Directory::open(path)
    }

    /// Makes the next start set the log aside, even if the member that knew better is then away.
    pub fn refuse(&self) -> io::Result<()> {
        write_file(&self.path.join("raft/refused"), &())
    }

    pub fn save_group(&self, group: GroupId) -> io::Result<()> {
        write_file(&self.path.join("group"), &group)
    }

    /// Rewrites the directory as the only voter of a new group. Every entry of the log counts, because the other
    /// members may have committed the entry. Open the directory again afterwards.
    pub async fn make_sole_voter(self) -> Result<(), OpenError> {
        self.log.close();
        let mut state = latest_state(&self.log, &self.machine);
        if state.applied.0.is_none() && (!self.chunks.is_empty() || self.path.join("raft.refused").try_exists()?) {
            return Err(OpenError::Damaged(NO_LOG.to_owned()));
        }
        let draft = self.path.join("raft.new");
        remove_directory(&draft)?;
        Log::create(&draft)?;
        let mut log = Log::open(&draft)?;
        let id = log.member_id();
        let last = *state.applied.0.get_or_insert(crate::raft::LogId::new(Vote::new(0, id).leader_id, 0));
        let alone = Membership::from(BTreeMap::from([(id, Address::new())]));
        state.membership = Coded(StoredMembership::new(Some(last), alone));
        state.peers.clear();
        state.uploads.clear();
        // The new group will use the later log indexes for other uploads.
        fs::create_dir_all(self.path.join("former"))?;
        for chunk in self.chunks.list().into_iter().filter(|chunk| chunk.upload > last.index) {
            fs::rename(self.path.join(format!("chunks/{chunk}")), self.path.join(format!("former/{chunk}")))?;
        }
        sync_directory(&self.path)?;
        sync_directory(&self.path.join("former"))?;
        sync_directory(&self.path.join("chunks"))?;
        Machine::open(&draft, log.clone())?.save(state, last.index).await?;
        log.purge(last).await?;
        log.save_vote(&Vote::new(last.leader_id.term + 1, id)).await?;
        log.close();
        fs::rename(draft, self.path.join("raft.salvaged"))?;
        Ok(sync_directory(&self.path)?)
    }
}

/// The state that [`Directory::make_sole_voter`] would keep. Changes no file. The caller holds the lock.
pub fn read_state(path: &Path) -> Result<State, OpenError> {
    let raft = path.join("raft.salvaged");
    let raft = if raft.try_exists()? { raft } else { path.join("raft") };
    let log = Log::open_read_only(&raft)?;
    let state = latest_state(&log, &Machine::open(&raft, log.clone())?);
    if state.applied.0.is_some() { Ok(state) } else { Err(OpenError::Unusable(NO_LOG.to_owned())) }
}

fn latest_state(log: &Log, machine: &Machine) -> State {
    let mut state = machine.state().clone();
    let first = state.applied.0.map_or(0, |log_id| log_id.index + 1);
    // A crash during the installation of a snapshot can leave entries of a deposed leader behind the snapshot.
    for entry in log.entries(first..) {
        if Some(entry.log_id) < state.applied.0 {
            break;
        }
        state.apply(entry);
    }
    state
}

/// Each step can be repeated, so a crash never leaves the new log in the former group.
fn finish_salvage(path: &Path) -> Result<(), OpenError> {
    let salvaged = path.join("raft.salvaged");
    // If a power cut kept the new group but not this name, the former log would run in the new group.
    sync_directory(path)?;
    write_file(&path.join("group"), &Log::read_member_id(&salvaged)?)?;
    if path.join("raft").try_exists()? {
        remove_directory(&path.join("former/raft"))?;
        fs::rename(path.join("raft"), path.join("former/raft"))?;
        sync_directory(&path.join("former"))?;
    }
    Ok(fs::rename(salvaged, path.join("raft"))?)
}

fn set_log_aside(path: &Path) -> io::Result<PathBuf> {
    let kept = path.join("raft.refused");
    remove_directory(&kept)?;
    fs::rename(path.join("raft"), &kept)?;
    sync_directory(path).map(|()| kept)
}

fn remove_directory(path: &Path) -> io::Result<()> {
    if path.try_exists()? { fs::remove_dir_all(path) } else { Ok(()) }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

/// Replaces a file durably by the format, the value and a CRC-32C of both.
fn write_file(path: &Path, value: &impl BorshSerialize) -> io::Result<()> {
    let mut bytes = borsh::to_vec(&(FORMAT, value))?;
    bytes.extend(crc32c(&bytes).to_le_bytes());
    replace_file(path, &bytes)
}

/// A failed draft would keep the last bytes of a full disk from the WAL. The first error is the one to report.
fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    private_file::write(path, bytes, true).inspect_err(|_| _ = fs::remove_file(path.with_extension("new")))
}

/// Reads the result of [`write_file`]. `None` means that the file does not exist.
fn read_file<T: BorshDeserialize>(path: &Path) -> Result<Option<T>, OpenError> {
    let name = path.display();
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| OpenError::Unusable(format!("cannot read {name}: {error}")))?,
    };
    match bytes.split_last_chunk().filter(|(body, crc)| crc32c(body).to_le_bytes() == **crc) {
        Some(([FORMAT, value @ ..], _)) => Ok(Some(borsh::from_slice(value)?)),
        Some(([_, ..], _)) => Err(OpenError::Unusable(format!("{name} was written by a newer version"))),
        _ => Err(OpenError::Damaged(format!("{name} fails its checksum"))),
    }
}

/// Runs disk work off the threads that answer heartbeats.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> OpenError {
        OpenError::Unusable(error.to_string())
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (OpenError::Damaged(why) | OpenError::Unusable(why)) = self;
        f.write_str(why)
    }
}
