//! The stored state of transactions.

use super::admission::Verdict;
use super::{Backend, Handlers};
use crate::command::OffsetsCommand;
use crate::offsets::OffsetsState;
use crate::offsets::growth::Growth;
use control_api::calls::{
    ChangeTransactions, Handler, LoadTransactions, Outcome, ResolveTransactions, Results,
    SummarizeTransactions,
};
use control_api::message::ControlError;
use control_api::transactions::{RESOLUTIONS_MAX, packing};

impl<B: Backend> Handler<ChangeTransactions> for Handlers<B> {
    async fn handle(&self, call: ChangeTransactions) -> Outcome<ChangeTransactions> {
        let admitted = self.admit(call.0, |state, admission, change| {
            admission.limit_transaction(change, Growth::of_transaction(state, change));
            Verdict::Propose
        })?;
        let changing =
            self.change_offsets_at_level(OffsetsCommand::ChangeTransactions(admitted.changes));
        // Proposed together, the two commands share a flush. An id whose owner is lost owns itself.
        let owning = async {
            if !admitted.owner_changes.is_empty() {
                let command = OffsetsCommand::change_groups(Vec::new(), admitted.owner_changes);
                let _: Result<Results, _> = self.change_offsets(command).await;
            }
        };
        let (applied, ()) = futures::future::join(changing, owning).await;
        let results = admitted.answers.complete(applied?);
        self.metrics().count_transaction_changes(&results);
        Ok(results)
    }
}

impl<B: Backend> Handler<LoadTransactions> for Handlers<B> {
    async fn handle(&self, call: LoadTransactions) -> Outcome<LoadTransactions> {
        let store = self.read_offsets(OffsetsState::transaction_store).await?;
        if let Some(id) = packing::single_id(&call) {
            return Ok(store.page_of_one(id));
        }
        let page_bytes = self.config().pages.transaction_bytes;
        let page = move || store.page(&call.shards, call.after.as_deref(), page_bytes);
        self.0.run_blocking(page).await
    }
}

impl<B: Backend> Handler<ResolveTransactions> for Handlers<B> {
    async fn handle(&self, call: ResolveTransactions) -> Outcome<ResolveTransactions> {
        if call.0.len() > RESOLUTIONS_MAX {
            return Err(ControlError::InvalidRequest(format!(
                "one request may resolve at most {RESOLUTIONS_MAX} transactions"
            )));
        }
        self.read_offsets(|state| state.resolutions_with_owners(&call.0))
            .await
    }
}

impl<B: Backend> Handler<SummarizeTransactions> for Handlers<B> {
    async fn handle(&self, _: SummarizeTransactions) -> Outcome<SummarizeTransactions> {
        let store = self.0.offsets(OffsetsState::transaction_store);
        self.0.run_blocking(move || store.summary()).await
    }
}
