// SPDX-License-Identifier: Apache-2.0
//! Bounds the cost that one user's patterns add to everybody's routes.
//!
//! Owns: the count of each user's pattern shapes on one topic.
//! Must not know: how a pattern matches.
//!
//! A *shape* is a pattern without its literal words: `a.*.b.#` and `c.*.d.#` share a shape. A key reaches only few trie
//! nodes of one shape, however many patterns have that shape. A fleet with a pattern for each device is thus cheap.
//! Three `#` wildcards let a key reach many patterns of one shape, so each such pattern counts as its own shape.

use crate::routing::Binding;
use crate::routing::trie::ordered;
use rpds::RedBlackTreeMapSync;
use std::sync::Arc;

/// Maximum shapes of one user on one topic. A binding with a further shape is rejected.
pub(super) const SHAPES_MAX: usize = 256;

type UserShape = (Option<Arc<str>>, Vec<u8>);

/// The number of bindings by user and shape.
#[derive(Clone, Debug, Default)]
pub(super) struct Shapes(RedBlackTreeMapSync<UserShape, usize>);

impl Shapes {
    pub(super) fn admits(&self, binding: &Binding) -> bool {
        let mut own =
            self.0.range((binding.user.clone(), Vec::new())..).take_while(|((user, _), _)| *user == binding.user);
        shape(binding).is_none_or(|shape| self.0.contains_key(&shape) || own.nth(SHAPES_MAX - 1).is_none())
    }

    pub(super) fn add(&mut self, binding: &Binding) {
        let Some(shape) = shape(binding) else { return };
        let count = self.0.get(&shape).copied().unwrap_or(0);
        self.0.insert_mut(shape, count + 1);
    }

    pub(super) fn remove(&mut self, binding: &Binding) {
        let Some(shape) = shape(binding) else { return };
        match self.0.get_mut(&shape) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.0.remove_mut(&shape)),
        }
    }
}

/// Returns `None` below two wildcards, because a key of n words meets only 2n shapes of that kind.
fn shape(binding: &Binding) -> Option<UserShape> {
    // Most keys have no wildcard, and need not be split into words.
    binding.key.iter().find(|byte| matches!(byte, b'*' | b'#'))?;
    let wildcard = |word: &&[u8]| if let [sign @ (b'*' | b'#')] = word { *sign } else { b'_' };
    let shape: Vec<u8> = ordered(&binding.key).iter().map(wildcard).collect();
    let [stars, hashes] = (*b"*#").map(|wanted| shape.iter().filter(|sign| **sign == wanted).count());
    (stars + hashes >= 2).then(|| (binding.user.clone(), if hashes >= 3 { binding.key.to_vec() } else { shape }))
}
