//! The calls of tiered storage.

use super::{Backend, Handlers, RaftGroup};
use crate::command::{MetaCommand, OffsetsCommand};
use crate::offsets::pinned_export::{self, PinnedExport};
use crate::offsets::{OffsetsState, export};
use crate::proposal;
use control_api::calls::{
    BeginExport, ChangeBackup, ChangeTiers, ExportOffsets, Handler, Outcome, ReadExport,
    RenewStoreClaim, RestoreOffsets,
};
use control_api::message::ControlError;
use control_api::offsets_export::ExportBegun;
use control_api::tiering::CHANGES_MAX;
use std::sync::{MutexGuard, PoisonError};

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

impl<B: Backend> Handler<ChangeBackup> for Handlers<B> {
    async fn handle(&self, ChangeBackup(change): ChangeBackup) -> Outcome<ChangeBackup> {
        self.0.require_leader(RaftGroup::Meta)?;
        let change = (self.0).meta(|state| proposal::backup_change(state.image(), change))?;
        self.change_meta(MetaCommand::ChangeBackup(change)).await
    }
}

impl<B: Backend> Handler<RestoreOffsets> for Handlers<B> {
    async fn handle(&self, RestoreOffsets(offsets): RestoreOffsets) -> Outcome<RestoreOffsets> {
        self.change_offsets_at_level(OffsetsCommand::RestoreOffsets(offsets))
            .await
    }
}

impl<B: Backend> Handler<ExportOffsets> for Handlers<B> {
    async fn handle(&self, call: ExportOffsets) -> Outcome<ExportOffsets> {
        let bytes_max = self.config().pages.group_bytes;
        (self.scan_offsets(move |it| export::page(it, call.after, bytes_max))).await
    }
}

impl<B: Backend> Handler<BeginExport> for Handlers<B> {
    async fn handle(&self, BeginExport { token }: BeginExport) -> Outcome<BeginExport> {
        let state = self.read_offsets(OffsetsState::clone).await?;
        let mut pinned = self.pinned_export();
        // A repeated call may come after the caller has gone on.
        if pinned.as_ref().is_none_or(|it| it.token != token) {
            *pinned = Some(PinnedExport::new(token, state));
        }
        Ok(ExportBegun)
    }
}

impl<B: Backend> Handler<ReadExport> for Handlers<B> {
    async fn handle(&self, ReadExport { token, number }: ReadExport) -> Outcome<ReadExport> {
        self.0.require_leader(RaftGroup::Offsets)?;
        let number = number as usize;
        let found = self.pinned_export().as_ref().and_then(|pinned| {
            let cursor = pinned
                .cursors
                .get(number)
                .filter(|_| pinned.token == token)?;
            Some((pinned.state.clone(), cursor.clone()))
        });
        let gone = || ControlError::InvalidRequest("the export has ended".to_owned());
        let (state, cursor) = found.ok_or_else(gone)?;
        let bytes_max = self.config().pages.group_bytes;
        let paging = move || pinned_export::page(&state, cursor, bytes_max);
        let page = self.0.run_blocking(paging).await?;
        let mut pinned = self.pinned_export();
        if page.entries.is_empty() {
            pinned.take_if(|it| it.token == token);
        } else if let Some(own) = pinned.as_mut().filter(|it| it.token == token)
            && own.cursors.len() == number + 1
        {
            own.cursors.push(page.next);
        }
        Ok(page.entries)
    }
}

impl<B: Backend> Handlers<B> {
    fn pinned_export(&self) -> MutexGuard<'_, Option<PinnedExport>> {
        let pinned = self.0.state().pinned_export.lock();
        pinned.unwrap_or_else(PoisonError::into_inner)
    }
}
