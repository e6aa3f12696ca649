// SPDX-License-Identifier: Apache-2.0
//! Tests the client against a scripted HTTP server and against a real store.

#[allow(dead_code, reason = "the integration tests use the rest")]
#[path = "../../polylog/tests/it/support/s3/mod.rs"]
mod servers;

use crate::lanes::RequestLane;
use crate::{LogStoreError, Options, Purpose, Store};
use bytes::Bytes;
use model::storage::{BlobDone, BlobKind, BlobName, BlobOp, BlobTag, Blobs};
use model::{ShardEpoch, ShardId};
use object_store::aws::AmazonS3Builder;
use ops::metrics::bucket::RequestKind;
use servers::wire::{self, Message};
use servers::{ACCESS_KEY, Bucket, SECRET_KEY};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;
use storage::bucket::memory::MemoryStore;
use storage::bucket::names;
use storage::bucket::store::{Answer, Outcome, Request, Span, StoreError, UploadStep};

const SEGMENT: BlobName = BlobName { shard: ShardId(0), kind: BlobKind::Segment, number: 1 };

fn open(url: String, endpoint: String) -> Store {
    let keys = AmazonS3Builder::new().with_access_key_id(ACCESS_KEY).with_secret_access_key(SECRET_KEY);
    Store::open_in(keys, &Options { url, endpoint, ..Options::default() }).unwrap()
}

fn scripted(respond: impl Fn(Message) -> Option<Message> + Send + Sync + 'static) -> Store {
    open("s3://logs/prod".to_owned(), format!("http://{}", wire::serve(respond)))
}

fn start(store: &Store, request: Request) -> tokio::task::JoinHandle<Outcome> {
    let lane = RequestLane::of(&request);
    store.threads(lane).spawn(store.clone().execute(lane, request))
}

fn once(store: &Store, request: Request) -> Outcome {
    store.threads(RequestLane::Control).block_on(start(store, request)).unwrap()
}

fn create(key: &str, body: &'static str) -> Request {
    Request::Create { key: key.to_owned(), parts: vec![body.into()] }
}

fn get(key: &str, span: Span) -> Request {
    Request::Get { key: key.to_owned(), span }
}

fn list(prefix: &str, after: Option<&str>) -> Request {
    Request::List { prefix: prefix.into(), after: after.map(Into::into) }
}

#[test]
fn each_status_has_its_own_outcome_and_nothing_is_repeated() {
    let put = create("k", "x");
    let look = get("k", Span::Whole);
    let upload = |step| Request::Upload { key: "k".into(), step };
    let finish = upload(UploadStep::Finish { upload: "u".into(), receipts: vec!["r".into()] });
    for (request, status, code, expected) in [
        (&put, 412, "PreconditionFailed", "Ok(Taken"),
        (&put, 409, "ConditionalRequestConflict", "Err(Conflict"),
        (&put, 503, "SlowDown", "Err(Unavailable"),
        (&put, 400, "RequestTimeout", "Err(Unavailable"),
        (&put, 400, "ExpiredToken", "Err(Refused"),
        (&put, 501, "NotImplemented", "Err(Refused"),
        (&look, 404, "NoSuchKey", "Ok(Missing"),
        (&look, 404, "NoSuchBucket", "Err(Refused"),
        (&look, 404, "", "Err(Unavailable"),
        (&look, 500, "InternalError", "Err(Unavailable"),
        (&list("a/", None), 404, "NoSuchBucket", "Err(Refused"),
        (&Request::Delete { keys: vec!["k".into()] }, 403, "AccessDenied", "Err(Refused"),
        (&finish, 404, "NoSuchUpload", "Ok(Missing"),
        (&finish, 200, "InternalError", "Err(Unavailable"),
        (&upload(UploadStep::Abort { upload: "u".into() }), 404, "NoSuchUpload", "Ok(Done"),
    ] {
        let (arrived, arrivals) = mpsc::channel();
        let store = scripted(move |_| arrived.send(()).ok().map(|()| Message::error(status, code)));
        let outcome = format!("{:?}", once(&store, request.clone()));
        assert!(outcome.starts_with(expected), "{status} {code}: {outcome}");
        assert!(status == 200 || !outcome.contains(wire::ECHOED_TOKEN), "{outcome}");
        assert_eq!(arrivals.try_iter().count(), 1, "{status} {code}");
    }
}

#[test]
fn half_a_list_is_no_list() {
    let half = "<ListBucketResult><Contents><Key>prod/a/1</Key><Size>1</Size>\
                <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>";
    let listed = |body: String| once(&scripted(move |_| Some(Message::response(200, &body))), list("a/", None));
    assert_eq!(listed(format!("{half}</ListBucketResult>")), Ok(Answer::Listed(vec![("a/1".into(), 1)])));
    for body in [half, "", "<html><p>Maintenance</p></html>"] {
        assert!(matches!(listed(body.to_owned()), Err(StoreError::Unavailable(_))), "{body}");
    }
}

#[test]
fn a_directory_bucket_gets_no_start_after_and_its_list_is_sorted() {
    let address = wire::serve(|request| {
        let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
        let keys = [3, 1, 2].map(|key| format!("<Contents><Key>a/{key}</Key><Size>1</Size>{time}</Contents>")).concat();
        Some(match request.head.contains("start-after") {
            true => Message::error(501, "NotImplemented"),
            false => Message::response(200, &format!("<ListBucketResult>{keys}</ListBucketResult>")),
        })
    });
    let address = format!("s3://log--use1-az4--x-s3?endpoint=http://{address}").parse().unwrap();
    let store = scripted(|_| None).open_log(&address).unwrap();
    assert_eq!(once(&store, list("a/", Some("a/1"))), Ok(Answer::Listed(vec![("a/2".into(), 1), ("a/3".into(), 1)])));
}

#[test]
fn log_puts_leases_and_heartbeats_pass_stalled_segments() {
    let (arrived, arrivals) = mpsc::channel();
    let gate = Arc::new(OnceLock::new());
    let closed = gate.clone();
    let store = scripted(move |request| {
        if request.head.contains("/seg/") {
            arrived.send(()).unwrap();
            closed.wait();
        }
        Some(Message::response(200, ""))
    });
    let slots = RequestLane::Background.requests_max();
    // The size gives each stalled put a long timeout.
    let segment = Request::Create { key: names::blob(SEGMENT), parts: vec![vec![0; 4 << 20].into()] };
    let stalled: Vec<_> = (0..slots + 1).map(|_| start(&store, segment.clone())).collect();
    (0..slots).for_each(|_| arrivals.recv_timeout(Duration::from_secs(60)).unwrap());
    let shard = ShardId(0);
    let epoch = ShardEpoch(1);
    once(&store, create(&names::wal(shard, epoch, 1), "x")).unwrap();
    once(&store, get(&names::claim(shard, epoch), Span::Whole)).unwrap();
    once(&store, Request::Overwrite { key: names::node(1), parts: Vec::new() }).unwrap();
    assert!(arrivals.try_recv().is_err(), "the last segment waits for its lane");
    gate.set(()).unwrap();
    for put in stalled {
        assert_eq!(store.threads(RequestLane::Control).block_on(put).unwrap(), Ok(Answer::Done));
    }
}

#[test]
fn a_real_store_answers_like_the_store_of_the_simulator() {
    let Some(bucket) = Bucket::new() else { return };
    let store = open(bucket.url(), bucket.endpoint());
    let mut model = MemoryStore::new();
    let mut requests = vec![create("a/1", "hello"), create("a/2/x", ""), create("ab", "x"), create("a/1", "again")];
    requests.push(Request::Overwrite { key: "ab".into(), parts: vec!["ne".into(), "".into(), "w".into()] });
    let ranges = [(0, 0), (1, 3), (3, 9), (5, 0), (9, 1)].map(|(at, len)| Span::Range { at, len });
    for span in ranges.into_iter().chain([Span::Whole, Span::End { len: 2 }, Span::End { len: 9 }]) {
        requests.extend(["a/1", "a/2/x", "ab", "none"].map(|key| get(key, span)));
    }
    requests.extend([
        list("a/", None),
        list("a/", Some("a/1")),
        list("b/", None),
        Request::Delete { keys: Vec::new() },
    ]);
    requests.extend([
        Request::Delete { keys: vec!["a/1".into(), "none".into()] },
        list("", None),
        create("a/1", "new"),
    ]);
    for request in requests {
        // A store may close a connection after a rejected put, and the next request then fails.
        let outcome = once(&store, request.clone()).or_else(|_| once(&store, request.clone()));
        assert_eq!(outcome, Ok(model.apply(request.clone())), "{request:?}");
    }
}

#[test]
fn a_log_store_keeps_its_id_until_a_wipe_and_a_foreign_prefix_gets_no_write() {
    const TIMEOUT_US: u64 = 60_000_000;
    let (Some(bucket), Some(log)) = (Bucket::new(), Bucket::new()) else { return };
    let main = open(bucket.url(), bucket.endpoint());
    let address = log.url().parse().unwrap();
    let store = main.open_log(&address).unwrap();
    assert_eq!(store.log_id([1; 16], TIMEOUT_US), Ok(None));
    let id = store.adopt_log([1; 16], TIMEOUT_US).unwrap();
    assert_eq!(store.adopt_log([1; 16], TIMEOUT_US), Ok(id));
    assert!(matches!(store.adopt_log([2; 16], TIMEOUT_US), Err(LogStoreError::Foreign(_))));

    log.delete(names::LABEL);
    assert_ne!(store.adopt_log([1; 16], TIMEOUT_US).unwrap(), id);

    log.delete(names::LABEL);
    log.put(names::IDENTITY, b"a stranger's");
    assert!(matches!(store.adopt_log([1; 16], TIMEOUT_US), Err(LogStoreError::Foreign(_))));
    assert_eq!(log.keys(""), [names::IDENTITY]);
}

#[test]
fn a_real_store_passes_the_probe_and_takes_a_blob_in_parts() {
    let Some(bucket) = Bucket::new() else { return };
    let store = open(bucket.url(), bucket.endpoint());
    assert!(store.connect(Purpose::Read).unwrap_err().to_string().contains("holds no Polylog data"));
    let founded = store
        .connect(Purpose::Bucket { shard_count: 3, format: model::format::Format::NEWEST, key_ring: None })
        .unwrap();
    assert_eq!(store.connect(Purpose::Read), Ok(founded));

    let mut blobs = store.blobs(60_000_000);
    let chunk = Bytes::from(b"012".repeat(1 << 20));
    for index in 0..4 {
        let at = index * chunk.len() as u64;
        let parts = vec![chunk.clone()];
        blobs.submit(BlobTag(1), BlobOp::PutChunk { name: SEGMENT, at, parts, is_last: index == 3 });
        assert_eq!(blobs.wait_done().1, BlobDone::PutChunk(Ok(())));
    }
    assert_eq!(bucket.keys("0000/"), [names::blob(SEGMENT)]);
    assert!(bucket.get(&names::blob(SEGMENT)).unwrap() == chunk.repeat(4));

    let metrics = ops::Metrics::default();
    store.report_to(&metrics);
    let counted = metrics.bucket.get().unwrap();
    assert!(RequestKind::ALL.iter().all(|kind| counted.of(*kind).requests.get() > 0), "{counted:?}");
    assert!(counted.sent.get() > 12 << 20);
}
