//! Routes the requests of share groups and Streams groups to their groups, creates these, and carries out their effects.

use super::Coordinator;
use crate::groups::consumer::NEVER_STORED;
use crate::groups::group::Group;
use crate::groups::roster::{Configs, Effect, RosterGroup};
use crate::io::{Instant, Io};
use crate::messages::group::{GroupAnswer, Ticket};
use crate::messages::roster::{Heartbeat, JOINING, RosterAnswer, RosterDescriptions};
use crate::shard::metadata::reconcile::configs_of_broker;
use control_api::calls::SummarizeGroups;
use control_api::groups::roster::RosterKind;
use control_api::groups::{GroupAction, GroupSummaries};
use control_api::share::ShareReset;
use std::rc::Rc;
use wire::ErrorCode;

impl<I: Io> Coordinator<I> {
    pub(super) fn roster_heartbeat(
        self: &Rc<Self>,
        name: String,
        ticket: Ticket,
        heartbeat: Heartbeat,
    ) {
        let (kind, creates) = (heartbeat.kind(), heartbeat.epoch == JOINING);
        self.open_roster(name, kind, creates, move |coordinator, name, opened| {
            if let Err(error) = opened {
                return coordinator.answer_roster(ticket, Err(error.into()));
            }
            let image = coordinator.metadata.image();
            coordinator.with_configs(name, |configs| {
                coordinator.step_roster(name, |group, now| {
                    group.heartbeat(now, ticket, &heartbeat, configs, &image)
                });
            });
        });
    }

    pub(super) fn reset_shares(
        self: &Rc<Self>,
        name: String,
        reset: Box<ShareReset>,
        then: impl FnOnce(GroupAnswer) + 'static,
    ) {
        let creates = reset.deleted_topics.is_empty();
        self.open_roster(
            name,
            RosterKind::Share,
            creates,
            move |coordinator, name, opened| {
                let begin =
                    |group: &mut RosterGroup, _| group.is_empty().then(|| group.begin_change());
                let begun = opened.and_then(|()| {
                    coordinator
                        .step_roster(name, begin)
                        .flatten()
                        .ok_or(ErrorCode::NonEmptyGroup)
                });
                if let Err(error) = begun {
                    return then(Err(error));
                }
                let (owner, group) = (coordinator.clone(), name.to_owned());
                coordinator.store_members(
                    name,
                    GroupAction::ResetShares(reset),
                    ErrorCode::PolicyViolation,
                    move |result| {
                        if result.is_err() {
                            owner.step_roster(&group, RosterGroup::doubt);
                        }
                        then(result);
                    },
                );
            },
        );
    }

    pub(super) fn describe_rosters(&self, names: &[String]) -> RosterDescriptions {
        let describe = |name: &String| {
            self.epoch(name)?;
            match self
                .groups
                .borrow()
                .get(name.as_str())
                .map(|held| &held.group)
            {
                Some(Group::Roster(group)) => Ok(group.describe()),
                Some(Group::Classic(_) | Group::Consumer(_)) | None => {
                    Err(ErrorCode::GroupIdNotFound)
                }
            }
        };
        RosterDescriptions(names.iter().map(describe).collect())
    }

    pub(super) fn carry_out_for_roster(self: &Rc<Self>, name: &str, effect: Effect) {
        let (coordinator, group) = (self.clone(), name.to_owned());
        let held = self.groups.borrow().get(name).map(|held| held.epoch);
        // A group that was loaded again meanwhile has its own calls in flight.
        let is_same = move |it: &Self, name: &str| {
            it.groups.borrow().get(name).map(|held| held.epoch) == held
        };
        match effect {
            Effect::Answer(ticket, answer) => self.answer_roster(ticket, answer),
            Effect::Store(mut update) => {
                update.timestamp_ms = self.io.clock().latest_ms;
                let action = GroupAction::UpdateRoster(Box::new(update));
                self.store_members(name, action, NEVER_STORED, move |result| {
                    if is_same(&coordinator, &group) {
                        coordinator.step_roster(&group, |it, now| it.stored(now, result));
                    }
                });
            }
            Effect::Verify(epoch) => self.io.spawn(async move {
                if let Ok(stored) = coordinator.stored_type(&group).await
                    && is_same(&coordinator, &group)
                {
                    coordinator.step_roster(&group, |it, _| {
                        if stored != Some(it.kind().name()) {
                            it.forget(epoch);
                        }
                    });
                }
            }),
        }
    }

    /// `None` if there is no share group or Streams group of that name.
    pub(super) fn step_roster<T>(
        self: &Rc<Self>,
        name: &str,
        action: impl FnOnce(&mut RosterGroup, Instant) -> T,
    ) -> Option<T> {
        let output = self.step_known(name, |group, now| match group {
            Group::Roster(group) => Some(action(group, now)),
            Group::Classic(_) | Group::Consumer(_) => None,
        });
        output.flatten()
    }

    pub(super) fn with_configs<T>(&self, name: &str, action: impl FnOnce(Configs<'_>) -> T) -> T {
        let image = self.metadata.image();
        action(Configs {
            of_group: image.group_configs.get(name),
            of_broker: &configs_of_broker(&image, self.broker),
            has_room: self.has_room_for(name),
        })
    }

    fn answer_roster(&self, ticket: Ticket, answer: RosterAnswer) {
        let waiting = self.roster_heartbeats.borrow_mut().remove(&ticket);
        if let Some((from, call)) = waiting {
            self.peers.reply(from, call, answer);
        }
    }

    /// Calls `then` when a group of this kind is in memory, or with the reason why none is. Only the controllers know whether an empty
    /// group of another type has the name.
    fn open_roster(
        self: &Rc<Self>,
        name: String,
        kind: RosterKind,
        creates: bool,
        then: impl FnOnce(&Rc<Self>, &str, GroupAnswer) + 'static,
    ) {
        match self.find_roster(&name, kind) {
            Ok(false) if creates => {}
            Ok(false) => return then(self, &name, Err(ErrorCode::GroupIdNotFound)),
            found => return then(self, &name, found.map(drop)),
        }
        let coordinator = self.clone();
        self.io.spawn(async move {
            let stored = coordinator.stored_type(&name).await;
            let created = stored.and_then(|stored| coordinator.create_roster(&name, kind, stored));
            then(&coordinator, &name, created);
        });
    }

    /// False if no group of that name is in memory.
    fn find_roster(self: &Rc<Self>, name: &str, kind: RosterKind) -> Result<bool, ErrorCode> {
        let epoch = self.epoch(name)?;
        let groups = self.groups.borrow();
        let Some(held) = groups.get(name) else {
            return Ok(false);
        };
        match &held.group {
            _ if held.epoch != epoch => Err(ErrorCode::CoordinatorLoadInProgress),
            Group::Roster(group) if group.kind() == kind => Ok(true),
            // It leaves the memory once its last change is stored.
            Group::Classic(group) if group.is_empty() && kind == RosterKind::Streams => {
                Err(ErrorCode::CoordinatorLoadInProgress)
            }
            Group::Roster(_) | Group::Classic(_) | Group::Consumer(_) => {
                Err(ErrorCode::GroupIdNotFound)
            }
        }
    }

    /// A Streams group takes over an empty classic group, with its offsets.
    fn create_roster(
        self: &Rc<Self>,
        name: &str,
        kind: RosterKind,
        stored: Option<&str>,
    ) -> GroupAnswer {
        if self.find_roster(name, kind)? {
            return Ok(());
        }
        if stored
            .is_some_and(|it| it != kind.name() && (it, kind) != ("classic", RosterKind::Streams))
        {
            return Err(ErrorCode::GroupIdNotFound);
        }
        self.check_pressure(name)?;
        if !self.has_room_for(name) {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        let group = self.with_configs(name, |configs| {
            RosterGroup::new(self.io.now(), kind, configs)
        });
        self.insert(name, Group::Roster(Box::new(group)), self.epoch(name)?);
        Ok(())
    }

    async fn stored_type(&self, name: &str) -> Result<Option<&'static str>, ErrorCode> {
        let groups = vec![name.to_owned()];
        let response = self.peers.call_controller(SummarizeGroups { groups }).await;
        let GroupSummaries(found) = response.map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
        Ok(found.first().map(|group| group.group_type()))
    }
}
