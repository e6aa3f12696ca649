// SPDX-License-Identifier: Apache-2.0
//! The watch over one session: the time limit, cancellation, and the client's error when the child dies.
//!
//! Owns: the deadlines. Must not know: SQL, the meaning of the client's bytes.
//! Invariant: a cancellation first asks the child, and kills the child after [`GRACE`].

use super::Worker;
use super::places::{ChildPermit, Signal};
use super::process::{Child, Death, Event};
use super::relay::{self, Framing};
use crate::link::{News, Order, Role};
use futures::FutureExt;
use futures::future::FusedFuture;
use sql_api::query::Failure;
use sql_api::worker::{Grant, Limits};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout};

/// A statement notices a cancellation between two batches. A function that stays in one batch does not.
const GRACE: Duration = Duration::from_secs(3);

/// A client that does not read its last messages in this time loses them.
const FAREWELL_WAIT: Duration = Duration::from_secs(10);

pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

pub type Client = Box<dyn Stream>;

enum Phase {
    Idle,
    Busy { deadline: Instant, ms_max: u64 },
    Cancelled { deadline: Instant, failure: Failure },
}

enum Ending {
    Exited,
    Killed(Failure),
}

/// Serves a client that has logged in, until either side ends.
pub async fn run(worker: &Worker, place: ChildPermit, role: Role, grant: Grant, mut client: Client) {
    let framing = if matches!(role, Role::Query { .. }) { Framing::Lines } else { Framing::Postgres };
    let user = grant.user.clone();
    let limits = &worker.launch.limits;
    let (mut child, data) = match Child::start(worker, place, role, grant).await {
        Ok(started) => started,
        Err(error) => {
            let failure = Failure::new("53000", format!("The SQL worker cannot start a session: {error}."));
            return refuse(&mut client, framing, failure).await;
        }
    };
    let (from_child, mut to_child) = data.into_split();
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let mut requests = Box::pin(async move {
        let copied = tokio::io::copy(&mut from_client, &mut to_child).await;
        if copied.is_err_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe) {
            // The child has died, and the client still needs its error.
            std::future::pending::<()>().await;
        }
    });
    let mut answers = Box::pin(relay::answers(from_child, &mut to_client, framing).fuse());
    let ending = tokio::select! {
        ending = watch(&mut child, limits) => Some(ending),
        () = &mut requests => None,
        Err(_) = &mut answers => None,
    };

    let failure = match ending {
        None => {
            drop((requests, answers));
            child.order(&Order::Cancel(Failure::new("08006", "The client has gone."))).await;
            child.end(GRACE).await;
            return;
        }
        Some(Ending::Exited) => child.end(GRACE).await.map(|death| failure_of(&death, limits)),
        Some(Ending::Killed(failure)) => {
            child.end(Duration::ZERO).await;
            Some(failure)
        }
    };
    let is_delivered = answers.is_terminated() || matches!(timeout(FAREWELL_WAIT, &mut answers).await, Ok(Ok(())));
    drop(answers);
    if let Some(failure) = &failure {
        tracing::warn!(user, "a session ended: {failure}");
    }
    if is_delivered {
        close(&mut to_client, &failure.map(|failure| framing.farewell(failure)).unwrap_or_default()).await;
    }
}

/// Sends a last error, and closes the connection.
pub async fn refuse(client: &mut Client, framing: Framing, failure: Failure) {
    close(client, &framing.farewell(failure)).await;
}

async fn close(client: &mut (impl AsyncWrite + Unpin), last_bytes: &[u8]) {
    let farewell = async {
        client.write_all(last_bytes).await?;
        client.shutdown().await
    };
    // Nobody is left to hear of a failure.
    let _ = timeout(FAREWELL_WAIT, farewell).await;
}

async fn watch(child: &mut Child, limits: &Limits) -> Ending {
    let mut phase = Phase::Idle;
    loop {
        let event = match &phase {
            Phase::Idle => Some(child.next().await),
            Phase::Busy { deadline, .. } | Phase::Cancelled { deadline, .. } => {
                tokio::time::timeout_at(*deadline, child.next()).await.ok()
            }
        };
        phase = match (event, phase) {
            (Some(Event::Exited), _) => return Ending::Exited,
            (Some(Event::News(News::Quit(failure))), _) => return Ending::Killed(failure),
            (Some(Event::Signal(Signal::OverBudget)), _) => return Ending::Killed(failure_of(&Death::Budget, limits)),
            (Some(Event::Signal(Signal::OverDiskShare)), _) => {
                let message = "The spill files of this user's queries exceed its share of the free disk space.";
                return Ending::Killed(Failure::new("53100", message));
            }
            (Some(Event::News(News::Idle)), _) => Phase::Idle,
            (Some(Event::News(News::Busy { ms_max })), _) => {
                Phase::Busy { deadline: Instant::now() + Duration::from_millis(ms_max), ms_max }
            }
            (Some(Event::Signal(Signal::Cancel)), Phase::Busy { .. }) => {
                cancel(child, "The query was cancelled at the user's request.".to_owned()).await
            }
            (None, Phase::Busy { ms_max, .. }) => {
                let seconds = ms_max as f64 / 1000.0;
                cancel(child, format!("The query was cancelled at its time limit of {seconds} s.")).await
            }
            (None, Phase::Cancelled { failure, .. }) => {
                let message = format!("{failure} The query did not stop, so the worker ended the session.");
                return Ending::Killed(Failure { message, ..failure });
            }
            (_, unchanged) => unchanged,
        };
    }
}

async fn cancel(child: &mut Child, message: String) -> Phase {
    let failure = Failure::new("57014", message);
    child.order(&Order::Cancel(failure.clone())).await;
    Phase::Cancelled { deadline: Instant::now() + GRACE, failure }
}

fn failure_of(death: &Death, limits: &Limits) -> Failure {
    let code = match death {
        Death::Memory | Death::Budget => "53200",
        Death::Stack => "54001",
        Death::Other(_) => "XX000",
    };
    Failure::new(code, death.explain("query", limits))
}
