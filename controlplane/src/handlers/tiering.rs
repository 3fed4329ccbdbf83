//! The calls of tiered storage.

use super::{Backend, Handlers};
use crate::command::MetaCommand;
use crate::offsets::export;
use control_api::calls::{
    ChangeTiers, ExportOffsets, Handler, Outcome, RenewStoreClaim, RestoreTopic, TopicResults,
};
use control_api::message::ControlError;
use control_api::tiering::CHANGES_MAX;
use tracing::info;

impl<B: Backend> Handler<ChangeTiers> for Handlers<B> {
    async fn handle(&self, ChangeTiers { broker, changes }: ChangeTiers) -> Outcome<ChangeTiers> {
        if changes.len() > CHANGES_MAX {
            let text = format!("a request changes at most {CHANGES_MAX} tiers");
            return Err(ControlError::InvalidRequest(text));
        }
        self.change_meta(MetaCommand::ChangeTiers { broker, changes })
            .await
    }
}

impl<B: Backend> Handler<RenewStoreClaim> for Handlers<B> {
    async fn handle(&self, call: RenewStoreClaim) -> Outcome<RenewStoreClaim> {
        self.change_meta(MetaCommand::RenewStoreClaim(call.0)).await
    }
}

impl<B: Backend> Handler<RestoreTopic> for Handlers<B> {
    async fn handle(&self, call: RestoreTopic) -> Outcome<RestoreTopic> {
        let results: TopicResults = self.change_meta(MetaCommand::RestoreTopic(call.0)).await?;
        for topic in results.iter().flatten() {
            info!(topic = topic.name, id = %topic.id, "topic restored");
        }
        Ok(results)
    }
}

impl<B: Backend> Handler<ExportOffsets> for Handlers<B> {
    async fn handle(&self, call: ExportOffsets) -> Outcome<ExportOffsets> {
        let bytes_max = self.config().pages.group_bytes;
        self.scan_offsets(move |state| export::page(state, call.after, bytes_max))
            .await
    }
}
