//! What a shard has to do with the others and with the control link: the calls that it has open, and the answers that it owes.

use crate::io::Io;
use crate::limits::{
    APPEND_CALLS_MAX, CALLS_MAX, INBOX_APPENDS_MAX, INBOX_FULL_PAUSE_MS, INBOX_MESSAGES_MAX,
};
use crate::messages::group::GroupQuestion;
use crate::messages::share::{ShareReply, ShareRequest};
use crate::messages::transaction::{CoordinatorAnswer, CoordinatorRequest};
use crate::partition::leader::append::ProduceOutcome;
use crate::partition::leader::cross_shard_appends::ForeignRequest;
use crate::partition::placement::routes::ShardId;
use crate::shard::calls::mesh::Sender;
use crate::shard::calls::message::{ControlMessage, Message};
use crate::shard::calls::question::{Answer, OpenCalls, Question, Reply};
use crate::task::calls::{Call, CallId};
use crate::task::line::Line;
use control_api::calls::{self, Outcome};
use control_api::message::{ControlError, Request, Response};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use wire::ErrorCode;

pub struct Peers<I: Io> {
    io: I,
    id: ShardId,
    calls: OpenCalls,
    /// Who waits to append on which shard, and to ask any.
    hop_lines: Vec<Line>,
    ask_line: Line,
    /// One for each shard, this one's own included.
    shards: Vec<Sender<Message<I>>>,
    /// Replies to each shard that found its inbox full.
    unsent_replies: Vec<UnsentReplies>,
    control: Sender<ControlMessage>,
    /// A request holds a clone while it has batches that it has routed and could not send.
    pub(crate) unsent_appends: Rc<()>,
}

/// As many as the other shard has calls open, which are bounded.
#[derive(Default)]
struct UnsentReplies {
    replies: RefCell<VecDeque<Reply>>,
    being_sent: Cell<bool>,
}

impl<I: Io> Peers<I> {
    pub(in crate::shard) fn new(
        io: I,
        id: ShardId,
        shards: Vec<Sender<Message<I>>>,
        control: Sender<ControlMessage>,
    ) -> Rc<Self> {
        let calls = OpenCalls::default();
        let hop_line = |shard: &Sender<_>| Line::new([shard.received(), calls.closed()]);
        Rc::new(Peers {
            io,
            id,
            ask_line: Line::new(shards.iter().map(Sender::received).chain([calls.closed()])),
            hop_lines: shards.iter().map(hop_line).collect(),
            calls,
            unsent_replies: shards.iter().map(|_| UnsentReplies::default()).collect(),
            shards,
            control,
            unsent_appends: Rc::default(),
        })
    }

    /// How many shards there are, this one included.
    pub(crate) fn count(&self) -> usize {
        self.shards.len()
    }

    /// Sends a call to the controllers through the control link.
    pub(crate) async fn call_controller<C: calls::Call>(&self, call: C) -> Outcome<C> {
        let (request, decoder) = call.prepare();
        decoder.decode(self.send_to_controller(request).await?)
    }

    /// For a call with one result per item. An error of the whole call becomes the result of each item, and an empty call is not sent.
    pub(crate) async fn call_controller_batch<T>(
        &self,
        call: impl calls::Call<Reply = Vec<Result<T, ControlError>>>,
    ) -> Vec<Result<T, ControlError>>
    where
        Vec<Result<T, ControlError>>: calls::Reply,
    {
        let (request, decoder) = call.prepare();
        let items = request.items().unwrap_or(1);
        if items == 0 {
            return Vec::new();
        }
        let response = self.send_to_controller(request).await;
        let results = response.and_then(|response| decoder.decode(response));
        results.unwrap_or_else(|error| (0..items).map(|_| Err(error.clone())).collect())
    }

    async fn send_to_controller(&self, request: Request) -> Result<Response, ControlError> {
        let Some(call) = self.calls.open() else {
            return Err(ControlError::Unavailable);
        };
        let (from, id) = (self.id, call.id());
        self.tell_control(ControlMessage::Call {
            from,
            call: id,
            request,
        })
        .await;
        call.await
    }

    /// Sends a request without waiting for its response, unless too many calls are open.
    pub(in crate::shard) async fn notify_controller(&self, request: Request) {
        if let Some(call) = self.calls.open() {
            self.tell_control(ControlMessage::Call {
                from: self.id,
                call: call.id(),
                request,
            })
            .await;
        }
    }

    /// Waits until the control link has tried to store the published watermarks. False if too many calls are open.
    pub(in crate::shard) async fn store_watermarks(&self) -> bool {
        let Some(call) = self.calls.open() else {
            return false;
        };
        self.tell_control(ControlMessage::StoreWatermarks(self.id, call.id()))
            .await;
        call.await.is_ok()
    }

    /// Tells the control link, once there is room in its inbox.
    pub(crate) async fn tell_control(&self, message: ControlMessage) {
        self.control.send(message, || self.pause()).await;
    }

    /// Gives the message back when the other shard's inbox is full.
    #[expect(
        clippy::result_large_err,
        reason = "the error is the message itself, and boxing it would allocate on a busy shard"
    )]
    pub(crate) fn try_tell(&self, shard: ShardId, message: Message<I>) -> Result<(), Message<I>> {
        self.shards[shard.0].try_send(message)
    }

    /// Hands an answer to the call that it is for.
    pub(crate) fn complete(&self, reply: Reply) {
        self.calls.complete(reply);
    }

    /// Whether a batch may be sent to that shard now: producers leave room for everybody else's calls.
    pub(crate) fn may_append_on(&self, shard: ShardId) -> bool {
        self.calls.count() < APPEND_CALLS_MAX && self.shards[shard.0].waiting() < INBOX_APPENDS_MAX
    }

    pub(in crate::shard) fn has_unsent_appends(&self) -> bool {
        Rc::strong_count(&self.unsent_appends) > 1
    }

    /// Waits in line until a batch may be sent to that shard.
    pub(crate) async fn wait_to_append_on(&self, shard: ShardId) {
        let room = || self.may_append_on(shard).then_some(());
        self.hop_lines[shard.0].until(&self.io, room).await;
    }

    /// Sends the batches in one message, and returns the call unless `acks` is 0. Gives them back if there is no capacity.
    pub(crate) fn try_append(
        &self,
        shard: ShardId,
        request: ForeignRequest,
    ) -> Result<Option<Call<Vec<ProduceOutcome>>>, ForeignRequest> {
        let call = match (request.acks != 0).then(|| self.calls.open()) {
            Some(None) => return Err(request),
            opened => opened.flatten(),
        };
        let (from, weight) = (self.id, request.batches.len());
        let question = Question::Append(call.as_ref().map(Call::id), request);
        let message = Message::Question { from, question };
        match self.shards[shard.0].try_send_weighted(message, weight) {
            Ok(()) => Ok(call),
            Err(Message::Question {
                question: Question::Append(_, request),
                ..
            }) => Err(request),
            Err(_) => unreachable!("a full inbox returned another message"),
        }
    }

    /// Waits until a call to that shard can be opened.
    async fn wait_to_ask(&self, shard: ShardId) {
        let room = || {
            let inbox = self.shards[shard.0].waiting() < INBOX_MESSAGES_MAX;
            (inbox && self.calls.count() < CALLS_MAX).then_some(())
        };
        self.ask_line.until(&self.io, room).await;
    }

    /// Opens a call to another shard. `None` when that shard or this one has too much to do.
    pub(crate) fn try_ask<A: Answer>(
        &self,
        shard: ShardId,
        question: impl FnOnce(CallId<A>) -> Question,
    ) -> Option<Call<A>> {
        let from = self.id;
        self.try_call(shard, |call| {
            let question = question(call);
            Message::Question { from, question }
        })
    }

    /// Asks another shard and waits for its reply.
    pub(crate) async fn ask<A: Answer>(
        &self,
        shard: ShardId,
        question: impl FnOnce(CallId<A>) -> Question,
    ) -> Result<A, ErrorCode> {
        self.wait_to_ask(shard).await;
        let call = self.try_ask(shard, question);
        Ok(call.ok_or(ErrorCode::RequestTimedOut)?.await)
    }

    /// Asks the shard that coordinates a group, which may be this one. Questions arrive in order.
    pub(crate) async fn send_to_coordinator<A: Answer>(
        &self,
        shard: ShardId,
        question: impl FnOnce(CallId<A>) -> GroupQuestion,
    ) -> Result<Call<A>, ErrorCode> {
        self.wait_to_ask(shard).await;
        let from = self.id;
        let call = self.try_call(shard, |call| {
            let question = question(call);
            Message::GroupQuestion { from, question }
        });
        // Its members come again after a while.
        call.ok_or(ErrorCode::CoordinatorLoadInProgress)
    }

    /// The same, and waits for the reply.
    pub(crate) async fn ask_coordinator<A: Answer>(
        &self,
        shard: ShardId,
        question: impl FnOnce(CallId<A>) -> GroupQuestion,
    ) -> Result<A, ErrorCode> {
        Ok(self.send_to_coordinator(shard, question).await?.await)
    }

    /// Asks the shard that coordinates a transactional id, which may be this one, and waits for its reply.
    pub(in crate::shard) async fn ask_transaction_coordinator(
        &self,
        shard: ShardId,
        request: CoordinatorRequest,
    ) -> CoordinatorAnswer {
        let (from, request) = (self.id, Box::new(request));
        self.wait_to_ask(shard).await;
        let call = self.try_call(shard, |call| Message::TransactionQuestion {
            from,
            call,
            request,
        });
        *call.ok_or(ErrorCode::CoordinatorLoadInProgress)?.await
    }

    /// Asks the shard that leads the partitions, which may be this one. `None` if there is no capacity.
    pub(crate) async fn begin_sharing(
        &self,
        shard: ShardId,
        request: ShareRequest,
    ) -> Option<Call<ShareReply>> {
        let (from, request) = (self.id, Box::new(request));
        self.wait_to_ask(shard).await;
        self.try_call(shard, |call| Message::ShareQuestion {
            from,
            call,
            request,
        })
    }

    /// Sends a question once there is room, and does not wait for the reply.
    pub(in crate::shard) async fn begin_asking<A: Answer>(
        &self,
        shard: ShardId,
        question: impl FnOnce(CallId<A>) -> Question,
    ) -> Option<Call<A>> {
        self.wait_to_ask(shard).await;
        self.try_ask(shard, question)
    }

    fn try_call<A: Answer>(
        &self,
        shard: ShardId,
        message: impl FnOnce(CallId<A>) -> Message<I>,
    ) -> Option<Call<A>> {
        let call = self.calls.open()?;
        self.shards[shard.0].try_send(message(call.id())).ok()?;
        Some(call)
    }

    /// Answers a call of another shard, or of this one.
    pub(crate) fn reply<A: Answer>(self: &Rc<Self>, to: ShardId, call: CallId<A>, answer: A) {
        let message = Message::Reply(answer.reply_to(call));
        if let Err(Message::Reply(reply)) = self.shards[to.0].try_send(message) {
            let unsent = &self.unsent_replies[to.0];
            unsent.replies.borrow_mut().push_back(reply);
            if !unsent.being_sent.replace(true) {
                self.io.spawn(self.clone().send_unsent(to));
            }
        }
    }

    /// Sends the replies that found a shard's inbox full, one after the other.
    async fn send_unsent(self: Rc<Self>, to: ShardId) {
        let unsent = &self.unsent_replies[to.0];
        loop {
            let oldest = unsent.replies.borrow_mut().pop_front();
            let Some(reply) = oldest else { break };
            let message = Message::Reply(reply);
            self.shards[to.0].send(message, || self.pause()).await;
        }
        unsent.being_sent.set(false);
    }

    /// Until a full inbox is tried again.
    async fn pause(&self) {
        let end = self.io.now().after_ms(INBOX_FULL_PAUSE_MS);
        self.io.sleep_until(end).await;
    }
}
