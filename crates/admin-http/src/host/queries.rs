// SPDX-License-Identifier: Apache-2.0
//! The node's open SQL queries, each a socket to the node's own worker.
//!
//! The node reads a socket only while a client waits for a page. A slow client therefore pauses its query, and the node
//! holds no rows between two pages. Closing the socket cancels the query.
//!
//! Owns: the bounds on queries and pages, and the end of abandoned queries. Must not know: SQL, rights.

use crate::body;
use contract::memory::{Budget, Charge, Owner};
use model::shares::{SharedLimit, Usage};
use node::Node;
use node::process::supervisor::Presence;
use ops::admin::host::{Pending, Queries};
use ops::admin::queries::SqlPage;
use ops::admin::{AdminError, ErrorKind, Result};
use parking_lot::Mutex;
use sql_api::query::{Column, Event, Failure, LINE_BYTES_MAX, Progress, Request};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Further queries are refused. The worker's own limit, `sql.sessions_max`, usually applies first.
const QUERIES_MAX: SharedLimit = SharedLimit::new(256);
/// Each open query can hold a page, so a user stops long before its share.
const USER_QUERIES_MAX: u64 = 8;
/// A page ends with the first event that reaches this size.
const PAGE_BYTES: usize = 256 * 1024;
/// A query ends when nobody has fetched a page for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A query waits this long for a worker that starts.
const START_WAIT_MAX: Duration = Duration::from_secs(10);
const CONNECT_INTERVAL: Duration = Duration::from_millis(25);

pub struct OpenQueries(Arc<Table>);

struct Table {
    node: Arc<Node>,
    memory: Budget,
    by_id: Mutex<HashMap<String, Arc<Query>>>,
}

struct Query {
    owner: Arc<str>,
    cancelled: Notify,
    /// Locked while a client waits for a page.
    stream: tokio::sync::Mutex<Stream>,
}

struct Stream {
    socket: BufReader<UnixStream>,
    /// The start of the next event.
    line: Vec<u8>,
    /// Pays for `line`, and for the page in the making.
    charge: Charge,
    columns: Option<Vec<Column>>,
    progress: Progress,
    is_subscribed: bool,
    next_page: u64,
    fetched_at: Instant,
}

#[derive(Clone, Copy)]
enum Outcome {
    Done,
    Failed,
    Cancelled,
    Abandoned,
}

/// Ends a query on drop, unless the query goes on.
struct Ending<'a> {
    table: &'a Table,
    id: &'a str,
    outcome: Option<Outcome>,
}

impl OpenQueries {
    pub fn new(node: Arc<Node>, memory: Budget) -> OpenQueries {
        OpenQueries(Arc::new(Table { node, memory, by_id: Mutex::default() }))
    }
}

impl Queries for OpenQueries {
    fn start<'a>(
        &'a self,
        id: &'a str,
        owner: &'a Arc<str>,
        from: IpAddr,
        request: Request,
    ) -> Pending<'a, Result<()>> {
        Box::pin(async move {
            let table = &self.0;
            let memory = table.memory.open_for(Owner::Administrator(owner.clone()), from, "http");
            let socket = timeout(START_WAIT_MAX, connect(&table.node)).await;
            let socket = socket.map_err(|_| worker_is_down())??;
            let stream = Stream {
                socket: BufReader::new(socket),
                line: Vec::new(),
                charge: memory.charge(),
                columns: None,
                progress: Progress::default(),
                is_subscribed: false,
                next_page: 0,
                fetched_at: Instant::now(),
            };
            let query = Arc::new(Query { owner: owner.clone(), cancelled: Notify::new(), stream: stream.into() });
            table.insert(id, &query).inspect_err(|error| {
                memory.refused("a query", "open SQL queries", format_args!("refused: {error}"));
            })?;
            let mut ending = Ending { table, id, outcome: Some(Outcome::Failed) };
            let line = serde_json::to_string(&request).map_err(|_| AdminError::wrong_reply())? + "\n";
            let mut stream = query.stream.lock().await;
            let sent = timeout(START_WAIT_MAX, stream.socket.get_mut().write_all(line.as_bytes())).await;
            // Only the time limit counts. A worker that refuses a query may close first, and leaves its reason to read.
            if sent.is_err() {
                return Err(worker_is_down());
            }
            ending.outcome = None;
            table.node.runtime.spawn(end_when_abandoned(table.clone(), id.to_owned(), Arc::downgrade(&query)));
            Ok(())
        })
    }

    fn fetch<'a>(&'a self, id: &'a str, owner: &'a str, page: u64, wait_ms: u64) -> Pending<'a, Result<SqlPage>> {
        Box::pin(async move {
            let query = self.0.find(id, owner)?;
            // The look for abandoned queries takes the lock for a moment.
            let stream = timeout(CONNECT_INTERVAL, query.stream.lock()).await;
            let mut stream = stream.map_err(|_| AdminError::conflict("another request fetches from this query"))?;
            if page != stream.next_page {
                return Err(AdminError::conflict(format!("the next page of this query is {}", stream.next_page)));
            }
            let mut ending = Ending { table: &self.0, id, outcome: Some(Outcome::Cancelled) };
            let mut answer = SqlPage { id: id.to_owned(), ..SqlPage::default() };
            let filled = tokio::select! {
                biased;
                () = query.cancelled.notified() => Err(Failure::new("57014", "the query was cancelled")),
                filled = stream.fill(&mut answer) => filled,
                () = sleep(Duration::from_millis(wait_ms)) => Ok(()),
            };
            answer.failure = filled.err();
            stream.end_page(&mut answer);
            ending.outcome = match (&answer.tag, &answer.failure) {
                (Some(_), _) => Some(Outcome::Done),
                (_, Some(_)) => Some(Outcome::Failed),
                (None, None) => None,
            };
            Ok(answer)
        })
    }

    fn cancel(&self, id: &str, owner: &str) -> Result<()> {
        let query = self.0.find(id, owner)?;
        self.0.end(id, Outcome::Cancelled);
        query.cancelled.notify_one();
        Ok(())
    }
}

impl Table {
    fn insert(&self, id: &str, query: &Arc<Query>) -> Result<()> {
        let mut by_id = self.by_id.lock();
        let usage = Usage::count(by_id.values().map(|other| &other.owner), &query.owner);
        if usage.own >= USER_QUERIES_MAX {
            return Err(AdminError::unavailable(format!("a user has at most {USER_QUERIES_MAX} open queries")));
        }
        QUERIES_MAX.check(usage, "open queries of a node").map_err(AdminError::unavailable)?;
        by_id.insert(id.to_owned(), query.clone());
        self.node.metrics.sql.open_queries.add(1);
        Ok(())
    }

    fn find(&self, id: &str, owner: &str) -> Result<Arc<Query>> {
        self.by_id.lock().get(id).filter(|query| *query.owner == *owner).cloned().ok_or_else(|| {
            let text = format!("the query has ended, or nobody fetched its rows for {} s", IDLE_MAX.as_secs());
            AdminError::new(ErrorKind::NotFound, text)
        })
    }

    /// Only the first end of a query counts.
    fn end(&self, id: &str, outcome: Outcome) {
        if self.by_id.lock().remove(id).is_none() {
            return;
        }
        let metrics = &self.node.metrics.sql;
        metrics.open_queries.sub(1);
        let counter = match outcome {
            Outcome::Done => &metrics.done,
            Outcome::Failed => &metrics.failed,
            Outcome::Cancelled => &metrics.cancelled,
            Outcome::Abandoned => &metrics.abandoned,
        };
        counter.add(1);
    }
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        if let Some(outcome) = self.outcome {
            self.table.end(self.id, outcome);
        }
    }
}

impl Stream {
    /// Reads events until the page is full or the query has ended. The caller may drop the future at any wait.
    async fn fill(&mut self, page: &mut SqlPage) -> std::result::Result<(), Failure> {
        let lost = || Failure::new("57P01", "the SQL worker ended during the query");
        let mut page_bytes = 0;
        while page_bytes < PAGE_BYTES {
            let capacity = (LINE_BYTES_MAX + 1).saturating_sub(self.line.len()) as u64;
            (&mut self.socket).take(capacity).read_until(b'\n', &mut self.line).await.map_err(|_| lost())?;
            let line = std::mem::take(&mut self.line);
            match line.last() {
                Some(b'\n') => {}
                _ if line.len() > LINE_BYTES_MAX => {
                    return Err(Failure::new("54000", format!("a row exceeds {LINE_BYTES_MAX} bytes")));
                }
                _ => return Err(lost()),
            }
            self.charge.try_grow(body::memory_bytes(&line)).map_err(|_| Failure::new("53200", body::NO_MEMORY))?;
            let unreadable = |error| Failure::new("XX000", format!("the SQL worker's answer is unreadable: {error}"));
            match serde_json::from_slice::<Event>(&line).map_err(unreadable)? {
                Event::Columns(columns) => self.columns = Some(columns),
                Event::Subscribed => self.is_subscribed = true,
                Event::Notice(text) => page.notices.push(text),
                Event::Progress(progress) => self.progress = progress,
                Event::Rows(rows) => page.rows.extend(rows),
                Event::Done(tag) => {
                    page.tag = Some(tag);
                    break;
                }
                Event::Failed(failure) => return Err(failure),
            }
            page_bytes += line.len();
            if self.is_subscribed && !page.rows.is_empty() && self.socket.buffer().is_empty() {
                break;
            }
        }
        Ok(())
    }

    fn end_page(&mut self, page: &mut SqlPage) {
        self.next_page += 1;
        self.fetched_at = Instant::now();
        self.charge.resize(self.line.capacity());
        page.columns.clone_from(&self.columns);
        page.subscribed = self.is_subscribed;
        page.progress = self.progress;
        page.next_page = (page.tag.is_none() && page.failure.is_none()).then_some(self.next_page);
    }
}

fn worker_is_down() -> AdminError {
    AdminError::unavailable("the SQL worker does not answer; the broker's log says why")
}

/// Waits until the worker listens.
async fn connect(node: &Node) -> Result<UnixStream> {
    loop {
        match node.sql_worker.presence() {
            Presence::Disabled => return Err(AdminError::unavailable("SQL is off on this node (sql.enabled)")),
            Presence::Missing => return Err(AdminError::unavailable(sql_api::NO_WORKER)),
            Presence::Down => {}
            Presence::Running { socket, user_id } => {
                // Another account can take the name of a worker that has just ended, and must not get the grant.
                if let Ok(stream) = UnixStream::connect(format!("\0{socket}")).await
                    && stream.peer_cred().is_ok_and(|peer| peer.uid() == user_id)
                {
                    return Ok(stream);
                }
            }
        }
        sleep(CONNECT_INTERVAL).await;
    }
}

async fn end_when_abandoned(table: Arc<Table>, id: String, query: Weak<Query>) {
    loop {
        sleep(IDLE_MAX / 12).await;
        let Some(query) = query.upgrade() else { return };
        if query.stream.try_lock().is_ok_and(|stream| stream.fetched_at.elapsed() >= IDLE_MAX) {
            return table.end(&id, Outcome::Abandoned);
        }
    }
}
