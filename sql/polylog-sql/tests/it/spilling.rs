// SPDX-License-Identifier: Apache-2.0
//! A map that spills equals a map in memory.

use crate::continuous::{Dice, spilling};
use spill::{Budget, Disk, SpillError, SpillMap};
use std::collections::BTreeMap;

#[test]
fn a_map_that_spills_equals_a_plain_map_and_frees_its_file() {
    let budget = spilling(100_000);
    let mut map = SpillMap::new(&budget);
    let mut model = BTreeMap::new();
    let dice = &mut Dice(7);
    for step in 0..15_000u32 {
        let key = dice.below(3000).to_string().into_bytes();
        let (found, expected) = match dice.below(8) {
            0..3 => (map.remove(&key), model.remove(&key)),
            3 => (map.get(&key), model.get(&key).cloned()),
            _ => (map.insert(&key, step.to_be_bytes().into()), model.insert(key.clone(), step.to_be_bytes().to_vec())),
        };
        assert_eq!(found.unwrap().as_deref(), expected.as_deref(), "step {step}");
        if step % 500 == 0 {
            let page = map.page(&mut key.as_slice().into(), |_| true).unwrap();
            let expected = model.range(key..).map(|(key, value)| (&key[..], &value[..]));
            assert!(page.iter().map(|(key, value)| (&key[..], &value[..])).eq(expected), "step {step}");
            assert_eq!(map.len(), model.len());
        }
    }
    assert!(budget.disk_bytes() > 0);
    drop(map);
    assert_eq!(budget.disk_bytes(), 0);
}

#[test]
fn a_map_fails_at_the_limit_of_its_files() {
    let disk = Disk { folder: env!("CARGO_TARGET_TMPDIR").into(), bytes_max: 3 << 20 };
    let mut map = SpillMap::new(&Budget::new(1 << 20, Some(disk)));
    let filled = (0..100u8).try_for_each(|key| map.insert(&[key], vec![key; 100_000].into()).map(drop));
    assert_eq!(filled, Err(SpillError::Full { bytes_max: 3 << 20 }));
}
