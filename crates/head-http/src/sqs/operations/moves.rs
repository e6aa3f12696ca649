// SPDX-License-Identifier: Apache-2.0
//! Message move tasks, which are the broker's redrive jobs under SQS's names.
//!
//! Owns: the task handle, which is the base64 of `ID:QUEUE`. Must not know: how a job runs, or who may see a job.

use super::{Outcome, Service, invalid, within};
use crate::sqs::addresses::name_in_arn;
use crate::sqs::errors;
use crate::sqs::queue::{Queue, Use};
use crate::sqs::wire::{CancelMessageMoveTask, Code, ListMessageMoveTasks, MoveTask, Output, StartMessageMoveTask};
use contract::login::{DriverReply, DriverRequest};
use contract::redrives::{Redrive, RedriveRequest, RedriveState, RedriveVerb};
use model::base64;

/// The highest rate that a client may ask for, in messages a second.
const RATE_MAX: u64 = 500;
/// The rate of a task without a limit. No client can ask for this rate, so a list knows to leave the rate out.
const FREE_RATE: u32 = 1_000;
const RESULTS_MAX: u64 = 10;

impl Service {
    pub(super) async fn start_move(&self, request: StartMessageMoveTask) -> Outcome<Output> {
        let rate = within("MaxNumberOfMessagesPerSecond", request.max_number_of_messages_per_second, &(1..=RATE_MAX))?;
        let source = self.queue_of_arn("SourceArn", &request.source_arn, Use::Receive).await?;
        let mut to = None;
        if let Some(arn) = request.destination_arn.filter(|arn| !arn.is_empty()) {
            let destination = self.queue_of_arn("DestinationArn", &arn, Use::Send).await?;
            if destination.attributes.is_fifo() != source.attributes.is_fifo() {
                return Err(invalid("DestinationArn", arn, "The source and the destination must be of the same type."));
            }
            to = Some(destination.name().clone());
        }
        let verb = RedriveVerb::Start { to, rate: rate.map_or(FREE_RATE, |rate| rate as u32) };
        let job = self.redrives(source.name(), verb).await?.pop().ok_or_else(errors::wrong_reply)?;
        Ok(Output::MoveStarted { task_handle: handle(source.name(), job.id) })
    }

    pub(super) async fn list_moves(&self, request: ListMessageMoveTasks) -> Outcome<Output> {
        let count = within("MaxResults", request.max_results, &(1..=RESULTS_MAX))?.unwrap_or(1);
        let source = self.queue_of_arn("SourceArn", &request.source_arn, Use::Receive).await?;
        let task = |job: Redrive| MoveTask {
            task_handle: (job.state == RedriveState::Running).then(|| handle(source.name(), job.id)),
            status: match job.state {
                RedriveState::Running => "RUNNING",
                RedriveState::Done => "COMPLETED",
                RedriveState::Cancelled => "CANCELLED",
                RedriveState::Failed(_) => "FAILED",
            },
            source_arn: request.source_arn.clone(),
            destination_arn: job.to.map(|name| self.endpoint.arn(&name)),
            max_number_of_messages_per_second: Some(job.rate.into()).filter(|rate| *rate <= RATE_MAX),
            approximate_number_of_messages_moved: job.moved_count,
            approximate_number_of_messages_to_move: Some(job.expected_count),
            failure_reason: if let RedriveState::Failed(reason) = job.state { Some(reason) } else { None },
            started_timestamp: job.started_at_ms,
        };
        let jobs = self.redrives(source.name(), RedriveVerb::List).await?;
        Ok(Output::MoveTasks { results: jobs.into_iter().take(count as usize).map(task).collect() })
    }

    pub(super) async fn cancel_move(&self, request: CancelMessageMoveTask) -> Outcome<Output> {
        let text = base64::read_id(&request.task_handle).and_then(|bytes| String::from_utf8(bytes).ok());
        let parts = text.as_deref().and_then(|text| text.split_once(':'));
        let Some((id, queue)) = parts.and_then(|(id, queue)| Some((id.parse().ok()?, queue))) else {
            return Err(Code::ResourceNotFound.because("Task does not exist."));
        };
        let job = self.redrives(queue, RedriveVerb::Cancel { id }).await?.pop().ok_or_else(errors::wrong_reply)?;
        Ok(Output::MoveCancelled { approximate_number_of_messages_moved: job.moved_count })
    }

    async fn queue_of_arn(&self, parameter: &str, arn: &str, purpose: Use) -> Outcome<Queue> {
        let name = name_in_arn(arn).ok_or_else(|| invalid(parameter, arn, "Must be the ARN of a queue."))?;
        self.queue_named(name, purpose).await.map_err(|error| match error.code {
            Code::QueueDoesNotExist => Code::ResourceNotFound
                .because(format!("The resource that you specified for the {parameter} parameter doesn't exist.")),
            _ => error,
        })
    }

    async fn redrives(&self, queue: &str, verb: RedriveVerb) -> Outcome<Vec<Redrive>> {
        let request = RedriveRequest { by: self.call.ctx.clone(), queue: queue.into(), verb };
        match self.call.ask_driver(DriverRequest::Redrive(request)).await {
            DriverReply::Redriven(jobs) => jobs.map_err(errors::of_redrive),
            _ => Err(errors::wrong_reply()),
        }
    }
}

fn handle(queue: &str, id: u64) -> String {
    base64::write_id(format!("{id}:{queue}").as_bytes())
}
