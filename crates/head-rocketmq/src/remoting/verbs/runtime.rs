// SPDX-License-Identifier: Apache-2.0
//! The table of running stats behind `mqadmin brokerStatus`, `clusterList`, the dashboard and the exporter.
//!
//! The exporter drops the whole table if one name is missing, and other tools print a missing figure as 0.
//! A figure that has no value here is therefore -1, as Apache reports an unknown disk ratio.

use super::call::Call;
use super::json::respond;
use crate::coordinator::Verb;
use crate::meter::Rates;
use crate::remoting::refusal::Response;
use crate::remoting::wire::VERSION;
use crate::traffic::{Event, SEND_CLASS_COUNT, SEND_MS_BELOW, Traffic};
use contract::{NodeInfo, Volume};
use kernel::api::command::{Isolation, Locate, LocateBy};
use kernel::{Command, Reply};
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::Ordering;

/// Nothing waits in a thread pool, for a lock of the page cache or for an index, and the broker always takes sends.
const ZERO: [&str; 13] = [
    "ackThreadPoolQueueHeadWaitTimeMills",
    "ackThreadPoolQueueSize",
    "dispatchBehindBytes",
    "dispatchMaxBuffer",
    "pageCacheLockTimeMills",
    "pullThreadPoolQueueHeadWaitTimeMills",
    "pullThreadPoolQueueSize",
    "queryThreadPoolQueueHeadWaitTimeMills",
    "queryThreadPoolQueueSize",
    "sendThreadPoolQueueHeadWaitTimeMills",
    "sendThreadPoolQueueSize",
    "startAcceptSendRequestTimeStamp",
    "timerOffsetBehind",
];
/// The broker has no such part, or does not measure that part.
const UNKNOWN: [&str; 10] = [
    "commitLogMaxOffset",
    "commitLogMinOffset",
    "getMessageEntireTimeMax",
    "pullThreadPoolQueueCapacity",
    "queryThreadPoolQueueCapacity",
    "remainTransientStoreBufferNumbs",
    "sendThreadPoolQueueCapacity",
    "timerCongestNum",
    "timerDequeueTps",
    "timerReadBehind",
];
const SEND_CLASSES: [&str; SEND_CLASS_COUNT] = [
    "<=0ms",
    "0~10ms",
    "10~50ms",
    "50~100ms",
    "100~200ms",
    "200~500ms",
    "500ms~1s",
    "1~2s",
    "2~3s",
    "3~4s",
    "4~5s",
    "5~10s",
    "10s~",
];
/// The search for the oldest message reads one block in each of this many queues.
const OLDEST_QUEUES_MAX: usize = 64;
/// Tools wait three seconds for the whole table.
const OLDEST_WAIT_MS: u64 = 1_000;

#[derive(Default)]
struct Table(BTreeMap<String, String>);

pub(super) async fn info(call: Call) -> Response {
    let traffic: Traffic = call.broker.coordinate(Verb::Traffic).await?;
    let mut table = Table::default();
    ZERO.into_iter().for_each(|name| table.put(name, 0));
    UNKNOWN.into_iter().for_each(|name| table.put(name, -1));
    // Every acknowledged message is on the disk.
    table.put("remainHowManyDataToFlush", "0 B");
    table.put("earliestMessageTimeStamp", oldest_ms(&call).await.unwrap_or(-1));
    table.put_node(&call.broker.settings.node, call.broker.now().wall_ms);
    table.put_rates(&traffic);
    table.put_send_times(&traffic);
    respond(json!({"table": table.0}))
}

impl Table {
    fn put(&mut self, name: &str, value: impl Display) {
        self.0.insert(name.to_owned(), value.to_string());
    }

    fn put_node(&mut self, node: &NodeInfo, now_ms: u64) {
        self.put("brokerActive", true);
        self.put("brokerVersion", VERSION);
        self.put("brokerVersionDesc", "V5_5_0");
        self.put("polylogVersion", env!("CARGO_PKG_VERSION"));
        self.put("bootTimestamp", node.started_ms);
        let up_s = now_ms.saturating_sub(node.started_ms) / 1000;
        let days = up_s / 86_400;
        let hours = up_s / 3_600 % 24;
        let minutes = up_s / 60 % 60;
        let seconds = up_s % 60;
        self.put("runtime", format_args!("[ {days} days, {hours} hours, {minutes} minutes, {seconds} seconds ]"));
        let Volume { total_bytes, usable_bytes, used_bytes } = &*node.volume;
        let [total, free, used] = [total_bytes, usable_bytes, used_bytes].map(|one| one.load(Ordering::Relaxed));
        // The ratio of Apache and of `df`, which leaves the reserved blocks out.
        let ratio = if used > 0 && free >= 0 { used as f64 / (used as f64 + free as f64) } else { -1.0 };
        self.put("commitLogDiskRatio", format_args!("{ratio:.4}"));
        self.put("consumeQueueDiskRatio", format_args!("{ratio:.4}"));
        self.put("commitLogDirCapacity", format_args!("Total : {}, Free : {}.", size(total), size(free)));
    }

    fn put_rates(&mut self, traffic: &Traffic) {
        let of = |event: Event| traffic.events[event as usize];
        let sent = of(Event::Sent);
        let delivered = of(Event::Delivered);
        let hits = of(Event::Hit);
        let misses = of(Event::Miss);
        for (verb, rates) in [("Put", sent), ("Get", delivered)] {
            self.put(&format!("msg{verb}TotalYesterdayMorning"), rates.total_before_yesterday);
            self.put(&format!("msg{verb}TotalTodayMorning"), rates.total_before_today);
            self.put(&format!("msg{verb}TotalTodayNow"), rates.total);
        }
        self.put("putTps", per_second(&[sent]));
        self.put("getTransferredTps", per_second(&[delivered]));
        // 4.x spells this name with one r.
        self.put("getTransferedTps", per_second(&[delivered]));
        self.put("getFoundTps", per_second(&[hits]));
        self.put("getMissTps", per_second(&[misses]));
        self.put("getTotalTps", per_second(&[hits, misses]));
        self.put("timerEnqueueTps", format_args!("{:.2}", of(Event::SentDelayed).minute.per_second));
        let bytes = of(Event::SentByte).total;
        self.put("putMessageTimesTotal", sent.total);
        self.put("putMessageSizeTotal", bytes);
        self.put("putMessageAverageSize", format_args!("{:.1}", bytes as f64 / sent.total.max(1) as f64));
    }

    fn put_send_times(&mut self, Traffic { send_classes, send_ms_max, .. }: &Traffic) {
        // The exporter parses each count as a Java `int`.
        let show = |(name, count): (&&str, &u64)| format!("[{name}]:{}", (*count).min(i32::MAX as u64));
        let classes: Vec<String> = SEND_CLASSES.iter().zip(send_classes).map(show).collect();
        self.put("putMessageDistributeTime", classes.join(" "));
        self.put("putMessageEntireTimeMax", send_ms_max);
        for (name, thousandths) in [("putLatency99", 990), ("putLatency999", 999)] {
            // The end of the class in which the percentile lies.
            let rank = (send_classes.iter().sum::<u64>() * thousandths).div_ceil(1000);
            let mut seen = 0;
            let class = send_classes.iter().position(|count| {
                seen += count;
                seen >= rank
            });
            let end_ms = class.and_then(|class| SEND_MS_BELOW.get(class)).map_or(u64::MAX, |below_ms| below_ms - 1);
            self.put(name, format_args!("{}.00", end_ms.min(*send_ms_max)));
        }
    }
}

/// The store time of the oldest message. Among many queues, the first queues of the oldest topics stand for all.
async fn oldest_ms(call: &Call) -> Option<i64> {
    let broker = &call.broker;
    let mut topics = call.broker.topics();
    topics.sort_by_key(|topic| topic.stored.partition(0).map(|at| at.partition));
    topics.truncate(OLDEST_QUEUES_MAX);
    topics.shrink_to_fit();
    let mut asks = Vec::new();
    for queue in 0..OLDEST_QUEUES_MAX {
        let places = topics.iter().filter_map(|topic| Some((topic, topic.stored.partition(queue as u32)?)));
        for (topic, at) in places.take(OLDEST_QUEUES_MAX - asks.len()) {
            let partition = at.partition;
            let by = LocateBy::Timestamp(0);
            let locate = Locate { partition, by, isolation: Isolation::Committed, leader_epoch: None };
            asks.push(broker.acting_as(topic.ctx.clone()).ask(at.shard, Command::Locate(locate)));
        }
    }
    let until_us = broker.now().mono_us_after_ms(OLDEST_WAIT_MS);
    let mut times_ms = Vec::new();
    for asked in asks {
        // A slow or unreadable queue must not cost the operator all other stats.
        if let Some(Reply::Located(Ok(located))) = broker.until(until_us, asked).await {
            times_ms.extend(located.timestamp_ms);
        }
    }
    times_ms.into_iter().min()
}

/// The summed rates of the last 10, 60 and 600 seconds.
fn per_second(meters: &[Rates]) -> String {
    let sum = |rate: fn(&Rates) -> f64| meters.iter().map(rate).sum::<f64>();
    let short = sum(|one| one.ten_seconds.per_second);
    let middle = sum(|one| one.minute.per_second);
    format!("{short:.2} {middle:.2} {:.2}", sum(|one| one.ten_minutes.per_second))
}

fn size(bytes: i64) -> String {
    match bytes.checked_ilog(1024).unwrap_or(0) {
        0 => format!("{bytes} B"),
        power => {
            format!("{:.1} {}iB", bytes as f64 / 1024f64.powi(power as i32), char::from(b" KMGTPE"[power as usize]))
        }
    }
}
