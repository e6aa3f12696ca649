// SPDX-License-Identifier: Apache-2.0
//! The status codes inside responses, and their causes. Only the telemetry stream fails with gRPC's own codes.

use super::messages::Status;
use crate::errors::Error;
use contract::grpc;
use contract::login::Refusal;
use contract::memory::Exhausted;
use kernel::api::lease::ReceiptError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Ok = 20000,
    MultipleResults = 30000,
    BadRequest = 40000,
    IllegalAccessPoint = 40001,
    IllegalTopic = 40002,
    IllegalConsumerGroup = 40003,
    IllegalMessageTag = 40004,
    IllegalMessageKey = 40005,
    IllegalMessageGroup = 40006,
    IllegalMessagePropertyKey = 40007,
    InvalidTransactionId = 40008,
    IllegalMessageId = 40009,
    IllegalFilterExpression = 40010,
    IllegalInvisibleTime = 40011,
    IllegalDeliveryTime = 40012,
    InvalidReceiptHandle = 40013,
    MessagePropertyConflictWithType = 40014,
    MessageCorrupted = 40016,
    ClientIdRequired = 40017,
    IllegalPollingTime = 40018,
    IllegalOffset = 40019,
    IllegalLiteTopic = 40020,
    Unauthorized = 40100,
    Forbidden = 40300,
    NotFound = 40400,
    MessageNotFound = 40401,
    TopicNotFound = 40402,
    ConsumerGroupNotFound = 40403,
    OffsetNotFound = 40404,
    PayloadTooLarge = 41300,
    MessageBodyTooLarge = 41301,
    MessageBodyEmpty = 41302,
    TooManyRequests = 42900,
    LiteSubscriptionQuotaExceeded = 42902,
    MessagePropertiesTooLarge = 43101,
    InternalServerError = 50001,
}

impl Code {
    /// The limit that the log names for a status code: see [`Error::deciding_setting`].
    pub(super) fn deciding_setting(number: i32) -> Option<&'static str> {
        let limits = [
            (Code::MessageBodyTooLarge, crate::errors::BODY_SETTING),
            (Code::IllegalDeliveryTime, crate::errors::DELAY_SETTING),
        ];
        limits.into_iter().find(|(code, _)| *code as i32 == number).map(|(_, setting)| setting)
    }

    pub(super) fn because(self, message: impl Into<String>) -> Status {
        Status { code: self as i32, message: message.into() }
    }

    /// Fails with this code unless `holds`.
    pub(super) fn unless(self, holds: bool, message: &str) -> Result<(), Status> {
        if holds { Ok(()) } else { Err(self.because(message)) }
    }
}

impl Status {
    pub fn ok() -> Status {
        Code::Ok.because("OK")
    }

    pub fn is(&self, code: Code) -> bool {
        self.code == code as i32
    }

    /// The status of a response whose entries have these statuses.
    pub(super) fn of_entries<'a>(mut entries: impl Iterator<Item = &'a Status>) -> Status {
        let first = entries.next().cloned().unwrap_or_else(Status::ok);
        if entries.all(|entry| entry.code == first.code) {
            first
        } else {
            Code::MultipleResults.because("see the entries")
        }
    }

    /// The first three digits of a code are an HTTP status.
    pub(super) fn into_stream_error(self) -> grpc::Status {
        let code = match self.code / 100 {
            401 => grpc::Code::Unauthenticated,
            403 => grpc::Code::PermissionDenied,
            429 => grpc::Code::ResourceExhausted,
            500 => grpc::Code::Internal,
            _ => grpc::Code::InvalidArgument,
        };
        code.because(self.message)
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        let code = match error {
            // Applications compare this text, which Apache's proxy passes on from its name server.
            Error::NoTopic(_) => return Code::TopicNotFound.because(format!("CODE: 17  DESC: {error}")),
            Error::NoGroup(_) => Code::ConsumerGroupNotFound,
            Error::NoMessage => Code::MessageNotFound,
            Error::Offline(_) => Code::NotFound,
            Error::Denied(_) => Code::Forbidden,
            Error::IllegalTopic(_) => Code::IllegalTopic,
            Error::IllegalGroup(_) => Code::IllegalConsumerGroup,
            Error::IllegalDelay(_) => Code::IllegalDeliveryTime,
            Error::IllegalFilter(_) => Code::IllegalFilterExpression,
            Error::IllegalMessage(_) | Error::Invalid(_) => Code::BadRequest,
            Error::TooLarge { .. } => Code::MessageBodyTooLarge,
            Error::Busy | Error::Full(_) => Code::TooManyRequests,
            Error::StorageFull | Error::Failed(_) => Code::InternalServerError,
        };
        code.because(error.to_string())
    }
}

impl From<ReceiptError> for Status {
    fn from(error: ReceiptError) -> Status {
        match error {
            // After any other code, a push consumer repeats its request every second.
            ReceiptError::Stale | ReceiptError::Settled => {
                Code::InvalidReceiptHandle.because("receipt handle is expired")
            }
            ReceiptError::Unavailable => Error::Busy.into(),
        }
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Status {
        match refusal {
            Refusal::Credentials => Code::Unauthorized.because("the access key or the signature is missing or wrong"),
            Refusal::NoSuchNamespace | Refusal::NoAccess => Error::denied().into(),
            Refusal::NamespaceFull { limit } | Refusal::UserFull { limit } => {
                Code::TooManyRequests.because(format!("the limit of {limit} connections is reached"))
            }
            Refusal::NodeFull => Code::TooManyRequests.because("the broker has no room for another connection"),
        }
    }
}

impl From<Exhausted> for Status {
    fn from(_: Exhausted) -> Status {
        Error::Busy.into()
    }
}
