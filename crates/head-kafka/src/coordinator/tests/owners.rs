// SPDX-License-Identifier: Apache-2.0
//! A property test of consumer groups: whatever clients of both protocols do, no partition has two owners.
//!
//! Answers get lost, old heartbeats arrive late, clients crash, and the broker restarts. No client of KIP-848 is ever
//! fenced, and in the end every subscribed partition has an owner.

use super::clients::{Next, Style, World};
use super::harness::topic_id;
use crate::coordinator::consumer::values::ConsumerValue;
use crate::coordinator::pairs::{self, Key};
use crate::wire::Text;
use crate::wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use proptest::prelude::*;

const CLIENT_COUNT: usize = 4;
const SUBSCRIPTIONS: [&[&str]; 3] = [&["a", "b"], &["a"], &["b"]];

#[derive(Clone, Copy, Debug)]
enum Step {
    Send(usize),
    /// The answer is lost.
    Lose(usize),
    Act(usize),
    /// A copy of a heartbeat from an earlier epoch arrives.
    Echo(usize),
    Subscribe(usize, usize),
    /// A new process takes the client's place, after a goodbye or after a crash.
    Replace {
        at: usize,
        style: Style,
        says_goodbye: bool,
    },
    Grow,
    Restart,
    /// Every client sends, and a second passes.
    Round,
}

fn style() -> impl Strategy<Value = Style> {
    prop_oneof![3 => Just(Style::New), 1 => Just(Style::Eager), 2 => Just(Style::Cooperative)]
}

fn step() -> impl Strategy<Value = Step> {
    let at = || 0..CLIENT_COUNT;
    prop_oneof![
        16 => at().prop_map(Step::Send),
        4 => at().prop_map(Step::Lose),
        8 => at().prop_map(Step::Act),
        2 => at().prop_map(Step::Echo),
        1 => (at(), 0..SUBSCRIPTIONS.len()).prop_map(|(at, choice)| Step::Subscribe(at, choice)),
        3 => (at(), style(), any::<bool>())
            .prop_map(|(at, style, says_goodbye)| Step::Replace { at, style, says_goodbye }),
        1 => Just(Step::Grow),
        2 => Just(Step::Restart),
        2 => Just(Step::Round),
    ]
}

struct Run {
    world: World,
    /// Each client's last report of its partitions.
    reports: [Option<ConsumerGroupHeartbeatRequest>; CLIENT_COUNT],
    /// The planted bug: a restart forgets the partitions under revocation.
    forgets_revocations: bool,
}

impl Run {
    fn step(&mut self, step: Step) {
        let world = &mut self.world;
        match step {
            Step::Lose(at) if world.clients[at].style == Style::New => world.send_and_lose(at),
            Step::Send(at) | Step::Lose(at) => {
                let client = &world.clients[at];
                if client.style == Style::New && client.epoch > 0 && client.tells_owned && !client.tells_all {
                    self.reports[at] = Some(client.heartbeat());
                }
                world.send(at);
            }
            Step::Act(at) => world.act(at),
            Step::Echo(at) => {
                if let Some(copy) = self.reports[at].clone().filter(|copy| copy.member_epoch < world.clients[at].epoch)
                {
                    world.send_unheard(&World::ask_of(copy));
                }
            }
            // A classic client changes its subscription only between rebalances.
            Step::Subscribe(at, _) if !matches!(world.clients[at].next, Next::Join | Next::Heartbeat) => {}
            Step::Subscribe(at, choice) => {
                let client = &mut world.clients[at];
                client.topics = SUBSCRIPTIONS[choice].iter().map(|name| Text::from(*name)).collect();
                (client.tells_all, client.next) = (true, Next::Join);
            }
            // The answer to a waiting request would reach the successor.
            Step::Replace { at, .. } if world.clients[at].next == Next::Nothing => {}
            Step::Replace { at, style, says_goodbye } => {
                if says_goodbye {
                    world.leave(at, -1);
                }
                (world.clients[at], self.reports[at]) = (world.client(style, SUBSCRIPTIONS[0]), None);
            }
            Step::Grow => world.put_topic("b", world.counts["b"] + 1),
            Step::Restart => {
                if self.forgets_revocations {
                    self.forget_revocations();
                }
                self.world.restart();
            }
            Step::Round => {
                (0..CLIENT_COUNT).for_each(|at| world.send(at));
                world.wait(1_000);
            }
        }
    }

    fn forget_revocations(&mut self) {
        for (key, value) in &mut self.world.harness.pairs {
            if matches!(Key::decode(key), Ok(Key::Consumer { .. })) {
                let stored: ConsumerValue = pairs::decode(value.clone()).unwrap();
                *value = pairs::encode(&ConsumerValue { revoking: Vec::new(), ..stored });
            }
        }
    }

    fn check(&self) -> Result<(), String> {
        if let Some(partition) = self.world.shared_partition() {
            return Err(format!("{partition:?} has two owners"));
        }
        match self.world.clients.iter().find(|client| client.style == Style::New && !client.errors.is_empty()) {
            Some(client) => Err(format!("fenced: {client:?}")),
            None => Ok(()),
        }
    }
}

fn play(styles: [Style; CLIENT_COUNT], steps: &[Step], forgets_revocations: bool) -> Result<(), String> {
    let mut world = World::new(&[("a", 5), ("b", 2)]);
    for style in styles {
        world.add(style, SUBSCRIPTIONS[0]);
    }
    let mut run = Run { world, reports: Default::default(), forgets_revocations };
    let calm_round = (0..CLIENT_COUNT).map(Step::Act).chain([Step::Round]);
    let calm: Vec<Step> = calm_round.cycle().take(20 * (CLIENT_COUNT + 1)).collect();
    steps.iter().chain(&calm).try_for_each(|step| {
        run.step(*step);
        run.check()
    })?;
    // A classic leader notices new partitions in its metadata, and joins again.
    run.world
        .clients
        .iter_mut()
        .filter(|client| client.next == Next::Heartbeat)
        .for_each(|client| client.next = Next::Join);
    run.world.settle(&Vec::from_iter(0..CLIENT_COUNT));
    for (name, count) in &run.world.counts {
        let clients = &run.world.clients;
        let readers: Vec<_> = clients.iter().filter(|client| client.topics.contains(&Text::from(&**name))).collect();
        let owned = readers.iter().flat_map(|client| &client.owned).filter(|(topic, _)| *topic == topic_id(name));
        if !readers.is_empty() && owned.count() != *count {
            return Err(format!("{name} has partitions without an owner: {clients:?}"));
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 2, ..ProptestConfig::default() })]

    #[test]
    fn no_partition_ever_has_two_owners(
        styles in [style(), style(), style(), style()],
        steps in prop::collection::vec(step(), 1..150),
    ) {
        prop_assert_eq!(play(styles, &steps, false), Ok(()));
    }
}

#[test]
fn the_property_fails_if_a_restart_forgets_a_revocation() {
    let steps = [Step::Send(0), Step::Act(0), Step::Send(1), Step::Lose(0), Step::Restart, Step::Send(1), Step::Act(1)];
    assert_eq!(play([Style::New; CLIENT_COUNT], &steps, false), Ok(()));
    assert!(play([Style::New; CLIENT_COUNT], &steps, true).is_err_and(|why| why.ends_with("has two owners")));
}

#[test]
fn a_report_confirms_no_revocation_whose_answer_was_lost() {
    use Step::{Act, Lose, Send};
    // Client 0 takes up its first assignment late, after two reports that it owns nothing.
    let steps = [Send(0), Send(1), Lose(0), Lose(0), Send(1), Act(1), Act(0)];
    assert_eq!(play([Style::New; CLIENT_COUNT], &steps, false), Ok(()));
}
