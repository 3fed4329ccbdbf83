//! Mirrors. Their reports are kept only in the leader's memory.

use super::reports::{MirrorReports, Received};
use super::{Backend, Handlers, RaftGroup};
use crate::command::{MetaCommand, OffsetsCommand};
use crate::meta::protection;
use crate::offsets::growth::Growth;
use crate::proposal;
use control_api::calls::{
    AddMirroredTopics, ChangeMirror, DescribeMirrors, Handler, ImportOffsets, Outcome,
    ReportMirror, Results, ReverseTopic,
};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::mirror::{
    Mirror, MirrorChange, MirrorStatus, MirroredTopic, MirroredTopicStatus, NewMirroredTopic,
};
use control_api::owners::Subject;
use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;
use tracing::{info, warn};

impl<B: Backend> Handler<ChangeMirror> for Handlers<B> {
    async fn handle(&self, ChangeMirror { name, change }: ChangeMirror) -> Outcome<ChangeMirror> {
        if matches!(change, MirrorChange::SetRolledBack { .. })
            && self.0.meta(|state| state.image().feature_level) < Level::SAFE_DEFAULTS
        {
            return Err(ControlError::InvalidRequest(format!(
                "a rollback needs feature level {}; see `millrace features`",
                Level::SAFE_DEFAULTS
            )));
        }
        let command = MetaCommand::ChangeMirror {
            name: name.clone(),
            change: change.clone(),
        };
        self.change_meta::<()>(command).await?;
        match change {
            MirrorChange::Alter(_) => info!(mirror = name, "mirror altered"),
            MirrorChange::Create { .. } => info!(mirror = name, "mirror created"),
            MirrorChange::Pause => info!(mirror = name, "mirror paused"),
            MirrorChange::Resume { .. } => info!(mirror = name, "mirror resumed"),
            MirrorChange::Delete { .. } => {
                self.mirror_reports().remove(&name);
                info!(mirror = name, "mirror deleted");
            }
            MirrorChange::Promote { topics, .. } => {
                info!(mirror = name, topics = topics.len(), "topics promoted")
            }
            MirrorChange::ForcePromote(topics) => warn!(
                mirror = name,
                topics = topics.len(),
                "topics promoted without verification"
            ),
            MirrorChange::SetRolledBack {
                topic,
                is_rolled_back,
            } => {
                info!(%topic, is_rolled_back, "changed whether a promoted topic is writable");
            }
            MirrorChange::Drain { .. }
            | MirrorChange::CancelDrain(_)
            | MirrorChange::SetSourceCluster(_)
            | MirrorChange::AddPartitions(_)
            | MirrorChange::Stop(_)
            | MirrorChange::NoteCurrent(_)
            | MirrorChange::NoteEmptied(_)
            | MirrorChange::NoteAcls { .. } => {}
        }
        Ok(())
    }
}

impl<B: Backend> Handler<AddMirroredTopics> for Handlers<B> {
    async fn handle(
        &self,
        AddMirroredTopics { name, topics }: AddMirroredTopics,
    ) -> Outcome<AddMirroredTopics> {
        self.0.require_leader(RaftGroup::Meta)?;
        let wanted = topics.iter().map(|it| it.topic.clone()).collect();
        let (settled, refused) = self.0.meta(|state| proposal::topics(state.image(), wanted));
        let accepted = topics
            .into_iter()
            .enumerate()
            .filter(|(index, _)| !refused.contains_key(index));
        let topics = Vec::from_iter(
            accepted
                .zip(settled)
                .map(|((_, new), topic)| NewMirroredTopic { topic, ..new }),
        );
        let results: Results = match topics.is_empty() {
            true => Vec::new(),
            false => {
                self.change_meta(MetaCommand::AddMirroredTopics { name, topics })
                    .await?
            }
        };
        Ok(proposal::weave(results, refused))
    }
}

impl<B: Backend> Handler<ReverseTopic> for Handlers<B> {
    async fn handle(&self, ReverseTopic { name, reversal }: ReverseTopic) -> Outcome<ReverseTopic> {
        self.0.require_leader(RaftGroup::Meta)?;
        (self.0).meta(|state| {
            protection::check_unprotected(state.image(), reversal.topic, protection::REVERSAL)
        })?;
        self.change_meta(MetaCommand::ReverseTopic { name, reversal })
            .await
    }
}

impl<B: Backend> Handler<ImportOffsets> for Handlers<B> {
    async fn handle(&self, ImportOffsets(groups): ImportOffsets) -> Outcome<ImportOffsets> {
        let admitted = self.admit(groups, |state, admission, import| {
            let growth = Growth::of_commit(state, &import.group, &import.offsets);
            admission
                .admit(Subject::Group(&import.group), growth)
                .into()
        })?;
        let command = OffsetsCommand::ImportOffsets(admitted.changes);
        Ok(admitted
            .answers
            .complete(self.change_offsets_at_level(command).await?))
    }
}

impl<B: Backend> Handler<ReportMirror> for Handlers<B> {
    async fn handle(
        &self,
        ReportMirror { name, mut report }: ReportMirror,
    ) -> Outcome<ReportMirror> {
        self.0.require_leader(RaftGroup::Meta)?;
        let mirrors = self.0.meta(|state| state.image().mirrors.by_name.clone());
        let (at, mut reports) = (self.0.now(), self.mirror_reports());
        let mut progress_at = at;
        if let Some(last) = reports.remove(&name).filter(|_| report.progress.is_none()) {
            (report.progress, progress_at) = (last.report.progress, last.progress_at);
        }
        reports.insert(
            name,
            Received {
                report,
                at,
                progress_at,
            },
        );
        reports.retain(|name, _| mirrors.contains_key(name));
        Ok(())
    }
}

impl<B: Backend> Handler<DescribeMirrors> for Handlers<B> {
    async fn handle(&self, _: DescribeMirrors) -> Outcome<DescribeMirrors> {
        let mut mirrors = self
            .scan_meta(|state| describe_mirrors(state.image()))
            .await?;
        let now = self.0.now();
        let age_ms = |at: Duration| now.saturating_sub(at).as_millis() as u64;
        let reports = self.mirror_reports();
        for mirror in &mut mirrors {
            if let Some(received) = reports.get(&mirror.name) {
                mirror.report = Some(received.report.clone());
                mirror.report_age_ms = age_ms(received.at);
                mirror.progress_age_ms = age_ms(received.progress_at);
            }
        }
        Ok(mirrors)
    }
}

/// Without the brokers' reports.
fn describe_mirrors(image: &MetadataImage) -> Vec<MirrorStatus> {
    let describe = |(name, mirror): (&String, &Mirror)| MirrorStatus {
        name: name.clone(),
        mirror: Mirror {
            copied_acls: BTreeSet::new(),
            ..mirror.clone()
        },
        topics: image
            .mirrors
            .topics_of(name)
            .filter_map(|it| describe_topic(image, it))
            .collect(),
        report: None,
        report_age_ms: 0,
        progress_age_ms: 0,
    };
    image.mirrors.by_name.iter().map(describe).collect()
}

fn describe_topic(
    image: &MetadataImage,
    (id, record): (TopicId, &MirroredTopic),
) -> Option<MirroredTopicStatus> {
    let topic = image.topics.get(&id)?;
    Some(MirroredTopicStatus {
        id,
        name: topic.name.clone(),
        partitions: topic.partitions.len() as u32,
        record: record.clone(),
    })
}

impl<B: Backend> Handlers<B> {
    fn mirror_reports(&self) -> MutexGuard<'_, MirrorReports> {
        self.0
            .state()
            .mirror_reports
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
