// SPDX-License-Identifier: Apache-2.0
//! Encrypts the bodies of frames. A body is one sealed run, which opens only at its own shard and number.
//!
//! Frame headers and their checksums stay outside, so recovery tells torn from damaged frames without a key.
//! Must not know: slots or log objects.
//! Invariant: an encrypted WAL lends nothing, because a segment reads a lent slot by position.

use super::Cipher;
use super::seal::{Opener, Sealer, Subject};
use crate::disk::DirName;
use bytes::Bytes;
use model::storage::{ShardImage, StorageError, Wal, WalDone, WalOp};
use model::{Lsn, ShardId};

/// Any WAL with encrypted bodies. The caller opens the recovered frames with [`Cipher::open_frames`].
pub struct EncryptedWal<W> {
    pub inner: W,
    cipher: Cipher,
    shard: ShardId,
    unanswered_lends: u32,
}

impl Cipher {
    /// The result is longer by [`super::SEAL_BYTES`].
    pub fn seal_frame(&self, shard: ShardId, lsn: Lsn, body: Bytes) -> Bytes {
        let Some(keys) = &self.0 else { return body };
        Sealer::new(keys, Subject::Frame(shard, lsn)).seal_whole(lsn.0, &body)
    }

    /// # Errors
    /// `Corrupt` for a body that was changed or moved. `Io` for a data key that the ring lacks.
    pub fn open_frame(&self, shard: ShardId, lsn: Lsn, body: Bytes) -> Result<Bytes, StorageError> {
        let Some(keys) = &self.0 else { return Ok(body) };
        let opened = Opener::new(keys, Subject::Frame(shard, lsn)).open_whole(lsn.0, &body);
        opened.map_err(|fault| fault.on(DirName::Wal(shard), 0, format_args!("encrypted frame {lsn}")))
    }

    /// Opens all frames, and fails like [`Cipher::open_frame`].
    pub fn open_frames(
        &self,
        shard: ShardId,
        frames: impl IntoIterator<Item = (Lsn, Bytes)>,
    ) -> Result<Vec<(Lsn, Bytes)>, StorageError> {
        frames.into_iter().map(|(lsn, body)| Ok((lsn, self.open_frame(shard, lsn, body)?))).collect()
    }

    /// Seals the frames that a backup takes from memory. A restore puts these bodies into a log unchanged.
    pub fn seal_image(&self, shard: ShardId, image: ShardImage) -> ShardImage {
        let frames = (image.from.0..).zip(image.frames).map(|(lsn, body)| self.seal_frame(shard, Lsn(lsn), body));
        ShardImage { frames: frames.collect(), ..image }
    }
}

impl<W> EncryptedWal<W> {
    pub fn new(inner: W, cipher: &Cipher, shard: ShardId) -> EncryptedWal<W> {
        EncryptedWal { inner, cipher: cipher.clone(), shard, unanswered_lends: 0 }
    }
}

impl<W: Wal> Wal for EncryptedWal<W> {
    fn submit(&mut self, op: WalOp) {
        match op {
            WalOp::Append { lsn, body } => {
                self.inner.submit(WalOp::Append { lsn, body: self.cipher.seal_frame(self.shard, lsn, body) });
            }
            WalOp::Lend { .. } if self.cipher.is_on() => self.unanswered_lends += 1,
            op => self.inner.submit(op),
        }
    }

    fn poll_done(&mut self) -> Option<WalDone> {
        if self.unanswered_lends == 0 {
            return self.inner.poll_done();
        }
        self.unanswered_lends -= 1;
        Some(WalDone::Lent { slots: Vec::new() })
    }
}
