// SPDX-License-Identifier: Apache-2.0
//! Turns the coordinator's pushes into requests to the client.

use super::wire::stored::{self, StoredPosition};
use super::wire::{Frame, ONE_WAY};
use crate::clients::{Inquiry, Push, Pushed};
use crate::ids;
use crate::message::Message;
use crate::settings::Settings;
use crate::topics;
use model::Now;

const CHECK_TRANSACTION_STATE: i32 = 39;
const NOTIFY_CONSUMER_IDS_CHANGED: i32 = 40;
const GET_CONSUMER_STATUS_FROM_CLIENT: i32 = 221;
const GET_CONSUMER_RUNNING_INFO: i32 = 307;
const CONSUME_MESSAGE_DIRECTLY: i32 = 309;
const PUSH_REPLY_MESSAGE_TO_CLIENT: i32 = 326;

/// `None` for a reset, which the client learns from its next pull.
pub(super) fn request(now: Now, settings: &Settings, pushed: &Pushed) -> Option<Frame> {
    let frame = match &pushed.push {
        Push::Reset { .. } | Push::LiteClaimed { .. } => return None,
        Push::Call { number, group, inquiry } => {
            return Some(Frame { opaque: *number as i32, ..call(settings, pushed, group, inquiry)? });
        }
        Push::Rebalance { group } => Frame::new(NOTIFY_CONSUMER_IDS_CHANGED).with("consumerGroup", group),
        Push::Check { topic, queue, id, number, stored_ms } => {
            let place = StoredPosition { topic, queue: *queue, offset: 0, physical_offset: *number };
            Frame::new(CHECK_TRANSACTION_STATE)
                .with("topic", topic)
                .with("tranStateTableOffset", 0)
                .with("commitLogOffset", number)
                .with("msgId", id)
                .with("transactionId", id)
                .with("offsetMsgId", ids::offset_message_id(settings.store_host, *number))
                .with_body(body(settings, place, pushed.message.as_ref()?, *stored_ms as i64))
        }
        Push::Reply { topic, producer_group } => {
            reply(now, settings, pushed.message.as_ref()?).with("topic", topic).with("producerGroup", producer_group)
        }
    };
    Some(Frame { flag: ONE_WAY, ..frame })
}

fn call(settings: &Settings, pushed: &Pushed, group: &str, inquiry: &Inquiry) -> Option<Frame> {
    let frame = match *inquiry {
        Inquiry::Offsets { ref topic } => {
            return Some(Frame::new(GET_CONSUMER_STATUS_FROM_CLIENT).with("topic", topic).with("group", group));
        }
        Inquiry::RunningInfo { with_stack } => Frame::new(GET_CONSUMER_RUNNING_INFO).with("jstackEnable", with_stack),
        Inquiry::Consume { ref topic, queue, offset, physical_offset, store_ms } => {
            let place = StoredPosition { topic, queue, offset, physical_offset };
            Frame::new(CONSUME_MESSAGE_DIRECTLY)
                .with("msgId", ids::offset_message_id(settings.store_host, physical_offset))
                .with("brokerName", settings.broker_name)
                .with_body(body(settings, place, pushed.message.as_ref()?, store_ms))
        }
    };
    Some(frame.with("consumerGroup", group).with("clientId", &pushed.client_id))
}

fn reply(now: Now, settings: &Settings, message: &Message) -> Frame {
    Frame::new(PUSH_REPLY_MESSAGE_TO_CLIENT)
        .with("defaultTopic", topics::TEMPLATE)
        .with("defaultTopicQueueNums", 1)
        .with("queueId", 0)
        .with("sysFlag", stored::codec_flag(message.codec))
        .with("bornTimestamp", message.born_ms)
        .with("flag", message.flag)
        .with("properties", message.properties.text())
        .with("reconsumeTimes", message.reconsume_times)
        .with("bornHost", message.born_host)
        .with("storeHost", settings.store_host)
        .with("storeTimestamp", now.wall_ms)
        .with_body(message.body.clone())
}

fn body(settings: &Settings, place: StoredPosition<'_>, message: &Message, store_ms: i64) -> Vec<u8> {
    let mut body = Vec::new();
    stored::write_message(&mut body, (settings, settings.store_host), place, message, store_ms);
    body
}
