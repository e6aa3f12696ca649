// SPDX-License-Identifier: Apache-2.0
//! Drives many hostile connections, in any protocols, from one thread.
//!
//! Owns: the attackers' addresses and pace. Must not know: the meaning of a request, the verdict.

use rig::samples::{Client, Listeners, OWNER, Request, Size, Template};
use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// The attackers come from 127.0.3.1 and the following addresses.
const ADDRESS_COUNT: usize = 4;
/// New connections in one pass. More would overflow the listener's queue.
const OPENED_MAX: usize = 128;
/// The most that one attacker writes, or the most answers that it reads, before the next attacker's turn.
const TURN_BYTES: usize = 1 << 20;
const TURN_ANSWERS: usize = 1024;

/// Keeps the names of different attacks on one broker apart.
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    /// Has no credentials.
    Unauthenticated,
    /// Logs in as the samples' user before the first request.
    User,
    /// Sends the login as a part of the request.
    Arriving,
}

#[derive(Clone, Copy)]
pub enum Pace {
    Whole,
    /// Sends this percentage of the request at once and the rest at this rate, but never the last byte.
    Slow {
        first_percent: usize,
        bytes_per_s: usize,
    },
}

/// Equal connections that send one kind of request.
#[derive(Clone)]
pub struct Attack {
    pub template: Template,
    pub size: Size,
    pub identity: Identity,
    pub connection_count: usize,
    /// On each connection.
    pub request_count: usize,
    pub pace: Pace,
    pub reads: bool,
    /// The attack is not whole until each open connection has read this many answers.
    pub answer_count: usize,
    /// Numbers the requests from this number, in place of unused numbers.
    pub first_number: Option<u64>,
}

impl Attack {
    /// The user sends the largest form once on each connection, and reads nothing.
    pub fn new(template: Template, connection_count: usize) -> Attack {
        let size = Size::Largest;
        let identity = Identity::User;
        let pace = Pace::Whole;
        Attack {
            template,
            size,
            identity,
            connection_count,
            request_count: 1,
            pace,
            reads: false,
            answer_count: 0,
            first_number: None,
        }
    }

    /// Each connection sends this many requests, and reads one answer to each.
    pub fn answered(self, request_count: usize) -> Attack {
        Attack { request_count, reads: true, answer_count: request_count, ..self }
    }

    fn encode(&mut self) -> Request {
        let number = self.first_number.unwrap_or_else(|| NEXT_NUMBER.fetch_add(1, Ordering::Relaxed));
        self.first_number = self.first_number.map(|number| number + 1);
        self.template.request((self.identity != Identity::Unauthenticated).then_some(OWNER), self.size, number)
    }
}

/// The broker's reactions.
#[derive(Clone, Copy, Default)]
pub struct Tally {
    pub opened: usize,
    pub closed: usize,
    pub served: usize,
    pub refused: usize,
}

pub struct Mob {
    listeners: Listeners,
    squads: Vec<Squad>,
    pub tally: Tally,
}

struct Squad {
    attack: Attack,
    /// The bytes of all requests, unless each request needs its own number.
    common: Option<Request>,
    opened: usize,
    attackers: Vec<Attacker>,
}

struct Attacker {
    client: Client,
    /// Answers that the login still lacks.
    awaited: usize,
    requests_left: usize,
    answers_left: usize,
    /// The first and the last position of the current request among the sent bytes, and the request's start.
    current: (usize, usize, Instant),
}

impl Mob {
    pub fn new(listeners: Listeners) -> Mob {
        Mob { listeners, squads: Vec::new(), tally: Tally::default() }
    }

    pub fn add(&mut self, mut attack: Attack) {
        let is_common = !attack.template.is_numbered() || matches!(attack.pace, Pace::Slow { .. });
        let common = is_common.then(|| attack.encode());
        self.squads.push(Squad { attack, common, opened: 0, attackers: Vec::new() });
    }

    /// Whether a connection is yet to be opened, or to be logged in.
    pub fn is_gathering(&self) -> bool {
        self.squads.iter().any(|Squad { attack, opened, attackers, .. }| {
            *opened < attack.connection_count || attackers.iter().any(|attacker| attacker.awaited > 0)
        })
    }

    pub fn awaits_answers(&self) -> bool {
        self.squads.iter().flat_map(|squad| &squad.attackers).any(|attacker| attacker.answers_left > 0)
    }

    /// Gives every attacker one turn. Returns whether the attack has advanced by more than a trickle.
    pub fn pass(&mut self) -> bool {
        let tally = &mut self.tally;
        let mut has_moved = false;
        let share = OPENED_MAX.div_ceil(self.squads.len().max(1));
        for Squad { attack, common, opened, attackers } in &mut self.squads {
            for _ in 0..(attack.connection_count - *opened).min(share) {
                let host = Ipv4Addr::new(127, 0, 3, 1 + (tally.opened % ADDRESS_COUNT) as u8);
                (*opened, tally.opened, has_moved) = (*opened + 1, tally.opened + 1, true);
                match Client::open(&self.listeners, attack.template.wire, host) {
                    Ok(client) => attackers.push(Attacker::new(client, attack)),
                    Err(_) => tally.closed += 1,
                }
            }
            attackers.retain_mut(|attacker| {
                let outcome = attacker.turn(attack, common.as_ref(), tally);
                has_moved |= !matches!(outcome, Ok(false));
                tally.closed += usize::from(outcome.is_err());
                outcome.is_ok()
            });
        }
        has_moved
    }
}

impl Attacker {
    fn new(mut client: Client, attack: &Attack) -> Attacker {
        let awaited = if attack.identity == Identity::User { client.push_login(OWNER) } else { 0 };
        Attacker {
            client,
            awaited,
            requests_left: attack.request_count,
            answers_left: attack.answer_count,
            current: (0, 0, Instant::now()),
        }
    }

    fn turn(&mut self, attack: &mut Attack, common: Option<&Request>, tally: &mut Tally) -> io::Result<bool> {
        let client = &mut self.client;
        let sent_bytes = client.sent_bytes;
        let received_bytes = client.received_bytes;
        while self.awaited > 0 {
            client.write(usize::MAX)?;
            let Some(answer) = client.read()? else { return Ok(client.sent_bytes > sent_bytes) };
            answer.served()?;
            self.awaited -= 1;
        }
        let mut is_trickle = false;
        while client.sent_bytes < sent_bytes + TURN_BYTES {
            let (first, last, began) = self.current;
            let bytes_max = match attack.pace {
                Pace::Slow { first_percent, bytes_per_s } if self.requests_left == 0 => {
                    let at_once = first + (last - first) * first_percent / 100;
                    is_trickle = sent_bytes >= at_once;
                    let allowed = at_once + began.elapsed().as_millis() as usize * bytes_per_s / 1000;
                    allowed.min(last).saturating_sub(client.sent_bytes)
                }
                _ => TURN_BYTES,
            };
            client.write(bytes_max.min(TURN_BYTES))?;
            if self.requests_left == 0 || client.has_output() {
                break;
            }
            let request = common.cloned().unwrap_or_else(|| attack.encode());
            client.push(&request);
            self.requests_left -= 1;
            self.current = (client.sent_bytes, client.sent_bytes + request.bytes() - 1, Instant::now());
        }
        for _ in 0..if attack.reads { TURN_ANSWERS } else { 0 } {
            match client.read()? {
                Some(answer) if answer.is_served() => tally.served += 1,
                Some(_) => tally.refused += 1,
                None => break,
            }
            self.answers_left = self.answers_left.saturating_sub(1);
        }
        Ok(!is_trickle && (client.sent_bytes, client.received_bytes) != (sent_bytes, received_bytes))
    }
}
