// SPDX-License-Identifier: Apache-2.0
//! One well-behaved client in each protocol, with its own user, and the harm that those clients notice.
//!
//! Owns: the clients' requests, and the meaning of "served".
//! Must not know: the attack.
//!
//! A bystander publishes ten times a second on a lasting connection. At a roll call the bystander also makes a
//! *visit*: a new connection logs in, publishes 100 KB and consumes 100 KB. A bystander repeats a refused request, as
//! real clients do. A broken lasting connection is harm, and so is a publish or a visit that outlasts the patience.

use rig::samples::{Client, Listeners, Size, Template, Wire};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const VISIT_BYTES: usize = 100_000;
const SETUP_TIME_MAX: Duration = Duration::from_secs(60);

/// A bystander's requests, in the notation of `rig::samples`. Each request gets one answer.
struct Requests {
    setup: &'static [&'static str],
    steady: &'static str,
    visit: &'static [&'static str],
}

fn habits(wire: Wire) -> Requests {
    match wire {
        Wire::Kafka => Requests {
            setup: &["19 v2 [ '$u 2 1i16 [ ] [ ] ; ] 30000 0i8"],
            steady: "0 v7 null -1i16 30000 [ '$u [ 1 ( batch=x ) ; ] ; ]",
            visit: &[
                "0 v7 null -1i16 30000 [ '$u [ 0 ( batch=<100000:x> ) ; ] ; ]",
                "1 v11 -1 30000 1 100000 0i8 0 -1 [ '$u [ 0 -1 0i64 -1i64 100000 ; ] ; ] [ ] '",
                "8 v7 '$u -1 ' null [ '$u [ 0 1i64 -1 ' ; ] ; ]",
            ],
        },
        Wire::Amqp => Requests {
            setup: &[
                "40.10 0i16 '$u 'direct 2i8 ( )",
                "50.10 0i16 '$u-visit 2i8 ( )",
                "50.20 0i16 '$u-visit '$u 'visit 0i8 ( )",
                "50.10 0i16 '$u-steady 2i8 ( )",
                "50.20 0i16 '$u-steady '$u 'steady 0i8 ( )",
            ],
            steady: "85.10 1i8 & 60.40 0i16 '$u 'steady 0i8 & content x",
            visit: &["85.10 1i8 & 60.40 0i16 '$u 'visit 0i8 & content <100000:x>", "60.20 0i16 '$u-visit ' 2i8 ( )"],
        },
        Wire::Remoting => Requests {
            setup: &["17 topic=$u readQueueNums=2 writeQueueNums=2 perm=6"],
            steady: "10 topic=$u queueId=1 body=x",
            visit: &[
                r#"34 {"clientID":"$u","consumerDataSet":[{"groupName":"$u"}]}"#,
                "10 topic=$u body=<100000:x>",
                "11 topic=$u consumerGroup=$u subscription=* maxMsgNums=1",
                "15 topic=$u consumerGroup=$u commitOffset=1",
            ],
        },
        Wire::Grpc => Requests {
            setup: &[],
            steady: "SendMessage 1( 1( 2=$u-steady ) 3( 3=id 5:1 6:1 ) 4=x )",
            visit: &[
                "SendMessage 1( 1( 2=$u ) 3( 3=id 5:1 6:1 ) 4=<100000:x> )",
                "ReceiveMessage 1( 2=$u ) 2( 1( 2=$u ) 2:-1 ) 4:1 5( 1:3600 ) 7( 2:100000000 )",
            ],
        },
        Wire::Mqtt => Requests {
            setup: &[],
            steady: "32 '$u/steady 1i16 ( ) =x",
            visit: &["82 1i16 ( ) '$u/visit 1i8", "32 '$u/visit 2i16 ( ) =<100000:x>"],
        },
        Wire::Web => Requests {
            setup: &[],
            steady: "POST /topics/$u-steady x",
            visit: &["POST /topics/$u <100000:x>", "POST /topics/$u/groups/$u/receive?wait_s=30&invisible_s=3600"],
        },
        Wire::Http => Requests {
            setup: &[
                r#"PUT /v1/exchanges/$u {"type":"direct"}"#,
                "PUT /v1/queues/$u-visit {}",
                r#"POST /v1/exchanges/$u/bindings {"destination":"$u-visit","key":"visit"}"#,
            ],
            steady: r#"POST /v1/messages {"exchange":"$u","key":"steady","payload":"x"}"#,
            visit: &[
                r#"POST /v1/messages {"exchange":"$u","key":"visit","payload":"<100000:x>"}"#,
                r#"POST /v1/queues/$u-visit/take {"settlement":"ack"}"#,
            ],
        },
    }
}

/// The user of the bystander in a protocol.
pub fn user_of(wire: Wire) -> String {
    format!("by-{}", wire.name())
}

/// The bystanders' observations since the last [`Board::take`].
#[derive(Default)]
pub struct Observed {
    /// The longest wait for an acknowledgement on a lasting connection.
    pub longest_wait: Duration,
    /// Each kind of harm, with its first error and its victims.
    harm: BTreeMap<&'static str, (String, BTreeSet<&'static str>)>,
}

impl Observed {
    pub fn harm(&self) -> Option<String> {
        let lines =
            self.harm.iter().map(|(what, (error, victims))| format!("the bystanders {victims:?} {what} ({error})"));
        lines.reduce(|all, line| format!("{all}; {line}"))
    }
}

/// The place where the rig and the bystanders meet.
#[derive(Clone, Default)]
pub struct Board(Arc<Mutex<Notes>>);

#[derive(Default)]
struct Notes {
    called_at: Option<Instant>,
    /// The bystanders that have not finished the last roll call.
    due: Vec<Wire>,
    observed: Observed,
    is_ending: bool,
}

impl Board {
    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a roll call, unless one has started since `since`. Returns whether every bystander has finished.
    pub fn roll_call(&self, since: Instant) -> bool {
        let mut notes = self.notes();
        if notes.called_at.is_none_or(|at| at < since) {
            (notes.called_at, notes.due) = (Some(Instant::now()), Wire::ALL.to_vec());
        }
        notes.due.is_empty()
    }

    pub fn take(&self) -> Observed {
        std::mem::take(&mut self.notes().observed)
    }

    fn complain(&self, wire: Wire, what: &'static str, error: &io::Error) {
        let first = (format!("{}: {error}", wire.name()), BTreeSet::new());
        self.notes().observed.harm.entry(what).or_insert(first).1.insert(wire.name());
    }
}

/// The running bystanders. Dropping the value stops them.
pub struct Bystanders {
    pub board: Board,
    threads: Vec<JoinHandle<()>>,
}

impl Bystanders {
    /// Creates the users and their objects.
    pub fn prepare(listeners: &Listeners) -> io::Result<()> {
        for wire in Wire::ALL {
            listeners.add_user(&user_of(wire))?;
        }
        for topic in [Wire::Grpc, Wire::Web].into_iter().flat_map(|wire| [user_of(wire), user_of(wire) + "-steady"]) {
            rig::http::call(Some(listeners.http), &format!("PUT /v1/topics/{topic}"), "{}")?;
        }
        Wire::ALL.into_iter().try_for_each(|wire| ask(listeners, wire, habits(wire).setup, SETUP_TIME_MAX).map(drop))
    }

    /// Starts the bystanders, and waits for their first visits.
    pub fn start(listeners: Listeners, patience: Duration) -> io::Result<Bystanders> {
        let mut all = Bystanders { board: Board::default(), threads: Vec::new() };
        for wire in Wire::ALL {
            let lasting = Some(ask(&listeners, wire, &[], SETUP_TIME_MAX)?);
            let bystander = Bystander { wire, listeners, patience, lasting, board: all.board.clone() };
            all.threads.push(std::thread::spawn(move || bystander.run()));
        }
        let began = Instant::now();
        while !all.board.roll_call(began) {
            std::thread::sleep(RETRY_PAUSE);
        }
        match all.board.take().harm() {
            None => Ok(all),
            Some(harm) => Err(io::Error::other(format!("without an attack, {harm}"))),
        }
    }
}

impl Drop for Bystanders {
    fn drop(&mut self) {
        self.board.notes().is_ending = true;
        // A bystander that panicked has printed the reason.
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// Logs in as the bystander of a protocol, and sends requests that must succeed.
pub fn ask(listeners: &Listeners, wire: Wire, texts: &[&str], time_max: Duration) -> io::Result<Client> {
    let user = user_of(wire);
    let until = Instant::now() + time_max;
    let log_in = || Client::log_in(listeners, wire, Ipv4Addr::LOCALHOST, &user, until);
    let mut client = log_in()?;
    let mut is_closed = false;
    for text in texts {
        // A full HTTP listener answers with `Connection: close`, after which every HTTP client connects again.
        if is_closed {
            client = log_in()?;
        }
        let answer = client.call(&Template::new(wire, text).request(Some(&user), Size::Largest, 0), until)?;
        is_closed = answer.served()?.closes_connection();
    }
    Ok(client)
}

struct Bystander {
    wire: Wire,
    listeners: Listeners,
    patience: Duration,
    lasting: Option<Client>,
    board: Board,
}

impl Bystander {
    fn run(mut self) {
        let mut due = Instant::now();
        while !self.board.notes().is_ending {
            let called_at = Some(self.board.notes()).filter(|notes| notes.due.contains(&self.wire));
            let called_at = called_at.and_then(|notes| notes.called_at);
            if called_at.is_none() && Instant::now() < due {
                std::thread::sleep(RETRY_PAUSE);
                continue;
            }
            let began = Instant::now();
            self.persist("got no acknowledgement", Bystander::publish);
            let waited = began.elapsed();
            if called_at.is_some() {
                self.persist("could not visit", Bystander::visit);
            }
            let mut notes = self.board.notes();
            notes.observed.longest_wait = notes.observed.longest_wait.max(waited);
            if notes.called_at == called_at {
                notes.due.retain(|wire| *wire != self.wire);
            }
            due = began + PERIOD;
        }
    }

    /// Repeats an attempt until it succeeds or the patience ends.
    fn persist(&mut self, failure: &'static str, attempt: fn(&mut Bystander, Instant) -> io::Result<()>) {
        let until = Instant::now() + self.patience;
        let mut first_error = None;
        while let Err(error) = attempt(self, until) {
            let error = first_error.get_or_insert(error);
            if Instant::now() + RETRY_PAUSE >= until || self.board.notes().is_ending {
                return self.board.complain(self.wire, failure, error);
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn publish(&mut self, until: Instant) -> io::Result<()> {
        let user = user_of(self.wire);
        let mut client = match self.lasting.take() {
            Some(client) => client,
            None => Client::log_in(&self.listeners, self.wire, Ipv4Addr::LOCALHOST, &user, until)?,
        };
        let request = Template::new(self.wire, habits(self.wire).steady).request(Some(&user), Size::Largest, 0);
        // An HTTP server may close a connection between two requests.
        let answer = client.call(&request, until).inspect_err(|error| {
            if error.kind() != io::ErrorKind::TimedOut && self.wire != Wire::Http {
                self.board.complain(self.wire, "lost its connection", error);
            }
        })?;
        self.lasting = (!answer.closes_connection()).then_some(client);
        answer.served().map(drop)
    }

    fn visit(&mut self, until: Instant) -> io::Result<()> {
        let time_max = until.saturating_duration_since(Instant::now());
        let mut client = ask(&self.listeners, self.wire, habits(self.wire).visit, time_max)?;
        // These protocols push the message. The others have answered with the message.
        let is_pushed = matches!(self.wire, Wire::Amqp | Wire::Mqtt);
        client.receive(VISIT_BYTES, if is_pushed { until } else { Instant::now() })
    }
}
