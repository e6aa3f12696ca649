// SPDX-License-Identifier: Apache-2.0
//! One epoch of a log in three log stores: its owner, two successors, and a store that is wiped.
//!
//! Source: `docs/internals/log-stores.md`. Must not know: claims, checkpoints or trims, which `ownership` models.
//!
//! - A process may stall before any step. The owner's put may land at any time, any number of times, or never.
//! - The stores are alike, so only store 0 is ever wiped. That store returns at once, with a fresh label.
//! - The epoch's first open object has landed, and names all three stores.

use crate::search::Model;

const STORES: usize = 3;
const PLACES: usize = 2;
/// A set of stores has one bit for each store, and this bit for store 0 with its fresh label.
const REBORN: u8 = 1 << STORES;
const FIRST_SET: u8 = 0b111;

/// The rules that a model may omit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// L1
    TwoCopiesLand,
    /// L2
    CountWithinLease,
    FenceAfterLease,
    /// L3
    FenceStores,
    TwoFencesEnd,
    ReadLabel,
    LabelAfterListing,
    /// L4
    AdoptSingleCopy,
    SaveSingleCopy,
    /// L5
    FenceBucket,
    ObeyBucket,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// The owner has acknowledged an object behind a successor's end.
    AcknowledgedLost,
    /// Two successors end the epoch at different places.
    EndsDiffer,
    /// No store holds an object that the owner has acknowledged or a successor has adopted.
    Unreadable,
}

/// The size of a model.
#[derive(Clone, Copy, Debug)]
pub struct Quorum {
    /// With a set, the first object is an open object that names that set. All other objects hold frames.
    pub change: Option<u8>,
    /// Adds the wipe and the lease. Without both, the owner acknowledges for ever, as with a broken clock.
    pub has_wipe: bool,
    pub omitted: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    places: [LogSlot; PLACES],
    acknowledged: u8,
    is_wiped: bool,
    has_lease_ended: bool,
    successors: [Successor; 2],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct LogSlot {
    bucket: Option<Object>,
    stores: [Option<Object>; STORES],
    /// The stores that have told the owner of a copy. The owner cannot know which life of store 0 has answered.
    answers: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Object {
    Owners,
    Fence,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Successor {
    at: u8,
    has_ended: bool,
    /// The stores that have shown a copy at this place, and those that have shown a fence.
    copies: u8,
    fences: u8,
    /// Store 0's label has proved to be in the set. The other labels never change.
    has_label: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    CopyLands { place: usize, store: usize },
    BucketPutLands { place: usize },
    Acknowledge,
    LeaseEnds,
    Wipe,
    Act(usize, Action),
}

#[derive(Clone, Copy, Debug)]
pub enum Action {
    List(usize),
    FenceAndList(usize),
    ReadLabel,
    ReadBucket,
    Adopt,
    Save,
    End,
}

/// Disables a step unless the condition holds.
fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

/// The stores of a set, whatever their labels.
fn addresses(set: u8) -> u8 {
    (set & FIRST_SET) | u8::from(set & REBORN != 0)
}

fn copies_needed(set: u8) -> u32 {
    set.count_ones() / 2 + 1
}

impl Quorum {
    fn omits(&self, rule: Rule) -> bool {
        self.omitted == Some(rule)
    }

    fn set_at(&self, place: usize) -> u8 {
        self.change.filter(|_| place > 0).unwrap_or(FIRST_SET)
    }

    /// No put starts while an open object is in flight, and nobody knows a fresh label before the wipe.
    fn has_sent(&self, state: &State, place: usize) -> bool {
        self.change.is_none_or(|set| (set & REBORN == 0 || state.is_wiped) && place <= state.acknowledged.into())
    }

    fn acknowledge(&self, state: &mut State) -> Option<()> {
        let at = usize::from(state.acknowledged);
        let needed = if self.omits(Rule::TwoCopiesLand) { 1 } else { copies_needed(self.set_at(at)) };
        let place = state.places.get_mut(at)?;
        let has_lease = !state.has_lease_ended || self.omits(Rule::CountWithinLease);
        require(place.bucket == Some(Object::Owners) || (place.answers.count_ones() >= needed && has_lease))?;
        (place.answers, state.acknowledged) = (0, state.acknowledged + 1);
        Some(())
    }

    fn act(&self, state: &mut State, me: &mut Successor, action: Action) -> Option<()> {
        require(!me.has_ended)?;
        let set = self.set_at(me.at.into());
        let place = state.places.get_mut(usize::from(me.at))?;
        let trusted = addresses(set) & !u8::from(!me.has_label && !self.omits(Rule::ReadLabel));
        let count = |stores: u8| (stores & trusted).count_ones();
        let found = match action {
            Action::List(store) | Action::FenceAndList(store) => {
                require((addresses(set) & !(me.copies | me.fences)) & (1 << store) != 0)?;
                let mut found = place.stores[store];
                if let Action::FenceAndList(_) = action {
                    require(!self.has_wipe || state.has_lease_ended || self.omits(Rule::FenceAfterLease))?;
                    found = found.or(Some(Object::Fence));
                    if !self.omits(Rule::FenceStores) {
                        place.stores[store] = found;
                    }
                }
                *(if found? == Object::Owners { &mut me.copies } else { &mut me.fences }) |= 1 << store;
                return Some(());
            }
            Action::ReadLabel => {
                require((me.copies | me.fences) & 1 == 1 || self.omits(Rule::LabelAfterListing))?;
                me.has_label = true;
                return require(set & if state.is_wiped { REBORN } else { 1 } != 0);
            }
            Action::ReadBucket => place.bucket?,
            Action::Adopt => {
                let needed = if self.omits(Rule::SaveSingleCopy) { 1 } else { copies_needed(set) };
                require(count(me.copies) >= needed).map(|()| Object::Owners)?
            }
            Action::Save => {
                require(me.copies != 0)?;
                self.put(place, Object::Owners)
            }
            Action::End => {
                let needed = if self.omits(Rule::TwoFencesEnd) { 1 } else { set.count_ones() + 1 - copies_needed(set) };
                let drops_copy = self.omits(Rule::AdoptSingleCopy) && count(me.copies) == 1 && count(me.fences) == 1;
                require(count(me.fences) >= needed || drops_copy)?;
                if self.omits(Rule::FenceBucket) {
                    place.bucket.unwrap_or(Object::Fence)
                } else {
                    self.put(place, Object::Fence)
                }
            }
        };
        let at = me.at + u8::from(found == Object::Owners);
        *me = Successor { at, has_ended: found == Object::Fence, ..Successor::default() };
        Some(())
    }

    /// A put-if-absent into the bucket. Returns the object that the successor then believes in.
    fn put(&self, place: &mut LogSlot, object: Object) -> Object {
        let held = *place.bucket.get_or_insert(object);
        if self.omits(Rule::ObeyBucket) { object } else { held }
    }
}

impl Model for Quorum {
    type State = State;
    type Step = Step;
    type Violation = Violation;

    fn steps(&self) -> Vec<Step> {
        use Action::*;
        let mut actions = vec![ReadLabel, ReadBucket, Adopt, Save, End];
        actions.extend((0..STORES).flat_map(|store| [List(store), FenceAndList(store)]));
        let mut steps = vec![Step::Acknowledge];
        if self.has_wipe {
            steps.extend([Step::LeaseEnds, Step::Wipe]);
        }
        for place in 0..PLACES {
            steps.push(Step::BucketPutLands { place });
            steps.extend((0..STORES).map(|store| Step::CopyLands { place, store }));
        }
        steps.extend(actions.into_iter().flat_map(|action| [Step::Act(0, action), Step::Act(1, action)]));
        steps
    }

    fn apply(&self, mut state: State, step: Step) -> Option<State> {
        match step {
            Step::CopyLands { place, store } => {
                let has_frames = place > 0 || self.change.is_none();
                require(has_frames && self.has_sent(&state, place))?;
                require(addresses(self.set_at(place)) & (1 << store) != 0)?;
                require(*state.places[place].stores[store].get_or_insert(Object::Owners) == Object::Owners)?;
                if place >= state.acknowledged.into() {
                    state.places[place].answers |= 1 << store;
                }
            }
            Step::BucketPutLands { place } => {
                require(self.has_sent(&state, place))?;
                state.places[place].bucket.get_or_insert(Object::Owners);
            }
            Step::Acknowledge => self.acknowledge(&mut state)?,
            Step::LeaseEnds => state.has_lease_ended = true,
            Step::Wipe => {
                require(!std::mem::replace(&mut state.is_wiped, true))?;
                state.places.iter_mut().for_each(|place| place.stores[0] = None);
            }
            Step::Act(index, action) => {
                let mut successor = state.successors[index];
                self.act(&mut state, &mut successor, action)?;
                state.successors[index] = successor;
                // The successors are alike, so one order of the two stands for both orders.
                state.successors.sort_by_key(|it| (it.at, it.has_ended, it.copies, it.fences, it.has_label));
            }
        }
        Some(state)
    }

    fn violation(&self, state: &State) -> Option<Violation> {
        let adopted = state.successors[0].at.max(state.successors[1].at);
        let end = state.successors.iter().filter(|it| it.has_ended).map(|it| it.at).min().unwrap_or(u8::MAX);
        let is_held =
            |place: &LogSlot| place.bucket.or(place.stores.into_iter().flatten().find(|it| *it == Object::Owners));
        let mut kept = state.places[..adopted.max(state.acknowledged).into()].iter();
        if end < state.acknowledged {
            Some(Violation::AcknowledgedLost)
        } else if end < adopted {
            Some(Violation::EndsDiffer)
        } else {
            kept.any(|place| is_held(place) != Some(Object::Owners)).then_some(Violation::Unreadable)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::explore;

    const WIPE: Quorum = Quorum { change: None, has_wipe: true, omitted: None };
    /// The first object names the same stores again, so only one object holds frames.
    const SHORT: Quorum = Quorum { change: Some(FIRST_SET), ..WIPE };
    const NO_CLOCK: Quorum = Quorum { has_wipe: false, ..WIPE };

    // The counts show when a change disables steps by accident. `docs/internals/log-stores.md` quotes the counts.

    #[test]
    fn a_wiped_store_loses_nothing() {
        assert_eq!(explore(&SHORT).unwrap(), 137_574);
    }

    #[test]
    fn a_wiped_store_loses_neither_of_two_objects_in_flight() {
        assert_eq!(explore(&WIPE).unwrap(), 1_794_322);
    }

    #[test]
    fn without_a_wipe_no_clock_decides_about_data() {
        assert_eq!(explore(&NO_CLOCK).unwrap(), 350_590);
    }

    #[test]
    fn an_owner_may_drop_a_store_or_take_a_wiped_store_back() {
        let counts = [0b110, 0b011, 0b110 | REBORN].map(|set| explore(&Quorum { change: Some(set), ..WIPE }).unwrap());
        assert_eq!(counts, [14_918, 28_860, 49_185]);
    }

    /// Each test prints a shortest counterexample with `--nocapture`.
    macro_rules! omissions {
        ($($name:ident: $model:ident - $rule:ident => $violation:ident,)*) => {$(
            #[test]
            fn $name() {
                let found = explore(&Quorum { omitted: Some(Rule::$rule), ..$model }).unwrap_err();
                println!("without {:?}, {} steps: {:?}", Rule::$rule, found.steps.len(), found.steps);
                assert_eq!(found.violation, Violation::$violation);
            }
        )*};
    }

    omissions! {
        an_acknowledgement_needs_two_copies: SHORT - TwoCopiesLand => Unreadable,
        copies_count_only_within_the_lease: SHORT - CountWithinLease => AcknowledgedLost,
        a_fence_must_wait_for_the_lease: SHORT - FenceAfterLease => AcknowledgedLost,
        an_empty_place_needs_a_fence: NO_CLOCK - FenceStores => AcknowledgedLost,
        one_fence_ends_no_epoch: NO_CLOCK - TwoFencesEnd => AcknowledgedLost,
        a_store_counts_only_with_its_label: SHORT - ReadLabel => AcknowledgedLost,
        the_label_must_be_read_after_the_listing: SHORT - LabelAfterListing => AcknowledgedLost,
        a_single_copy_must_be_adopted: NO_CLOCK - AdoptSingleCopy => AcknowledgedLost,
        a_single_copy_must_reach_the_bucket: SHORT - SaveSingleCopy => Unreadable,
        the_bucket_needs_the_fence_too: NO_CLOCK - FenceBucket => AcknowledgedLost,
        a_successor_must_obey_the_bucket: NO_CLOCK - ObeyBucket => AcknowledgedLost,
    }
}
