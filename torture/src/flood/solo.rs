// SPDX-License-Identifier: Apache-2.0
//! The waves that get a broker of their own. Most of them leave state that fills a quota.
//!
//! Owns: the waves' requests and counts. Must not know: the broker's defences.
//!
//! After each wave the broker is killed, and must serve the bystanders again with the wave's state on its disk.

use super::arena::Arena;
use super::cap::MemoryCap;
use super::mob::{Attack, Identity, Mob, Pace};
use super::{FloodPlan, bystanders, words};
use rig::http;
use rig::samples::{OWNER, Wire};
use std::path::Path;
use std::time::Duration;

type Run = fn(&mut Arena<'_>) -> Result<(), String>;

/// Each wave's name, the objects that the wave needs, and the attack.
const WAVES: &[(&str, &str, Run)] = &[
    ("vanishing-crowd", "wide offsets", vanishing_crowd),
    ("rocketmq-half-sent", "", unfinished_frames),
    ("rocketmq-searches", "keyed", searches),
    ("rocketmq-send-backs", "keyed", send_backs),
    ("rocketmq-compressed", "keyed", compressed_bodies),
    ("rocketmq-half-messages", "keyed", half_messages),
    ("rocketmq-new-groups", "keyed", new_groups),
    ("grpc-half-sent", "", unfinished_calls),
    ("grpc-idle-calls", "", idle_calls),
    ("grpc-pings", "", pings),
    ("mqtt-returning-fleet", "", returning_fleet),
    ("mqtt-retained-unread", "retained", retained_unread),
    ("mqtt-retained-hoard", "", retained_hoard),
    ("mqtt-aliases", "", aliases),
];

/// The time for a bystander's request after a wave.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(30);

/// Runs the selected waves, and returns whether all passed.
pub fn run(plan: &FloodPlan, cap: &MemoryCap, folder: &Path) -> Result<bool, String> {
    let mut good = true;
    for (name, given, attack) in WAVES.iter().filter(|(name, ..)| plan.wants(name)) {
        let mut arena = Arena::open(plan, cap, &folder.join(name), given)?;
        match attack(&mut arena).and_then(|()| arena.restart()) {
            Ok(()) => println!("  {name:<24} {}", arena.summary),
            Err(why) => {
                println!("  {name:<24} FAILED: {why}");
                good = false;
            }
        }
    }
    Ok(good)
}

/// 1,000 connections wait for fetch memory, each for an answer of 4 MB, and are then reset together. Each connection
/// that ends passes its memory to the next one. The outcome depends on a race between threads, hence the rounds.
fn vanishing_crowd(arena: &mut Arena<'_>) -> Result<(), String> {
    for _ in 0..4 {
        drop(arena.endure([arena.attack(Wire::Kafka, "9 v5 'own-offsets -1", 1000)])?);
        arena.hold(&mut Mob::new(arena.listeners), ANSWER_TIME_MAX)?;
    }
    Ok(())
}

/// Unauthenticated clients hold large unfinished frames, and send just enough to count as alive.
/// Many small frames follow.
fn unfinished_frames(arena: &mut Arena<'_>) -> Result<(), String> {
    let slow = |count, first_percent, bytes_per_s| Attack {
        identity: Identity::Unauthenticated,
        pace: Pace::Slow { first_percent, bytes_per_s },
        ..arena.attack(Wire::Remoting, "10 topic=t body=<16700000:x>", count)
    };
    let large = slow(5, 82, 20_000);
    let small = slow(1100, 0, 40_000);
    let mut mob = arena.endure([large])?;
    mob.add(small);
    // The pause lets the small frames grow.
    mob.pass();
    std::thread::sleep(Duration::from_secs(1));
    arena.hold(&mut mob, ANSWER_TIME_MAX)
}

/// Small requests find one message of 4 MB, and nobody reads the answers.
fn searches(arena: &mut Arena<'_>) -> Result<(), String> {
    let by_key = "12 topic=own-keyed key=k maxNum=1 beginTimestamp=0 endTimestamp=9000000000000";
    let by_key = Attack { request_count: 16, ..arena.attack(Wire::Remoting, by_key, 12) };
    arena.endure([by_key, arena.attack(Wire::Remoting, "33 offset=$p", 150)]).map(drop)
}

/// Each small request makes the broker copy that message.
fn send_backs(arena: &mut Arena<'_>) -> Result<(), String> {
    let attack = arena.attack(Wire::Remoting, "36 group=own offset=$p delayLevel=1", 40);
    arena.endure([Attack { request_count: 16, ..attack }]).map(drop)
}

/// Each body of 4 KB expands to 4 MB.
fn compressed_bodies(arena: &mut Arena<'_>) -> Result<(), String> {
    let attack = arena.attack(Wire::Remoting, "10 topic=own-keyed sysFlag=1 zlib=<4000000:x>", 32);
    arena.endure([Attack { request_count: 200, reads: true, ..attack }]).map(drop)
}

/// One user leaves ever smaller half messages undecided. Another user must still begin a transaction.
fn half_messages(arena: &mut Arena<'_>) -> Result<(), String> {
    const HALF: &str = "properties=TRAN_MSG^Atrue^BPGROUP^A$u^BUNIQ_KEY^A$n";
    for (bytes, request_count) in [(4_000_000, 80), (100_000, 60), (1000, 200), (1, 50)] {
        let attack = arena.attack(Wire::Remoting, &format!("10 topic=own-keyed sysFlag=5 {HALF} zlib=<{bytes}:x>"), 1);
        arena.complete(attack.answered(request_count))?;
    }
    ask_as_bystander(arena, &format!("10 topic=$u {HALF} body=<100:x>"))
}

/// A user with a small quota polls in ever new groups. The broker must not create a topic for each group.
fn new_groups(arena: &mut Arena<'_>) -> Result<(), String> {
    const QUOTA_BYTES: usize = 64 * 1024;
    /// The least price of a topic.
    const TOPIC_BYTES: usize = 1024;
    let address = Some(arena.listeners.http);
    let quota = format!(r#"{{"user":"{OWNER}","limits":{{"declared_bytes_max":{QUOTA_BYTES}}}}}"#);
    http::call(address, "POST /v1/quotas", &quota).map_err(words)?;
    let pop = arena.attack(Wire::Remoting, "200050 topic=own-keyed consumerGroup=own-$n invisibleTime=60000", 4);
    arena.complete(pop.answered(500))?;
    let topics = http::fetch(address, "GET /v1/topics?contains=%25own-&limit=1000", "").map_err(words)?;
    match topics.matches("%own-").count() {
        count if count * TOPIC_BYTES > QUOTA_BYTES => Err(format!("the groups got {count} topics beyond the quota")),
        _ => ask_as_bystander(arena, "17 topic=$u-new readQueueNums=1 writeQueueNums=1 perm=6"),
    }
}

fn ask_as_bystander(arena: &Arena<'_>, text: &str) -> Result<(), String> {
    let answered = bystanders::ask(&arena.listeners, Wire::Remoting, &[text], ANSWER_TIME_MAX);
    answered.map(drop).map_err(|error| format!("a bystander's request {text:?}: {error}"))
}

/// Unauthenticated clients send large messages in calls that never end.
fn unfinished_calls(arena: &mut Arena<'_>) -> Result<(), String> {
    let attack = arena.attack(Wire::Grpc, "SendMessage 1( 4=<4000000:x> )", 160);
    let pace = Pace::Slow { first_percent: 95, bytes_per_s: 20_000 };
    arena.endure([Attack { identity: Identity::Unauthenticated, pace, reads: true, ..attack }]).map(drop)
}

/// Unauthenticated clients open thousands of calls on each connection, and send no message.
fn idle_calls(arena: &mut Arena<'_>) -> Result<(), String> {
    let attack = arena.attack(Wire::Grpc, "<4000 Telemetry open &>", 14);
    arena.complete(Attack { identity: Identity::Unauthenticated, reads: true, ..attack }).map(drop)
}

/// Unauthenticated clients send nothing but the PING and SETTINGS frames of HTTP/2.
fn pings(arena: &mut Arena<'_>) -> Result<(), String> {
    let frames = "hex <2000:0000080600000000000000000000000000000000040000000000>";
    let attack = Attack { identity: Identity::Unauthenticated, reads: true, ..arena.attack(Wire::Grpc, frames, 100) };
    arena.endure([Attack { request_count: 1000, ..attack }]).map(drop)
}

/// 4,000 devices return together, each to a backlog of 1 MB. They return again after a restart.
fn returning_fleet(arena: &mut Arena<'_>) -> Result<(), String> {
    const CONNECT: &str = "10 'MQTT 5i8 192i8 600i16 ( 17i8 86400 ) 'own-$n '$u '$k";
    let fleet = |text: &str| Attack {
        identity: Identity::Arriving,
        first_number: Some(0),
        ..arena.attack(Wire::Mqtt, text, 4000)
    };
    let subscribing = fleet(&format!("{CONNECT} & 82 1i16 ( ) 'own/config 1i8"));
    let returning = fleet(CONNECT);
    drop(arena.complete(Attack { reads: true, answer_count: 2, ..subscribing })?);
    let publisher = arena.attack(Wire::Mqtt, "32 'own/config 1i16 ( ) =<100000:x>", 1);
    arena.complete(publisher.answered(10))?;
    let mob = arena.endure([returning.clone()])?;
    arena.restart()?;
    drop(mob);
    arena.endure([returning]).map(drop)
}

/// Many clients subscribe to one retained message of 2 MB, and read nothing.
fn retained_unread(arena: &mut Arena<'_>) -> Result<(), String> {
    arena.endure([arena.attack(Wire::Mqtt, "82 1i16 ( ) 'own/large 1i8", 1500)]).map(drop)
}

/// One device stores ever smaller retained messages. New clients must still connect.
fn retained_hoard(arena: &mut Arena<'_>) -> Result<(), String> {
    for bytes in [1_000_000, 10_000, 1] {
        let attack = arena.attack(Wire::Mqtt, &format!("33 'own/$n 1i16 ( ) =<{bytes}:x>"), 1);
        arena.complete(attack.answered(300))?;
    }
    Ok(())
}

/// Each publish of 8 bytes names a topic of 60,000 bytes by its alias.
fn aliases(arena: &mut Arena<'_>) -> Result<(), String> {
    let text = "30 'own/<60000:a> ( 35i8 1i16 ) & hex <62500:3006000003230001>";
    let attack = Attack { request_count: 4, ..arena.attack(Wire::Mqtt, text, 16) };
    arena.endure([attack]).map(drop)
}
