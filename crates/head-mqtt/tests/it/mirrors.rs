// SPDX-License-Identifier: Apache-2.0
//! The sessions of a namespace that is not at home.

use crate::rig::Rig;
use head_mqtt::Settings;
use kernel::mirror::{SiteRole, SiteStatus, logs};

fn set(rig: &mut Rig, seen: SiteStatus, role: SiteRole, term: u64) -> SiteStatus {
    let to = SiteStatus { role, term, ..seen };
    rig.operate(logs::Request::SetSiteStatus { seen, to, gap_offsets: None }.command());
    to
}

#[test]
fn a_mirror_keeps_wills_and_sessions_until_its_promotion() {
    for restarts in [false, true] {
        let mut rig = Rig::new(5, Settings::default());
        rig.ask("watch", "connect id=watch durable; subscribe 1 w:1");
        rig.ask("a", "connect id=a will=w:farewell will-qos=1");
        let mirror = set(&mut rig, SiteStatus::default(), SiteRole::Mirror, 1);
        ["watch", "a"].into_iter().for_each(|name| rig.cut(name));
        if restarts {
            rig.crash();
        }
        rig.wait(60_000);
        set(&mut rig, mirror, SiteRole::Primary, 2);
        rig.wait(1_000);
        let heard = rig.ask("again", "connect id=watch durable");
        assert_eq!(heard.iter().filter(|line| line.contains("farewell")).count(), 1, "{heard:?}");
    }
}
