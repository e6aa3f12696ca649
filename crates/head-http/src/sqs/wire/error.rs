// SPDX-License-Identifier: Apache-2.0
//! AWS's errors. Each error has a status and two names: `__type` in JSON, and a code in the Query protocol.
//!
//! SDKs that speak JSON still report the older code, which they read from the header `x-amzn-query-error`. SDKs also
//! choose by status and code whether to retry.
//! Must not know: the kernel's errors.
//! Source: Amazon SQS API Reference, "Common Errors" and the errors of each action.

/// A message may quote the request, so a longer message is cut here.
const MESSAGE_BYTES_MAX: usize = 1024;

/// A failed request or entry. [`Code::because`] makes an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqsError {
    pub code: Code,
    pub message: String,
}

macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident = $status:literal, $shape:expr, $query:expr;)*) => {
        /// The kinds of errors.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Code {
            $($(#[$doc])* $code,)*
        }

        impl Code {
            fn row(self) -> (u16, &'static str, &'static str) {
                match self {
                    $(Code::$code => ($status, $shape, $query),)*
                }
            }
        }
    };
}

/// An error of SQS's own model.
macro_rules! sqs {
    ($name:literal) => {
        concat!("com.amazonaws.sqs#", $name)
    };
}

/// An error that all of AWS's services share.
macro_rules! common {
    ($name:literal) => {
        concat!("com.amazon.coral.service#", $name)
    };
}

codes! {
    AccessDenied = 403, common!("AccessDeniedException"), "AccessDenied";
    BatchEntryIdsNotDistinct = 400, sqs!("BatchEntryIdsNotDistinct"), "AWS.SimpleQueueService.BatchEntryIdsNotDistinct";
    BatchRequestTooLong = 400, sqs!("BatchRequestTooLong"), "AWS.SimpleQueueService.BatchRequestTooLong";
    EmptyBatchRequest = 400, sqs!("EmptyBatchRequest"), "AWS.SimpleQueueService.EmptyBatchRequest";
    /// The `Authorization` header is malformed, or omits a header that needs a signature.
    IncompleteSignature = 400, common!("IncompleteSignatureException"), "IncompleteSignature";
    /// SDKs retry.
    InternalFailure = 500, common!("InternalFailure"), "InternalFailure";
    InvalidAction = 400, common!("UnknownOperationException"), "InvalidAction";
    /// The queue's URL is malformed.
    InvalidAddress = 404, sqs!("InvalidAddress"), "InvalidAddress";
    InvalidAttributeName = 400, sqs!("InvalidAttributeName"), "InvalidAttributeName";
    InvalidAttributeValue = 400, sqs!("InvalidAttributeValue"), "InvalidAttributeValue";
    InvalidBatchEntryId = 400, sqs!("InvalidBatchEntryId"), "AWS.SimpleQueueService.InvalidBatchEntryId";
    InvalidMessageContents = 400, sqs!("InvalidMessageContents"), "InvalidMessageContents";
    InvalidParameterValue = 400, common!("InvalidParameterValueException"), "InvalidParameterValue";
    /// The request is neither JSON nor a form, or a value has the wrong type.
    MalformedInput = 400, common!("SerializationException"), "MalformedInput";
    MessageNotInflight = 400, sqs!("MessageNotInflight"), "AWS.SimpleQueueService.MessageNotInflight";
    MissingAction = 400, common!("MissingActionException"), "MissingAction";
    MissingAuthenticationToken = 403, common!("MissingAuthenticationTokenException"), "MissingAuthenticationToken";
    MissingParameter = 400, common!("MissingRequiredParameterException"), "MissingParameter";
    /// A limit that a retry does not lift.
    OverLimit = 403, sqs!("OverLimit"), "OverLimit";
    PurgeQueueInProgress = 403, sqs!("PurgeQueueInProgress"), "AWS.SimpleQueueService.PurgeQueueInProgress";
    QueueDoesNotExist = 400, sqs!("QueueDoesNotExist"), "AWS.SimpleQueueService.NonExistentQueue";
    QueueNameExists = 400, sqs!("QueueNameExists"), "QueueAlreadyExists";
    ReceiptHandleIsInvalid = 404, sqs!("ReceiptHandleIsInvalid"), "ReceiptHandleIsInvalid";
    RequestEntityTooLarge = 413, common!("RequestEntityTooLargeException"), "RequestEntityTooLarge";
    /// Overload or a quota. SDKs retry with backoff.
    RequestThrottled = 403, sqs!("RequestThrottled"), "RequestThrottled";
    ResourceNotFound = 404, sqs!("ResourceNotFoundException"), "ResourceNotFoundException";
    /// SDKs retry.
    ServiceUnavailable = 503, common!("ServiceUnavailableException"), "ServiceUnavailable";
    /// The signature is wrong, expired or replayed, or its key is unknown.
    SignatureDoesNotMatch = 403, common!("InvalidSignatureException"), "SignatureDoesNotMatch";
    TooManyEntriesInBatchRequest =
        400, sqs!("TooManyEntriesInBatchRequest"), "AWS.SimpleQueueService.TooManyEntriesInBatchRequest";
    UnsupportedOperation = 400, sqs!("UnsupportedOperation"), "AWS.SimpleQueueService.UnsupportedOperation";
}

impl Code {
    pub fn because(self, message: impl Into<String>) -> SqsError {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        SqsError { code: self, message }
    }

    /// The HTTP status.
    pub fn status(self) -> u16 {
        self.row().0
    }

    /// The value of `__type`.
    pub fn shape(self) -> &'static str {
        self.row().1
    }

    /// The code of the Query protocol, of `x-amzn-query-error`, and of a failed entry.
    pub fn query_name(self) -> &'static str {
        self.row().2
    }

    pub fn is_senders_fault(self) -> bool {
        self.status() < 500
    }

    pub(super) fn fault(self) -> &'static str {
        if self.is_senders_fault() { "Sender" } else { "Receiver" }
    }
}

impl SqsError {
    pub fn missing(parameter: &str) -> SqsError {
        Code::MissingParameter.because(format!("The request must contain the parameter {parameter}."))
    }
}
