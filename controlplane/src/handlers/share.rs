//! The delivery state of share groups.

use super::{Backend, Handlers};
use crate::command::OffsetsCommand;
use control_api::calls::{ChangeShares, DescribeShares, Handler, Outcome};
use control_api::share::{ShareAction, ShareChange};

const PARTITIONS_PER_PAGE: usize = 10_000;

impl<B: Backend> Handler<ChangeShares> for Handlers<B> {
    async fn handle(&self, ChangeShares(changes): ChangeShares) -> Outcome<ChangeShares> {
        let Some(tokens) = changes
            .iter()
            .map(checked_token)
            .collect::<Option<Vec<_>>>()
        else {
            return (self.change_offsets_at_level(OffsetsCommand::ChangeShares(changes))).await;
        };
        self.read_offsets(|state| {
            let checks = changes.iter().zip(tokens);
            let check = |(it, token): (&ShareChange, _)| {
                state.shares().check(&it.group, it.partition, token)
            };
            checks.map(check).collect()
        })
        .await
    }
}

impl<B: Backend> Handler<DescribeShares> for Handlers<B> {
    async fn handle(&self, call: DescribeShares) -> Outcome<DescribeShares> {
        self.scan_offsets(move |state| {
            let summaries = state.shares().summaries(&call.group, call.after);
            summaries.take(PARTITIONS_PER_PAGE).collect()
        })
        .await
    }
}

fn checked_token(change: &ShareChange) -> Option<u64> {
    match change.action {
        ShareAction::Check { token } => Some(token),
        ShareAction::Claim { .. } | ShareAction::Write { .. } | ShareAction::Delta { .. } => None,
    }
}
