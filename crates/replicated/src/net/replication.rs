// SPDX-License-Identifier: Apache-2.0
//! Carries the requests of `openraft` to other members.
//!
//! The library suggests its heartbeat interval as the deadline of each request, which no large append could keep. The
//! lanes' own timeouts apply instead.

use super::message::{Call, CallError, MemberCall, Response};
use super::pool::{CallResult, Lane, Pool};
use crate::raft::{Address, Coded, MemberId, Snapshot, Types, Vote};
use crate::state::State;
use futures_util::{Stream, StreamExt, TryStreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use std::sync::Arc;
use tokio::sync::watch;

/// Appends in flight to one follower, which bounds the entries that wait for the follower's disk.
const APPENDS_MAX: usize = 8;

type RpcResult<T> = Result<T, RPCError<Types>>;

#[derive(Clone)]
pub struct Network {
    pub pool: Arc<Pool>,
    /// The last index that the leader wants to purge. The library keeps all entries that it is still sending, so one
    /// slow follower would fill the leader's memory. Such a follower's appends fail instead, and it gets a snapshot.
    pub purge_through: watch::Receiver<Option<u64>>,
}

pub struct Target {
    network: Network,
    id: MemberId,
    address: Address,
    append_lane: Lane,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Target;

    async fn new_client(&mut self, id: MemberId, address: &Address) -> Target {
        Target { network: self.clone(), id, address: address.clone(), append_lane: Lane::Entries }
    }

    async fn new_heartbeat_client(&mut self, id: MemberId, address: &Address) -> Target {
        Target { append_lane: Lane::Elections, ..self.new_client(id, address).await }
    }
}

impl Target {
    async fn call(&self, lane: Lane, call: MemberCall) -> CallResult {
        self.network.pool.call(&self.address, lane, Call::Member(self.id, call)).await
    }

    async fn ask_for_vote(&self, call: MemberCall) -> RpcResult<VoteResponse<Types>> {
        match self.call(Lane::Elections, call).await? {
            Response::Voted(response) => Ok(response.0),
            _ => Err(CallError::unexpected().into()),
        }
    }
}

impl RaftNetworkV2<Types> for Target {
    type SnapshotData = Arc<State>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        append_result(self.call(self.append_lane, MemberCall::Append(Coded(request))).await?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let connection = self.network.pool.connection(&self.address, self.append_lane).await?;
            let sent = requests.then(move |request| {
                let first = request.entries.first().map(|entry| entry.log_id.index);
                let is_purged = move |through: &Option<u64>| first.is_some() && first <= *through;
                let mut purge_through = self.network.purge_through.clone();
                let sending = connection.clone().send(Call::Member(self.id, MemberCall::Append(Coded(request))));
                async move {
                    let response = sending.await?;
                    RpcResult::Ok(async move {
                        tokio::select! {
                            response = response => append_result(response?),
                            _ = purge_through.wait_for(is_purged) => {
                                Err(CallError::InDoubt("the member lags behind the log".to_owned()).into())
                            }
                        }
                    })
                }
            });
            Ok(Box::pin(sent.try_buffered(APPENDS_MAX)) as BoxStream<'s, _>)
        })
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> RpcResult<VoteResponse<Types>> {
        self.ask_for_vote(MemberCall::Vote(Coded(request))).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> RpcResult<VoteResponse<Types>> {
        self.ask_for_vote(MemberCall::PreVote(Coded(request))).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sending = async {
            // The library tries again several times a second, so a snapshot leaves only for a member that can take it.
            let bytes = borsh::object_length(&snapshot.snapshot).unwrap_or(usize::MAX) as u64;
            self.call(Lane::Snapshots, MemberCall::OfferSnapshot { bytes }).await?;
            match self.call(Lane::Snapshots, MemberCall::Snapshot(Coded(vote), snapshot.snapshot)).await? {
                Response::CurrentVote(vote) => Ok(SnapshotResponse::new(vote.0)),
                _ => Err(CallError::unexpected()),
            }
        };
        tokio::select! {
            sent = sending => sent.map_err(|error| Unreachable::from_string(error).into()),
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        self.call(Lane::Elections, MemberCall::TransferLeader(Coded(request))).await?;
        Ok(Ok(()))
    }
}

fn append_result(response: Response) -> RpcResult<AppendResult<Types>> {
    match response {
        Response::Appended(last) => Ok(Ok(last.0)),
        Response::Conflict(log_id) => Ok(Err(StreamAppendError::Conflict(log_id.0).into())),
        Response::CurrentVote(vote) => Ok(Err(StreamAppendError::HigherVote(vote.0).into())),
        _ => Err(CallError::unexpected().into()),
    }
}

impl From<CallError> for RPCError<Types> {
    fn from(error: CallError) -> RPCError<Types> {
        Unreachable::from_string(error).into()
    }
}
