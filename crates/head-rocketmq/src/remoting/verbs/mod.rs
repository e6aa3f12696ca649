// SPDX-License-Identifier: Apache-2.0
//! The table of request codes, under the names of Apache's `RequestCode`. `absent.rs` refuses any other code.

mod absent;
mod acl;
mod broker;
mod call;
mod consumers;
mod groups;
mod heartbeat;
mod json;
mod lite;
mod offsets;
mod pop;
mod pull;
mod query;
mod runtime;
pub(super) mod send;
mod statistics;
mod topics;

pub(super) use absent::refusal;
pub(super) use call::{Call, Connection, held_bytes};
pub(super) use topics::route_for_unauthenticated;

use super::refusal::Response;
use super::wire::code;
use std::pin::Pin;

pub(super) const HEART_BEAT: i32 = 34;
pub(super) const GET_ROUTE: i32 = 105;

pub(super) type Running = Pin<Box<dyn Future<Output = Response> + Send>>;

pub(super) struct Verb {
    pub name: &'static str,
    pub pace: Pace,
    pub start: fn(Call) -> Running,
}

/// The bound that limits a connection's open requests of one verb.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// The request takes memory in proportion to its own size.
    Light,
    /// The request reads messages or builds a list, so only a few such requests run at a time.
    Heavy,
    /// The request waits for other clients. Beyond the bound, the response has this code.
    Poll(i32),
}

macro_rules! verbs {
    ($($code:literal $name:ident: $pace:expr, $handler:path;)+) => {
        /// The code and the name of every request that the head serves.
        pub fn served() -> impl Iterator<Item = (i32, &'static str)> {
            send::CODES.into_iter().chain([$(($code, stringify!($name))),+])
        }

        pub(super) fn find(code: i32) -> Option<Verb> {
            use Pace::{Heavy, Light, Poll};
            Some(match code {
                $($code => Verb { name: stringify!($name), pace: $pace, start: |call| Box::pin($handler(call)) },)+
                _ => return None,
            })
        }
    };
}

verbs! {
    11 PULL_MESSAGE: Poll(code::FLOW_CONTROL), pull::pull;
    12 QUERY_MESSAGE: Heavy, query::by_key;
    14 QUERY_CONSUMER_OFFSET: Light, offsets::committed;
    15 UPDATE_CONSUMER_OFFSET: Light, offsets::commit;
    17 UPDATE_AND_CREATE_TOPIC: Light, topics::put;
    18 UPDATE_AND_CREATE_TOPIC_LIST: Light, topics::put_list;
    21 GET_ALL_TOPIC_CONFIG: Heavy, topics::all_configs;
    25 UPDATE_BROKER_CONFIG: Light, broker::update_config;
    26 GET_BROKER_CONFIG: Light, broker::config;
    28 GET_BROKER_RUNTIME_INFO: Heavy, runtime::info;
    29 SEARCH_OFFSET_BY_TIMESTAMP: Heavy, offsets::by_time;
    30 GET_MAX_OFFSET: Light, offsets::max;
    31 GET_MIN_OFFSET: Light, offsets::min;
    32 GET_EARLIEST_MSG_STORETIME: Light, offsets::earliest_store_time;
    33 VIEW_MESSAGE_BY_ID: Heavy, query::by_offset;
    34 HEART_BEAT: Light, heartbeat::heartbeat;
    35 UNREGISTER_CLIENT: Light, heartbeat::unregister;
    36 CONSUMER_SEND_MSG_BACK: Heavy, send::send_back;
    37 END_TRANSACTION: Light, send::end_transaction;
    38 GET_CONSUMER_LIST_BY_GROUP: Heavy, consumers::members;
    41 LOCK_BATCH_MQ: Light, consumers::lock;
    42 UNLOCK_BATCH_MQ: Light, consumers::unlock;
    43 GET_ALL_CONSUMER_OFFSET: Heavy, offsets::all;
    46 CHECK_CLIENT_CONFIG: Light, heartbeat::check_subscription;
    100 PUT_KV_CONFIG: Light, broker::put_value;
    101 GET_KV_CONFIG: Heavy, broker::value;
    102 DELETE_KV_CONFIG: Light, broker::delete_value;
    105 GET_ROUTEINFO_BY_TOPIC: Light, topics::route;
    106 GET_BROKER_CLUSTER_INFO: Light, broker::cluster;
    200 UPDATE_AND_CREATE_SUBSCRIPTIONGROUP: Light, groups::put;
    201 GET_ALL_SUBSCRIPTIONGROUP_CONFIG: Heavy, groups::all_configs;
    202 GET_TOPIC_STATS_INFO: Heavy, statistics::topic;
    203 GET_CONSUMER_CONNECTION_LIST: Heavy, heartbeat::consumer_connections;
    204 GET_PRODUCER_CONNECTION_LIST: Heavy, heartbeat::producer_connections;
    205 WIPE_WRITE_PERM_OF_BROKER: Heavy, topics::wipe_write_perm;
    206 GET_ALL_TOPIC_LIST_FROM_NAMESERVER: Heavy, topics::names;
    207 DELETE_SUBSCRIPTIONGROUP: Light, groups::delete;
    208 GET_CONSUME_STATS: Heavy, statistics::group;
    215 DELETE_TOPIC_IN_BROKER: Light, topics::delete;
    216 DELETE_TOPIC_IN_NAMESRV: Light, topics::delete_route;
    219 GET_KVLIST_BY_NAMESPACE: Heavy, broker::values;
    222 INVOKE_BROKER_TO_RESET_OFFSET: Heavy, offsets::reset;
    223 INVOKE_BROKER_TO_GET_CONSUMER_STATUS: Heavy, consumers::status;
    224 GET_TOPICS_BY_CLUSTER: Heavy, topics::names;
    225 UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST: Light, groups::put_list;
    300 QUERY_TOPIC_CONSUME_BY_WHO: Heavy, statistics::groups_of_topic;
    303 QUERY_CONSUME_TIME_SPAN: Heavy, statistics::time_spans;
    304 GET_SYSTEM_TOPIC_LIST_FROM_NS: Light, topics::system_names;
    305 GET_SYSTEM_TOPIC_LIST_FROM_BROKER: Light, topics::system_names;
    306 CLEAN_EXPIRED_CONSUMEQUEUE: Light, absent::nothing_to_remove;
    307 GET_CONSUMER_RUNNING_INFO: Heavy, consumers::running_info;
    309 CONSUME_MESSAGE_DIRECTLY: Heavy, consumers::consume_directly;
    311 GET_UNIT_TOPIC_LIST: Light, absent::unit_topics;
    312 GET_HAS_UNIT_SUB_TOPIC_LIST: Light, absent::unit_topics;
    313 GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST: Light, absent::unit_topics;
    314 CLONE_GROUP_OFFSET: Heavy, offsets::clone_group;
    315 VIEW_BROKER_STATS_DATA: Heavy, statistics::rates;
    316 CLEAN_UNUSED_TOPIC: Light, absent::nothing_to_remove;
    317 GET_BROKER_CONSUME_STATS: Heavy, statistics::all_groups;
    318 UPDATE_NAMESRV_CONFIG: Light, broker::update_config;
    319 GET_NAMESRV_CONFIG: Light, broker::config;
    321 QUERY_CONSUME_QUEUE: Heavy, query::queue_entries;
    323 RESUME_CHECK_HALF_MESSAGE: Heavy, send::resume_check;
    327 ADD_WRITE_PERM_OF_BROKER: Heavy, topics::add_write_perm;
    328 GET_ALL_PRODUCER_INFO: Heavy, heartbeat::all_producers;
    329 DELETE_EXPIRED_COMMITLOG: Light, absent::nothing_to_remove;
    343 QUERY_TOPICS_BY_CONSUMER: Heavy, statistics::topics_of_group;
    345 QUERY_SUBSCRIPTION_BY_CONSUMER: Heavy, heartbeat::subscription;
    351 GET_TOPIC_CONFIG: Light, topics::config;
    352 GET_SUBSCRIPTIONGROUP_CONFIG: Light, groups::config;
    353 UPDATE_AND_GET_GROUP_FORBIDDEN: Light, groups::forbid;
    361 LITE_PULL_MESSAGE: Poll(code::FLOW_CONTROL), pull::pull;
    370 RECALL_MESSAGE: Light, send::recall;
    400 QUERY_ASSIGNMENT: Heavy, consumers::assignment;
    401 SET_MESSAGE_REQUEST_MODE: Light, groups::set_request_mode;
    901 GET_BROKER_MEMBER_GROUP: Light, absent::replicas;
    907 GET_BROKER_HA_STATUS: Light, absent::replication;
    2002 REMOVE_COLD_DATA_FLOW_CTR_CONFIG: Light, absent::nothing_to_remove;
    2003 GET_COLD_DATA_FLOW_CTR_INFO: Light, absent::cold_data_limits;
    3001 AUTH_CREATE_USER: Heavy, acl::create_user;
    3002 AUTH_UPDATE_USER: Heavy, acl::update_user;
    3003 AUTH_DELETE_USER: Heavy, acl::delete_user;
    3004 AUTH_GET_USER: Light, acl::user;
    3005 AUTH_LIST_USER: Heavy, acl::users;
    3006 AUTH_CREATE_ACL: Heavy, acl::put_acl;
    3007 AUTH_UPDATE_ACL: Heavy, acl::put_acl;
    3008 AUTH_DELETE_ACL: Heavy, acl::delete_acl;
    3009 AUTH_GET_ACL: Heavy, acl::acl;
    3010 AUTH_LIST_ACL: Heavy, acl::acls;
    200_050 POP_MESSAGE: Poll(code::POLLING_FULL), pop::pop;
    200_051 ACK_MESSAGE: Light, pop::ack;
    200_052 PEEK_MESSAGE: Heavy, pop::peek;
    200_053 CHANGE_MESSAGE_INVISIBLETIME: Light, pop::change_invisible_time;
    200_054 NOTIFICATION: Poll(code::POLLING_FULL), pop::notification;
    200_074 GET_BROKER_LITE_INFO: Heavy, lite::broker;
    200_075 GET_PARENT_TOPIC_INFO: Heavy, lite::parent;
    200_076 GET_LITE_TOPIC_INFO: Heavy, lite::topic;
    200_077 GET_LITE_CLIENT_INFO: Heavy, lite::client;
    200_078 GET_LITE_GROUP_INFO: Heavy, lite::group;
    200_079 TRIGGER_LITE_DISPATCH: Light, lite::dispatch;
    200_151 BATCH_ACK_MESSAGE: Heavy, pop::batch_ack;
}
