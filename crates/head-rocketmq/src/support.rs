// SPDX-License-Identifier: Apache-2.0
//! The table of Apache RocketMQ 5.5's settings: of topics, groups, messages and the broker.
//!
//! Owns: the table from which the head's checks, `polylog migrate check` and `docs/user/rocketmq-settings.md` come.
//! `remoting/tests/support.rs` demands a proof for each entry that acts.
//!
//! Source: the classes of the release 5.5.0 that each part names. The table has no patterns, so a key of a later
//! release is unknown until somebody has judged that key.

use crate::errors::Error;
use Subject::{Broker, GroupAttribute, GroupField, Property, TopicAttribute, TopicField};
use contract::support::Support::{self, Harmless, Implemented, Refused};
use serde_json::Value;

/// The thing that an entry configures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    TopicField,
    TopicAttribute,
    GroupField,
    GroupAttribute,
    Property,
    Broker,
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub name: &'static str,
    /// Apache's default, with commas in place of spaces. `None` if no value stands out, as for an address.
    default: Option<&'static str>,
    pub support: Support,
}

impl Entry {
    pub fn is_default(&self, value: &str) -> bool {
        self.default.is_some_and(|default| default == value.trim().replace(' ', ","))
    }

    /// False for a setting of which each broker has its own value, or whose value never matters.
    pub fn has_default(&self) -> bool {
        self.default.is_some()
    }
}

/// The settings of one subject, in the order of [`ROWS`].
pub fn entries(subject: Subject) -> impl Iterator<Item = Entry> {
    ROWS.iter().filter(move |row| row.0 == subject).flat_map(|&(_, names, support)| {
        names.split(' ').map(move |word| match word.split_once('=') {
            Some((name, default)) => Entry { name, default: Some(default), support },
            None => Entry { name: word, default: None, support },
        })
    })
}

pub fn find(subject: Subject, name: &str) -> Option<Entry> {
    entries(subject).find(|entry| entry.name == name)
}

/// Checks the values that `given` finds by name. The caller decides on a name that the table lacks.
///
/// # Errors
/// `Invalid`, with the table's reason, for a refused setting that does not have its default.
pub fn check(subject: Subject, given: impl Fn(&str) -> Option<String>) -> Result<(), Error> {
    for entry in entries(subject) {
        if let Refused(reason) = entry.support
            && given(entry.name).is_some_and(|value| !entry.is_default(&value))
        {
            return Err(Error::Invalid(format!("{} would have no effect in Polylog. {reason}", entry.name)));
        }
    }
    Ok(())
}

/// A field of a config in JSON, as the table spells its value. `None` for null.
pub fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

const NO_UNITS: Support = Refused("Polylog has no unit mode.");
const UNREAD: Support = Harmless("Apache's broker only stores this field, too.");

/// Each row has one or more words `name` or `name=default`, which share one answer.
#[rustfmt::skip]
pub static ROWS: &[(Subject, &str, Support)] = &[
    // `TopicConfig`.
    (TopicField, "topicName", Implemented("Names the topic.")),
    (TopicField, "topicId", Harmless("Only Polylog shows it, so that an import recognizes its own topics.")),
    (TopicField, "readQueueNums", Implemented("Sets the queues that consumers read. A lower count hides queues.")),
    (TopicField, "writeQueueNums", Implemented("Sets the queues that producers write.")),
    (TopicField, "perm=6", Implemented("Allows reads (4) and sends (2). An import does not bring it along.")),
    (TopicField, "order=false", Implemented("Keeps the queues under one broker name in the routes of a cluster.")),
    (TopicField, "attributes", Implemented("Changes the attributes below.")),
    (TopicField, "topicFilterType=SINGLE_TAG", Harmless("A message has one tag with either value, as on Apache.")),
    (TopicField, "topicSysFlag=0", NO_UNITS),
    // `TopicAttributes`.
    (TopicAttribute, "message.type=NORMAL", Implemented("Limits the kinds of message that gRPC producers may send.")),
    (TopicAttribute, "cleanup.policy=DELETE", Implemented("COMPACTION keeps the latest message of each key.")),
    (TopicAttribute, "reserve.time=-1", Implemented("Keeps the messages for this many hours.")),
    (TopicAttribute, "lite.topic.expiration=-1", Implemented("Deletes a lite topic after this many idle minutes.")),
    (TopicAttribute, "queue.type=SimpleCQ", Harmless("Consumers get the messages of a batch singly in either case.")),
    // `SubscriptionGroupConfig`.
    (GroupField, "groupName", Implemented("Names the group.")),
    (GroupField, "consumeEnable=true", Implemented("With false, the group gets no messages.")),
    (GroupField, "consumeBroadcastEnable=true", Implemented("With false, a broadcasting consumer is refused.")),
    (GroupField, "consumeMessageOrderly=false",
        Implemented("A POP or gRPC consumer gets each message group in order.")),
    (GroupField, "notifyConsumerIdsChangedEnable=true", Implemented("Tells the members when a member comes or goes.")),
    (GroupField, "retryQueueNums=1", Implemented("0 turns retries off. A retry topic always has one queue.")),
    (GroupField, "retryMaxTimes=16", Implemented("A message becomes a dead letter after this many retries.")),
    (GroupField, "groupRetryPolicy", Implemented("Sets the delays between the retries of gRPC consumers.")),
    (GroupField, "attributes", Implemented("Changes the attributes below.")),
    (GroupField, "consumeFromMinEnable=true consumeTimeoutMinute=15", UNREAD),
    (GroupField, "brokerId=0 whichBrokerWhenConsumeSlowly=1", Harmless("There are no slaves to send a consumer to.")),
    (GroupField, "subscriptionDataSet", Harmless("Apache uses it only to compute the lag of an offline group.")),
    (GroupField, "groupSysFlag=0", NO_UNITS),
    // `SubscriptionGroupAttributes`.
    (GroupAttribute, "lite.bind.topic", Implemented("The group reads only the lite topics of this topic.")),
    (GroupAttribute, "lite.sub.model=Shared", Implemented("With Exclusive, a lite topic has one subscriber.")),
    (GroupAttribute, "lite.sub.client.quota=2000", Implemented("Limits the lite topics of one client.")),
    (GroupAttribute, "lite.sub.client.max.event.cnt=400", Harmless("No events wait for a client of lite topics.")),
    (GroupAttribute, "lite.sub.reset.offset.exclusive=false lite.sub.reset.offset.unsubscribe=false",
        Refused("A group keeps its position in a lite topic. Subscribe with an offset option instead.")),
    (GroupAttribute, "lite.sub.wildcard", Refused("Let an ordinary group read the parent topic instead.")),
    (GroupAttribute, "priority.factor=100", Refused("Every receive serves the highest priority first.")),
    // `MessageConst`, and `__STARTDELIVERTIME` of the ONS clients.
    (Property, "TAGS", Implemented("Subscriptions filter by the tag.")),
    (Property, "KEYS UNIQ_KEY", Implemented("Searches find the message by it.")),
    (Property, "DELAY", Implemented("Delays the message by a level.")),
    (Property, "TIMER_DELAY_SEC TIMER_DELAY_MS TIMER_DELIVER_MS __STARTDELIVERTIME",
        Implemented("Delays the message by a time, or until a time.")),
    (Property, "TRAN_MSG PGROUP", Implemented("Makes a half message, which this producer group decides.")),
    (Property, "CHECK_IMMUNITY_TIME_IN_SECONDS", Implemented("Puts the first check of a half message off.")),
    (Property, "__SHARDINGKEY", Implemented("Names the message group.")),
    (Property, "__LITE_TOPIC", Implemented("Names the lite topic.")),
    (Property, "_SYS_MSG_PRIORITY_", Implemented("Chooses the queue of a topic with message.type=PRIORITY.")),
    (Property, "REPLY_TO_CLIENT", Implemented("Names the client that gets a reply.")),
    (Property, "TIMER_DEL_UNIQKEY", Refused("Cancel a timer with recallMessage and the handle of its send.")),
    (Property, "WAIT", Harmless("The response to a send always waits for the storage.")),
    (Property, "INNER_MULTI_DISPATCH INNER_MULTI_QUEUE_OFFSET __CRC32#",
        Harmless("Apache ignores it too, unless a broker setting is on that Polylog refuses.")),
    (Property,
        "1ST_POP_TIME ARRIVE_TIME BORN_TIMESTAMP BUYER_ID CLUSTER CONSUME_START_TIME CORRECTION_FLAG CORRELATION_ID \
         DLQ_ORIGIN_MESSAGE_ID DLQ_ORIGIN_TOPIC DUP_INFO EXTEND_UNIQ_INFO INNER_BASE INNER_NUM INSTANCE_ID MAX_OFFSET \
         MAX_RECONSUME_TIMES MIN_OFFSET MQ2_FLAG MSG_REGION MSG_TYPE ORIGIN_GROUP ORIGIN_MESSAGE_ID POP_CK \
         POP_CK_OFFSET PROPERTY_FORWARD_QUEUE_ID PUSH_REPLY_TIME REAL_QID REAL_TOPIC RECONSUME_TIME REDIRECT \
         RETRY_TOPIC TIMER_DELAY_LEVEL TIMER_DEQUEUE_MS TIMER_ENQUEUE_MS TIMER_OUT_MS TIMER_ROLL_LABEL \
         TIMER_ROLL_TIMES TRACE_CONTEXT TRACE_ON TRANSACTION_CHECK_TIMES TRANSFER_FLAG TRANS_OFFSET \
         TRAN_PREPARED_QUEUE_OFFSET TTL __BORNHOST __transactionId__",
        Harmless("Clients and brokers write these for their own bookkeeping. They ask nothing of the broker.")),
    // `BrokerConfig`, `MessageStoreConfig`, `AuthConfig`, `NettyServerConfig` and `NettyClientConfig`.
    (Broker, "autoCreateTopicEnable=true",
        Implemented("Set by the node's rocketmq.auto_create_topics, or by updateBrokerConfig.")),
    (Broker, "autoCreateSubscriptionGroup=true",
        Implemented("Set by the node's rocketmq.auto_create_groups, or by updateBrokerConfig.")),
    (Broker, "defaultTopicQueueNums=8",
        Implemented("Set by the node's rocketmq.default_queues, or by updateBrokerConfig.")),
    (Broker, "defaultMessageRequestMode=PULL",
        Implemented("Set by the node's rocketmq.pop_by_default, or by updateBrokerConfig.")),
    (Broker, "transactionTimeOut=6000",
        Implemented("Set by the node's rocketmq.transaction_timeout_ms, or by updateBrokerConfig.")),
    (Broker, "transactionCheckInterval=30000",
        Implemented("Set by the node's rocketmq.transaction_check_ms, or by updateBrokerConfig.")),
    (Broker, "transactionCheckMax=15",
        Implemented("Set by the node's rocketmq.transaction_checks_max, or by updateBrokerConfig.")),
    (Broker, "rejectTransactionMessage=false",
        Implemented("Set by the node's rocketmq.reject_transactions, or by updateBrokerConfig.")),
    (Broker, "traceOn=true", Implemented("Set by the node's rocketmq.trace_on, or by updateBrokerConfig.")),
    (Broker, "channelExpiredTimeout=120000", Implemented("Set by the node's rocketmq.idle_ms_max.")),
    (Broker, "maxMessageSize=4194304", Implemented("Set by the node's rocketmq.body_bytes_max, up to 12 MiB.")),
    (Broker, "messageDelayLevel=1s,5s,10s,30s,1m,2m,3m,4m,5m,6m,7m,8m,9m,10m,20m,30m,1h,2h",
        Implemented("Set by the node's rocketmq.delay_levels.")),
    (Broker, "timerMaxDelaySec=259200", Implemented("Set by the node's rocketmq.delay_ms_max, 30 days by default.")),
    (Broker, "fileReservedTime",
        Implemented("Set for new topics by the node's rocketmq.retention_ms, seven days by default. For an existing \
                     topic, run updateTopic -a +reserve.time=HOURS.")),
    (Broker, "filterServerNums", Harmless("RocketMQ 5 has no filter servers either. SQL92 filters work.")),
    (Broker, "brokerClusterName brokerName", Refused("The broker is always broker-a in DefaultCluster.")),
    (Broker, "bindAddress brokerIP1 listenPort namesrvAddr",
        Refused("Set the node's rocketmq.bind and rocketmq.advertise. One port is name server and broker.")),
    (Broker, "storePathCommitLog storePathRootDir", Refused("Set the node's data_dir.")),
    (Broker, "brokerId brokerRole", Refused("There are no slaves. Run a cluster of nodes for copies and take-overs.")),
    (Broker, "flushDiskType",
        Refused("Every send waits for a sync. The topic setting polylog.ack=written acts as ASYNC_FLUSH.")),
    (Broker, "aclEnable authenticationEnabled authorizationEnabled",
        Refused("Remote clients always need an access key. Create their users, or run polylog user import-rocketmq.")),
    (Broker, "brokerPermission=6",
        Refused("Drain the broker with wipeWritePerm, or close a topic with updateTopicPerm.")),
    (Broker, "notifyConsumerIdsChangedEnable=true rejectPullConsumerEnable=false",
        Refused("Use the settings of each group, with updateSubGroup.")),
    (Broker, "msgTraceTopicName=RMQ_SYS_TRACE_TOPIC", Refused("Create your own trace topic like any other topic.")),
    (Broker, "enableLmq=false enableMultiDispatch=false",
        Refused("There are no light message queues. Use lite topics, or MQTT.")),
    (Broker,
        "enableCompaction=true litePullMessageEnable=true longPollingEnable=true messageIndexEnable=true \
         serverLoadBalancerEnable=true timerWheelEnable=true useServerSideResetOffset=true \
         validateSystemTopicWhenUpdateTopic=true",
        Refused("This feature is always on.")),
    (Broker, "startAcceptSendRequestTimeStamp=0 timerStopDequeue=false timerStopEnqueue=false",
        Refused("Sends and timers cannot be paused. Close a topic with updateTopicPerm.")),
    (Broker, "priorityOrderAsc=true", Refused("The highest number is always the highest priority.")),
    (Broker,
        "coldDataFlowControlEnable=false disableConsumeIfConsumerReadSlowly=false enableNetWorkFlowControl=false \
         enablePopMessageThreshold=false timerCongestNumEachSlot=2147483647",
        Refused("Limit a user with polylog quota set.")),
    (Broker, "enabledAppendPropCRC=false forceVerifyPropCRC=false",
        Refused("Every stored batch has a checksum, but no property carries one.")),
    (Broker,
        "authenticationMetadataProvider= authenticationProvider= authenticationStrategy= \
         authorizationMetadataProvider= authorizationProvider= authorizationStrategy= messageStorePlugIn=",
        Refused("Polylog runs no Java plugins. It has its own users and its own tiered storage.")),
    (Broker,
        "authenticationWhitelist= authorizationWhitelist= initAuthenticationUser= migrateAuthFromV1Enabled=false",
        Refused("Create users and rules with polylog user and polylog rule.")),
    (Broker,
        "duplicationEnable=false enableControllerMode=false enableDLegerCommitLog=false enableRemoteEscape=false \
         enableSlaveActingMaster=false inSyncReplicas=1 minInSyncReplicas=1 slaveReadEnable=false totalReplicas=1",
        Refused("There are no slaves or controllers. Run a cluster of nodes for copies and take-overs.")),
    (Broker, "metricsExporterType=DISABLE", Refused("Prometheus scrapes /metrics instead.")),
    (Broker, "useTLS=false", Refused("Each listener takes its certificates from the node's settings.")),
    (Broker, "regionId=DefaultRegion", Refused("The region is always DefaultRegion.")),
    (Broker, "maxTopicLength=127", Refused("A topic's name has at most 127 characters.")),
    (Broker, "configBlackList=configBlackList;brokerConfigPath", Refused("Rights decide who may change settings.")),
    (Broker, "enableMixedMessageType enablePropertyFilter filterSupportRetry recallMessageEnable traceTopicEnable",
        Harmless("This feature is always on, which only an application that uses it can tell.")),
    (Broker, "timerPrecisionMs timerRocksDBPrecisionMs", Harmless("Timers have milliseconds.")),
    (Broker,
        "maxTransferBytesOnMessageInDisk maxTransferBytesOnMessageInMemory maxTransferCountOnMessageInDisk \
         maxTransferCountOnMessageInMemory pullBatchMaxMessageCount",
        Harmless("A pull gets its pullBatchSize, up to 1,024 messages and 1 MiB.")),
    (Broker,
        "cleanFileForciblyEnable cleanResourceInterval deleteCommitLogFilesInterval deleteConsumeQueueFilesInterval \
         deleteFileBatchMax deleteWhen destroyMapedFileIntervalForcibly diskMaxUsedSpaceRatio \
         diskSpaceCleanForciblyRatio diskSpaceWarningLevelRatio logicalDiskSpaceCleanForciblyThreshold \
         maxBatchDeleteFilesNum redeleteHangedFileInterval",
        Harmless("Retention runs all day, and a full disk deletes nothing.")),
    (Broker,
        "accountStatsEnable accountStatsPrintZeroValues autoDeleteUnusedStats commercialBaseCount \
         commercialSizePerMsg debugLockEnable diskFallRecorded enableConnectionMetrics enableDetailStat \
         enableLagAndDlqMetrics enableLitePopLog enableLmqStats enableMessageStoreMetrics enablePopLog \
         enablePopMetrics enableRemotingMetrics enableRequestMetrics enableScheduleMessageStats enableStatsMetrics \
         enableTransactionMetrics estimateAccumulation isolateLogEnable liteLagCountMetricsEnable \
         liteLagLatencyCollectEnable liteLagLatencyMetricsEnable liteLagLatencyTopK maxConsumeQueueScan \
         maxStatsIdleTimeInMinutes metricGrpcExporterIntervalInMills metricGrpcExporterTimeOutInMills \
         metricLoggingExporterIntervalInMills metricsExportBatchMaxDataPoints metricsGrpcExporterHeader \
         metricsGrpcExporterTarget metricsInDelta metricsLabel metricsOtelCardinalityLimit metricsPromExporterHost \
         metricsPromExporterPort printChannelGroups printChannelGroupsMinNum sampleCountThreshold \
         timerCheckMetricsWhen timerEnableCheckMetrics timerMetricSmallThreshold transactionMetricFlushInterval \
         useStaticSubscription",
        Harmless("These keys shape Apache's own statistics and logs. Polylog has /metrics and its own log.")),
    (Broker,
        "ackMessageThreadPoolNums ackThreadPoolQueueCapacity adminBrokerThreadPoolNums \
         adminBrokerThreadPoolQueueCapacity asyncSendEnable batchDispatchRequestThreadPoolNums \
         brokerFastFailureEnable channelNotActiveInterval clientAsyncSemaphoreValue clientCallbackExecutorThreads \
         clientChannelMaxIdleTimeSeconds clientCloseSocketIfTimeout clientManageThreadPoolNums \
         clientManagerThreadPoolQueueCapacity clientOnewaySemaphoreValue clientPooledByteBufAllocatorEnable \
         clientSocketRcvBufSize clientSocketSndBufSize clientWorkerThreads compactionThreadNum connectTimeoutMillis \
         consumerManageThreadPoolNums consumerManagerThreadPoolQueueCapacity disableCallbackExecutor \
         disableNettyWorkerGroup dispatchCqThreads dispatchFromSenderThread enableFastChannelEventProcess \
         enableReconnectForGoAway enableShutdownGracefully endTransactionPoolQueueCapacity \
         endTransactionThreadPoolNums heartbeatThreadPoolNums heartbeatThreadPoolQueueCapacity highSpeedMode \
         litePullMessageThreadPoolNums litePullThreadPoolQueueCapacity loadBalanceProcessorThreadPoolNums \
         loadBalanceThreadPoolQueueCapacity maxReconnectIntervalTimeSeconds processReplyMessageThreadPoolNums \
         pullMessageThreadPoolNums pullThreadPoolQueueCapacity putMessageFutureThreadPoolNums \
         putThreadPoolQueueCapacity queryMessageThreadPoolNums queryThreadPoolQueueCapacity recoverThreadPoolNums \
         replyThreadPoolQueueCapacity sendMessageThreadPoolNums sendThreadPoolQueueCapacity \
         serverAsyncSemaphoreValue serverCallbackExecutorThreads serverChannelMaxIdleTimeSeconds \
         serverNettyWorkerGroupEnable serverOnewaySemaphoreValue serverPooledByteBufAllocatorEnable \
         serverSelectorThreads serverSocketBacklog serverSocketRcvBufSize serverSocketSndBufSize serverWorkerThreads \
         shortPollingTimeMills shutdownWaitTimeSeconds socksProxyConfig timerGetMessageThreadNum \
         timerPutMessageThreadNum transactionCheckRocksdbCoreThreads transactionCheckRocksdbMaxThreads \
         transferMsgByHeap useEpollNativeSelector waitTimeMillsInAckQueue waitTimeMillsInAdminBrokerQueue \
         waitTimeMillsInHeartbeatQueue waitTimeMillsInLitePullQueue waitTimeMillsInPullQueue \
         waitTimeMillsInSendQueue waitTimeMillsInTransactionQueue writeBufferHighWaterMark writeBufferLowWaterMark",
        Harmless("These keys tune the threads, queues and sockets of Apache's broker. Polylog sizes its own.")),
    (Broker,
        "aclCacheExpiredSecond aclCacheMaxNum aclCacheRefreshSecond authConfigPath clusterName configName \
         innerClientAuthenticationCredentials statefulAuthenticationCacheExpiredSecond \
         statefulAuthenticationCacheMaxNum statefulAuthorizationCacheExpiredSecond statefulAuthorizationCacheMaxNum \
         userCacheExpiredSecond userCacheMaxNum userCacheRefreshSecond",
        Harmless("Users and rules live in the broker's log, and need no cache or file.")),
    (Broker,
        "brokerConfigPath brokerHeartbeatInterval brokerNotActiveTimeoutMillis brokerTopicEnable \
         cleanOfflineBrokerInterval clusterTopicEnable compatibleWithOldNameSrv compressedRegister \
         enableCreateSysGroup enableRegisterProducer enableSingleTopicRegister enableSplitMetadata \
         enableSplitRegistration fetchNameSrvAddrByDnsLookup fetchNamesrvAddrByAddressServer \
         fetchNamesrvAddrInterval forceRegister isBrokerContainer isInBrokerContainer isScanAvailableNameSrv \
         loadBalancePollNameServerInterval registerBrokerTimeoutMills registerNameServerPeriod rocketmqHome \
         sendHeartbeatTimeoutMillis splitMetadataSize splitRegistrationSize updateNameServerAddrPeriod",
        Harmless("One process is name server and broker, so no broker starts apart or registers.")),
    (Broker,
        "allAckInSyncStateSet asyncLearner brokerElectionPriority brokerIP2 checkSyncStateSetPeriod controllerAddr \
         controllerHeartBeatTimeoutMills dLegerGroup dLegerPeers dLegerSelfId disappearTimeAfterStart \
         enableAutoInSyncReplicas enableBatchPush fetchControllerAddrByDnsLookup forwardTimeout haFlowControlEnable \
         haHousekeepingInterval haListenPort haMasterAddress haMaxGapNotInSync haMaxTimeSlaveNotCatchup \
         haSendHeartbeatInterval haTransferBatchSize lockInStrictMode maxChecksumRange maxHaTransferByteInSecond \
         maxSlaveResendLength offsetCheckInSlave preferredLeaderId replicasPerDiskPartition skipPreOnline \
         slaveTimeout storePathBrokerIdentity storePathDLedgerCommitLog storePathEpochFile \
         syncBrokerMemberGroupPeriod syncBrokerMetadataPeriod syncControllerMetadataPeriod syncFromLastFile \
         syncMasterFlushOffsetWhenStartup",
        Harmless("These keys tune slaves, controllers and DLedger. The storage mode keeps the copies.")),
    (Broker,
        "appendAckAsync appendCkAsync clearRetryTopicWhenDeleteTopic defaultPopShareQueueNum \
         enableNotifyAfterPopOrderLockRelease enableNotifyBeforePopCalculateLag enablePopBatchAck \
         enablePopBufferMerge enableRetryTopicV2 enableSkipLongAwaitingAck initPopOffsetByCheckMsgInMem \
         maxMessageFilterNumForNotification maxPopPollingSize popCkMaxBufferSize popCkOffsetMaxQueueSize \
         popCkStayBufferTime popCkStayBufferTimeOut popConsumerFSServiceInit popConsumerKVServiceEnable \
         popConsumerKVServiceInit popConsumerKVServiceLog popFromRetryProbability popFromRetryProbabilityForPriority \
         popInflightMessageThreshold popLongPollingForceNotifyInterval popPollingMapExpireTimeSeconds \
         popPollingMapSize popPollingSize popResponseReturnActualRetryTopic popReviveConcurrency \
         popReviveMaxAttemptTimes popReviveMaxReturnSizePerRead popReviveSkipIfGroupAbsent \
         retrieveMessageFromPopRetryTopicV1 reviveAckWaitMs reviveInterval reviveMaxSlow reviveQueueNum \
         reviveScanTime skipWhenCKRePutReachMaxTimes useMessageFilterForNotification useSeparateRetryQueue",
        Harmless("These keys tune Apache's checkpoints and retry topics for POP. A lease lives in the broker's log.")),
    (Broker,
        "allowRecallWhenBrokerNotWriteable appendTopicForTimerDeleteKey delayOffsetUpdateVersionStep \
         enableScheduleAsyncDeliver flushDelayOffsetInterval mappedFileSizeTimerLog \
         scheduleAsyncDeliverMaxPendingLimit scheduleAsyncDeliverMaxResendNum2Blocked timerColdDataCheckIntervalMs \
         timerEnableDisruptor timerEnableRetryUntilSuccess timerFlushIntervalMs timerInterceptDelayLevel \
         timerProgressLogIntervalMs timerRecallToTimeWheelEnable timerRecallToTimelineEnable \
         timerReputServiceCorePoolSize timerReputServiceMaxPoolSize timerReputServiceQueueCapacity \
         timerRocksDBEnable timerRocksDBRollIntervalHours timerRocksDBRollMaxTps timerRocksDBRollRangeHours \
         timerRocksDBStopScan timerRocksDBTimeExpiredMaxTps timerRollWindowSlot timerSkipUnknownError \
         timerWarmEnable timerWheelSnapshotFlush timerWheelSnapshotIntervalMs transRocksDBEnable \
         transWriteOriginTransHalfEnable transactionCheckRocksdbQueueCapacity transactionOpBatchInterval \
         transactionOpMsgMaxSize",
        Harmless("These keys tune Apache's timer wheel and its topics for half messages. Both live in the broker's \
                  log.")),
    (Broker,
        "combineCQUseRocksdbForLmq enableLiteEventMode enableLmqQuota liteEventCheckInterval \
         liteEventFullDispatchDelayTime liteEventFullDispatchDelayTimeForWildcardGroup liteSubscriptionCheckInterval \
         liteSubscriptionCheckTimeoutMills liteTtlCheckInterval maxClientEventCount maxLiteSubscriptionCount \
         maxLmqConsumeQueueNum minLiteTTl",
        Harmless("These keys tune Apache's events and tables for lite topics. A lite topic is an ordinary topic \
                  here.")),
    (Broker,
        "broadcastOffsetExpireMaxSecond broadcastOffsetExpireSecond cgColdReadThreshold coldCtrStrategyEnable \
         coldDataScanEnable consumerFallbehindThreshold consumerOffsetUpdateVersionStep enableBroadcastOffsetStore \
         enableCalcFilterBitMap enableCleanExpiredOffset expectConsumerNumUseFilter filterDataCleanTimeSpan \
         flushConsumerOffsetHistoryInterval flushConsumerOffsetInterval globalColdReadThreshold \
         maxErrorRateOfBloomFilter maxFilterMessageSize persistConsumerOffsetIncrementally \
         realTimeNotifyConsumerChange storeReplyMessageEnable subscriptionExpiredTimeout usePIDColdCtrStrategy",
        Harmless("These keys tune Apache's bookkeeping of offsets, filters, replies and slow readers.")),
    (Broker,
        "accessMessageInMemoryHotRatio accessMessageInMemoryMaxRatio autoMessageVersionOnTopicLen \
         bitMapLengthConsumeQueueExt bottomMostCompressionTypeForConsumeQueueStore checkCRCOnRecover \
         checkCommitLogOffsetOnRecover cleanRocksDBDirtyCQIntervalMin cleanSwapedMapInterval \
         combineAssignOffsetCQType combineCQEnableCheckSelf combineCQLoadingCQTypes \
         combineCQMaxExtraSearchCommitLogFiles combineCQPreferCQType commitCommitLogLeastPages \
         commitCommitLogThoroughInterval commitIntervalCommitLog commitLogForceSwapMapInterval \
         commitLogRecoverMaxNum commitLogSwapMapInterval commitLogSwapMapReserveFileNum compactionCqMappedFileSize \
         compactionMappedFileSize compactionScheduleInternal configManagerVersion correctLogicMinOffsetForceInterval \
         correctLogicMinOffsetSleepInterval dataReadAheadEnable defaultQueryMaxNum dispatchCqCacheNum \
         enableAcceleratedRecovery enableAsyncReput enableBuildConsumeQueueConcurrently enableConsumeQueueExt \
         enableLogConsumeQueueRepeatedlyBuildWhenRecover enableRocksDBLog enableRunningFlagsInFlush \
         fastFailIfNoBufferInStorePool flushCommitLogLeastPages flushCommitLogThoroughInterval flushCommitLogTimed \
         flushConsumeQueueLeastPages flushConsumeQueueThoroughInterval flushIntervalCommitLog \
         flushIntervalConsumeQueue flushLeastPagesWhenWarmMapedFile indexFileReadEnable indexFileWriteEnable \
         indexRocksDBEnable iteratorWhenUseRocksdbConsumeQueue logicQueueForceSwapMapInterval \
         logicQueueSwapMapInterval logicQueueSwapMapReserveFileNum mappedFileSizeCommitLog \
         mappedFileSizeConsumeQueue mappedFileSizeConsumeQueueExt mappedFileSwapEnable \
         mapperFileSizeBatchConsumeQueue maxAsyncPutMessageRequests maxHashSlotNum maxIndexNum maxMsgsNumBatch \
         maxOffsetMapSize maxRecoveryCommitlogFiles maxRocksDBIndexQueryDays memTableFlushIntervalMs \
         messageIndexSafe osPageCacheBusyTimeOutMills putConsumeQueueDataByFileChannel putMessageTimeout \
         putMsgIndexHightWater readOnlyCommitLogStorePaths readUnCommitted realTimePersistRocksDBConfig \
         recheckReputOffsetFromCq recoverConcurrently rocksdbCQDoubleWriteEnable rocksdbCompressionType \
         rocksdbFlushWalFrequency rocksdbWalFileRollingThreshold sampleSteps searchBcqByCacheEnable \
         sharedByteBufferNum spinLockCollisionRetreatOptimalDegree statRocksDBCQIntervalSec storeType \
         syncFlushTimeout topicQueueLockNum transientStorePoolEnable transientStorePoolSize \
         travelCqFileNumWhenGetMessage useABSLock useReentrantLockWhenPutMessage useSeparateStorePathForRocksdbCQ \
         useSingleRocksDBForAllConfigs wakeCommitWhenPutMessage wakeFlushWhenPutMessage warmMapedFileEnable \
         writeWithoutMmap",
        Harmless("These keys tune Apache's commit log, consume queues, indexes and RocksDB. Polylog has its own \
                  storage.")),
];
