// SPDX-License-Identifier: Apache-2.0
//! The coordinator with scripted workers, and against a plain model.

use crate::coordinator::SqlJobs;
use crate::message::*;
use crate::sharing::{PAUSE_US_MAX, PAUSE_US_MIN};
use kernel::Ctx;
use kernel::api::coordinator::{Coordinator, CoordinatorCall, LogCapacity, RequestClass, ShardChange, StateStore};
use kernel::auth::access::SUPERUSER;
use kernel::auth::entries::{AuthEntry, AuthEntryKey, UserDefinition};
use kernel::auth::{Access, Principal};
use model::{ConnectionId, NamespaceId, Now, RequestId, TopicId};
use proptest::prelude::*;
use sql_api::NO_WORKER;
use sql_api::job::{Definition, End, Kind, Object, Report, State, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const SECOND_US: u64 = 1_000_000;
const TOPIC: [u8; 16] = [7; 16];

struct HomeShard {
    machine: SqlJobs,
    access: Access,
    now_us: u64,
    pair_count: usize,
    id_last: u64,
}

/// A worker that runs exactly its assignments.
struct Worker {
    beat: Beat,
    /// Ids by name.
    jobs: BTreeMap<String, u64>,
}

fn owner(name: &str) -> Owner {
    Owner { name: name.to_owned(), mark: "first".to_owned() }
}

fn worker(name: &str) -> Worker {
    let worker = WorkerId { name: name.to_owned(), user: None };
    let beat = Beat {
        worker,
        instance: 1,
        jobs_max: 64,
        jobs_elsewhere: 0,
        keeps_tables: true,
        sandboxed: None,
        reports: Vec::new(),
    };
    Worker { beat, jobs: BTreeMap::new() }
}

fn fixed(kind: Kind, topic: &str, user: &str) -> Fixed {
    let statement = "CREATE".to_owned();
    let plan = "plan".to_owned();
    let definition = Definition { kind, statement, topic: topic.to_owned(), inputs: vec!["in".to_owned()], plan };
    Fixed {
        owner: owner(user),
        address: [127, 0, 0, 1].into(),
        created_at_ms: 1,
        definition,
        topic_id: (kind == Kind::Table).then_some(TOPIC),
    }
}

impl HomeShard {
    fn new() -> HomeShard {
        let mut home_shard =
            HomeShard { machine: SqlJobs::default(), access: Access::default(), now_us: 0, pair_count: 0, id_last: 0 };
        home_shard.set_user("ann", Some("first"));
        home_shard.set_user("bob", Some("first"));
        home_shard
    }

    fn set_user(&mut self, name: &str, mark: Option<&str>) {
        let settings = mark.map(|mark| (OWNER_MARK.into(), mark.into())).into_iter().collect();
        let account = UserDefinition { tags: vec![SUPERUSER.into()], settings, ..UserDefinition::default() };
        self.access.apply(AuthEntryKey::User(name.into()), Some(AuthEntry::User(account)));
        self.machine.observe(ShardChange::Access(&Arc::new(self.access.clone())));
    }

    fn ask(&mut self, request: &Request) -> Answer {
        // Unchecked: the coordinator asks for no right.
        let ctx = Ctx { principal: Principal::System, namespace: NamespaceId::DEFAULT, connection: ConnectionId(1) };
        let input = request.encode();
        let call = CoordinatorCall {
            now: Now { mono_us: self.now_us, wall_ms: 0 },
            ctx: &ctx,
            request_id: RequestId(0),
            input: &input,
            capacity: &Default::default(),
        };
        let decision = self.machine.handle(call);
        assert!(decision.pairs.is_empty() || self.machine.classify(&input) != RequestClass::Query);
        for pair in &decision.pairs {
            assert!(self.machine.knows(&pair.key, pair.value.as_deref()));
            self.machine.apply(pair);
        }
        self.pair_count += decision.pairs.len();
        Answer::decode(&decision.replies[0].2).unwrap()
    }

    fn restart(&mut self) {
        let mut machine = SqlJobs::default();
        self.machine.snapshot(&mut |pair| {
            assert_eq!(self.machine.get(&pair.key), pair.value);
            machine.apply(&pair);
        });
        machine.observe(ShardChange::Access(&Arc::new(self.access.clone())));
        self.machine = machine;
    }

    fn create(&mut self, name: &str, fixed: Fixed) -> Answer {
        self.id_last += 1;
        self.ask(&Request::Create { name: name.to_owned(), id: self.id_last, fixed })
    }

    fn sinks(&mut self, names: &[&str]) {
        for name in names {
            assert_eq!(self.create(name, fixed(Kind::Sink, name, "ann")), Answer::Done);
        }
    }

    fn objects(&mut self) -> BTreeMap<String, Object> {
        let Answer::Objects(shown) = self.ask(&Request::List) else { panic!("no list") };
        shown.into_iter().map(|shown| (shown.object.name.clone(), shown.object)).collect()
    }

    fn job(&mut self, name: &str) -> Object {
        self.objects().remove(name).unwrap()
    }

    fn control(&mut self, name: &str, verb: Verb) {
        let id = self.job(name).id;
        assert_eq!(self.ask(&Request::Control { name: Name::statement(name), id, verb }), Answer::Done);
    }

    /// Sends a heartbeat, in which one job may have ended.
    fn beat(&mut self, worker: &mut Worker, ended: Option<(&str, End)>) {
        let reports = worker.jobs.iter().map(|(name, &id)| Report {
            namespace: String::new(),
            id,
            status: Some(Status::default()),
            end: ended.clone().filter(|(ended, _)| ended == name).map(|(_, end)| end),
        });
        worker.beat.reports = reports.map(|report| Reported::new(NamespaceId::DEFAULT.0, report)).collect();
        let Answer::Assigned(jobs) = self.ask(&Request::Heartbeat(worker.beat.clone())) else { panic!("refused") };
        worker.jobs = jobs.into_iter().map(|job| (job.name, job.id)).collect();
    }

    fn pass(&mut self, seconds: u64, workers: &mut [&mut Worker]) {
        for _ in 0..seconds {
            self.now_us += SECOND_US;
            workers.iter_mut().for_each(|worker| self.beat(worker, None));
        }
    }
}

/// Two workers with two jobs each.
fn busy_home_shard() -> (HomeShard, Worker, Worker) {
    let mut home_shard = HomeShard::new();
    let mut a = worker("a");
    let mut b = worker("b");
    home_shard.pass(1, &mut [&mut a, &mut b]);
    home_shard.sinks(&["p", "q", "r", "s"]);
    home_shard.pass(3, &mut [&mut a, &mut b]);
    assert_eq!((a.jobs.len(), b.jobs.len()), (2, 2));
    (home_shard, a, b)
}

#[test]
fn one_user_cannot_take_all_jobs_of_a_worker() {
    let mut home_shard = HomeShard::new();
    let mut a = worker("a");
    (10..74).for_each(|number| home_shard.sinks(&[&number.to_string()]));
    home_shard.pass(2, &mut [&mut a]);
    assert_eq!(a.jobs.len(), 51);
    assert!(home_shard.job("73").reason.unwrap().contains("its share"));
    home_shard.create("late", fixed(Kind::Sink, "late", "bob"));
    home_shard.pass(1, &mut [&mut a]);
    assert!(a.jobs.contains_key("late"));
}

#[test]
fn jobs_stay_through_a_restart_and_a_pause_of_the_broker_and_nothing_is_written() {
    let (mut home_shard, mut a, mut b) = busy_home_shard();
    let before = (home_shard.objects(), home_shard.pair_count);
    home_shard.restart();
    home_shard.pass(3, &mut [&mut b]);
    home_shard.pass(3, &mut [&mut b, &mut a, &mut worker("c")]);
    home_shard.now_us += 60 * SECOND_US;
    home_shard.pass(10, &mut [&mut a, &mut b]);
    assert_eq!((home_shard.objects(), home_shard.pair_count), before);
}

#[test]
fn a_mirror_gives_no_job_to_a_worker_and_writes_nothing_until_its_promotion() {
    let (mut home_shard, mut a, _) = busy_home_shard();
    let pair_count = home_shard.pair_count;
    home_shard.machine.set_suspended(Now::default(), NamespaceId::DEFAULT, true);
    home_shard.pass(10, &mut [&mut a]);
    assert_eq!((a.jobs.len(), home_shard.job("p").state, home_shard.pair_count), (0, Some(State::Waiting), pair_count));
    home_shard.machine.set_suspended(Now::default(), NamespaceId::DEFAULT, false);
    home_shard.pass(3, &mut [&mut a]);
    assert_eq!(a.jobs.len(), 4);
}

#[test]
fn the_jobs_of_a_silent_worker_move_after_five_seconds_and_its_reports_no_longer_count() {
    let (mut home_shard, mut a, mut b) = busy_home_shard();
    home_shard.pass(4, &mut [&mut b]);
    assert_eq!(b.jobs.len(), 2);
    home_shard.pass(1, &mut [&mut b]);
    assert_eq!(b.jobs.len(), 4);
    home_shard.beat(&mut a, Some(("p", End::Failed("fenced".to_owned()))));
    let job = home_shard.job("p");
    assert_eq!((job.state, job.restarts, a.jobs.len()), (Some(State::Starting), 1, 0));
    assert_eq!(job.reason.unwrap(), "the worker a fell silent");
}

#[test]
fn a_new_instance_gets_the_jobs_at_once_and_the_old_instance_is_refused() {
    let (mut home_shard, a, _) = busy_home_shard();
    let mut again = worker("a");
    again.beat.instance = 2;
    home_shard.beat(&mut again, None);
    assert_eq!((&again.jobs, home_shard.job("p").restarts), (&a.jobs, 1));
    assert_eq!(home_shard.ask(&Request::Heartbeat(a.beat)), Answer::Refused(Refusal::Replaced));
}

#[test]
fn each_crash_doubles_the_pause_until_the_job_has_run_well() {
    let mut home_shard = HomeShard::new();
    let mut a = worker("a");
    home_shard.sinks(&["p"]);
    home_shard.beat(&mut a, None);
    let pause_us = |home_shard: &mut HomeShard, a: &mut Worker| {
        let crashed_us = home_shard.now_us;
        home_shard.beat(a, Some(("p", End::Crashed("signal 9".to_owned()))));
        assert_eq!(
            (home_shard.job("p").state, home_shard.job("p").reason.unwrap().as_str()),
            (Some(State::Waiting), "signal 9")
        );
        while a.jobs.is_empty() {
            home_shard.now_us += PAUSE_US_MIN;
            home_shard.beat(a, None);
        }
        home_shard.now_us - crashed_us
    };
    let pauses_ms: Vec<u64> = (0..8).map(|_| pause_us(&mut home_shard, &mut a) / 1000).collect();
    assert_eq!(pauses_ms, [500, 1000, 2000, 4000, 8000, 16_000, 30_000, 30_000]);
    home_shard.pass(PAUSE_US_MAX / SECOND_US + 1, &mut [&mut a]);
    assert_eq!((pause_us(&mut home_shard, &mut a), home_shard.job("p").restarts), (PAUSE_US_MIN, 9));
}

#[test]
fn a_failure_is_stored_as_one_short_line() {
    let (mut home_shard, mut a, _) = busy_home_shard();
    home_shard.beat(&mut a, Some(("p", End::Failed(format!("\x1b[2J\n{}", "é".repeat(9999))))));
    home_shard.restart();
    let job = home_shard.job("p");
    let reason = job.reason.unwrap();
    assert_eq!((job.state, reason.len(), &reason[..7]), (Some(State::Failed), TEXT_BYTES_MAX - 1, " [2J é"));
}

#[test]
fn a_full_disk_gets_no_pair_and_keeps_every_job_in_its_place() {
    let (mut home_shard, mut a, _) = busy_home_shard();
    let before = (a.jobs.clone(), home_shard.pair_count);
    home_shard.machine.observe(ShardChange::LogCapacity(LogCapacity::Scarce));
    home_shard.beat(&mut a, Some(("p", End::Crashed("no room".to_owned()))));
    assert_eq!(a.jobs.len(), 1);
    home_shard.pass(9, &mut [&mut a]);
    assert_eq!((a.jobs, home_shard.pair_count), before);
}

#[test]
fn a_new_user_of_the_same_name_inherits_no_job() {
    let (mut home_shard, mut a, _) = busy_home_shard();
    for mark in [None, Some("second")] {
        home_shard.set_user("ann", mark);
        home_shard.beat(&mut a, None);
        assert_eq!((a.jobs.len(), home_shard.job("p").state), (0, Some(State::Failed)));
    }
}

#[test]
fn a_table_needs_a_worker_that_reaches_its_folder_and_ends_with_its_topic() {
    let mut home_shard = HomeShard::new();
    let mut a = worker("a");
    home_shard.create("t", fixed(Kind::Table, "t", "ann"));
    assert_eq!(home_shard.job("t").reason.unwrap(), NO_WORKER);
    a.beat.keeps_tables = false;
    home_shard.beat(&mut a, None);
    assert!(a.jobs.is_empty() && home_shard.job("t").reason.unwrap().contains("tables.url"));
    assert_eq!(home_shard.create("t", fixed(Kind::Source, "t", "ann")), Answer::Done);
    assert_eq!(home_shard.machine.forget_topic(TopicId(TOPIC)).len(), 2);
    assert_eq!(home_shard.job("t").definition.kind, Kind::Source);
}

#[test]
fn a_state_topic_has_one_writer() {
    let mut home_shard = HomeShard::new();
    home_shard.sinks(&["p", "q.state"]);
    let shares = |topic: &str| Answer::Refused(Refusal::SharesState(topic.to_owned()));
    assert_eq!(home_shard.create("x", fixed(Kind::Sink, "p.state", "bob")), shares("p.state"));
    assert_eq!(home_shard.create("q", fixed(Kind::View, "q", "bob")), shares("q.state"));
    assert_eq!(home_shard.create("y", fixed(Kind::Sink, "p", "bob")), Answer::Done);
}

#[test]
fn objects_and_workers_are_bounded_and_a_purge_frees_all() {
    let mut home_shard = HomeShard::new();
    let mut large = fixed(Kind::Source, "t", "ann");
    large.definition.plan = "x".repeat(1 << 20);
    let stored = (0..99).take_while(|at| home_shard.create(&format!("s{at}"), large.clone()) == Answer::Done).count();
    assert_eq!(stored, 7);
    home_shard.ask(&Request::Purge);
    assert_eq!(home_shard.machine.held_bytes(), 0);
    let is_admitted = |home_shard: &mut HomeShard, at: usize| {
        let worker = WorkerId { name: format!("w{at}"), user: Some(owner("bob")) };
        home_shard.ask(&Request::Heartbeat(Beat { worker, ..self::worker("").beat })) == Answer::Assigned(Vec::new())
    };
    assert_eq!((0..99).filter(|at| is_admitted(&mut home_shard, *at)).count(), 16);
    home_shard.now_us += 5 * SECOND_US;
    assert!(is_admitted(&mut home_shard, 99));
}

#[derive(Clone, Debug)]
enum Step {
    Create(usize),
    Control(usize, Verb),
    End(usize, End),
    /// Stops a worker, or starts a new instance.
    Toggle(usize),
    Restart,
    Pass(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let verb = prop::sample::select(vec![Verb::Pause, Verb::Resume, Verb::Replay { id: 0 }, Verb::Drop]);
    let end = prop::sample::select(vec![End::Crashed("crash".to_owned()), End::Failed("failure".to_owned())]);
    prop_oneof![
        4 => (0..8usize).prop_map(Step::Create),
        3 => (0..8usize, verb).prop_map(|(job, verb)| Step::Control(job, verb)),
        2 => (0..3usize, end).prop_map(|(worker, end)| Step::End(worker, end)),
        2 => (0..3usize).prop_map(Step::Toggle),
        1 => Just(Step::Restart),
        4 => (1..7u64).prop_map(Step::Pass),
    ]
}

/// The owner of a job in the model. Ann owns the even jobs.
fn user_of(job: &str) -> &'static str {
    if job.as_bytes()[0].is_multiple_of(2) { "ann" } else { "bob" }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    /// The model is a map from a job's name to its id and its halt. Workers 0 and 1 are shared; worker 2 is Bob's.
    #[test]
    fn every_job_that_can_run_ends_up_on_exactly_one_fitting_worker(steps in prop::collection::vec(step(), 0..40)) {
        let mut home_shard = HomeShard::new();
        let mut model = BTreeMap::<String, (u64, Option<State>)>::new();
        let mut workers = ["a", "b", "c"].map(worker);
        let mut is_up = [true; 3];
        workers.iter_mut().for_each(|worker| worker.beat.jobs_max = 3);
        workers[2].beat.worker.user = Some(owner("bob"));
        for step in steps.into_iter().chain([Step::Pass(PAUSE_US_MAX / SECOND_US + 7)]) {
            match step {
                Step::Create(job) => {
                    let name = job.to_string();
                    let answer = home_shard.create(&name, fixed(Kind::Sink, &name, user_of(&name)));
                    prop_assert_eq!(answer == Answer::Refused(Refusal::Exists), model.contains_key(&name));
                    model.entry(name).or_insert((home_shard.id_last, None));
                }
                Step::Control(job, mut verb) => {
                    let name = job.to_string();
                    let Some((id, halt)) = model.get_mut(&name) else { continue };
                    match &mut verb {
                        Verb::Pause => *halt = halt.or(Some(State::Paused)),
                        Verb::Resume => *halt = None,
                        Verb::Replay { id: new } => {
                            home_shard.id_last += 1;
                            (*id, *new, *halt) = (home_shard.id_last, home_shard.id_last, None);
                        }
                        Verb::Drop => drop(model.remove(&name)),
                    }
                    home_shard.control(&name, verb);
                }
                Step::End(at, end) if is_up[at] => {
                    home_shard.beat(&mut workers[at], None);
                    let Some(name) = workers[at].jobs.keys().next().cloned() else { continue };
                    model.get_mut(&name).unwrap().1 = matches!(end, End::Failed(_)).then_some(State::Failed);
                    home_shard.beat(&mut workers[at], Some((&name, end)));
                    prop_assert!(!workers[at].jobs.contains_key(&name));
                }
                Step::End(..) => {}
                Step::Toggle(at) => {
                    is_up[at] = !is_up[at];
                    workers[at].beat.instance += 1;
                    workers[at].jobs.clear();
                }
                Step::Restart => home_shard.restart(),
                Step::Pass(seconds) => {
                    let mut up: Vec<_> = workers.iter_mut().zip(is_up).filter(|it| it.1).map(|it| it.0).collect();
                    let before: Vec<_> = up.iter().map(|worker| worker.jobs.clone()).collect();
                    let connections = home_shard.objects();
                    home_shard.pass(seconds, &mut up);
                    for (worker, before) in up.iter().zip(before) {
                        prop_assert!(worker.jobs.len() <= 3);
                        let name = Some(worker.beat.worker.to_string());
                        let held = |job: &String, id: u64| {
                            connections.get(job).is_some_and(|it| it.worker == name && it.id == id)
                        };
                        let has_moved = before.iter().any(|(job, id)| held(job, *id) && !worker.jobs.contains_key(job));
                        prop_assert!(!has_moved);
                    }
                }
            }
            let halt = |state: Option<State>| state.filter(|state| matches!(state, State::Paused | State::Failed));
            let stored = home_shard.objects().into_iter().map(|(name, it)| (name, (it.id, halt(it.state))));
            prop_assert_eq!(&stored.collect::<BTreeMap<_, _>>(), &model);
            prop_assert!(workers[2].jobs.keys().all(|job| user_of(job) == "bob"));
        }
        let mut running = BTreeSet::new();
        for (name, id) in workers.iter().flat_map(|worker| &worker.jobs) {
            prop_assert!(running.insert(name) && model[name] == (*id, None));
        }
        for (name, _) in model.iter().filter(|(name, (_, halt))| halt.is_none() && !running.contains(name)) {
            // The last place of a shared worker is kept for a user who has no job there.
            let has_job = |at: usize| workers[at].jobs.keys().any(|job| user_of(job) == user_of(name));
            let has_capacity = |at: usize| workers[at].jobs.len() < if at < 2 && has_job(at) { 2 } else { 3 };
            let could_run = |at: usize| is_up[at] && has_capacity(at) && (at < 2 || user_of(name) == "bob");
            prop_assert!(!(0..3).any(could_run), "{} waits", name);
        }
    }
}
