// SPDX-License-Identifier: Apache-2.0
//! Lists a namespace's objects for the verification of a mirror.
//!
//! Owns: the names of the objects. Must not know: the site's role, or the marks of any link.
//!
//! The digests are those of the inventory, so a link that connects again sends each object that differs.

use super::rounds::STEPS_MAX;
use super::walk::{Object, Objects, Walk};
use super::{ReplicationOps, forgotten};
use crate::api::command::Ctx;
use crate::api::coordinator::GroupPosition;
use crate::format::v1::change::Change;
use crate::mirror::state::{Answer, Error, ObjectDigest};
use bytes::Bytes;

/// A longer name is cut, which bounds a page.
const NAME_BYTES_MAX: usize = 512;

impl ReplicationOps<'_> {
    pub(super) fn digests(&mut self, ctx: &Ctx, is_first: bool, is_for_other_site: bool) -> Result<Answer, Error> {
        let key = (ctx.connection, is_for_other_site);
        let unfinished = self.replication.digest_walks.remove(&key);
        let mut walk = if is_first { Walk::START } else { unfinished.ok_or_else(forgotten)? };
        let all = self.objects(ctx);
        let mut objects = Vec::new();
        for _ in 0..STEPS_MAX {
            walk.step(all, &mut |object| objects.extend(all.digest(&object)));
            if objects.len() >= STEPS_MAX {
                break;
            }
        }
        // The users come last. Each site may keep users of its own, so their digests prove nothing.
        let is_last = matches!(walk, Walk::Users { .. } | Walk::Over);
        if !is_last {
            self.replication.digest_walks.insert(key, walk);
        }
        Ok(Answer::Digests { objects, is_last })
    }
}

impl Objects<'_> {
    fn digest(self, object: &Object<'_>) -> Option<ObjectDigest> {
        let (digest, id) = match self.row(object)? {
            Change::Has { digest, deletion } => (digest, deletion.object_id()?),
            Change::HasQueue(row) => (row.definition_digest ^ row.state_digest, Change::HasQueue(row).object_id()?),
            _ => return None,
        };
        let mut count = None;
        let mut offset = None;
        let name = match *object {
            Object::Queue(id) => {
                let (_, live, name) = self.queue(id)?;
                count = Some(live.ledger.unsettled_count());
                Some(format!("{} {}", if name.is_delay { "delay queue" } else { "queue" }, name.text))
            }
            Object::Ledger(id, group) => {
                let partition = self.log(id)?;
                Some(format!("group {group}, topic {}, partition {}, leases", partition.hosted.name, partition.index))
            }
            Object::Topic(topic) => Some(format!("topic {}, settings", topic.name)),
            Object::Routed(exchange) => Some(format!("exchange {}", exchange.name)),
            Object::Binding(ref binding) => {
                let exchange = self.state.named_binding(binding)?.1.source;
                Some(format!("exchange {exchange}, binding {:?}", String::from_utf8_lossy(&binding.key)))
            }
            Object::KvPair(which, key) => {
                let store = self.state.store(which)?;
                match store.group_position(key, &store.get(&Bytes::copy_from_slice(key))?) {
                    Some(GroupPosition { group, topic, index, offset: committed }) => {
                        offset = Some(committed);
                        self.topic(topic).map(|topic| format!("group {group}, topic {}, partition {index}", topic.name))
                    }
                    None => store.definition_name(key),
                }
            }
            Object::User(_) => return None,
        };
        let name = name.map(|name| name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned());
        Some(ObjectDigest { id, digest, name, count, offset })
    }
}
