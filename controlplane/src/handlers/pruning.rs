//! The leader's removal of packed transactional ids.

use super::{Backend, Handlers, RaftGroup};
use crate::command::OffsetsCommand;
use crate::limits::MEMORY_PER_PACKED_BYTE;
use control_api::calls::Reply;
use control_api::message::ControlError;
use control_api::transactions::config::TransactionConfig;
use process_support::printable::Printable;

impl<B: Backend> Handlers<B> {
    /// Removes those that were last used before this time, and those beyond the budget.
    pub async fn prune_ids(&self, expired_before_ms: i64) -> Result<(), ControlError> {
        self.0.require_leader(RaftGroup::Offsets)?;
        let ids = self.0.offsets(|state| state.packed_ids().clone());
        let bytes_max = self.packed_bytes_max();
        let plan = move || ids.plan(expired_before_ms, bytes_max);
        let plan = self.0.run_blocking(plan).await?;
        for (owner, last) in plan.iter().take(1).flat_map(|it| &it.evicted_through) {
            tracing::warn!(
                owner = %Printable(owner),
                last_used_before_ms = last.updated_ms,
                "evicting idle transactional ids before they expire; give the controllers more memory"
            );
        }
        for pruning in plan {
            let cause = match pruning.evicted_through.is_empty() {
                true => "expired",
                false => "evicted",
            };
            let command = OffsetsCommand::PruneIds(pruning);
            let removed = self.0.propose_offsets(&command).await?;
            let counter = self.metrics().removed_ids.with_label_values(&[cause]);
            counter.inc_by(u64::from_response(removed)?);
        }
        Ok(())
    }

    pub fn has_too_many_ids(&self) -> bool {
        let usage = self.0.offsets(|state| state.packed_ids().usage());
        usage.packed_bytes > self.packed_bytes_max()
    }

    /// The longest `transactional.id.expiration.ms` of any broker.
    pub(crate) fn id_expiration_ms(&self) -> i64 {
        let image = self.0.meta(|state| state.image().clone());
        let expiration_ms = |broker| TransactionConfig::of(&image, broker).id_expiration_ms;
        let of_brokers = image.brokers.keys().map(|id| expiration_ms(Some(*id)));
        of_brokers.max().unwrap_or_else(|| expiration_ms(None))
    }

    fn packed_bytes_max(&self) -> usize {
        self.config().memory_bytes / MEMORY_PER_PACKED_BYTE
    }
}
