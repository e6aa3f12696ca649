// SPDX-License-Identifier: Apache-2.0
//! Shows the encrypted blobs and stubs of a disk as clear text, for reading.
//!
//! Every operation blocks inside `submit`, so this disk suits only starts and offline tools.
//! Must not know: the contents of a file. WAL slots pass unchanged, because only their frames' bodies are encrypted.

use super::Cipher;
use super::chunks::subject_of;
use crate::disk::{Disk, DiskDone, DiskError, DiskOp, FileName, run};
use std::collections::VecDeque;

pub struct Decrypted<D> {
    disk: D,
    cipher: Cipher,
    done: VecDeque<(u64, Result<DiskDone, DiskError>)>,
}

impl<D: Disk> Decrypted<D> {
    pub fn new(disk: D, cipher: &Cipher) -> Decrypted<D> {
        Decrypted { disk, cipher: cipher.clone(), done: VecDeque::new() }
    }

    fn read(&mut self, file: FileName, at: u64, len: u32) -> Result<DiskDone, DiskError> {
        let (stored_at, stored_len) = self.cipher.stored_range(at, len);
        match run(&mut self.disk, DiskOp::ReadAt { file, at: stored_at, len: stored_len })? {
            DiskDone::Read(stored) => Ok(DiskDone::Read(self.cipher.open_range(file, at, len, stored)?)),
            other => Ok(other),
        }
    }

    fn with_plain_lengths(&self, mut done: DiskDone) -> DiskDone {
        if let DiskDone::Listed(files) = &mut done {
            let encrypted = files.iter_mut().filter(|(file, _)| subject_of(*file).is_some());
            encrypted.for_each(|(_, bytes)| *bytes = self.cipher.plain_bytes(*bytes));
        }
        done
    }
}

impl<D: Disk> Disk for Decrypted<D> {
    fn submit(&mut self, tag: u64, op: DiskOp) {
        let outcome = match op {
            DiskOp::ReadAt { file, at, len } if subject_of(file).is_some() => self.read(file, at, len),
            DiskOp::WriteAt { .. } if self.cipher.is_on() => Err(DiskError::Io("the decrypted view only reads".into())),
            op => run(&mut self.disk, op).map(|done| self.with_plain_lengths(done)),
        };
        self.done.push_back((tag, outcome));
    }

    fn poll_done(&mut self) -> Option<(u64, Result<DiskDone, DiskError>)> {
        self.done.pop_front()
    }

    fn wait_done(&mut self) -> (u64, Result<DiskDone, DiskError>) {
        self.done.pop_front().expect("wait_done was called with nothing submitted")
    }
}
