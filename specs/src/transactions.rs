// SPDX-License-Identifier: Apache-2.0
//! The transactions of one writer, between its client, the home shard and the remote owner of one partition.
//!
//! Source: `docs/internals/transactions.md`, KIP-360, KIP-890. Must not know: bytes, offsets, clocks or bounds.
//!
//! - Each transaction writes one record and stages one note. The client may abort at any step.
//! - The client may abandon a connection. Its request then arrives at any later time, or never, and nobody reads the
//!   reply. A copy that arrives at once stands for a lost reply.
//! - A step is one durable frame, because replies, transfers and confirmations wait for their frame.
//! - Either shard may crash between any two steps, any number of times. Delayed requests survive on other nodes.
//!
//! The model asks two things of a client. A connection carries one request of the writer at a time. A client of the
//! old protocol that gives up a batch raises its epoch before its next transaction (KIP-360).

use crate::search::Model;

const TRANSACTIONS: u8 = 3;
/// The number of delayed requests at one time.
const COPIES: usize = 2;
/// The link has room for this many unconfirmed transfers. `Open` waits for room, and leaves room for its `End`.
const TRANSFERS: usize = 4;

type Epoch = u8;
/// A set with one bit for each transaction.
type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The client joins explicitly, and consecutive transactions share an epoch.
    Old,
    /// KIP-890 version 2: a write joins, and every end raises the epoch.
    Bumping,
}

/// The rules that a model may omit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Only a transfer on the ordered link opens a partition, never the answer to a join.
    OpenOnLink,
    /// The home shard answers a join only after the owner has confirmed the previous `End`.
    HoldJoin,
    /// The home shard answers a begin only after the owner has confirmed the last `End`.
    HoldBegin,
    /// A restarted home shard still knows that an `End` is unconfirmed.
    HoldAfterCrash,
    /// An end from a connection that has not joined the open transaction must come twice.
    ChallengeEnd,
    /// A note from another connection than that of the writer's last note must come twice.
    ChallengePair,
    /// An abort forgets the connection of the last note.
    ChallengePairAfterAbort,
    /// A restarted home shard knows no connection, and so challenges every connection.
    ChallengeAfterCrash,
    /// A timeout raises the epoch.
    FenceAtTimeout,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A record or note is committed, but the client never asked for that, or heard that the commit had no effect.
    AbortedRead,
    /// The client heard of a commit, but the record is aborted or the note is missing.
    LostWrite,
    /// The record and the note of a transaction have different outcomes.
    Torn,
    /// A record is stored twice, or a note is committed twice.
    Duplicate,
    /// The partition is open, and no `End` will ever close the partition.
    Hanging,
    /// A begin was answered while the partition had records without a marker.
    IncompleteLog,
}

/// The size of a model.
#[derive(Clone, Copy, Debug)]
pub struct Transactions {
    pub protocol: Protocol,
    /// The number of connections that the client may abandon.
    pub delays: u8,
    pub omitted: Option<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The client's current request arrives, and the client reads the reply.
    Request,
    /// The client sends its current request, and abandons the connection.
    Delay,
    /// The delayed request in this slot arrives.
    Arrive(usize),
    /// The client decides to abort.
    GiveUp,
    /// The client dies, and a successor starts with the next transaction.
    Succeed,
    /// The owner's question about a parked batch reaches the home shard.
    Ask,
    /// The home shard's answer opens the partition. Only a model without [`Rule::OpenOnLink`] has this step.
    Answer,
    /// The owner takes the next transfer.
    Take,
    /// The confirmation of the oldest transfer reaches the home shard.
    Confirm,
    Timeout,
    CrashHomeShard,
    CrashOwner,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Outcome {
    Commit,
    Abort,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Verb {
    #[default]
    Begin,
    /// A begin that names the client's epoch.
    Resume,
    /// The home shard holds its reply to a begin.
    AwaitBegin,
    Join,
    Produce,
    Stage,
    End(Outcome),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Request {
    verb: Verb,
    epoch: Epoch,
    /// The broker never reads this number. The number labels the record or the note.
    transaction: u8,
}

/// A request on an abandoned connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Delayed {
    request: Request,
    /// The home shard remembers the connection, and would not challenge the request.
    is_known: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Done,
    Retry,
    Fenced,
    /// Kafka's error 48: the request had no effect.
    InvalidState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Transfer {
    Open(Epoch),
    /// Carries the marker's epoch.
    End(Outcome, Epoch),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Client {
    request: Request,
    delays: u8,
    /// The home shard remembers the client's connection for joins and ends.
    is_known_for_ends: bool,
    /// The home shard remembers the client's connection for notes.
    is_known_for_pairs: bool,
    /// The client gave up a batch.
    must_resume: bool,
    /// The client has asked for the commit of these transactions, and has heard no refusal.
    may_commit: Set,
    heard_committed: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct HomeShard {
    epoch: Epoch,
    /// A resume with the previous epoch gets the current epoch.
    is_resumable: bool,
    is_open: bool,
    has_partition: bool,
    last: Option<Outcome>,
    staged: Set,
    committed: Set,
    outbox: [Option<Transfer>; TRANSFERS],
    /// Only a model without [`Rule::HoldAfterCrash`] sets this flag.
    has_forgotten_end: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Owner {
    /// The number of the outbox's transfers that the owner has taken.
    taken: u8,
    open: Option<Epoch>,
    /// The epoch of `window`.
    epoch: Epoch,
    /// The batches that the owner recognises by their sequence numbers.
    window: Set,
    undecided: Set,
    committed: Set,
    aborted: Set,
    /// Volatile.
    parked: Option<Request>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    client: Client,
    home_shard: HomeShard,
    owner: Owner,
    /// Sorted, so that the order of the slots makes no new state.
    delayed: [Option<Delayed>; COPIES],
    /// The home shard's answer on its way to the owner.
    answer: Option<Epoch>,
    /// A violation that only its own step can see.
    noticed: Option<Noticed>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Noticed {
    Duplicate,
    IncompleteLog,
}

impl HomeShard {
    fn transfers(&self) -> usize {
        self.outbox.iter().flatten().count()
    }

    fn send(&mut self, transfer: Transfer) {
        self.outbox[self.transfers()] = Some(transfer);
    }

    fn has_unconfirmed_end(&self) -> bool {
        !self.has_forgotten_end && self.outbox.iter().any(|transfer| matches!(transfer, Some(Transfer::End(..))))
    }

    fn join_partition(&mut self) -> Reply {
        if !self.has_partition {
            if self.transfers() + 2 > TRANSFERS {
                return Reply::Retry;
            }
            self.send(Transfer::Open(self.epoch));
        }
        (self.is_open, self.has_partition) = (true, true);
        Reply::Done
    }
}

impl State {
    /// Sets what the home shard remembers of every connection that carries ends.
    fn know_for_ends(&mut self, is_known: bool) {
        self.client.is_known_for_ends = is_known;
        let ends = self.delayed.iter_mut().flatten().filter(|copy| matches!(copy.request.verb, Verb::End(_)));
        ends.for_each(|copy| copy.is_known = is_known);
    }

    /// Sets what the home shard remembers of every connection that carries notes.
    fn know_for_pairs(&mut self, is_known: bool) {
        self.client.is_known_for_pairs = is_known;
        let pairs = self.delayed.iter_mut().flatten().filter(|copy| copy.request.verb == Verb::Stage);
        pairs.for_each(|copy| copy.is_known = is_known);
    }

    /// Renumbers the epochs without gaps. The rules see only their order, and which epoch precedes the home shard's.
    fn renumber_epochs(&mut self) {
        let State { client, home_shard, owner, delayed, answer, .. } = self;
        let mut used = 1u32 << home_shard.epoch.saturating_sub(1);
        let mut visit = |each: &mut dyn FnMut(&mut Epoch)| {
            [&mut client.request.epoch, &mut home_shard.epoch, &mut owner.epoch].into_iter().for_each(&mut *each);
            [&mut owner.open, &mut *answer].into_iter().flatten().for_each(&mut *each);
            owner.parked.iter_mut().for_each(|batch| each(&mut batch.epoch));
            delayed.iter_mut().flatten().for_each(|copy| each(&mut copy.request.epoch));
            for Transfer::Open(epoch) | Transfer::End(_, epoch) in home_shard.outbox.iter_mut().flatten() {
                each(epoch);
            }
        };
        visit(&mut |epoch| used |= 1 << *epoch);
        visit(&mut |epoch| *epoch = (used & ((1 << *epoch) - 1)).count_ones() as Epoch);
    }

    /// Forgets the transactions that no step can touch again, so that different pasts meet in one state.
    fn forget_finished(&mut self) {
        let State { client, home_shard, owner, delayed, .. } = self;
        let requests = delayed.iter().flatten().map(|copy| copy.request).chain(owner.parked);
        let writes = requests.filter(|request| matches!(request.verb, Verb::Produce | Verb::Stage));
        let undecided = owner.undecided | home_shard.staged | 1 << client.request.transaction;
        let alive = writes.fold(undecided, |alive, write| alive | 1 << write.transaction);
        let Owner { window, committed, aborted, .. } = owner;
        for set in
            [&mut client.may_commit, &mut client.heard_committed, &mut home_shard.committed, window, committed, aborted]
        {
            *set &= alive;
        }
    }

    fn produce(&mut self, batch: Request) -> Reply {
        let owner = &mut self.owner;
        let record = 1 << batch.transaction;
        if batch.epoch < owner.epoch {
            return Reply::Fenced;
        }
        if batch.epoch == owner.epoch && owner.window & record != 0 {
            return Reply::Done;
        }
        if owner.open != Some(batch.epoch) {
            owner.parked = Some(batch);
            return Reply::Retry;
        }
        if (owner.undecided | owner.committed | owner.aborted) & record != 0 {
            self.noticed = Some(Noticed::Duplicate);
        }
        owner.window |= record;
        owner.undecided |= record;
        Reply::Done
    }

    fn confirm(&mut self) {
        self.owner.taken -= 1;
        self.home_shard.outbox[0] = None;
        self.home_shard.outbox.rotate_left(1);
    }

    fn take(&mut self, transfer: Transfer) {
        let (Transfer::Open(epoch) | Transfer::End(_, epoch)) = transfer;
        let owner = &mut self.owner;
        if epoch > owner.epoch {
            (owner.epoch, owner.window) = (epoch, 0);
        }
        match transfer {
            Transfer::Open(_) => {
                owner.open = Some(epoch);
                if let Some(batch) = owner.parked.take_if(|batch| batch.epoch == epoch) {
                    self.produce(batch);
                }
            }
            Transfer::End(outcome, _) => {
                owner.open = None;
                let decided = if outcome == Outcome::Commit { &mut owner.committed } else { &mut owner.aborted };
                *decided |= std::mem::take(&mut owner.undecided);
            }
        }
    }
}

impl Transactions {
    fn obeys(&self, rule: Rule) -> bool {
        self.omitted != Some(rule)
    }

    fn is_old(&self) -> bool {
        self.protocol == Protocol::Old
    }

    /// The home shard's one frame with the outcome, the notes and the transfer. The markers get the epoch `next`.
    fn decide(&self, state: &mut State, outcome: Outcome, next: Epoch) {
        let home_shard = &mut state.home_shard;
        if home_shard.has_partition {
            home_shard.send(Transfer::End(outcome, next));
            home_shard.has_forgotten_end = false;
        }
        let staged = std::mem::take(&mut home_shard.staged);
        if outcome == Outcome::Commit {
            if home_shard.committed & staged != 0 {
                state.noticed = Some(Noticed::Duplicate);
            }
            home_shard.committed |= staged;
        }
        home_shard.is_resumable &= next == home_shard.epoch;
        (home_shard.epoch, home_shard.is_open, home_shard.has_partition, home_shard.last) =
            (next, false, false, Some(outcome));
        state.know_for_ends(false);
        if outcome == Outcome::Abort && self.obeys(Rule::ChallengePairAfterAbort) {
            state.know_for_pairs(false);
        }
    }

    /// Aborts, raises the epoch and forgets the outcome.
    fn fence(&self, state: &mut State, is_resumable: bool) {
        self.decide(state, Outcome::Abort, state.home_shard.epoch + 1);
        (state.home_shard.last, state.home_shard.is_resumable) = (None, is_resumable);
    }

    /// The broker's side of a request. `is_known` tells whether the home shard remembers the request's connection.
    fn serve(&self, state: &mut State, request: Request, is_known: bool) -> Reply {
        let is_current = request.epoch == state.home_shard.epoch;
        let is_previous = request.epoch + 1 == state.home_shard.epoch;
        let repeat = |outcome, last| if last == Some(outcome) { Reply::Done } else { Reply::InvalidState };
        match request.verb {
            Verb::Produce => return state.produce(request),
            Verb::Begin => self.fence(state, false),
            Verb::Resume if is_current => self.fence(state, true),
            Verb::Resume if is_previous && state.home_shard.is_resumable => {}
            Verb::End(outcome) if is_previous && !self.is_old() && state.home_shard.last.is_some() => {
                return repeat(outcome, state.home_shard.last);
            }
            Verb::Resume => return Reply::Fenced,
            _ if !is_current => return Reply::Fenced,
            Verb::AwaitBegin if self.obeys(Rule::HoldBegin) && state.home_shard.has_unconfirmed_end() => {
                return Reply::Retry;
            }
            Verb::AwaitBegin if state.owner.undecided != 0 => state.noticed = Some(Noticed::IncompleteLog),
            Verb::AwaitBegin => {}
            Verb::Join => {
                let reply = state.home_shard.join_partition();
                return if self.obeys(Rule::HoldJoin) && state.home_shard.has_unconfirmed_end() {
                    Reply::Retry
                } else {
                    reply
                };
            }
            Verb::Stage if self.is_old() && !state.home_shard.is_open => return Reply::InvalidState,
            Verb::Stage if self.is_old() && self.obeys(Rule::ChallengePair) && !is_known => {
                state.know_for_pairs(false);
                return Reply::Retry;
            }
            Verb::Stage => {
                state.home_shard.is_open = true;
                state.home_shard.staged |= 1 << request.transaction;
            }
            Verb::End(outcome) if self.is_old() && !state.home_shard.is_open => {
                return repeat(outcome, state.home_shard.last);
            }
            Verb::End(_) if self.is_old() && self.obeys(Rule::ChallengeEnd) && !is_known => return Reply::Retry,
            Verb::End(Outcome::Commit) if !state.home_shard.is_open => return Reply::InvalidState,
            Verb::End(outcome) => self.decide(state, outcome, state.home_shard.epoch + u8::from(!self.is_old())),
        }
        Reply::Done
    }

    fn is_client_known(state: &State) -> bool {
        match state.client.request.verb {
            Verb::End(_) => state.client.is_known_for_ends,
            Verb::Stage => state.client.is_known_for_pairs,
            _ => false,
        }
    }

    /// The client's side of a request.
    fn request(&self, state: &mut State) {
        let request = state.client.request;
        let reply = self.serve(state, request, Self::is_client_known(state));
        let client = &mut state.client;
        let own = 1 << request.transaction;
        if self.is_old() && matches!(reply, Reply::Done | Reply::Retry) && state.home_shard.is_open {
            client.is_known_for_ends |= matches!(request.verb, Verb::Join | Verb::End(_));
            client.is_known_for_pairs |= request.verb == Verb::Stage;
        }
        let first = if self.is_old() { Verb::Join } else { Verb::Produce };
        let then = |verb| Request { verb, ..request };
        let next = |verb, epoch| Request { verb, epoch, transaction: request.transaction + 1 };
        client.request = match (request.verb, reply) {
            (_, Reply::Retry) => request,
            (Verb::Begin | Verb::Resume, Reply::Done) => {
                Request { epoch: state.home_shard.epoch, ..then(Verb::AwaitBegin) }
            }
            (Verb::Resume, _) => Request { epoch: 0, ..then(Verb::Begin) },
            (Verb::AwaitBegin, Reply::Done) => then(first),
            (Verb::Join, Reply::Done) => then(Verb::Produce),
            (Verb::Produce, Reply::Done) => then(Verb::Stage),
            (Verb::Stage, Reply::Done) => {
                client.may_commit |= own;
                then(Verb::End(Outcome::Commit))
            }
            (Verb::End(outcome), Reply::Done) => {
                if outcome == Outcome::Commit {
                    client.heard_committed |= own;
                }
                next(if client.must_resume { Verb::Resume } else { first }, state.home_shard.epoch)
            }
            (_, Reply::InvalidState) => {
                client.may_commit &= !own;
                next(Verb::Resume, request.epoch)
            }
            // A fenced commit stays in doubt: an earlier copy may have committed.
            (_, Reply::Fenced) => next(Verb::Resume, request.epoch),
        };
        client.must_resume &= client.request.transaction == request.transaction;
    }

    fn step_of_client(&self, state: &mut State, step: Step) -> Option<()> {
        let request = Some(state.client.request).filter(|request| request.transaction < TRANSACTIONS)?;
        match (step, request.verb) {
            (Step::Request, _) => self.request(state),
            (Step::Delay, verb) if verb != Verb::AwaitBegin && state.client.delays < self.delays => {
                let is_known = Self::is_client_known(state);
                *state.delayed.iter_mut().find(|slot| slot.is_none())? = Some(Delayed { request, is_known });
                state.client.delays += 1;
                state.client.is_known_for_ends &= !matches!(verb, Verb::Join | Verb::End(_));
                state.client.is_known_for_pairs &= verb != Verb::Stage;
            }
            (Step::GiveUp, Verb::Join | Verb::Produce | Verb::Stage) => {
                state.client.must_resume = self.is_old() && request.verb == Verb::Produce;
                state.client.request.verb = Verb::End(Outcome::Abort);
            }
            (Step::Succeed, Verb::Stage | Verb::End(_)) => {
                let request = Request { transaction: request.transaction + 1, ..Request::default() };
                let Client { delays, may_commit, heard_committed, .. } = state.client;
                state.client = Client { request, delays, may_commit, heard_committed, ..Client::default() };
            }
            _ => return None,
        }
        Some(())
    }
}

impl Model for Transactions {
    type State = State;
    type Step = Step;
    type Violation = Violation;

    fn steps(&self) -> Vec<Step> {
        use Step::*;
        let plain = [Request, Delay, GiveUp, Succeed, Ask, Answer, Take, Confirm, Timeout, CrashHomeShard, CrashOwner];
        plain.into_iter().chain((0..COPIES).map(Arrive)).collect()
    }

    fn apply(&self, mut state: State, step: Step) -> Option<State> {
        match step {
            Step::Request | Step::Delay | Step::GiveUp | Step::Succeed => self.step_of_client(&mut state, step)?,
            Step::Arrive(slot) => {
                let copy = state.delayed[slot].take()?;
                self.serve(&mut state, copy.request, copy.is_known);
            }
            Step::Ask => {
                let epoch = state.owner.parked?.epoch;
                if epoch == state.home_shard.epoch && !self.is_old() {
                    state.home_shard.join_partition();
                }
                if epoch == state.home_shard.epoch && state.home_shard.has_partition && !self.obeys(Rule::OpenOnLink) {
                    state.answer = Some(epoch);
                }
            }
            Step::Answer => {
                let epoch = state.answer.take()?;
                state.take(Transfer::Open(epoch));
            }
            Step::Take => {
                let transfer = (*state.home_shard.outbox.get(usize::from(state.owner.taken))?)?;
                state.owner.taken += 1;
                state.take(transfer);
                // No rule waits for the confirmation of an `Open`.
                if matches!(state.home_shard.outbox[0], Some(Transfer::Open(_))) {
                    state.confirm();
                }
            }
            Step::Confirm if state.owner.taken > 0 => state.confirm(),
            Step::Confirm => return None,
            Step::Timeout if !state.home_shard.is_open => return None,
            Step::Timeout if self.obeys(Rule::FenceAtTimeout) => self.fence(&mut state, true),
            Step::Timeout => {
                let epoch = state.home_shard.epoch;
                self.decide(&mut state, Outcome::Abort, epoch);
            }
            Step::CrashHomeShard => {
                let trusts_everyone = !self.obeys(Rule::ChallengeAfterCrash);
                state.know_for_ends(trusts_everyone);
                state.know_for_pairs(trusts_everyone);
                state.home_shard.has_forgotten_end = !self.obeys(Rule::HoldAfterCrash);
            }
            Step::CrashOwner => (state.owner.parked, state.answer) = (None, None),
        }
        if self.violation(&state).is_none() {
            state.forget_finished();
        }
        // A batch of a closed epoch only waits for its refusal.
        state.owner.parked.take_if(|batch| batch.epoch < state.owner.epoch);
        state.renumber_epochs();
        state.delayed.sort_unstable();
        Some(state)
    }

    fn violation(&self, state: &State) -> Option<Violation> {
        let State { client, home_shard, owner, .. } = state;
        let mut untaken = home_shard.outbox.iter().skip(owner.taken.into());
        let will_end = home_shard.has_partition || untaken.any(|transfer| matches!(transfer, Some(Transfer::End(..))));
        let alive = owner.committed | owner.undecided;
        let checks = [
            ((owner.committed | home_shard.committed) & !client.may_commit != 0, Violation::AbortedRead),
            (client.heard_committed & !(alive & home_shard.committed) != 0, Violation::LostWrite),
            (owner.committed & !home_shard.committed != 0 || home_shard.committed & !alive != 0, Violation::Torn),
            (state.noticed == Some(Noticed::Duplicate), Violation::Duplicate),
            (owner.open.is_some() && !will_end, Violation::Hanging),
            (state.noticed == Some(Noticed::IncompleteLog), Violation::IncompleteLog),
        ];
        checks.into_iter().find(|(is_broken, _)| *is_broken).map(|(_, violation)| violation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::explore;

    const OLD: Transactions = Transactions { protocol: Protocol::Old, delays: 2, omitted: None };
    const BUMPING: Transactions = Transactions { protocol: Protocol::Bumping, ..OLD };

    // The counts show when a change disables steps by accident.

    #[test]
    fn the_old_protocol_keeps_every_invariant() {
        assert_eq!(explore(&OLD).unwrap(), 395_537);
    }

    #[test]
    fn the_bumping_protocol_keeps_every_invariant() {
        assert_eq!(explore(&BUMPING).unwrap(), 219_348);
    }

    /// Each test prints a shortest counterexample with `--nocapture`.
    macro_rules! omissions {
        ($($name:ident: $model:ident - $rule:ident => $violation:ident,)*) => {$(
            #[test]
            fn $name() {
                let found = explore(&Transactions { omitted: Some(Rule::$rule), ..$model }).unwrap_err();
                println!("without {:?}, {} steps: {:?}", Rule::$rule, found.steps.len(), found.steps);
                assert_eq!(found.violation, Violation::$violation);
            }
        )*};
    }

    omissions! {
        an_old_join_must_open_on_the_link: OLD - OpenOnLink => Hanging,
        an_implicit_join_must_open_on_the_link: BUMPING - OpenOnLink => Hanging,
        a_join_must_wait_for_the_previous_end: OLD - HoldJoin => AbortedRead,
        a_begin_must_wait_for_the_last_end: BUMPING - HoldBegin => IncompleteLog,
        a_restarted_home_shard_must_still_wait: OLD - HoldAfterCrash => IncompleteLog,
        a_stray_end_must_be_challenged: OLD - ChallengeEnd => AbortedRead,
        a_stray_pair_must_be_challenged: OLD - ChallengePair => Duplicate,
        an_abort_must_forget_the_connection_of_the_pairs: OLD - ChallengePairAfterAbort => AbortedRead,
        a_restarted_home_shard_must_challenge_everyone: OLD - ChallengeAfterCrash => Duplicate,
        a_timeout_must_raise_the_epoch: BUMPING - FenceAtTimeout => LostWrite,
    }
}
