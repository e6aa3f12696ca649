// SPDX-License-Identifier: Apache-2.0
//! Drives the sender with scripted shards and endpoints.

use super::output::UNTRIED;
use super::*;
use crate::definitions::{Mode, Owner, Sealed, Secrets, Webhook};
use crate::requests::{ActiveWebhook, AttemptOutcome, EventsError, Follow, Report, Request, SetPause};
use crate::signature::{self, Key};
use contract::memory::Budget;
use contract::service::{Failure, HttpResponse};
use kernel::Reply;
use kernel::api::command::TopicSettings;
use kernel::api::error::PublishError;
use kernel::api::lease::{Acquire, Acquired, DeadLetters, HeaderValue, Leased, Receipt, Source};
use kernel::api::origin::Origin;
use kernel::catalog::{Placement, Topic};
use model::batch::{self, HEADER_BYTES, NewRecord, Numbering, Records};
use model::{ConnectionId, Offset, PartitionId, RequestId, ShardId, TopicId};

const SECRET: &str = "whsec_YWFhYWFhYWFhYWFhYWFhYWFhYWFhYWFh";
const OLD_SECRET: &str = "whsec_YmJiYmJiYmJiYmJiYmJiYmJiYmJiYmJi";
const START_MS: u64 = 1_700_000_000_000;
const REPLY: [(&str, &str); 4] = [("ce-specversion", "1.0"), ("ce-id", "r"), ("ce-source", "/f"), ("ce-type", "done")];

struct Rig {
    sender: Box<dyn Service>,
    now: Now,
    catalog: Catalog,
    polls: BTreeMap<Arc<str>, (RequestId, Acquire)>,
    requests: VecDeque<(CallId, HttpRequest)>,
    resolutions: Vec<Resolution>,
    others: Vec<Submission>,
    offset: u64,
}

fn webhook(name: &str) -> Webhook {
    Webhook::new(name, &format!("https://{name}.example/?token=hidden"))
}

fn active(webhook: Webhook) -> Update {
    let secrets = Secrets {
        current: Sealed(SECRET.into()),
        previous: Some((Sealed(OLD_SECRET.into()), START_MS + 60_000)),
        headers: vec![("authorization".into(), Sealed("Bearer x".into()))],
        headers_giver: None,
    };
    let namespace = NamespaceId::DEFAULT;
    let name = webhook.name.clone();
    let active = ActiveWebhook { webhook, secrets, owner: Owner::default(), revision: 7 };
    Update { namespace, name, active: Some(Active::Webhook(active)) }
}

fn answer(status: u16, headers: &[(&str, &str)]) -> Outcome {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Ok(HttpResponse { status, headers, ..HttpResponse::default() })
}

fn header<'a>(request: &'a HttpRequest, name: &str) -> &'a str {
    request.headers.iter().rfind(|(other, _)| other == name).map_or("", |(_, value)| value)
}

fn letter_headers(resolution: &Resolution) -> BTreeMap<String, String> {
    let Resolution::Reject(Some(DeadLetters { headers, .. })) = resolution else { panic!("{resolution:?}") };
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let pair = |(name, value): &(bytes::Bytes, HeaderValue)| match value {
        HeaderValue::Fixed(value) => (text(name), text(value)),
        other => panic!("{other:?}"),
    };
    headers.iter().map(pair).collect()
}

impl Rig {
    fn new(webhooks: impl IntoIterator<Item = Webhook>) -> Rig {
        Rig::with_memory(webhooks, Budget::new("", usize::MAX))
    }

    fn with_memory(webhooks: impl IntoIterator<Item = Webhook>, memory: Budget) -> Rig {
        let now = Now { mono_us: 1_000_000, wall_ms: START_MS };
        let sender = open(&Opening { memory, ..Opening::plain(ShardId::META, ConnectionId(1), 1, now) });
        let partitions = [Placement { partition: PartitionId(9), shard: ShardId(1), epoch_base: 0 }].into();
        let id = TopicId([1; 16]);
        let namespace = NamespaceId::DEFAULT;
        let settings = TopicSettings::default();
        let topic = Topic { id, namespace, name: "replies".into(), partitions, settings, owner: None };
        let catalog = Catalog::default().with(Arc::new(topic));
        let mut rig = Rig {
            sender,
            now,
            catalog,
            polls: Default::default(),
            requests: Default::default(),
            resolutions: Default::default(),
            others: Default::default(),
            offset: 0,
        };
        rig.pass(0);
        rig.update(webhooks.into_iter().map(active).collect());
        rig
    }

    fn update(&mut self, updates: Vec<Update>) {
        let answer = borsh::to_vec(&Ok::<_, EventsError>(updates)).unwrap();
        let follow = self
            .others
            .iter()
            .rfind(|other| matches!(&other.command, Command::Coordinator { input, .. } if input[0] == Follow::NUMBER));
        self.reply(follow.expect("the sender waits for updates").request_id, Reply::Coordinated(Ok(answer.into())));
    }

    fn reply(&mut self, request_id: RequestId, reply: Reply) {
        self.sender.handle_event(self.now, &self.catalog, Event::Reply(request_id, reply));
        self.drain();
    }

    fn drain(&mut self) {
        self.requests.extend(std::iter::from_fn(|| self.sender.poll_request()));
        while let Some(submission) = self.sender.poll_command() {
            match submission.command {
                Command::Acquire(acquire) => {
                    let Source::Queue(queue) = acquire.sources[0].clone() else { panic!("no queue") };
                    self.polls.insert(queue, (submission.request_id, *acquire));
                }
                Command::Resolve(resolve) => self.resolutions.extend(resolve.runs.into_iter().map(|(how, _)| how)),
                _ => self.others.push(submission),
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now = Now { mono_us: self.now.mono_us_after_ms(ms), wall_ms: self.now.wall_ms + ms };
        self.sender.handle_timeout(self.now, &self.catalog);
        self.drain();
        assert!(self.sender.poll_timeout().is_none_or(|due_us| due_us > self.now.mono_us), "the session would spin");
    }

    fn record(&mut self, headers: &[(&str, &str)]) -> Leased {
        self.record_with(headers, b"{}")
    }

    fn record_with(&mut self, headers: &[(&str, &str)], body: &[u8]) -> Leased {
        let headers = headers.iter().map(|(name, value)| (name.to_string().into(), Some(value.to_string().into())));
        let record =
            NewRecord { value: Some(body.to_vec().into()), headers: headers.collect(), ..NewRecord::default() };
        let batch = batch::build(&[record], Numbering::NONE);
        let fields = Records::of(&batch.bytes()[HEADER_BYTES..], batch.header()).next().unwrap().unwrap().fields;
        self.offset += 1;
        Leased {
            source: Source::Queue("".into()),
            index: 0,
            receipt: Receipt { partition: PartitionId(1), offset: Offset(self.offset), stamp: self.offset },
            deliveries: 1,
            until_ms: u64::MAX,
            first_leased_ms: None,
            timestamp_ms: 5,
            arrival_ms: self.now.wall_ms,
            topic: None,
            deaths: None,
            origin: Origin::COPIED,
            record: fields.to_vec().into(),
        }
    }

    fn lease(&mut self, name: &str, records: Vec<Leased>) {
        let (request_id, _) = self.polls.remove(&*Kind::Webhook.queue(name)).expect("the webhook polls");
        self.reply(request_id, Reply::Acquired(Ok(Acquired { records, ..Acquired::default() })));
    }

    /// Gives the webhook all records that its poll asks for, if the webhook polls.
    fn fill(&mut self, name: &str) {
        if let Some(count) = self.polls.get(&*Kind::Webhook.queue(name)).map(|(_, acquire)| acquire.records_max) {
            let records = (0..count).map(|_| self.record(&[])).collect();
            self.lease(name, records);
        }
    }

    fn answer(&mut self, outcome: Outcome) -> HttpRequest {
        let (call, request) = self.requests.pop_front().expect("a request is open");
        self.sender.handle_response(self.now, &self.catalog, call, outcome);
        self.drain();
        request
    }

    fn attempt(&mut self, record: Leased, outcome: Outcome) -> (HttpRequest, Option<Resolution>) {
        self.lease("a", vec![record]);
        (self.answer(outcome), self.resolutions.pop())
    }

    fn told<R: Request>(&self) -> Vec<R> {
        let inputs = self.others.iter().filter_map(|submission| match &submission.command {
            Command::Coordinator { input, .. } => input.strip_prefix(&[R::NUMBER]),
            _ => None,
        });
        inputs.map(|input| borsh::from_slice(input).unwrap()).collect()
    }
}

/// The resolution after the attempt with this number.
fn resolution(number: u32, outcome: Outcome) -> (Rig, Resolution) {
    let mut rig = Rig::new([webhook("a")]);
    let record = Leased { deliveries: number, ..rig.record(&[]) };
    let (_, resolution) = rig.attempt(record, outcome);
    (rig, resolution.unwrap())
}

fn delay_ms(number: u32, outcome: Outcome) -> u64 {
    let (_, Resolution::Release { delay_ms, counts: true }) = resolution(number, outcome) else { panic!("no retry") };
    delay_ms
}

#[test]
fn each_outcome_has_its_resolution() {
    for status in [200, 204, 299] {
        assert_eq!(resolution(1, answer(status, &[])).1, Resolution::AckLate);
    }
    for status in [400, 413, 415, 422] {
        let letter = letter_headers(&resolution(3, answer(status, &[])).1);
        let stated = ["webhook-status", "webhook-attempts", "webhook-time"].map(|name| &letter[name]);
        assert_eq!(stated, [&status.to_string(), "3", "2023-11-14T22:13:20.000Z"]);
    }
    for outcome in
        [301, 401, 404, 429, 500].map(|status| answer(status, &[])).into_iter().chain([Err(Failure::Timeout)])
    {
        assert!((800..1_200).contains(&delay_ms(1, outcome)));
    }
    let (rig, gone) = resolution(1, answer(410, &[]));
    assert!(matches!(gone, Resolution::Release { .. }));
    assert_eq!(rig.told::<SetPause>().iter().map(|pause| pause.revision).collect::<Vec<_>>(), [Some(7)]);
    assert_eq!(rig.told::<Report>()[0].0[0].attempts[0].outcome, AttemptOutcome::Paused);
}

#[test]
fn the_delay_doubles_to_ten_minutes_and_yields_to_retry_after() {
    assert!((6_400..9_600).contains(&delay_ms(4, answer(500, &[]))));
    assert!((480_000..720_000).contains(&delay_ms(u32::MAX, answer(500, &[]))));
    for (text, expected_ms) in [("90", 90_000), ("Tue, 14 Nov 2023 22:14:20 GMT", 60_000), ("99999999999", 3_600_000)] {
        assert_eq!(delay_ms(1, answer(503, &[("retry-after", text)])), expected_ms);
    }
    assert!(delay_ms(1, answer(503, &[("retry-after", "-5")])) < 1_200);

    let (mut rig, _) = resolution(1, answer(429, &[("retry-after", "3")]));
    rig.fill("a");
    rig.pass(2_999);
    assert!(rig.requests.is_empty(), "the whole endpoint waits");
    rig.pass(1);
    assert!(!rig.requests.is_empty());
}

#[test]
fn a_record_that_is_too_old_becomes_a_dead_letter() {
    let mut rig = Rig::new([Webhook { age_ms_max: 10_000, ..webhook("a") }]);
    let old = Leased { arrival_ms: START_MS - 10_000, deliveries: 3, ..rig.record(&[]) };
    rig.lease("a", vec![old]);
    assert!(rig.requests.is_empty());
    assert_eq!(letter_headers(&rig.resolutions[0])["webhook-attempts"], "2");
    let nearly = Leased { arrival_ms: START_MS - 9_500, ..rig.record(&[]) };
    assert_eq!(letter_headers(&rig.attempt(nearly, answer(500, &[])).1.unwrap())["webhook-status"], "500");
}

#[test]
fn an_id_survives_retries_restarts_and_redrives_and_fits_no_other_record() {
    let mut rig = Rig::new([webhook("a")]);
    let record = rig.record(&[]);
    let twin = rig.record(&[]);
    let (first, letter) = rig.attempt(record.clone(), answer(400, &[]));
    let id = header(&first, "webhook-id");
    let letter = letter_headers(&letter.unwrap());
    let mut restarted = Rig::new([webhook("a")]);
    restarted.offset = 50;
    let retry = Leased { deliveries: 2, receipt: Receipt { stamp: 99, ..record.receipt }, ..record };
    let headers: Vec<_> = letter.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let forged = restarted.record(&[&headers[..], &[("subject", "other")]].concat());
    for (record, is_same) in [(retry, true), (restarted.record(&headers), true), (twin, false), (forged, false)] {
        let (request, _) = restarted.attempt(record, answer(200, &[]));
        assert_eq!(header(&request, "webhook-id") == id, is_same);
        assert!(!is_same || header(&request, "ce-id") == header(&first, "ce-id"));
    }
}

#[test]
fn both_modes_are_signed_with_the_old_secret_only_until_its_end() {
    for (mode, content_type) in [(Mode::Binary, "application/json"), (Mode::Structured, "application/cloudevents+json")]
    {
        let mut rig = Rig::new([Webhook { mode, ..webhook("a") }]);
        for secrets in [&[SECRET, OLD_SECRET][..], &[SECRET]] {
            let record = rig.record(&[]);
            let (request, _) = rig.attempt(record, answer(200, &[]));
            let keys: Vec<_> = secrets.iter().map(|secret| Key::parse(secret).unwrap()).collect();
            let signed =
                signature::headers(&keys, header(&request, "webhook-id"), rig.now.wall_ms / 1_000, &request.body);
            assert!(signed.iter().all(|(name, value)| header(&request, name) == value));
            assert_eq!(
                [header(&request, "content-type"), header(&request, "authorization")],
                [content_type, "Bearer x"]
            );
            rig.pass(60_000);
        }
    }
}

#[test]
fn no_header_of_a_record_reaches_the_request_unescaped() {
    let mut rig = Rig::new([webhook("a")]);
    let event = [("ce_specversion", "1.0"), ("ce_id", "1\r\nx: y"), ("ce_source", "/s"), ("ce_type", "t")];
    let hostile =
        [("ce_a\r\nb", "c"), ("content-type", "a\r\nb: c"), ("authorization", "mine"), ("webhook-id", "mine")];
    let record = rig.record(&[event, hostile].concat());
    let (request, _) = rig.attempt(record, answer(200, &[]));
    for (name, value) in &request.headers {
        assert!(!format!("{name}{value}").contains(char::is_control) && value != "mine", "{name}");
    }
}

#[test]
fn a_request_has_the_trace_the_encoding_and_only_the_chosen_headers() {
    let forwarded_headers = ["tenant", "raw", "authorization"].map(String::from).into();
    let mut rig = Rig::new([Webhook { forwarded_headers, ..webhook("a") }]);
    let chosen = [("Tenant", "x"), ("raw", "\r\n"), ("authorization", "mine"), ("other", "y")];
    let record = rig.record(&[&chosen[..], &[("traceparent", "00-1"), ("content-encoding", "utf-8")]].concat());
    let (request, _) = rig.attempt(record, answer(200, &[]));
    let names = ["tenant", "raw", "authorization", "other", "traceparent", "content-encoding"];
    assert_eq!(names.map(|name| header(&request, name)), ["x", ":DQo=:", "Bearer x", "", "00-1", ""]);
    let large = rig.record(&[("tenant", &"x".repeat(9_000))]);
    rig.lease("a", vec![large]);
    assert!(letter_headers(&rig.resolutions.pop().unwrap())["webhook-error"].contains("forwarded headers"));
}

#[test]
fn structured_mode_inflates_the_data_or_names_its_encoding() {
    let mut rig = Rig::new([Webhook { mode: Mode::Structured, ..webhook("a") }]);
    let gzip = model::compression::compress(model::compression::Compression::Gzip, b"[7]").unwrap();
    for (encoding, expected) in [("gzip", r#""data":[7]"#), ("br", r#""contentencoding":"br""#)] {
        let record = rig.record_with(&[("content-encoding", encoding), ("content-type", "application/json")], &gzip);
        let (request, _) = rig.attempt(record, answer(200, &[]));
        assert!(String::from_utf8_lossy(&request.body).contains(expected), "{encoding}");
        assert_eq!(header(&request, "content-encoding"), "");
    }
}

#[test]
fn the_last_allowed_attempt_makes_a_dead_letter_but_a_crash_alone_does_not() {
    let mut rig = Rig::new([Webhook { attempts_max: Some(2), ..webhook("a") }]);
    let mut attempt = |deliveries, status| {
        let record = Leased { deliveries, ..rig.record(&[]) };
        rig.attempt(record, answer(status, &[])).1.unwrap()
    };
    assert!(matches!(attempt(1, 500), Resolution::Release { .. }));
    assert_eq!(letter_headers(&attempt(2, 500))["webhook-attempts"], "2");
    assert_eq!(attempt(3, 200), Resolution::AckLate);
}

#[test]
fn a_webhook_without_newer_settings_keeps_the_bytes_of_link_version_9() {
    let limits = (None::<u32>, 16u32, 15_000u64, 86_400_000u64, 1u64 << 30);
    let former = borsh::to_vec(&("a", "u", Mode::Binary, false, None::<String>, limits)).unwrap();
    assert_eq!(borsh::to_vec(&Webhook::new("a", "u")).unwrap(), former);
}

#[test]
fn after_ten_failures_one_request_probes_until_a_success() {
    let mut rig = Rig::new([webhook("a")]);
    rig.fill("a");
    assert_eq!(rig.requests.len(), 16);
    (0..16).for_each(|_| drop(rig.answer(answer(500, &[]))));
    for wait_ms in [1_200, 2_400, 4_800] {
        rig.fill("a");
        assert!(rig.requests.is_empty());
        rig.pass(wait_ms);
        rig.fill("a");
        assert_eq!(rig.requests.len(), 1);
        rig.answer(answer(if wait_ms < 4_800 { 500 } else { 200 }, &[]));
    }
    rig.fill("a");
    assert_eq!(rig.requests.len(), 16);
}

#[test]
fn a_rate_spaces_the_requests() {
    let mut rig = Rig::new([Webhook { rate_max: Some(10), ..webhook("a") }]);
    let mut count = 0;
    for _ in 0..300 {
        rig.fill("a");
        while !rig.requests.is_empty() {
            rig.answer(answer(200, &[]));
            count += 1;
        }
        rig.pass(10);
    }
    assert!((30..=31).contains(&count), "{count}");
}

#[test]
fn a_hundred_silent_endpoints_leave_a_working_endpoint_all_its_requests() {
    let names: Vec<String> = (0..100).map(|number| format!("dead{number}")).collect();
    let mut rig = Rig::new(names.iter().map(|name| webhook(name)).chain([webhook("a")]));
    for _ in 0..15 {
        names.iter().for_each(|name| rig.fill(name));
        let silent = std::mem::take(&mut rig.requests);
        rig.fill("a");
        rig.answer(answer(200, &[]));
        rig.fill("a");
        assert_eq!(rig.requests.len(), 16);
        assert!(!silent.is_empty() && silent.len() + 16 <= contract::service::REQUESTS_MAX);
        while !rig.requests.is_empty() {
            rig.answer(answer(200, &[]));
        }
        rig.pass(15_000);
        for (call, _) in silent {
            rig.sender.handle_response(rig.now, &rig.catalog, call, Err(Failure::Timeout));
        }
        rig.pass(2_000);
    }
}

#[test]
fn one_owner_with_any_number_of_silent_endpoints_leaves_slots_to_other_owners() {
    let names: Vec<String> = (0..600).map(|number| format!("dead{number}")).collect();
    let mut rig = Rig::new(names.iter().map(|name| webhook(name)));
    names.iter().for_each(|name| rig.fill(name));
    assert!((300..=contract::service::REQUESTS_MAX - 128).contains(&rig.requests.len()), "{}", rig.requests.len());
}

#[test]
fn a_reply_is_stored_before_the_acknowledgement_and_a_circle_ends() {
    let mut rig = Rig::new([Webhook { reply_topic: Some("replies".into()), ..webhook("a") }]);
    let record = rig.record(&[("ce_hops", "3"), ("ce_fanout", "7")]);
    assert_eq!(rig.attempt(record, answer(200, &REPLY)).1, None);
    let sent = rig.others.pop().unwrap();
    let Command::Publish(publish) = &sent.command else { panic!("{sent:?}") };
    let stored = Records::of(&publish.batch.bytes()[HEADER_BYTES..], publish.batch.header()).next().unwrap().unwrap();
    assert!(sent.shard == ShardId(1) && stored.headers().any(|header| header == (b"ce_hops", Some(b"4"))));
    assert_eq!(model::fanout::of(&stored), 7);
    assert!(stored.headers().skip(1).any(|(name, _)| name == b"subject"), "consumers skip the first header");
    assert!(publish.needs_sync, "a reply topic may acknowledge before the sync");
    rig.reply(sent.request_id, Reply::Published(Err(PublishError::LogFailed)));
    assert!(matches!(rig.resolutions.pop(), Some(Resolution::Release { counts: true, .. })));

    let record = rig.record(&[("ce_hops", "3"), ("ce_fanout", "10001")]);
    assert!(letter_headers(&rig.attempt(record, answer(200, &REPLY)).1.unwrap())["webhook-error"].contains("multiply"));
    let record = rig.record(&[("ce_hops", "15")]);
    assert!(letter_headers(&rig.attempt(record, answer(200, &REPLY)).1.unwrap())["webhook-error"].contains("circle"));
    let record = rig.record(&[]);
    let cut = answer(200, &REPLY).map(|response| HttpResponse { is_cut: true, ..response });
    assert!(matches!(rig.attempt(record, cut).1, Some(Resolution::Release { .. })));
    let record = rig.record(&[]);
    assert_eq!(rig.attempt(record, answer(200, &[])).1, Some(Resolution::AckLate));
}

#[test]
fn a_paused_webhook_gives_late_records_back_and_still_acknowledges() {
    let mut rig = Rig::new([webhook("a")]);
    let record = rig.record(&[]);
    rig.lease("a", vec![record]);
    rig.update(vec![Update { active: None, ..active(webhook("a")) }]);
    assert!(rig.others.iter().any(|other| matches!(other.command, Command::CancelPoll { .. })));
    rig.fill("a");
    rig.answer(answer(200, &[]));
    assert_eq!(rig.resolutions, [UNTRIED, Resolution::AckLate]);
    assert!(rig.polls.is_empty() && rig.requests.is_empty());
}

#[test]
fn a_changed_webhook_gives_the_records_of_its_old_poll_back_and_then_polls_again() {
    let mut rig = Rig::new([webhook("a")]);
    rig.update(vec![active(Webhook { in_flight_max: 3, ..webhook("a") })]);
    rig.fill("a");
    assert_eq!((rig.requests.len(), &rig.resolutions[..]), (0, &[UNTRIED][..]));
    rig.fill("a");
    assert_eq!(rig.requests.len(), 3);
}

#[test]
fn responses_and_records_that_arrive_together_share_the_next_poll() {
    let mut rig = Rig::new([webhook("a")]);
    let records = (0..15).map(|_| rig.record(&[])).collect();
    rig.lease("a", records);
    let mut open = std::mem::take(&mut rig.requests).into_iter().map(|(call, _)| call);
    rig.sender.handle_response(rig.now, &rig.catalog, open.next().unwrap(), answer(500, &[]));
    let (request_id, _) = rig.polls.remove("webhook.a").unwrap();
    let acquired = Acquired { records: vec![rig.record(&[])], ..Acquired::default() };
    rig.sender.handle_event(rig.now, &rig.catalog, Event::Reply(request_id, Reply::Acquired(Ok(acquired))));
    rig.sender.handle_response(rig.now, &rig.catalog, open.next().unwrap(), answer(500, &[]));
    rig.drain();
    assert_eq!((rig.requests.len(), rig.polls["webhook.a"].1.records_max), (1, 2));
}

#[test]
fn a_starved_webhook_gets_a_freed_slot_before_the_webhook_that_has_freed_it() {
    let names: Vec<String> = (0..400).map(|number| format!("w{number}")).collect();
    let mut rig = Rig::new(names.iter().map(|name| webhook(name)));
    let starved = names.iter().find(|name| {
        let count = rig.requests.len();
        rig.fill(name);
        rig.requests.len() == count
    });
    let count = rig.requests.len() - 1;
    rig.answer(answer(200, &[]));
    assert_eq!(*rig.requests[count].1.url, webhook(starved.unwrap()).url);
}

#[test]
fn a_webhook_without_its_owner_or_its_secret_leases_nothing() {
    let changed = |change: fn(&mut ActiveWebhook)| {
        let mut rig = Rig::new([]);
        let mut update = active(webhook("a"));
        let Some(Active::Webhook(active)) = &mut update.active else { unreachable!() };
        change(active);
        rig.update(vec![update]);
        assert!(rig.polls.is_empty());
        rig.told::<SetPause>().len()
    };
    assert_eq!(changed(|active| active.owner.user = Some("gone".into())), 0);
    assert_eq!(changed(|active| active.secrets.current = Sealed("damaged".into())), 1);
}

#[test]
fn memory_bounds_the_requests_and_a_stop_returns_every_lease() {
    let memory = Budget::new("test", 100 * 1024);
    let mut rig = Rig::with_memory([webhook("a")], memory.clone());
    rig.fill("a");
    assert!((1..8).contains(&rig.requests.len()) && memory.used_bytes() <= 100 * 1024);
    assert!(rig.sender.handle_stop(rig.now) && rig.sender.poll_close().is_none());
    rig.now.mono_us += STOP_MS * 1_000;
    rig.sender.handle_timeout(rig.now, &rig.catalog);
    assert_eq!(rig.sender.poll_close(), Some(Close::Done));
    let count = |last: Submission| if let Command::Resolve(it) = last.command { it.receipts().count() } else { 0 };
    assert_eq!((rig.sender.handle_end().into_iter().map(count).sum::<usize>(), memory.used_bytes()), (16, 0));
}

#[test]
fn a_reply_to_a_reply_counts_the_other_replying_webhooks() {
    let mut rig = Rig::new(["a", "b"].map(|name| Webhook { reply_topic: Some("replies".into()), ..webhook(name) }));
    let record = rig.record(&[("reply", ""), ("ce_hops", "3"), ("ce_fanout", "5001")]);
    assert!(letter_headers(&rig.attempt(record, answer(200, &REPLY)).1.unwrap())["webhook-error"].contains("multiply"));
}
