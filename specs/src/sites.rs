// SPDX-License-Identifier: Apache-2.0
//! Two sites share one partition through a planned switch, forced promotions and failbacks.
//!
//! Site 0 begins as the primary site. A site decides from its own site status and from the other site's last pulse,
//! which can be old. The connection may break at any instant, as it does when a site crashes: only standings and logs
//! survive. An operator may force a promotion at either site at any time.
//!
//! Invariants:
//! 1. Every acknowledged record is in a log, or among the orphans.
//! 2. Without a forced promotion, at most one site accepts writes, and no record becomes an orphan.
//! 3. An offset names one record, or none. Only a second forced promotion can break this rule.
//! 4. Sites that have nothing left to do are a primary site and its level mirror, or two primary sites of one term. The
//!    second case needs two forced promotions, and is reported as a split.
//!
//! Source: `crates/service-links/src/mirror/`.

use crate::search::Model;

const WRITES_MAX: u8 = 2;
const FORCED_MAX: u8 = 2;
const TERM_MAX: u8 = 4;
/// A gap exceeds the records that the other site can have written.
const GAP: usize = WRITES_MAX as usize;
const OFFSETS: usize = WRITES_MAX as usize + FORCED_MAX as usize * GAP;
/// An offset without a record. Records are numbered from 1.
const EMPTY: u8 = u8::MAX;

/// A step of the protocol that a test may omit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    StopBeforeHandingOver,
    DrainBeforeHandingOver,
    /// The mirror becomes primary only after the old primary has become a mirror.
    AwaitTheHandOver,
    /// The mirror takes a handed-over term without any order, so a crash cannot leave both sites mirrors.
    TakeTheTermUnasked,
    LeaveAGap,
    YieldToAHigherTerm,
    KeepOrphans,
    /// A site refuses the records of any term but its own.
    FenceOlderTerms,
}

pub struct Sites {
    pub omitted: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Role {
    Primary,
    Stopped,
    #[default]
    Mirror,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct SiteStatus {
    role: Role,
    term: u8,
    primary: u8,
}

/// The record at each offset. 0 lies beyond the end.
type Log = [u8; OFFSETS];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Site {
    site_status: SiteStatus,
    log: Log,
    /// The other site's site status in its last pulse.
    heard: Option<SiteStatus>,
    /// A round on its way to this site: the sender's term and log.
    arriving: Option<(u8, Log)>,
    /// The sender's log in the last round that the other site has confirmed.
    confirmed: Option<Log>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    sites: [Site; 2],
    /// The connection has carried an order to switch.
    is_ordered: bool,
    write_count: u8,
    forced_count: u8,
    /// One bit for each record.
    orphans: u8,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Write(usize),
    Force(usize),
    Stop(usize),
    Break,
    Hear(usize),
    Send(usize),
    Store(usize),
    HandOver(usize),
    /// The site takes a handed-over term, or yields to a higher term.
    Decide(usize),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Violation {
    RecordLost,
    TwoWriters,
    NeedlessOrphan,
    OffsetReused,
    Stuck,
}

impl Default for State {
    fn default() -> State {
        let site = |role| Site { site_status: SiteStatus { role, term: 1, primary: 0 }, ..Site::default() };
        State {
            sites: [Role::Primary, Role::Mirror].map(site),
            is_ordered: false,
            write_count: 0,
            forced_count: 0,
            orphans: 0,
        }
    }
}

fn append(log: &mut Log, entry: u8) -> Option<()> {
    log.iter_mut().find(|place| **place == 0).map(|place| *place = entry)
}

fn records(log: &Log) -> u8 {
    log.iter().filter(|entry| ![0, EMPTY].contains(entry)).fold(0, |bits, record| bits | (1 << record))
}

impl Site {
    fn leads(&self) -> bool {
        self.site_status.role != Role::Mirror
            && self.heard == Some(SiteStatus { role: Role::Mirror, ..self.site_status })
    }

    fn change(&mut self, site_status: SiteStatus) {
        (self.site_status, self.confirmed) = (site_status, None);
    }
}

impl Sites {
    fn keeps(&self, rule: Rule) -> bool {
        self.omitted != Some(rule)
    }

    fn store(&self, state: &mut State, at: usize) -> Option<()> {
        let site = &mut state.sites[at];
        let (term, log) = site.arriving.take()?;
        if (site.site_status.role, site.site_status.term) == (Role::Mirror, term) || !self.keeps(Rule::FenceOlderTerms)
        {
            if self.keeps(Rule::KeepOrphans) {
                state.orphans |= records(&site.log) & !records(&log);
            }
            site.log = log;
            let sender = &mut state.sites[1 - at];
            if sender.site_status.term == term {
                sender.confirmed = Some(log);
            }
        }
        Some(())
    }

    fn decide(&self, state: &mut State, at: usize) -> Option<()> {
        let site = &mut state.sites[at];
        let own = site.site_status;
        let other = site.heard?;
        let is_early = !self.keeps(Rule::AwaitTheHandOver) && state.is_ordered && own.role == Role::Mirror;
        if is_early && other.term == own.term {
            site.change(SiteStatus { role: Role::Primary, term: own.term + 1, primary: at as u8 });
        } else if other.term > own.term && other.primary == at as u8 {
            let may_take = own.role == Role::Mirror && own.term + 1 == other.term;
            (may_take && (state.is_ordered || self.keeps(Rule::TakeTheTermUnasked))).then_some(())?;
            site.change(SiteStatus { role: Role::Primary, ..other });
        } else if other.term > own.term && (own.role == Role::Mirror || self.keeps(Rule::YieldToAHigherTerm)) {
            site.change(SiteStatus { role: Role::Mirror, ..other });
        }
        Some(())
    }

    /// True if the link changes nothing any more. A stopped site always has an order, or gets one again.
    fn is_at_rest(&self, state: &State) -> bool {
        let steps = [Step::Hear, Step::Decide, Step::Send, Step::Store, Step::HandOver];
        let mut steps = steps.into_iter().flat_map(|step| [step(0), step(1)]);
        steps.all(|step| self.apply(*state, step).is_none_or(|next| next == *state))
    }
}

impl Model for Sites {
    type State = State;
    type Step = Step;
    type Violation = Violation;

    fn steps(&self) -> Vec<Step> {
        use Step::*;
        let of_sites = [Write, Force, Stop, Hear, Send, Store, HandOver, Decide].into_iter();
        of_sites.flat_map(|step| [step(0), step(1)]).chain([Break]).collect()
    }

    fn apply(&self, mut state: State, step: Step) -> Option<State> {
        let has_terms_left = state.sites.iter().all(|site| site.site_status.term + 1 < TERM_MAX);
        match step {
            Step::Write(at) if state.sites[at].site_status.role == Role::Primary && state.write_count < WRITES_MAX => {
                state.write_count += 1;
                append(&mut state.sites[at].log, state.write_count)?;
            }
            Step::Force(at) if has_terms_left && state.forced_count < FORCED_MAX => {
                let site = &mut state.sites[at];
                site.change(SiteStatus { role: Role::Primary, term: site.site_status.term + 1, primary: at as u8 });
                (0..if self.keeps(Rule::LeaveAGap) { GAP } else { 0 })
                    .try_for_each(|_| append(&mut site.log, EMPTY))?;
                state.forced_count += 1;
            }
            Step::Stop(at) if has_terms_left && state.sites[at].leads() => {
                state.is_ordered = true;
                if self.keeps(Rule::StopBeforeHandingOver) {
                    state.sites[at].site_status.role = Role::Stopped;
                }
            }
            Step::Break => {
                let durable = |site: Site| Site { site_status: site.site_status, log: site.log, ..Site::default() };
                (state.sites, state.is_ordered) = (state.sites.map(durable), false);
            }
            Step::Hear(at) => state.sites[at].heard = Some(state.sites[1 - at].site_status),
            Step::Send(at) if state.sites[at].leads() && state.sites[1 - at].arriving.is_none() => {
                let Site { site_status, log, confirmed, .. } = state.sites[at];
                state.sites[1 - at].arriving = (confirmed != Some(log)).then_some((site_status.term, log));
            }
            Step::Store(at) => self.store(&mut state, at)?,
            Step::HandOver(at) if state.sites[at].leads() => {
                let site = &mut state.sites[at];
                let (has_stopped, is_drained) = match self.keeps(Rule::StopBeforeHandingOver) {
                    true => (site.site_status.role == Role::Stopped, site.confirmed == Some(site.log)),
                    // A running primary site can only know that the mirror was level a moment ago.
                    false => (state.is_ordered, site.confirmed.is_some()),
                };
                (has_stopped && (is_drained || !self.keeps(Rule::DrainBeforeHandingOver))).then_some(())?;
                site.change(SiteStatus { role: Role::Mirror, term: site.site_status.term + 1, primary: 1 - at as u8 });
            }
            Step::Decide(at) => self.decide(&mut state, at)?,
            Step::Write(_) | Step::Force(_) | Step::Stop(_) | Step::Send(_) | Step::HandOver(_) => return None,
        }
        state.sites.iter().all(|site| site.site_status.term <= TERM_MAX).then_some(state)
    }

    fn violation(&self, state: &State) -> Option<Violation> {
        let [first, second] = &state.sites;
        let primary_count = state.sites.iter().filter(|site| site.site_status.role == Role::Primary).count();
        let differ = |(one, other): (&u8, &u8)| one != other && [one, other].iter().all(|it| ![0, EMPTY].contains(it));
        let is_level = primary_count == 1 && first.log == second.log;
        let is_split = state.forced_count == 2 && first.site_status.primary != second.site_status.primary;
        let is_settled = first.site_status.term == second.site_status.term && (is_level || is_split);
        if records(&first.log) | records(&second.log) | state.orphans != (2 << state.write_count) - 2 {
            Some(Violation::RecordLost)
        } else if state.forced_count == 0 && primary_count > 1 {
            Some(Violation::TwoWriters)
        } else if state.forced_count == 0 && state.orphans != 0 {
            Some(Violation::NeedlessOrphan)
        } else if state.forced_count < 2 && first.log.iter().zip(&second.log).any(differ) {
            Some(Violation::OffsetReused)
        } else if !is_settled && self.is_at_rest(state) {
            Some(Violation::Stuck)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::explore;

    #[test]
    fn switches_promotions_and_failbacks_lose_no_record() {
        assert_eq!(explore(&Sites { omitted: None }).unwrap(), 22_557);
    }

    #[test]
    fn each_omitted_rule_breaks_its_invariant() {
        for (rule, violation) in [
            (Rule::StopBeforeHandingOver, Violation::OffsetReused),
            (Rule::DrainBeforeHandingOver, Violation::OffsetReused),
            (Rule::AwaitTheHandOver, Violation::OffsetReused),
            (Rule::TakeTheTermUnasked, Violation::Stuck),
            (Rule::LeaveAGap, Violation::OffsetReused),
            (Rule::YieldToAHigherTerm, Violation::Stuck),
            (Rule::KeepOrphans, Violation::RecordLost),
            (Rule::FenceOlderTerms, Violation::OffsetReused),
        ] {
            assert_eq!(explore(&Sites { omitted: Some(rule) }).unwrap_err().violation, violation, "{rule:?}");
        }
    }
}
