// SPDX-License-Identifier: Apache-2.0
//! Properties: any bytes are harmless, the framing ignores splits, and the kernel routes as MQTT matches.

use crate::lines;
use crate::rig::Rig;
use head_mqtt::{Settings, topic};
use proptest::prelude::*;
use proptest::sample::Index;

const TALK: &str = "connect id=a durable will=w:x will.delay=1 name=u password=p alias-max=1; \
    subscribe 1 t/#:2 $share/g/t/+:2 subscription=300; publish t/a x qos=1 id=1 retain user=k:v alias=1; \
    publish t/b y qos=2 id=2 expiry=5 response=r; pubrel 2; unsubscribe 2 t/#; pingreq";

#[test]
fn a_stream_may_be_split_at_every_byte() {
    for level in [3, 4, 5] {
        let mut whole = Rig::new(level, Settings::default());
        let mut split = Rig::new(level, Settings::default());
        TALK.split(';').for_each(|packet| whole.send("a", packet));
        lines::encode(TALK, level).chunks(1).for_each(|byte| split.send_bytes("a", byte));
        assert_eq!(whole.heard["a"].back().unwrap(), "pingresp");
        assert_eq!(split.heard, whole.heard);
    }
}

proptest! {
    #[test]
    fn a_damaged_stream_gets_whole_packets_and_leaves_the_broker_usable(
        level in 3u8..=5,
        damage in prop::collection::vec(any::<(Index, u8)>(), 1..4),
    ) {
        let mut rig = Rig::new(level, Settings::default());
        let mut bytes = lines::encode(TALK, level);
        damage.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
        rig.send_bytes("a", &bytes);
        rig.crash();
        let heard = rig.ask("b", "connect id=a; subscribe 1 check:0; publish check x");
        prop_assert_eq!(heard.last().unwrap(), "publish check x");
    }

    #[test]
    fn a_subscriber_gets_exactly_the_names_that_its_filter_matches(
        filter in "((a|\\$a|a\\.a|\\*|\\+|)/){0,2}(a|\\*|\\+|#|a/)",
        names in prop::collection::vec("((a|\\$a|a\\.a|\\*|)/){0,2}(a|\\*|\\.|a/|/)", 20),
    ) {
        let mut rig = Rig::new(5, Settings::default());
        rig.ask("a", &format!("connect id=a; subscribe 1 {filter}:0"));
        for name in names {
            let is_match = topic::matches(filter.as_bytes(), name.as_bytes());
            let mut heard = rig.ask("a", &format!("publish {name} x qos=1 id=1"));
            heard.sort();
            let wanted = if is_match { format!("puback 1,publish {name} x") } else { "puback 1 10".to_owned() };
            prop_assert_eq!(heard.join(","), wanted);
        }
    }
}
