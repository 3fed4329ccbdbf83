//! Committed offsets.

use super::{Backend, Handlers, RaftGroup};
use control_api::calls::{
    FetchOffsets, FetchStableOffsets, Handler, ListChangedOffsets, Outcome, ReportLogEnds,
};
use std::sync::PoisonError;

impl<B: Backend> Handler<FetchOffsets> for Handlers<B> {
    async fn handle(&self, call: FetchOffsets) -> Outcome<FetchOffsets> {
        self.scan_offsets(move |state| state.fetch(&call.group, &call.which))
            .await
    }
}

impl<B: Backend> Handler<FetchStableOffsets> for Handlers<B> {
    async fn handle(&self, call: FetchStableOffsets) -> Outcome<FetchStableOffsets> {
        self.scan_offsets(move |state| state.fetch_stable(&call.group, &call.which))
            .await
    }
}

impl<B: Backend> Handler<ListChangedOffsets> for Handlers<B> {
    async fn handle(&self, call: ListChangedOffsets) -> Outcome<ListChangedOffsets> {
        let term = self.0.require_leader(RaftGroup::Offsets)?;
        let tracker = self.0.state().offset_changes.clone();
        self.scan_offsets(move |state| {
            let mut tracker = tracker.lock().unwrap_or_else(PoisonError::into_inner);
            tracker.look(state, term, call.cursor)
        })
        .await
    }
}

impl<B: Backend> Handler<ReportLogEnds> for Handlers<B> {
    async fn handle(&self, call: ReportLogEnds) -> Outcome<ReportLogEnds> {
        self.0.require_leader(RaftGroup::Offsets)?;
        self.0.state().log_ends.hear(&call.0, self.0.now());
        Ok(())
    }
}
