//! Runs the controller's handlers on the simulated control plane: one controller that leads both Raft groups and commits at once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use control_api::calls::{QuorumProgress, Request};
use control_api::codec;
use control_api::level::{Level, Levels};
use control_api::message::{
    ControlError, QuorumChange, QuorumMember, QuorumStatus, RaftGroupStatus, Response,
};
use control_api::quorum_backup::RestoreStep;
use controlplane::command::{Command, MetaCommand, OffsetsCommand, proposed};
use controlplane::handlers::{Backend, HandlerState, Handlers, RaftGroup};
use controlplane::meta::MetaState;
use controlplane::offsets::OffsetsState;

use super::{ControlPlane, HANDLER_CONFIG};

const NODE: u64 = HANDLER_CONFIG.node;
const ADDRESS: &str = "controller:9093";

pub(super) fn dispatch(control: &mut ControlPlane, request: Request, now: Duration) -> Response {
    complete(request.dispatch(&handlers(control, now)))
}

pub(super) fn balance(control: &mut ControlPlane, now: Duration) {
    complete(handlers(control, now).balance()).expect("this controller leads");
}

pub(super) fn expire_deleted_topics(control: &mut ControlPlane, now: Duration) {
    if control
        .image()
        .deleted_topics
        .all_retained()
        .next()
        .is_some()
    {
        complete(handlers(control, now).expire_deleted_topics()).expect("this controller leads");
    }
}

pub(super) fn publish_stalled_markers(control: &mut ControlPlane, now: Duration) {
    complete(handlers(control, now).publish_stalled_markers()).expect("this controller leads");
}

/// Returns whether there were too many.
pub(super) fn evict_ids(control: &mut ControlPlane, now: Duration) -> bool {
    let handlers = handlers(control, now);
    let has_too_many = handlers.has_too_many_ids();
    if has_too_many {
        complete(handlers.prune_ids(i64::MIN)).expect("this controller leads");
    }
    has_too_many
}

fn handlers(control: &mut ControlPlane, now: Duration) -> Handlers<SimBackend<'_>> {
    Handlers(SimBackend {
        state: Rc::clone(&control.handlers),
        control: RefCell::new(control),
        now,
    })
}

fn complete<T>(handler: impl Future<Output = T>) -> T {
    match pin!(handler).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("a handler waits for something other than its backend"),
    }
}

struct SimBackend<'a> {
    control: RefCell<&'a mut ControlPlane>,
    state: Rc<HandlerState>,
    now: Duration,
}

/// The command as it is read back from a Raft log at this feature level.
fn logged<C: Command>(command: &C, level: Level) -> Result<C, ControlError> {
    Ok(codec::decode(&proposed(command, level)?).expect("it was just encoded"))
}

impl Backend for SimBackend<'_> {
    fn state(&self) -> &HandlerState {
        &self.state
    }

    fn now(&self) -> Duration {
        self.now
    }

    fn host_clock_ms(&self) -> i64 {
        self.control.borrow().clock_offset_ms + self.now.as_millis() as i64
    }

    fn settings(&self) -> BTreeMap<String, String> {
        let session_ms = HANDLER_CONFIG.session_timeout.as_millis().to_string();
        BTreeMap::from([("broker.session.timeout.ms".to_owned(), session_ms)])
    }

    fn meta<T>(&self, read: impl FnOnce(&MetaState) -> T) -> T {
        read(&self.control.borrow().meta)
    }

    fn offsets<T>(&self, read: impl FnOnce(&OffsetsState) -> T) -> T {
        read(&self.control.borrow().offsets)
    }

    fn meta_applied_index(&self) -> u64 {
        self.control.borrow().last.index
    }

    fn require_leader(&self, _: RaftGroup) -> Result<u64, ControlError> {
        Ok(self.control.borrow().last.term)
    }

    async fn read_barrier(&self, _: RaftGroup) -> Result<(), ControlError> {
        Ok(())
    }

    async fn propose_meta(&self, command: &MetaCommand) -> Result<Response, ControlError> {
        let command = logged(command, self.meta(MetaState::feature_level))?;
        Ok(self.control.borrow_mut().propose(&command))
    }

    async fn propose_offsets(&self, command: &OffsetsCommand) -> Result<Response, ControlError> {
        let command = logged(command, self.offsets(OffsetsState::feature_level))?;
        tracing::debug!(?command, "applying");
        Ok(self.control.borrow_mut().offsets.apply(&command))
    }

    /// Both groups report the log of `meta`, because `offsets` has none here.
    fn raft_status(&self, group: RaftGroup) -> RaftGroupStatus {
        let last = self.control.borrow().last;
        RaftGroupStatus {
            name: format!("{group:?}").to_lowercase(),
            role: "leader".to_owned(),
            leader: Some(NODE),
            term: last.term,
            last_log_index: last.index,
            applied_index: last.index,
            follower_lag: Vec::new(),
            has_majority: true,
            voters: vec![(NODE, ADDRESS.to_owned())],
            snapshot_index: 0,
            snapshot_age_ms: None,
            digests: Vec::new(),
        }
    }

    fn quorum(&self, _: RaftGroup) -> QuorumStatus {
        let last = self.control.borrow().last;
        QuorumStatus {
            leader: Some(NODE),
            term: last.term,
            changed_at: (0, 0),
            committed_index: last.index,
            last_index: last.index,
            members: vec![QuorumMember {
                node: NODE,
                disk: 1,
                address: ADDRESS.to_owned(),
                votes: true,
                last_index: Some(last.index),
                silent_ms: Some(0),
            }],
        }
    }

    fn round_trips(&self) -> BTreeMap<u64, Duration> {
        BTreeMap::new()
    }

    async fn init_quorum(&self) -> Result<QuorumProgress, ControlError> {
        Ok(QuorumProgress::Done)
    }

    async fn restore_quorum(&self, _: RestoreStep) -> Result<QuorumProgress, ControlError> {
        let text = "the simulated controllers always have a cluster";
        Err(ControlError::InvalidRequest(text.to_owned()))
    }

    async fn change_quorum(
        &self,
        _: RaftGroup,
        _: QuorumChange,
    ) -> Result<QuorumProgress, ControlError> {
        let text = "the members of a simulated quorum are fixed";
        Err(ControlError::InvalidRequest(text.to_owned()))
    }

    async fn supported_levels(&self) -> Vec<(u64, Option<Levels>)> {
        vec![(NODE, Some(Levels::supported()))]
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ControlError> {
        Ok(work())
    }
}
