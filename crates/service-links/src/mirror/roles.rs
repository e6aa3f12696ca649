// SPDX-License-Identifier: Apache-2.0
//! Decides a site's next step from the site statuses of both sites.
//!
//! Owns: the first contact, the second half of a switch, the failback, and the verdict on two primary sites.
//! Must not know: records, or how a site status changes.
//!
//! Each site changes only its own site status. The other site's site status may be old: terms never fall, so an old
//! site status delays a step or causes one that the next pulse overrules. `specs/src/sites.rs` explores these rules.
//!
//! ```text
//! first contact   mirror: Mirror 0      primary: Primary 1       mirror: Mirror 1
//! switch          primary: Stopped, drain, Mirror T+1 with the other site as primary       mirror: Primary T+1
//! failback        any site that sees a higher term: Mirror in that term
//! ```

use crate::definitions::Direction;
use kernel::mirror::SiteRole::{Mirror, Primary};
use kernel::mirror::{SiteId, SiteStatus};

const NO_PRIMARY: &str = "the link's source is an empty mirror; promote that site, or reverse the link";
const ROLLED_BACK: &str = "the home site has gone back in time, as after a restore, and the mirror has newer queues, \
    users, definitions or positions; run `polylog link promote --force` at the mirror to keep them, or at the home \
    site to replace them. The other site keeps its further records as orphans";
/// A link refuses a higher term. A term never falls, so the last number would prevent every later promotion.
const TERM_MAX: u64 = 1 << 32;

#[derive(Clone, Copy, Debug)]
pub(super) struct Meeting {
    pub own_id: SiteId,
    pub other_id: SiteId,
    pub own: SiteStatus,
    pub other: SiteStatus,
    /// The link's direction as defined, seen from this site.
    pub direction: Direction,
    /// The link has joined these two sites before, so both hold the same namespace.
    pub has_met: bool,
    /// The primary site has gone back in time, behind changes that its mirror has.
    pub is_rolled_back: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The namespace has never been linked, and must be empty to become a mirror.
    Join(SiteStatus),
    Become(SiteStatus),
    /// The other site must change first.
    Wait,
    Lead,
    Follow,
    /// Both sites are mirrors of a third site.
    Idle,
    /// Two sites have begun the same term, or the primary site is rolled back. An operator must choose.
    Split,
    Refuse(String),
}

impl Meeting {
    pub fn step(&self) -> Step {
        let Meeting { own_id, other_id, own, other, direction, has_met, is_rolled_back } = *self;
        if other.term > TERM_MAX.max(own.term) {
            return Step::Refuse(format!("the other site names the impossible term {}; check that site", other.term));
        }
        let is_made_mirror = direction == Direction::In;
        let mirror = SiteStatus { role: Mirror, ..other };
        if own.term == 0 && own.role != Mirror {
            return match other {
                _ if is_made_mirror && other.term > 0 && other.primary != own_id => Step::Join(mirror),
                SiteStatus { term: 0, role: Primary, .. } if is_made_mirror => {
                    Step::Join(SiteStatus { primary: other_id, ..mirror })
                }
                SiteStatus { term: 0, role: Mirror, primary } if primary == own_id && !is_made_mirror => {
                    Step::Become(SiteStatus { role: Primary, term: 1, primary })
                }
                SiteStatus { term: 0, .. } if is_made_mirror => Step::Refuse(NO_PRIMARY.to_owned()),
                SiteStatus { term: 0, .. } => Step::Wait,
                _ => Step::Refuse(self.lost()),
            };
        }
        // A mirror in term 0 is still empty, and may wait for another primary site.
        if own.term == 0 && other.term == 0 {
            return match other.role {
                Mirror => Step::Refuse(NO_PRIMARY.to_owned()),
                _ if own.primary != other_id => Step::Become(SiteStatus { primary: other_id, ..own }),
                _ => Step::Wait,
            };
        }
        if other.term < own.term {
            return Step::Wait;
        }
        if other.term == own.term {
            return match (own.role, other.role) {
                _ if own.primary != other.primary || is_rolled_back => Step::Split,
                (Mirror, Mirror) => Step::Idle,
                (Mirror, _) => Step::Follow,
                (_, Mirror) => Step::Lead,
                _ => Step::Split,
            };
        }
        if other.primary == own_id {
            // Only a primary site that has drained into this mirror gives the next term away.
            let is_handed_over = own.role == Mirror && own.term + 1 == other.term;
            return if is_handed_over {
                Step::Become(SiteStatus { role: Primary, ..other })
            } else {
                Step::Refuse(self.lost())
            };
        }
        if own.role != Mirror && !has_met && !is_made_mirror {
            return Step::Refuse(format!(
                "the vhost is in term {} here, and in the newer term {} at the other site, which this link has never \
                 met; if that site is the home site, create the link in the other direction",
                own.term, other.term
            ));
        }
        Step::Become(mirror)
    }

    fn lost(&self) -> String {
        format!(
            "the vhost is in term {} here, but the other site is in term {}: this site has lost data, or was restored \
             from a backup; promote the site with the newer data, and create the link with that site as the source",
            self.own.term, self.other.term
        )
    }

    /// The advice for [`Step::Split`].
    pub fn split(&self) -> String {
        if self.is_rolled_back {
            return ROLLED_BACK.to_owned();
        }
        format!(
            "two sites believe that they are home in term {}, and both accept writes; run `polylog link promote \
             --force` at the site that shall stay home, and the other site keeps its new records as orphans",
            self.own.term
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kernel::mirror::SiteRole::{self, Stopped};

    const A: SiteId = SiteId([1; 16]);
    const B: SiteId = SiteId([2; 16]);
    const C: SiteId = SiteId([3; 16]);

    fn at(role: SiteRole, term: u64, primary: SiteId) -> SiteStatus {
        SiteStatus { role, term, primary }
    }

    /// Lets A, the defined source, and B take their steps until neither site changes.
    fn settle(mut a: SiteStatus, mut b: SiteStatus, has_met: bool) -> ([SiteStatus; 2], [Step; 2]) {
        for _ in 0..10 {
            let direction = Direction::Out;
            let first = Meeting { own_id: A, other_id: B, own: a, other: b, direction, has_met, is_rolled_back: false };
            let second = Meeting { own_id: B, other_id: A, own: b, other: a, direction: Direction::In, ..first };
            let steps = [first.step(), second.step()];
            let before = [a, b];
            for (site_status, step) in [&mut a, &mut b].into_iter().zip(&steps) {
                if let Step::Join(next) | Step::Become(next) = step {
                    assert!(site_status.may_become(*next), "{site_status:?} {next:?}");
                    *site_status = *next;
                }
            }
            if before == [a, b] {
                return (before, steps);
            }
        }
        panic!("the sites never settle: {a:?} {b:?}");
    }

    #[test]
    fn the_first_contact_follows_the_definition() {
        let linked = ([at(Primary, 1, A), at(Mirror, 1, A)], [Step::Lead, Step::Follow]);
        assert_eq!(settle(SiteStatus::default(), SiteStatus::default(), false), linked);
        assert_eq!(settle(at(Primary, 1, A), SiteStatus::default(), false), linked);
        assert_eq!(settle(SiteStatus::default(), at(Mirror, 0, C), false), linked);
    }

    #[test]
    fn a_handed_over_term_and_a_forced_promotion_both_move_the_primary() {
        let moved = ([at(Mirror, 2, B), at(Primary, 2, B)], [Step::Follow, Step::Lead]);
        assert_eq!(settle(at(Mirror, 2, B), at(Mirror, 1, A), true), moved);
        assert_eq!(settle(at(Primary, 1, A), at(Primary, 2, B), true), moved);
        assert_eq!(settle(at(Stopped, 1, A), at(Primary, 2, B), true), moved);
    }

    #[test]
    fn two_promotions_to_one_term_wait_for_an_operator() {
        assert_eq!(settle(at(Primary, 2, A), at(Primary, 2, B), true).1, [Step::Split, Step::Split]);
        assert_eq!(settle(at(Primary, 3, A), at(Primary, 2, B), true).1, [Step::Lead, Step::Follow]);
    }

    #[test]
    fn a_site_that_has_lost_its_data_never_leads_and_a_stranger_never_displaces_a_primary() {
        for (a, b) in [
            (SiteStatus::default(), at(Mirror, 1, A)),
            (SiteStatus::default(), at(Mirror, 1, C)),
            (at(Primary, 1, A), at(Mirror, 3, A)),
            (at(Primary, 1, A), at(Primary, 5, B)),
            (at(Mirror, 1, B), at(Primary, u64::MAX, B)),
        ] {
            let (standings, steps) = settle(a, b, false);
            assert!(standings == [a, b] && matches!(steps, [Step::Refuse(_), Step::Wait]), "{a:?} {b:?} {steps:?}");
        }
    }

    #[test]
    fn two_mirrors_of_a_third_site_share_its_term_and_rest() {
        assert_eq!(settle(at(Mirror, 2, C), at(Mirror, 1, A), true), ([at(Mirror, 2, C); 2], [Step::Idle, Step::Idle]));
    }
}
