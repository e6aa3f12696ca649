// SPDX-License-Identifier: Apache-2.0
//! The ownership of one shard in a bucket: claims, fences, checkpoints, deletes, releases and leases.
//!
//! Source: `docs/internals/bucket.md`. Must not know: bytes, keys, retries or pacing.
//!
//! - A process may stall before any step. A dead or deposed process simply takes no further step.
//! - An owner's put or delete may land at any later time, any number of times, or never.
//! - A process writes and deletes whatever its lease says, which shows that no clock decides about data.
//! - A checkpoint stands for its segments too. Epochs and object numbers count from 0.

use crate::search::Model;

const PROCESSES: usize = 3;
/// An epoch has room for its open object, two objects with frames, and a fence or release.
const OBJECTS: usize = 4;

/// A set of frames. Each process has `OBJECTS` bits for its own frames.
type Frames = u16;

/// The rules that a model may omit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// R1
    ClaimIfAbsent,
    /// R2
    ListAfterClaim,
    FenceEveryEpoch,
    /// R3
    OpenBeforeServing,
    /// R4
    AcknowledgeWithoutGaps,
    /// R5
    SameNameSameBytes,
    /// R6
    LookBeforeDeleting,
    LookAfterCheckpoint,
    KeepLastObject,
    /// R7
    KeepFences,
    /// R8
    LookBeforeReporting,
    /// The lease and the hand-over
    AnswerWithinLease,
    LeaseFromRequest,
    SuccessorWaits,
    SilenceBeforeRelease,
    ReleaseAfterOwnWait,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// An owner lacks a frame that an earlier owner has served or acknowledged, or knows another past.
    HistoryChanged,
    /// A process misses an object and reports damage, although only owners have touched the bucket.
    FalseDamage,
    /// An owner may answer although a later owner may have answered.
    StaleAnswer,
}

/// The size of a model.
#[derive(Clone, Copy, Debug)]
pub struct Ownership {
    /// The number of log objects with frames, at most 2, for each of at most 3 processes.
    pub writes: &'static [u8],
    /// The first this many processes may write one checkpoint each.
    pub checkpoints: usize,
    /// Adds leases, the successor's wait and releases. A lease and a wait each last until the next tick.
    pub has_clock: bool,
    pub omitted: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    claim_count: u8,
    log: [[Option<Object>; OBJECTS]; PROCESSES],
    /// By writer: the checkpoint is in the bucket.
    has_checkpoint: [bool; PROCESSES],
    processes: [Process; PROCESSES],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Object {
    Open,
    Frames(Frames),
    Fence,
    Release,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Process {
    epoch: Option<u8>,
    phase: Phase,
    inherited: Frames,
    sent: [Option<Object>; OBJECTS],
    /// The number of objects that the process counts as durable.
    confirmed: u8,
    /// The checkpoint that was sent holds this many of the process's objects.
    checkpoint: Option<u8>,
    is_checkpoint_durable: bool,
    has_looked: bool,
    /// The answer "no later claim" is on its way. `true` until the next tick.
    renewal: Option<bool>,
    has_lease: bool,
    /// No tick has passed since the claim.
    is_new: bool,
    predecessor_may_answer: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Listing,
    Loading {
        writer: u8,
    },
    Walking {
        epoch: u8,
        seq: u8,
    },
    Writing,
    Damaged,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Tick,
    Act(usize, Action),
}

#[derive(Clone, Copy, Debug)]
pub enum Action {
    Claim,
    List,
    Load,
    /// Reads the next log object, puts a fence in its place, or sends the open object.
    Walk,
    Append,
    RetryWithMore,
    Release,
    PutLands(u8),
    Confirm(u8),
    Checkpoint,
    CheckpointLands,
    Look,
    DeleteLands {
        epoch: u8,
        seq: u8,
    },
    CheckpointDeleteLands {
        writer: u8,
    },
    AskForLease,
    GetLease,
}

impl Process {
    /// The inherited frames, and the frames in the first `count` own objects.
    fn frames(&self, count: u8) -> Frames {
        let own = self.sent[..count.into()].iter().flatten();
        own.fold(self.inherited, |all, object| if let Object::Frames(frames) = object { all | frames } else { all })
    }

    fn sent_count(&self) -> usize {
        self.sent.iter().flatten().count()
    }

    fn is_open(&self) -> bool {
        self.confirmed > 0
    }

    fn has_released(&self) -> bool {
        self.sent.contains(&Some(Object::Release))
    }

    fn must_wait(&self) -> bool {
        self.is_new && self.predecessor_may_answer
    }
}

impl State {
    fn object(&mut self, epoch: u8, seq: u8) -> &mut Option<Object> {
        &mut self.log[usize::from(epoch)][usize::from(seq)]
    }

    fn is_newest(&self, process: &Process) -> bool {
        process.epoch.is_some_and(|epoch| epoch + 1 == self.claim_count)
    }
}

/// Disables a step unless the condition holds.
fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Ownership {
    fn omits(&self, rule: Rule) -> bool {
        self.omitted == Some(rule)
    }

    fn act(&self, state: &mut State, index: usize, me: &mut Process, action: Action) -> Option<()> {
        match action {
            Action::Claim => self.claim(state, index, me)?,
            Action::List => {
                require(me.phase == Phase::Listing && (me.epoch.is_some() || self.omits(Rule::ListAfterClaim)))?;
                me.phase = match state.has_checkpoint.iter().rposition(|has| *has) {
                    Some(writer) => Phase::Loading { writer: writer as u8 },
                    None => Phase::Walking { epoch: 0, seq: 0 },
                };
            }
            Action::Load => self.load(state, me)?,
            Action::Walk => self.walk(state, me)?,
            Action::Append => {
                let seq = me.sent_count();
                require(me.is_open() && !me.has_released() && seq <= self.writes[index].into())?;
                me.sent[seq] = Some(Object::Frames(1 << (index * OBJECTS + seq)));
            }
            Action::RetryWithMore => {
                require(self.omits(Rule::SameNameSameBytes))?;
                let Some(Object::Frames(frames)) = me.sent.get_mut(usize::from(me.confirmed))? else { return None };
                *frames |= 1 << (index * OBJECTS);
            }
            Action::Release => {
                require(
                    self.has_clock && me.is_open() && !me.has_released() && me.sent_count() == me.confirmed.into(),
                )?;
                require(!me.must_wait() || self.omits(Rule::ReleaseAfterOwnWait))?;
                me.sent[me.sent_count()] = Some(Object::Release);
            }
            Action::PutLands(seq) => {
                state.object(me.epoch?, seq).get_or_insert(me.sent[usize::from(seq)]?);
            }
            Action::Confirm(seq) => {
                require(seq == me.confirmed || (seq > me.confirmed && self.omits(Rule::AcknowledgeWithoutGaps)))?;
                let has_landed = matches!(state.object(me.epoch?, seq), Some(Object::Open | Object::Frames(_)));
                require(has_landed && usize::from(seq) < me.sent_count())?;
                me.confirmed = seq + 1;
            }
            Action::Checkpoint => {
                require(index < self.checkpoints && me.is_open() && me.checkpoint.is_none())?;
                me.checkpoint = Some(me.confirmed);
            }
            Action::CheckpointLands => {
                require(me.checkpoint.is_some())?;
                (state.has_checkpoint[index], me.is_checkpoint_durable) = (true, true);
            }
            Action::Look => {
                require(me.is_checkpoint_durable || self.omits(Rule::LookAfterCheckpoint))?;
                me.has_looked |= state.is_newest(me) || self.omits(Rule::LookBeforeDeleting);
            }
            Action::DeleteLands { epoch, seq } => self.delete(state, me, epoch, seq)?,
            Action::CheckpointDeleteLands { writer } => {
                require(me.is_checkpoint_durable && me.has_looked && usize::from(writer) < index)?;
                state.has_checkpoint[usize::from(writer)] = false;
            }
            Action::AskForLease => {
                require(self.has_clock && state.is_newest(me))?;
                me.renewal = Some(true);
            }
            Action::GetLease => me.has_lease |= me.renewal.take()? || self.omits(Rule::LeaseFromRequest),
        }
        Some(())
    }

    /// The processes are numbered in the order of their claims. A claim that fails changes nothing.
    fn claim(&self, state: &mut State, index: usize, me: &mut Process) -> Option<()> {
        require(me.epoch.is_none() && state.processes[..index].iter().all(|earlier| earlier.epoch.is_some()))?;
        state.claim_count += u8::from(index == 0 || !self.omits(Rule::ClaimIfAbsent));
        (me.epoch, me.is_new) = (Some(state.claim_count - 1), self.has_clock);
        Some(())
    }

    /// Reads the listed checkpoint, and finds the log object with the checkpoint's last frame.
    fn load(&self, state: &mut State, me: &mut Process) -> Option<()> {
        let Phase::Loading { writer } = me.phase else { return None };
        let earlier = state.processes[usize::from(writer)];
        let epoch = earlier.epoch?;
        let count = earlier.checkpoint?;
        let has_anchor = state.object(epoch, count - 1).is_some_and(|object| object != Object::Fence);
        if state.has_checkpoint[usize::from(writer)] && has_anchor && epoch < me.epoch? {
            (me.inherited, me.predecessor_may_answer) = (earlier.frames(count), self.has_clock);
            me.phase = Phase::Walking { epoch, seq: count };
        } else {
            require(state.is_newest(me) || self.omits(Rule::LookBeforeReporting))?;
            me.phase = Phase::Damaged;
        }
        Some(())
    }

    fn walk(&self, state: &mut State, me: &mut Process) -> Option<()> {
        let Phase::Walking { epoch, seq } = me.phase else { return None };
        if epoch == me.epoch? {
            (me.phase, me.sent[0]) = (Phase::Writing, Some(Object::Open));
            me.confirmed = self.omits(Rule::OpenBeforeServing).into();
            return Some(());
        }
        if epoch + 1 == me.epoch? || !self.omits(Rule::FenceEveryEpoch) {
            state.object(epoch, seq).get_or_insert(Object::Fence);
        }
        let object = state.object(epoch, seq).unwrap_or(Object::Fence);
        match object {
            Object::Open => me.predecessor_may_answer = self.has_clock,
            Object::Frames(frames) => me.inherited |= frames,
            Object::Fence => {}
            Object::Release => me.predecessor_may_answer = false,
        }
        me.phase = match object {
            Object::Open | Object::Frames(_) => Phase::Walking { epoch, seq: seq + 1 },
            Object::Fence | Object::Release => Phase::Walking { epoch: epoch + 1, seq: 0 },
        };
        Some(())
    }

    /// A delete removes whatever has the name by now, even a late claimant's fence.
    fn delete(&self, state: &mut State, me: &Process, epoch: u8, seq: u8) -> Option<()> {
        require(me.is_checkpoint_durable && me.has_looked)?;
        require((epoch, seq) < (me.epoch?, me.checkpoint? - u8::from(!self.omits(Rule::KeepLastObject))))?;
        let held_known_frame = me.frames(me.confirmed) >> (usize::from(epoch) * OBJECTS + usize::from(seq)) & 1 == 1;
        let is_obsolete = |object: &mut Object| match object {
            Object::Frames(_) => true,
            Object::Fence => held_known_frame || self.omits(Rule::KeepFences),
            Object::Open | Object::Release => false,
        };
        state.object(epoch, seq).take_if(is_obsolete).map(drop)
    }

    fn has_begun_answering(&self, process: &Process) -> bool {
        self.has_clock && process.is_open() && (!process.must_wait() || self.omits(Rule::SuccessorWaits))
    }

    fn may_answer(&self, process: &Process) -> bool {
        self.has_begun_answering(process)
            && (process.has_lease || self.omits(Rule::AnswerWithinLease))
            && (!process.has_released() || self.omits(Rule::SilenceBeforeRelease))
    }

    fn conflict(&self, earlier_index: usize, earlier: &Process, later: &Process) -> Option<Violation> {
        require(earlier.is_open() && later.is_open())?;
        let past = (1 << (earlier_index * OBJECTS)) - 1;
        if earlier.frames(earlier.confirmed) & !later.inherited != 0 || later.inherited & past != earlier.inherited {
            return Some(Violation::HistoryChanged);
        }
        (self.may_answer(earlier) && self.has_begun_answering(later)).then_some(Violation::StaleAnswer)
    }
}

impl Model for Ownership {
    type State = State;
    type Step = Step;
    type Violation = Violation;

    fn steps(&self) -> Vec<Step> {
        use Action::*;
        let mut actions = vec![Claim, List, Load, Walk, Append, RetryWithMore, Release];
        actions.extend([Checkpoint, CheckpointLands, Look, AskForLease, GetLease]);
        actions.extend((0..OBJECTS as u8).flat_map(|seq| [PutLands(seq), Confirm(seq)]));
        for epoch in 0..self.checkpoints as u8 {
            actions.push(CheckpointDeleteLands { writer: epoch });
            actions.extend((0..OBJECTS as u8).map(|seq| DeleteLands { epoch, seq }));
        }
        let by = |index| actions.iter().map(move |action| Step::Act(index, *action));
        (0..self.writes.len()).flat_map(by).chain([Step::Tick]).collect()
    }

    fn apply(&self, mut state: State, step: Step) -> Option<State> {
        match step {
            Step::Tick => {
                for process in &mut state.processes {
                    (process.has_lease, process.is_new) = (false, false);
                    process.renewal = process.renewal.and(Some(false));
                }
            }
            Step::Act(index, action) => {
                let mut process = state.processes[index];
                self.act(&mut state, index, &mut process, action)?;
                state.processes[index] = process;
            }
        }
        Some(state)
    }

    fn violation(&self, state: &State) -> Option<Violation> {
        state.processes.iter().enumerate().find_map(|(index, process)| match process.phase {
            Phase::Damaged => Some(Violation::FalseDamage),
            _ => state.processes[index + 1..].iter().find_map(|later| self.conflict(index, process, later)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::explore;

    const DATA: Ownership = Ownership { writes: &[2, 2, 1], checkpoints: 3, has_clock: false, omitted: None };
    const LOG: Ownership = Ownership { checkpoints: 0, ..DATA };
    const LEASES: Ownership = Ownership { writes: &[1, 1, 0], checkpoints: 0, has_clock: true, omitted: None };
    const BOTH: Ownership = Ownership { writes: &[2, 1], checkpoints: 2, has_clock: true, omitted: None };

    // The counts show when a change disables steps by accident. `docs/internals/bucket.md` quotes the counts.

    #[test]
    fn three_owners_with_checkpoints_and_no_clock_keep_one_history() {
        assert_eq!(explore(&DATA).unwrap(), 438_083);
    }

    #[test]
    fn three_owners_with_leases_and_releases_never_answer_side_by_side() {
        assert_eq!(explore(&LEASES).unwrap(), 298_783);
    }

    #[test]
    fn two_owners_with_checkpoints_and_leases_keep_every_invariant() {
        assert_eq!(explore(&BOTH).unwrap(), 278_959);
    }

    /// Each test prints a shortest counterexample with `--nocapture`.
    macro_rules! omissions {
        ($($name:ident: $model:ident - $rule:ident => $violation:ident,)*) => {$(
            #[test]
            fn $name() {
                let found = explore(&Ownership { omitted: Some(Rule::$rule), ..$model }).unwrap_err();
                println!("without {:?}, {} steps: {:?}", Rule::$rule, found.steps.len(), found.steps);
                assert_eq!(found.violation, Violation::$violation);
            }
        )*};
    }

    omissions! {
        a_claim_must_be_exclusive: LOG - ClaimIfAbsent => HistoryChanged,
        checkpoints_must_be_listed_after_the_claim: DATA - ListAfterClaim => FalseDamage,
        every_epoch_must_be_fenced: DATA - FenceEveryEpoch => HistoryChanged,
        the_open_object_must_land_first: LOG - OpenBeforeServing => HistoryChanged,
        an_acknowledgement_must_not_pass_a_gap: DATA - AcknowledgeWithoutGaps => HistoryChanged,
        a_retry_must_have_the_same_bytes: DATA - SameNameSameBytes => HistoryChanged,
        a_delete_needs_a_look: DATA - LookBeforeDeleting => FalseDamage,
        the_look_must_follow_the_checkpoint: DATA - LookAfterCheckpoint => FalseDamage,
        the_object_with_the_last_frame_must_stay: DATA - KeepLastObject => FalseDamage,
        fences_must_stay: DATA - KeepFences => HistoryChanged,
        a_report_of_damage_needs_a_look: DATA - LookBeforeReporting => FalseDamage,
        an_answer_needs_a_lease: LEASES - AnswerWithinLease => StaleAnswer,
        a_lease_must_count_from_the_request: LEASES - LeaseFromRequest => StaleAnswer,
        a_successor_must_wait: LEASES - SuccessorWaits => StaleAnswer,
        an_owner_must_fall_silent_before_its_release: LEASES - SilenceBeforeRelease => StaleAnswer,
        an_owner_must_finish_its_own_wait_before_its_release: LEASES - ReleaseAfterOwnWait => StaleAnswer,
    }
}
