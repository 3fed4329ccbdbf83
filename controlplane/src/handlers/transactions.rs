//! The stored state of transactions.

use super::{Backend, Handlers};
use crate::command::OffsetsCommand;
use crate::offsets::OffsetsState;
use control_api::calls::{
    ChangeTransactions, Handler, LoadTransactions, Outcome, ResolveTransactions, Results,
    SummarizeTransactions,
};
use control_api::message::ControlError;
use control_api::transactions::RESOLUTIONS_MAX;

impl<B: Backend> Handler<ChangeTransactions> for Handlers<B> {
    async fn handle(&self, call: ChangeTransactions) -> Outcome<ChangeTransactions> {
        let command = OffsetsCommand::ChangeTransactions(call.0);
        let results: Results = self.change_offsets_at_level(command).await?;
        self.metrics().count_transaction_changes(&results);
        Ok(results)
    }
}

impl<B: Backend> Handler<LoadTransactions> for Handlers<B> {
    async fn handle(&self, call: LoadTransactions) -> Outcome<LoadTransactions> {
        let store = self.read_offsets(OffsetsState::transaction_store).await?;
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
