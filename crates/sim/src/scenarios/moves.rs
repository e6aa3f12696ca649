// SPDX-License-Identifier: Apache-2.0
//! Planned moves under the clients of queues. Without any other mishap, no client may notice a move.
//!
//! Owns: the clients, which send kernel commands to a node's router. Must not know: the moments of the moves.
//!
//! Each record must arrive exactly once, never marked as redelivered, and no session may lose its shard. A crash at the
//! end must still end the volatile queues.

use super::drive::{self, Checked, Drive, Planned};
use super::kernel::plan::draw_options;
use super::run::{Outcome, Setup};
use crate::broker::Seat;
use crate::fleet::Layout;
use crate::history::History;
use crate::process::Output;
use crate::rng::Rng;
use crate::world::{Death, World};
use kernel::api::origin::Origin;
use kernel::api::queue::{
    Consume, DeclareQueue, Lease, Lifetime, QueueError, QueueSettings, Route, Settle, SettleAction,
};
use kernel::auth::Principal;
use kernel::ledger::queue::ConsumerId;
use kernel::{Command, Ctx, Reply};
use model::batch::{NewRecord, build};
use model::{ConnectionId, NamespaceId, RequestId, ShardId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

const CLIENT_COUNT: usize = 4;
const PACE_US: u64 = 100_000;
const SETTLE_US_MAX: u64 = 120_000_000;
/// A durable queue that all clients consume.
const WORK: &str = "work";
/// A volatile queue that nobody consumes before the end, so its records overflow.
const BACKLOG: &str = "backlog";

#[derive(Clone, Copy, Debug)]
enum Step {
    /// `queue` names a client's exclusive queue, or else one of the two shared queues.
    Send {
        client: usize,
        queue: usize,
        bytes: usize,
    },
    Ack {
        client: usize,
    },
    /// The previous visitor leaves, and a new visitor declares an exclusive queue.
    Visit,
}

struct Client {
    seat: Seat,
    leases: VecDeque<Lease>,
}

struct Run {
    world: World,
    rng: Rng,
    /// By connection. The clients after the first `CLIENT_COUNT` are visitors.
    clients: Vec<Client>,
    request_id: u64,
    /// The request ids of the open publishes, which also number the records.
    sends: BTreeSet<u64>,
    replies: BTreeMap<u64, Reply>,
    confirmed: BTreeSet<u64>,
    delivered: BTreeSet<u64>,
}

/// Runs a seed on a cluster.
pub fn run(setup: &Setup) -> Outcome {
    let (options, _) = draw_options(setup.seed, setup.shard_count);
    let mut rng = Rng::of(setup.seed, 13);
    let plan = (0..200).map(|_| {
        let client = rng.below(CLIENT_COUNT as u64) as usize;
        let queue = rng.below(CLIENT_COUNT as u64 + 6) as usize;
        let step = match rng.below(100) {
            0..50 => Step::Send { client, queue, bytes: rng.magnitude(12) as usize },
            50..90 => Step::Ack { client },
            _ => Step::Visit,
        };
        Planned { gap_us: 0, step }
    });
    let world = World::new(setup.seed, options.settings.clone(), options.knobs);
    let run = Run {
        world,
        rng: Rng::of(setup.seed, 14),
        clients: Default::default(),
        request_id: 0,
        sends: Default::default(),
        replies: Default::default(),
        confirmed: Default::default(),
        delivered: Default::default(),
    };
    drive::play(
        &Setup { layout: Some(Layout::Cluster), ..setup.clone() },
        &options.settings,
        plan.collect(),
        run,
        Run::play,
    )
}

fn ctx(client: usize) -> Ctx {
    Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection: ConnectionId(client as u64 + 1) }
}

fn own_queue(client: usize) -> String {
    format!("own-{client}")
}

fn declare(name: &str, life: Option<Lifetime>) -> Command {
    let settings = life.map(|life| Arc::new(QueueSettings { life, ..QueueSettings::default() }));
    Command::DeclareQueue(DeclareQueue { name: name.into(), settings, by_policy: false })
}

impl Run {
    fn play(&mut self, plan: &[(usize, Planned<Step>)]) -> Checked {
        self.world.fleet.iter_mut().for_each(|fleet| fleet.only_hand_over());
        self.world.heal();
        self.start()?;
        self.rest()?;
        for client in 0..CLIENT_COUNT {
            self.connect();
            self.call(client, declare(WORK, Some(Lifetime::Durable)))?;
            self.consume(client, &own_queue(client), 1)?;
            self.consume(client, WORK, 2)?;
        }
        self.call(0, declare(BACKLOG, Some(Lifetime::Volatile)))?;
        self.carry_out(plan)?;
        self.rest()?;
        self.consume(0, BACKLOG, 3)?;
        self.wait(PACE_US, SETTLE_US_MAX, |run| {
            (0..CLIENT_COUNT).for_each(|client| while run.ack(client) {});
            let missing = run.confirmed.difference(&run.delivered).next().or(run.sends.first());
            missing.map(|number| format!("record {number} has not arrived"))
        })?;
        for visitor in CLIENT_COUNT..self.clients.len() - 1 {
            self.expect_no_queue(&own_queue(visitor), "its holder")?;
        }
        self.crash_after_a_move()
    }

    /// The state of a move must serve only once, even if no frame follows the move.
    fn crash_after_a_move(&mut self) -> Checked {
        self.run_for(10 * PACE_US)?;
        self.world.fleet.iter_mut().for_each(|fleet| fleet.hand_over(ShardId::META));
        self.run_for(10 * PACE_US)?;
        self.rest()?;
        self.die(Death::Kill)?;
        self.rest()?;
        self.clients[0].seat = self.world.seats()[0];
        self.expect_no_queue(BACKLOG, "a crash")
    }

    fn rest(&mut self) -> Checked {
        self.wait(PACE_US, SETTLE_US_MAX, |run| run.world.fleet().find_unrest().map(Into::into))
    }

    fn expect_no_queue(&mut self, name: &str, ended_by: &str) -> Checked {
        match self.call(0, declare(name, None))? {
            Reply::Queue(Err(QueueError::NoQueue)) => Ok(()),
            reply => Err(format!("the queue {name} has outlived {ended_by}: {reply:?}")),
        }
    }

    /// Adds a client with an exclusive queue.
    fn connect(&mut self) {
        let client = self.clients.len();
        let seat = self.rng.pick(&self.world.seats());
        self.clients.push(Client { seat, leases: VecDeque::new() });
        self.submit(client, declare(&own_queue(client), Some(Lifetime::Connection(ctx(client).connection))));
    }

    fn consume(&mut self, client: usize, queue: &str, consumer: u64) -> Checked {
        let consume = Consume {
            queue: queue.into(),
            consumer: ConsumerId(consumer),
            priority: 0,
            no_ack: false,
            exclusive: false,
            records_max: Some(3),
            pool: None,
            available_bytes: u64::MAX,
        };
        match self.call(client, Command::Consume(consume))? {
            Reply::Done(Ok(_)) => Ok(()),
            reply => Err(format!("a consumer of {queue} cannot start: {reply:?}")),
        }
    }

    fn ack(&mut self, client: usize) -> bool {
        let Some(lease) = self.clients[client].leases.pop_front() else { return false };
        self.submit(client, Command::Settle(Settle { leases: vec![lease], how: SettleAction::Ack }));
        true
    }

    fn submit(&mut self, client: usize, command: Command) {
        self.request_id += 1;
        if let Some(broker) = self.world.broker(self.clients[client].seat) {
            broker.submit(ShardId::META, &ctx(client), RequestId(self.request_id), command);
        }
    }

    fn call(&mut self, client: usize, command: Command) -> Result<Reply, String> {
        self.submit(client, command);
        let request_id = self.request_id;
        self.await_answer("a command", |run| run.replies.remove(&request_id))
    }

    fn answered(&mut self, request_id: u64, reply: Reply) -> Checked {
        match reply {
            reply if !self.sends.remove(&request_id) => drop(self.replies.insert(request_id, reply)),
            Reply::Routed(Ok(routed)) if routed.queues == 1 => _ = self.confirmed.insert(request_id),
            // The memory of volatile queues is small.
            Reply::Routed(Ok(routed)) if routed.refused > 0 => {}
            Reply::Routed(Err(QueueError::Overloaded { .. })) => {}
            reply => return Err(format!("a publisher notices a planned move: {reply:?}")),
        }
        Ok(())
    }
}

impl Drive for Run {
    type Step = Step;
    const REMOTE_CLIENTS: bool = true;

    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn take_history(&mut self) -> History {
        History::default()
    }

    fn step(&mut self, step: Step) -> Checked {
        match step {
            Step::Send { client, queue, bytes } => {
                let name = match queue {
                    ..CLIENT_COUNT => own_queue(queue),
                    _ => [WORK, BACKLOG][queue % 2].to_owned(),
                };
                let number = self.request_id + 1;
                let origin = Origin::of_head(255);
                let value = Some(vec![0; bytes].into());
                let record = NewRecord { timestamp_ms: number as i64, value, ..NewRecord::default() };
                let route = Route::plain("".into(), vec![name.into()], build(&[record], origin.numbering()), origin);
                self.sends.insert(number);
                self.submit(client, Command::Route(Box::new(route)));
            }
            Step::Ack { client } => _ = self.ack(client),
            Step::Visit => {
                let last = self.clients.len() - 1;
                if last >= CLIENT_COUNT
                    && let Some(broker) = self.world.broker(self.clients[last].seat)
                {
                    broker.leave(&ctx(last));
                }
                self.connect();
            }
        }
        Ok(())
    }

    fn take(&mut self, outputs: Vec<Output>) -> Checked {
        for output in outputs {
            match output {
                Output::Reply { request_id, reply, .. } => self.answered(request_id.0, reply)?,
                Output::Deliver { connection, deliveries } => {
                    for delivery in deliveries {
                        if delivery.redelivered || !self.delivered.insert(delivery.timestamp_ms as u64) {
                            return Err(format!("a planned move repeats record {}", delivery.timestamp_ms));
                        }
                        self.clients[connection.0 as usize - 1].leases.push_back(delivery.lease);
                    }
                }
                other => return Err(format!("a session notices a planned move: {other:?}")),
            }
        }
        Ok(())
    }

    fn act(&mut self) -> Result<bool, String> {
        Ok(false)
    }

    fn due_after(&self, _now_us: u64) -> Option<u64> {
        None
    }

    fn died(&mut self, _death: Death) {}
}
