// SPDX-License-Identifier: Apache-2.0
//! Finds the state that a newer version wrote, before recovery changes anything.
//!
//! Opening a WAL begins a new epoch on the disk, so a refusal during the replay would come too late.
//! Must not know: damage, which recovery reports together with its cause.

use crate::api::coordinator::{Coordinator, StateStore};
use crate::api::error::OpenError;
use crate::auth::registry::Registry;
use crate::format::FormatError;
use crate::format::v1::entry::{Entries, Entry};
use crate::format::v1::object::{self, Object};
use crate::segments::checkpoint::LoadedCheckpoints;
use crate::state::stores::{HostedStore, kernel_stores};
use crate::tables::outbox::Outbox;
use bytes::Bytes;
use model::storage::{BlobKind, BlobName};
use model::{Lsn, ShardId};

/// Checks that this version knows every object, entry and key-value pair of a shard. `heads` are the heads'
/// coordinators.
///
/// # Errors
/// [`OpenError::Newer`] names the file and the first unknown kind.
pub fn check_known<'a>(
    shard: ShardId,
    checkpoints: &LoadedCheckpoints,
    frames: impl Iterator<Item = (Lsn, &'a Bytes)>,
    heads: &[Box<dyn Coordinator>],
) -> Result<(), OpenError> {
    let own = kernel_stores(Registry::new(1), Outbox::default());
    let stores = heads.iter().map(|head| &**head as &dyn StateStore).chain(own.iter().map(HostedStore::store));
    let check_pair = |which: u8, key: &[u8], value: Option<&[u8]>| {
        let feature = match stores.clone().find(|store| store.which() == which) {
            Some(store) if store.knows(key, value) => return Ok(()),
            Some(_) => format!("a note of kind {} of coordinator {which}", key.first().unwrap_or(&0)),
            None => format!("coordinator {which}"),
        };
        Err(FormatError::Newer { feature })
    };
    let mut previous_kind = None;
    let mut objects = checkpoints.objects.cursor();
    while let Some((key, value)) = objects.next_object() {
        let checked = match key.key.split_first() {
            Some((which, pair_key)) if key.kind == object::PAIR => check_pair(*which, pair_key, Some(value)),
            // Objects are sorted by kind, and one object shows whether its kind is known.
            _ if previous_kind.replace(key.kind) != Some(key.kind) => Object::decode(key, value).map(drop),
            _ => Ok(()),
        };
        if let Err(newer @ FormatError::Newer { .. }) = checked {
            let number = checkpoints.number.unwrap_or_default();
            return Err(newer.named(BlobName { shard, kind: BlobKind::Checkpoint, number }));
        }
    }
    for (lsn, body) in frames {
        let checked = Entries::of(body).try_for_each(|entry| match entry? {
            Entry::KvPair { which, pair } => check_pair(which, &pair.key, pair.value.as_deref()),
            _ => Ok(()),
        });
        if let Err(newer @ FormatError::Newer { .. }) = checked {
            return Err(newer.named(format_args!("wal/{:02}, frame {lsn}", shard.0)));
        }
    }
    Ok(())
}
