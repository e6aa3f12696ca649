// SPDX-License-Identifier: Apache-2.0
//! An application that speaks SQS's JSON protocol on one connection, with one request at a time.
//!
//! Owns: the requests, and their repetition. Must not know: the guarantees (`judge.rs`).
//! Like an SDK, the application repeats a request that has no answer. Each application sends to a group of its own.

use super::judge::QueueRole;
use crate::network::Arrival;
use crate::rng::Rng;
use crate::scenarios::crowd::{Client, Scene, backoff_us};
use crate::scenarios::drive::Checked;
use head_http::Web;
use serde_json::{Value, json};
use std::collections::VecDeque;

/// The application gives a connection up after this long without an answer.
const ANSWER_US_MAX: u64 = 8_000_000;

#[derive(Clone, Copy, Debug)]
pub enum Action {
    Send { bytes: usize },
    Receive,
    Cut,
}

#[derive(Clone, Debug)]
pub enum Task {
    CreateDeadQueue,
    CreateQueue { receives_max: u32 },
    Send { number: usize, bytes: usize },
    Receive(QueueRole),
    Delete { place: QueueRole, number: usize, receipt: String },
}

pub struct Application {
    number: usize,
    rng: Rng,
    /// The first task is under way, or is next.
    pub tasks: VecDeque<Task>,
    /// The application polls both queues without end, and deletes every message.
    pub is_draining: bool,
    connection: Option<u64>,
    input: Vec<u8>,
    /// The start of the open request.
    asked_us: Option<u64>,
    failure_count: u32,
    due_us: u64,
}

impl Application {
    pub fn new(seed: u64, number: usize) -> Application {
        let rng = Rng::of(seed, 200 + number as u64);
        let tasks = VecDeque::new();
        let input = Vec::new();
        let connection = None;
        let asked_us = None;
        Application { number, rng, tasks, is_draining: false, connection, input, asked_us, failure_count: 0, due_us: 0 }
    }

    /// Fails while a creation or a send is open.
    pub fn check_sent(&self) -> Checked {
        let open = self.tasks.iter().find(|task| !matches!(task, Task::Receive(_) | Task::Delete { .. }));
        open.map_or(Ok(()), |task| Err(format!("application {} has no answer to {task:?}", self.number)))
    }

    fn request(&mut self, task: &Task) -> (&'static str, Value) {
        let url = |place| format!("http://localhost/000000000000/{}", name(place));
        match task {
            Task::CreateDeadQueue => {
                ("CreateQueue", json!({"QueueName": name(QueueRole::Dead), "Attributes": {"FifoQueue": "true"}}))
            }
            Task::CreateQueue { receives_max } => {
                let arn = format!("arn:aws:sqs:us-east-1:000000000000:{}", name(QueueRole::Dead));
                let policy = json!({"deadLetterTargetArn": arn, "maxReceiveCount": receives_max}).to_string();
                let attributes = json!({"FifoQueue": "true", "RedrivePolicy": policy});
                ("CreateQueue", json!({"QueueName": name(QueueRole::Main), "Attributes": attributes}))
            }
            Task::Send { number, bytes } => {
                let send = json!({
                    "QueueUrl": url(QueueRole::Main),
                    "MessageBody": format!("{number} {}", ".".repeat(*bytes)),
                    "MessageGroupId": self.number.to_string(),
                    "MessageDeduplicationId": number.to_string(),
                });
                ("SendMessage", send)
            }
            Task::Receive(place) => {
                let receive = json!({
                    "QueueUrl": url(*place),
                    "MaxNumberOfMessages": if self.is_draining { 10 } else { self.rng.within(1..4) },
                    "VisibilityTimeout": if self.is_draining { 10 } else { 1 },
                    "WaitTimeSeconds": u64::from(self.is_draining || self.rng.percent(10)),
                });
                ("ReceiveMessage", receive)
            }
            Task::Delete { place, receipt, .. } => {
                ("DeleteMessage", json!({"QueueUrl": url(*place), "ReceiptHandle": receipt}))
            }
        }
    }

    fn ask(&mut self, scene: &mut Scene<Self>, task: &Task) {
        let connection = *self.connection.get_or_insert_with(|| scene.service.open(&scene.world, self.number));
        let (operation, body) = self.request(task);
        let body = body.to_string();
        let head = format!(
            "POST / HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/x-amz-json-1.0\r\n\
             x-amz-target: AmazonSQS.{operation}\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        match task {
            Task::Send { .. } => scene.world.sightings.saw_if(self.failure_count > 0, "send repeated after a loss"),
            Task::Delete { number, .. } => scene.judge.delete_asked(*number),
            Task::CreateDeadQueue | Task::CreateQueue { .. } | Task::Receive(_) => {}
        }
        scene.service.send(&scene.world, connection, (head + &body).into());
        self.asked_us = Some(scene.world.clock.us());
    }

    /// Takes the status and the body of a complete response out of the input.
    fn take_response(&mut self) -> Result<Option<(u16, Value)>, String> {
        let Some(end) = self.input.windows(4).position(|four| four == b"\r\n\r\n").map(|at| at + 4) else {
            return Ok(None);
        };
        let head = String::from_utf8_lossy(&self.input[..end]).to_lowercase();
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        let (status, length) = status.zip(length).ok_or_else(|| format!("a malformed response: {head}"))?;
        let Some(body) = self.input.get(end..end + length) else { return Ok(None) };
        let body = serde_json::from_slice(body).map_err(|error| format!("a malformed body after {head}: {error}"))?;
        self.input.drain(..end + length);
        Ok(Some((status, body)))
    }

    fn answered(&mut self, scene: &mut Scene<Self>, (status, body): (u16, Value)) -> Checked {
        let now_us = scene.world.clock.us();
        let asked_us = self.asked_us.take().ok_or("a response without a request")?;
        let error = body["__type"].as_str().unwrap_or_default();
        if status >= 500 || error.contains("Throttl") || error.ends_with("OverLimit") {
            self.back_off(now_us);
            return Ok(());
        }
        self.failure_count = 0;
        match (self.tasks.pop_front(), status) {
            (Some(Task::CreateDeadQueue | Task::CreateQueue { .. }), 200) => {}
            (Some(Task::Send { number, .. }), 200) => scene.judge.identified(number, text(&body, "MessageId")?)?,
            (Some(Task::Receive(place)), 200) => self.take_messages(scene, place, &body["Messages"], asked_us)?,
            (Some(Task::Delete { place, number, .. }), 200) => scene.judge.deleted(place, number, now_us),
            // The lease has ended, so the message comes again.
            (Some(Task::Delete { .. }), 400) if body.to_string().contains("expired") => {}
            (task, _) => return Err(format!("unexpected status {status} to {task:?}: {body}")),
        }
        Ok(())
    }

    /// Deletes the messages in order. Until the drain, the application sometimes gives up in between.
    fn take_messages(&mut self, scene: &mut Scene<Self>, place: QueueRole, messages: &Value, asked_us: u64) -> Checked {
        let mut numbers = Vec::new();
        let mut deletes = Vec::new();
        for message in messages.as_array().into_iter().flatten() {
            let number = text(message, "Body")?.split(' ').next().and_then(|number| number.parse().ok());
            let number = number.ok_or_else(|| format!("a damaged message: {message}"))?;
            scene.judge.identified(number, text(message, "MessageId")?)?;
            scene.world.sightings.saw_if(place == QueueRole::Dead, "dead letter of a FIFO queue");
            numbers.push(number);
            deletes.push(Task::Delete { place, number, receipt: text(message, "ReceiptHandle")?.to_owned() });
        }
        let count = deletes.iter().take_while(|_| self.is_draining || self.rng.percent(75)).count();
        deletes.into_iter().take(count).rev().for_each(|delete| self.tasks.push_front(delete));
        scene.judge.received(place, &numbers, asked_us)
    }

    fn back_off(&mut self, now_us: u64) {
        (self.due_us, self.failure_count) = (now_us + backoff_us(self.failure_count), self.failure_count + 1);
    }
}

impl Client for Application {
    type Head = Web;
    type Judge = super::judge::Judge;
    type Action = Action;

    fn perform(&mut self, scene: &mut Scene<Self>, action: Action) {
        match action {
            Action::Send { bytes } => self.tasks.push_back(Task::Send { number: scene.judge.add(self.number), bytes }),
            Action::Receive => self.tasks.push_back(Task::Receive(QueueRole::Main)),
            Action::Cut => self.lose_connection(scene),
        }
    }

    fn act(&mut self, scene: &mut Scene<Self>) -> Result<bool, String> {
        let now_us = scene.world.clock.us();
        let mut busy = false;
        while let Some(arrival) = self.connection.and_then(|id| scene.service.arrived(now_us, id)) {
            busy = true;
            match arrival {
                Arrival::Bytes(bytes) => self.input.extend_from_slice(&bytes),
                Arrival::End => self.lose_connection(scene),
            }
            if let Some(response) = self.take_response()? {
                self.answered(scene, response)?;
            }
        }
        if self.asked_us.is_some_and(|asked_us| asked_us + ANSWER_US_MAX <= now_us) {
            self.lose_connection(scene);
        }
        if self.is_draining && self.tasks.is_empty() {
            self.tasks.extend([QueueRole::Main, QueueRole::Dead].map(Task::Receive));
        }
        if let Some(task) = self.tasks.front().filter(|_| self.asked_us.is_none() && self.due_us <= now_us).cloned() {
            self.ask(scene, &task);
            busy = true;
        }
        Ok(busy)
    }

    fn dues_us(&self) -> impl Iterator<Item = u64> {
        self.asked_us.map(|asked_us| asked_us + ANSWER_US_MAX).into_iter().chain([self.due_us])
    }

    fn lose_connection(&mut self, scene: &mut Scene<Self>) {
        let Some(id) = self.connection.take() else { return };
        scene.service.cut(&mut scene.world, id, false, true);
        scene.service.forget(&scene.world, id, self.number);
        self.input.clear();
        self.asked_us = None;
        self.back_off(scene.world.clock.us());
    }
}

fn name(place: QueueRole) -> &'static str {
    match place {
        QueueRole::Main => "main.fifo",
        QueueRole::Dead => "dead.fifo",
    }
}

fn text<'a>(object: &'a Value, field: &str) -> Result<&'a str, String> {
    object[field].as_str().ok_or_else(|| format!("{field} is missing in {object}"))
}
