//! Gives the groups their offsets on a topic that is restored to an earlier time (feature level 12).
//!
//! No offset is replaced. So a command may be repeated, and the offsets of that time win over the
//! current ones that follow them. A group that was deleted since is created again.

use super::{OffsetsState, committed_offset};
use control_api::backup::RestoredOffsets;
use control_api::groups::{Authority, PartitionOffset};
use control_api::ids::TopicId;
use control_api::message::{CommittedOffset, ControlError};
use control_api::offsets_export::{ExportPage, ShareStart};
use control_api::share::ShareReset;

impl OffsetsState {
    pub(super) fn restore_offsets(&mut self, wanted: &RestoredOffsets) -> Result<(), ControlError> {
        let mut page = match &wanted.earlier {
            Some(page) => page.clone(),
            None => self.offsets_of_topic(wanted.source),
        };
        page.retain(|(topic, number)| topic == wanted.source && wanted.end(number).is_some());
        for (name, offsets) in &page.offsets.0 {
            self.change_charged(name, |state| state.add_offsets(name, offsets, wanted))?;
        }
        for (name, starts) in &page.share_starts {
            self.change_charged(name, |state| state.add_share_starts(name, starts, wanted))?;
        }
        Ok(())
    }

    fn offsets_of_topic(&self, topic: TopicId) -> ExportPage {
        let mut page = ExportPage::default();
        for (name, group) in self.groups.iter() {
            let offsets = group.offsets.range((topic, 0)..=(topic, u32::MAX));
            let offsets = Vec::from_iter(offsets.map(committed_offset));
            if !offsets.is_empty() {
                page.offsets.0.push((name.to_string(), offsets));
            }
        }
        for name in self.shares.group_names() {
            let starts = self.shares.summaries(name, None).map(|it| ShareStart {
                partition: it.partition,
                start: it.start,
            });
            let starts = starts.filter(|it| it.partition.0 == topic).collect();
            page.share_starts.push((name.to_owned(), starts));
        }
        page
    }

    fn add_offsets(
        &mut self,
        name: &str,
        offsets: &[CommittedOffset],
        wanted: &RestoredOffsets,
    ) -> Result<(), ControlError> {
        let group = self.groups.get(name);
        if offsets.is_empty() || group.is_some_and(|it| it.is_share_group()) {
            return Ok(());
        }
        let is_new = |it: &&CommittedOffset| {
            let key = (wanted.topic, it.partition);
            group.is_none_or(|group| !group.offsets.contains_key(&key))
        };
        let added = offsets.iter().filter(is_new).filter_map(|it| {
            Some(PartitionOffset {
                topic: wanted.topic,
                partition: it.partition,
                offset: it.offset.min(wanted.end(it.partition)?),
                leader_epoch: -1,
                metadata: it.metadata.clone(),
                timestamp_ms: wanted.now_ms,
                retention_ms: -1,
            })
        });
        let added = Vec::from_iter(added);
        // The lowest authority that is still accepted, so that every later commit wins.
        let by = group.map(|it| it.offsets_deleted).unwrap_or_default();
        self.commit_offsets(name, by, &added)
    }

    fn add_share_starts(
        &mut self,
        name: &str,
        starts: &[ShareStart],
        wanted: &RestoredOffsets,
    ) -> Result<(), ControlError> {
        if starts.is_empty() || self.groups.get(name).is_some_and(|it| !it.is_share_group()) {
            return Ok(());
        }
        if !self.knows(name) {
            self.reset_shares(name, Authority::default(), &ShareReset::default())?;
        }
        let added = starts.iter().filter_map(|it| {
            let partition = (wanted.topic, it.partition.1);
            let start = it.start.min(wanted.end(partition.1)?);
            (!self.shares.has(name, partition)).then_some((partition, start))
        });
        let reset = ShareReset {
            starts: added.collect(),
            deleted_topics: Vec::new(),
        };
        self.shares.check_reset(name, &reset)?;
        self.shares.reset(name, &reset);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offsets::export;
    use control_api::level::Level;
    use control_api::message::OffsetSelection;
    use control_api::tiering::OffsetPage;

    const SOURCE: TopicId = TopicId([1; 16]);
    const TOPIC: TopicId = TopicId([2; 16]);

    fn at(offset: i64) -> CommittedOffset {
        CommittedOffset {
            topic: SOURCE,
            partition: 0,
            offset,
            leader_epoch: 4,
            metadata: String::new(),
            timestamp_ms: 1,
        }
    }

    fn share_start(start: i64) -> ShareStart {
        ShareStart {
            partition: (SOURCE, 0),
            start,
        }
    }

    #[test]
    fn groups_get_their_earlier_offsets_or_else_the_current_ones_up_to_the_end() {
        let current = [("old", at(900)), ("ahead", at(900)), ("within", at(70))];
        let mut state = export::import(Level::NEWEST, current.into_iter());
        let shares = [("old-queue", share_start(900)), ("queue", share_start(900))];
        export::import_share_starts(&mut state, shares.into_iter());
        let groups = ["old", "deleted"].map(|it| (it.to_owned(), vec![at(30)]));
        let earlier = ExportPage {
            offsets: OffsetPage(groups.into()),
            share_starts: vec![("old-queue".to_owned(), vec![share_start(20)])],
            decisions: Vec::new(),
        };
        for earlier in [Some(earlier), None, None] {
            let wanted = RestoredOffsets {
                source: SOURCE,
                topic: TOPIC,
                ends: vec![100],
                earlier,
                now_ms: 5,
            };
            state.restore_offsets(&wanted).unwrap();
        }
        let offsets = |group| {
            let all = state.fetch(group, &OffsetSelection::All);
            Vec::from_iter(all.iter().map(|it| it.offset))
        };
        assert_eq!(offsets("old"), [900, 30]);
        assert_eq!(offsets("ahead"), [900, 100]);
        assert_eq!(offsets("within"), [70, 70]);
        assert_eq!(offsets("deleted"), [30]);
        let starts = |group| Vec::from_iter(state.shares.summaries(group, None).map(|it| it.start));
        assert_eq!(starts("old-queue"), [900, 20]);
        assert_eq!(starts("queue"), [900, 100]);
    }
}
