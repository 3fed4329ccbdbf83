//! The balancer's calls, and its rounds.

use super::{Backend, Handlers, RaftGroup};
use crate::balance::{Monitor, Round};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::balancing::AutomaticMove;
use control_api::calls::{DescribeBalancer, Handler, Outcome, ReportLoad, Results, SetManualTopic};
use control_api::level::Level;
use control_api::message::ControlError;
use std::sync::PoisonError;
use tracing::{debug, info};

/// Heartbeats wait while a command is applied.
const MOVES_PER_COMMAND: usize = 256;

impl<B: Backend> Handler<ReportLoad> for Handlers<B> {
    async fn handle(&self, ReportLoad(report): ReportLoad) -> Outcome<ReportLoad> {
        let (term, now) = (self.0.require_leader(RaftGroup::Meta)?, self.0.now());
        (self.0).meta(|state| self.monitor(term, |it| it.record(report, state.image(), now)))
    }
}

impl<B: Backend> Handler<DescribeBalancer> for Handlers<B> {
    async fn handle(&self, _: DescribeBalancer) -> Outcome<DescribeBalancer> {
        let term = self.0.require_leader(RaftGroup::Meta)?;
        let status = self.monitor(term, |it| it.status().cloned());
        status.ok_or(ControlError::Unavailable)
    }
}

impl<B: Backend> Handler<SetManualTopic> for Handlers<B> {
    async fn handle(&self, call: SetManualTopic) -> Outcome<SetManualTopic> {
        let SetManualTopic { topic, is_manual } = call;
        self.change_meta(MetaCommand::SetManualTopic { topic, is_manual })
            .await
    }
}

impl<B: Backend> Handlers<B> {
    /// Plans a round and starts its moves, if this controller leads and one is due. To be called often, and by one task only.
    pub async fn balance(&self) -> Result<(), ControlError> {
        let term = self.0.require_leader(RaftGroup::Meta).inspect_err(|_| {
            self.metrics().show_balancer(None);
            self.0.meta(|state| {
                let monitor = self.0.state().monitor.lock();
                let mut monitor = monitor.unwrap_or_else(PoisonError::into_inner);
                monitor.follow(state.image(), self.0.now());
            });
        })?;
        let (index, now) = (self.0.meta_applied_index(), self.0.now());
        if self.0.meta(MetaState::feature_level) < Level::SERVING_MIN
            || !self.monitor(term, |it| it.is_due(index, now))
        {
            return Ok(());
        }
        let state = self.0.meta(MetaState::clone);
        let scan = move || (Round::holders(state.image()), state);
        let (holders, state) = self.0.run_blocking(scan).await?;
        let seen = self.monitor(term, |it| it.observe(state.image(), &holders, now));
        let plan = move || (Round::plan(&state, &holders, &seen), state);
        let (round, state) = self.0.run_blocking(plan).await?;
        if self.0.require_leader(RaftGroup::Meta)? != term {
            return Err(ControlError::Unavailable);
        }
        self.metrics().show_balancer(Some(&round.status));
        self.monitor(term, |it| {
            it.finish_round((index, now), round.progress, round.status);
        });
        for moves in round.moves.chunks(MOVES_PER_COMMAND) {
            let command = MetaCommand::MoveReplicas(moves.to_vec());
            let results: Results = self.change_meta(command).await?;
            for (wanted, result) in moves.iter().zip(results) {
                self.report_move(&state, wanted, result);
            }
        }
        if round.avoided != *state.avoided_brokers() {
            let bad_or_full = Vec::from_iter(round.avoided.unfit.iter().map(|id| id.0));
            let loaded = Vec::from_iter(round.avoided.loaded.iter().map(|id| id.0));
            let command = MetaCommand::AvoidBrokers(round.avoided);
            if self.0.propose_meta(&command).await.is_ok() {
                info!(
                    ?bad_or_full,
                    ?loaded,
                    "the brokers that new partitions avoid have changed"
                );
            }
        }
        Ok(())
    }

    fn report_move(&self, state: &MetaState, it: &AutomaticMove, result: Result<(), ControlError>) {
        let topic = state.image().topics.get(&it.topic);
        let topic = topic.map_or("", |topic| &topic.name);
        let (partition, reason) = (it.partition, it.reason.name());
        let replicas = Vec::from_iter(it.replicas.iter().map(|id| id.0));
        let metrics = self.metrics();
        match result {
            Ok(()) => {
                metrics.balancer_moves.with_label_values(&[reason]).inc();
                info!(
                    topic,
                    partition,
                    ?replicas,
                    reason,
                    "the balancer moves a partition"
                );
            }
            // Usually the partition changed while the round was planned, and the next round tries again.
            Err(error) => {
                metrics.balancer_refusals.inc();
                debug!(topic, partition, ?replicas, %error, "a move of the balancer was refused");
            }
        }
    }

    fn monitor<T>(&self, term: u64, change: impl FnOnce(&mut Monitor) -> T) -> T {
        let monitor = self.0.state().monitor.lock();
        let mut monitor = monitor.unwrap_or_else(PoisonError::into_inner);
        change(monitor.lead(term, self.0.now()))
    }
}
