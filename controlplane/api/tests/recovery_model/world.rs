//! What can happen to one partition: replication, lagging metadata, late requests, restarts and damage.
//!
//! A process that is down, paused or cut off is one that takes no step, so none of these needs an action.

use control_api::ids::{BrokerEpoch, LeaderEpoch, PartitionEpoch, RegisteredBroker};
use control_api::recovery::{EpochChain, EpochStart, Event, Leadership, LogEpochs, Refusal};

use super::duty::{Duty, duty};
use super::state::{
    CURRENT_PARTITION_EPOCH, Chain, FinalEnd, Id, Leading, Log, Message, REPLICAS, Report, State,
    View, broker, start,
};
use super::{Bounds, Rule};

const CURRENT_BROKER_EPOCH: BrokerEpoch = BrokerEpoch(1);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Action {
    /// The replica's metadata catches up.
    Learn(Id),
    Truncate(Id, u8),
    Append(Id),
    /// The follower copies the leader's next record, if there is one, and acknowledges its log end.
    Replicate {
        leader: Id,
        follower: Id,
    },
    /// The leader acknowledges the next record to its producer.
    Commit(Id),
    DeleteOldest(Id),
    /// A delayed request waits for `Deliver`, and that may never come.
    Send {
        from: Id,
        message: Message,
        is_delayed: bool,
    },
    Deliver(usize),
    Fence(Id),
    /// All replicas, or all but this one.
    FenceTogether(Option<Id>),
    /// The leader reports its log end, and its next process starts.
    StopCleanly(Id),
    ElectAfterStop(Id),
    Elect(Id),
    ElectUncleanly(Id),
    Transfer(Id),
    Add(Id),
    Remove(Id),
    SetMinInSync(u8),
    BackUp(Id),
    Restart(Id),
    RestartDamaged {
        replica: Id,
        log: Log,
        is_noticed: bool,
    },
}

impl Bounds {
    pub(crate) fn initial_state(&self) -> State {
        let mut state = State::default();
        state.controller.view.leader = Some(0);
        state.controller.min_in_sync = self.min_in_sync;
        state.controller.replicas = [true; 3];
        state.controller.in_sync = [true; 3];
        REPLICAS.into_iter().for_each(|id| learn(&mut state, id));
        state
    }

    pub(crate) fn list_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let duties = REPLICAS.map(|id| self.duty(state, id));
        for id in REPLICAS {
            actions.extend([Action::Learn(id), Action::Fence(id), Action::Restart(id)]);
            self.list_duties(state, id, duties, actions);
            self.list_disk_actions(state, id, actions);
        }
        let delayed = (0..).zip(state.messages).filter(|(_, it)| it.is_some());
        actions.extend(delayed.map(|(slot, _)| Action::Deliver(slot)));
        if self.changes_min_in_sync {
            actions.push(Action::SetMinInSync(3 - state.controller.min_in_sync));
        }
        actions.extend(
            REPLICAS
                .map(Action::Add)
                .into_iter()
                .filter(|_| self.reassigns),
        );
        if self.stops_cleanly {
            actions.extend([None, Some(0), Some(1), Some(2)].map(Action::FenceTogether));
            let leader = state.controller.view.leader;
            let serving = leader.filter(|id| duties[usize::from(*id)] == Duty::Lead);
            actions.extend(serving.map(Action::StopCleanly));
        }
        if self.elections == Some(state.elections) {
            return;
        }
        if self.reassigns && state.controller.replicas == [true; 3] {
            actions.extend(REPLICAS.map(Action::Remove));
        }
        if state.controller.view.leader.is_some() {
            actions.extend(
                REPLICAS
                    .map(Action::Transfer)
                    .into_iter()
                    .filter(|_| self.transfers),
            );
            return;
        }
        if state.final_end.is_some() {
            actions.extend(REPLICAS.map(Action::ElectAfterStop));
        }
        let leadership = Leadership::from(state.controller);
        let candidates = leadership.candidates().into_iter();
        actions.extend(candidates.map(|id| Action::Elect(id.0 as Id)));
        if self.elects_uncleanly || self.lacks(Rule::WaitForReports) {
            let longest = leadership.longest_logs().into_iter();
            actions.extend(longest.map(|id| Action::ElectUncleanly(id.0 as Id)));
        }
    }

    fn list_duties(&self, state: &State, id: Id, duties: [Duty; 3], actions: &mut Vec<Action>) {
        let replica = &state.replicas[usize::from(id)];
        let mut send = |message| {
            let has_slot = state.messages.iter().flatten().count() < self.messages;
            let delays = [false, true].into_iter().filter(|it| has_slot || !it);
            actions.extend(delays.map(|is_delayed| Action::Send {
                from: id,
                message,
                is_delayed,
            }));
        };
        if self.lacks(Rule::ReportFencesLeaders) && state.controller.view.leader.is_none() {
            send(self.report(state, id, state.controller.view));
        }
        match duties[usize::from(id)] {
            Duty::Wait => {}
            Duty::Truncate(end) => actions.push(Action::Truncate(id, end as u8)),
            // A report matters only once the ISR is empty, and the replica can repeat it then.
            Duty::Report(_) if state.controller.in_sync != [false; 3] => {}
            Duty::Report(_) => send(self.report(state, id, replica.view)),
            Duty::BeginEpoch(offset) => send(Message::BeginEpoch {
                epoch: replica.view.epoch,
                offset: offset as u8,
            }),
            Duty::Lead => {
                let joins = REPLICAS
                    .into_iter()
                    .filter_map(|it| self.join(state, id, it));
                joins.for_each(send);
                actions.extend((replica.log.end < self.records).then_some(Action::Append(id)));
                actions.push(Action::Commit(id));
            }
            Duty::Follow(leader) => {
                let (leader, follower) = (leader.0 as Id, id);
                let is_assigned = state.controller.replicas[usize::from(id)]
                    || replica.view.epoch < state.controller.view.epoch;
                if is_assigned
                    && duties[usize::from(leader)] == Duty::Lead
                    && state.replicas[usize::from(leader)].view.epoch == replica.view.epoch
                {
                    actions.push(Action::Replicate { leader, follower });
                }
            }
        }
    }

    fn list_disk_actions(&self, state: &State, replica: Id, actions: &mut Vec<Action>) {
        let log = state.replicas[usize::from(replica)].log;
        if self.deletes && log.start < log.common_end(&state.committed) {
            actions.push(Action::DeleteOldest(replica));
        }
        if self.backs_up && state.backup.is_none() && log.end > 0 {
            actions.push(Action::BackUp(replica));
        }
        let backup = state.backup.filter(|(of, _)| *of == replica);
        let shorter = (0..log.end).map(|end| log.truncated(end));
        for log in shorter.chain(backup.map(|(_, log)| log)) {
            let noticed = [false, true]
                .into_iter()
                .filter(|it| self.notices_damage || !it);
            actions.extend(noticed.map(|is_noticed| Action::RestartDamaged {
                replica,
                log,
                is_noticed,
            }));
        }
    }

    pub(crate) fn duty(&self, state: &State, id: Id) -> Duty {
        let replica = &state.replicas[usize::from(id)];
        let view = replica.view;
        let starts = &self.epochs_of(&replica.log);
        let (leader, epoch) = (view.leader.map(broker), LeaderEpoch(view.epoch.into()));
        let end = replica.log.end.into();
        let log = LogEpochs { starts, end };
        let found = duty(broker(id), leader, epoch, &view.chain.into(), log);
        match (found, leader) {
            (Duty::Truncate(_), None) if self.lacks(Rule::RankByValidEnd) => Duty::Report(end),
            (Duty::Truncate(_), Some(leader))
                if self.lacks(Rule::FollowerTruncates) && leader != broker(id) =>
            {
                Duty::Follow(leader)
            }
            _ => found,
        }
    }

    fn epochs_of(&self, log: &Log) -> Vec<EpochStart> {
        let remembered = u8::from(!self.lacks(Rule::RememberDeletedEpoch));
        log.starts_from(log.start.saturating_sub(remembered))
    }

    fn valid_end(&self, view: View, log: &Log) -> u8 {
        let (starts, end) = (&self.epochs_of(log), log.end.into());
        EpochChain::from(view.chain).valid_end(LogEpochs { starts, end }) as u8
    }

    pub(crate) fn report(&self, state: &State, id: Id, view: View) -> Message {
        let replica = &state.replicas[usize::from(id)];
        let lost = replica.lost.filter(|_| !self.lacks(Rule::ReportKnownLoss));
        let valid_end = match self.without {
            Some(Rule::RankByValidEnd) => replica.log.end,
            Some(Rule::LongestLogWins) => 0,
            _ => self.valid_end(view, &replica.log),
        };
        Message::Report {
            replica: id,
            is_current_process: true,
            epoch: view.epoch,
            report: Report {
                valid_end,
                lost_end: lost.map(|log| self.valid_end(view, &log)),
            },
        }
    }

    /// The leader's request to add a follower to the ISR, if the follower has caught up.
    fn join(&self, state: &State, leader: Id, follower: Id) -> Option<Message> {
        let replica = &state.replicas[usize::from(leader)];
        let (leading, index) = (&replica.leading, usize::from(follower));
        let epoch_start = match self.lacks(Rule::JoinAfterEpochStart) {
            true => 0,
            false => replica.view.chain.last_offset(),
        };
        let has_caught_up = leading.acknowledged[index] >= epoch_start.max(state.committed.end);
        let is_current_process =
            !leading.has_restarted[index] || self.lacks(Rule::JoinNamesProcess);
        // A request that the controller will refuse only makes the leader wait for one more follower.
        let may_succeed = is_current_process && leading.has_current_partition_epoch;
        (!leading.in_sync[index] && has_caught_up && may_succeed).then_some(Message::Join {
            replica: follower,
            is_current_process,
            has_current_partition_epoch: true,
        })
    }

    /// `None` if the action is not possible, or is outside the fault model.
    pub(crate) fn apply(&self, mut state: State, action: Action) -> Option<State> {
        let state = &mut state;
        match action {
            Action::Learn(id) => learn(state, id),
            Action::Truncate(id, end) => {
                let log = &mut state.replicas[usize::from(id)].log;
                state.has_lost_record |= end < log.common_end(&state.committed);
                *log = log.truncated(end);
            }
            Action::Append(id) => {
                let replica = &mut state.replicas[usize::from(id)];
                replica.log.append(replica.view.epoch);
            }
            Action::Replicate { leader, follower } => replicate(state, leader, follower),
            Action::Commit(id) => commit(state, id)?,
            Action::DeleteOldest(id) => state.replicas[usize::from(id)].log.start += 1,
            Action::Send {
                from,
                message,
                is_delayed,
            } => self.send(state, from, message, is_delayed)?,
            Action::Deliver(slot) => {
                let message = state.messages[slot].take()?;
                deliver(state, message)?;
            }
            Action::Fence(id) => {
                let was_in_sync = state.controller.in_sync[usize::from(id)];
                step(state, Event::Left(broker(id)))?;
                state.controller.eligible[usize::from(id)] |=
                    was_in_sync && self.lacks(Rule::OnlyJointFencesKeepHolders);
            }
            Action::FenceTogether(spared) => {
                let fenced = REPLICAS.into_iter().filter(|id| Some(*id) != spared);
                let events = fenced.map(|id| Event::Left(broker(id)));
                change(state, |it| it.step_together(events, |_| true))?;
            }
            Action::StopCleanly(id) => self.stop_cleanly(state, id)?,
            Action::ElectAfterStop(id) => {
                let FinalEnd { mut epoch, offset } = state.final_end?;
                if self.lacks(Rule::FinalEndIsOfLastLeader) {
                    epoch = state.controller.view.epoch.checked_sub(1)?;
                }
                state.elections += u8::from(self.elections.is_some());
                change(state, |it| {
                    it.elect_after_stop(broker(id), start(epoch, offset))
                })?;
            }
            Action::Elect(id) => self.elect(state, Event::Elected(broker(id)))?,
            Action::ElectUncleanly(id) => {
                if self.elects_uncleanly {
                    let log = &state.replicas[usize::from(id)].log;
                    state.committed = state.committed.truncated(log.common_end(&state.committed));
                }
                self.elect(state, Event::ElectedUncleanly(broker(id)))?;
            }
            Action::Transfer(id) => self.elect(state, Event::Transferred(broker(id)))?,
            Action::Add(id) => step(state, Event::Added(broker(id)))?,
            Action::Remove(id) => {
                if self.lacks(Rule::RemovalKeepsHolders) {
                    state.controller.eligible[usize::from(id)] = false;
                }
                self.elect(state, Event::Removed(broker(id)))?;
            }
            Action::SetMinInSync(count) => step(state, Event::MinInSyncChanged(count.into()))?,
            Action::BackUp(id) => state.backup = Some((id, state.replicas[usize::from(id)].log)),
            Action::Restart(id) => self.restart(state, id)?,
            Action::RestartDamaged {
                replica,
                log,
                is_noticed,
            } => self.damage(state, replica, log, is_noticed)?,
        }
        // The controller forgets it too. Renumbering could make its epoch adjacent again.
        let epoch = state.controller.view.epoch;
        state
            .final_end
            .take_if(|it| epoch > it.epoch + 1 && !self.lacks(Rule::FinalEndIsOfLastLeader));
        Some(*state)
    }

    fn stop_cleanly(&self, state: &mut State, id: Id) -> Option<()> {
        let replica = state.replicas[usize::from(id)];
        let epoch = replica.view.epoch;
        (epoch == state.controller.view.epoch).then_some(())?;
        let offset = if self.lacks(Rule::SuccessorReachesFinalEnd) {
            0
        } else {
            replica.log.end
        };
        state.final_end = Some(FinalEnd { epoch, offset });
        match self.lacks(Rule::NothingFollowsFinalEnd) {
            true => Some(()),
            false => self.restart(state, id),
        }
    }

    fn send(&self, state: &mut State, from: Id, message: Message, is_delayed: bool) -> Option<()> {
        if let Message::Join { replica, .. } = message {
            let leading = &mut state.replicas[usize::from(from)].leading;
            leading.proposed[usize::from(replica)] = !self.lacks(Rule::CommitWaitsForProposed);
        }
        if let Message::BeginEpoch { epoch, offset } = message
            && self.lacks(Rule::CommitChainEntryFirst)
            && is_delayed
        {
            // The leader and its followers act as if the controller had the entry.
            for replica in state
                .replicas
                .iter_mut()
                .filter(|it| it.view.epoch == epoch)
            {
                let mut chain = EpochChain::from(replica.view.chain);
                chain.begin(start(epoch, offset));
                replica.view.chain = Chain::from(&chain);
            }
        }
        match is_delayed {
            true => *state.messages.iter_mut().find(|it| it.is_none())? = Some(message),
            false => deliver(state, message)?,
        }
        Some(())
    }

    fn elect(&self, state: &mut State, event: Event) -> Option<()> {
        state.elections += u8::from(self.elections.is_some());
        step(state, event)
    }

    fn restart(&self, state: &mut State, id: Id) -> Option<()> {
        let (before, index) = (state.controller, usize::from(id));
        step(state, Event::Restarted(broker(id)))?;
        match self.without {
            Some(Rule::DistrustRestarted) => state.controller.restarted[index] = false,
            Some(Rule::RestartVoidsReport) => {
                state.controller.reports[index] = before.reports[index]
            }
            _ => {}
        }
        for replica in &mut state.replicas {
            replica.leading.has_restarted[index] = replica.leading.acknowledged[index] > 0;
        }
        for message in state.messages.iter_mut().flatten() {
            if let Message::Report {
                replica,
                is_current_process,
                ..
            }
            | Message::Join {
                replica,
                is_current_process,
                ..
            } = message
            {
                *is_current_process &= *replica != id || self.lacks(Rule::RequestNamesProcess);
            }
        }
        learn(state, id);
        Some(())
    }

    /// The fault model: fewer than `min.insync.replicas` holders are damaged unnoticed, and some replica has every committed record.
    fn damage(&self, state: &mut State, id: Id, log: Log, is_noticed: bool) -> Option<()> {
        self.restart(state, id)?;
        let is_holder = state.controller.eligible[usize::from(id)];
        let replica = &mut state.replicas[usize::from(id)];
        let had = state
            .committed
            .truncated(replica.log.common_end(&state.committed));
        replica.lost = is_noticed.then_some(had);
        replica.is_silently_damaged = is_holder && !is_noticed;
        replica.log = log;
        let damaged = state.replicas.iter().filter(|it| it.is_silently_damaged);
        let min_in_sync = if self.changes_min_in_sync {
            1
        } else {
            self.min_in_sync
        };
        let has_copy = state
            .replicas
            .iter()
            .any(|it| it.log.has_all(&state.committed));
        (damaged.count() < min_in_sync.into() && has_copy).then_some(())
    }
}

/// Merges states that differ only in stale metadata with which a replica can do nothing new.
///
/// Stale metadata is kept by a leader that has begun its epoch, and by the followers of a deposed one.
pub(crate) fn drop_useless_views(state: &mut State) {
    let current = state.controller.view;
    let is_leading = |id: Id, view: View| view.leader == Some(id) && view.has_begun();
    for id in REPLICAS {
        let view = state.replicas[usize::from(id)].view;
        let follows_deposed = view.leader.is_some_and(|leader| {
            let of_leader = state.replicas[usize::from(leader)].view;
            view.epoch < current.epoch && of_leader == view && is_leading(leader, view)
        });
        if !is_leading(id, view) && !follows_deposed {
            learn(state, id);
        } else if view.epoch < current.epoch {
            // The controller refuses a deposed leader's requests.
            state.replicas[usize::from(id)].leading.has_restarted = [false; 3];
        }
    }
}

/// Epochs only rise, so the controller never accepts a request that it would refuse now.
pub(crate) fn drop_refused_messages(state: &mut State) {
    let now = *state;
    for slot in &mut state.messages {
        slot.take_if(|message| deliver(&mut { now }, *message).is_none());
    }
}

/// Runs the controller's function. `None` if it refuses the event.
fn step(state: &mut State, event: Event) -> Option<()> {
    let is_current = |process: RegisteredBroker| process.epoch == CURRENT_BROKER_EPOCH;
    change(state, |it| it.step(event, is_current))
}

fn change(
    state: &mut State,
    decide: impl FnOnce(&mut Leadership) -> Result<(), Refusal>,
) -> Option<()> {
    let mut leadership = Leadership::from(state.controller);
    decide(&mut leadership).ok()?;
    state.controller = (&leadership).into();
    let is_unchanged = leadership.partition_epoch == CURRENT_PARTITION_EPOCH;
    for (replica, is_eligible) in state.replicas.iter_mut().zip(state.controller.eligible) {
        replica.leading.has_current_partition_epoch &= is_unchanged;
        replica.is_silently_damaged &= is_eligible;
    }
    for message in state.messages.iter_mut().flatten() {
        if let Message::Join {
            has_current_partition_epoch,
            ..
        } = message
        {
            *has_current_partition_epoch &= is_unchanged;
        }
    }
    Some(())
}

fn deliver(state: &mut State, message: Message) -> Option<()> {
    let process = |id, is_current: bool| RegisteredBroker {
        id: broker(id),
        epoch: BrokerEpoch(CURRENT_BROKER_EPOCH.0 - u64::from(!is_current)),
    };
    let event = match message {
        Message::Report {
            replica,
            is_current_process,
            epoch,
            report,
        } => Event::Reported {
            replica: process(replica, is_current_process),
            leader_epoch: LeaderEpoch(epoch.into()),
            report: report.into(),
        },
        Message::BeginEpoch { epoch, offset } => Event::EpochBegun(start(epoch, offset)),
        Message::Join {
            replica,
            is_current_process,
            has_current_partition_epoch,
        } => Event::Joined {
            replica: process(replica, is_current_process),
            partition_epoch: PartitionEpoch(
                CURRENT_PARTITION_EPOCH.0 - i32::from(!has_current_partition_epoch),
            ),
        },
    };
    step(state, event)
}

fn learn(state: &mut State, id: Id) {
    let (controller, replica) = (state.controller, &mut state.replicas[usize::from(id)]);
    if controller.view.leader != Some(id) || controller.view.epoch != replica.view.epoch {
        replica.leading = Leading::default();
    }
    if controller.view.leader == Some(id) && !replica.leading.has_current_partition_epoch {
        replica.leading = Leading {
            min_in_sync: controller.min_in_sync,
            in_sync: controller.in_sync,
            has_current_partition_epoch: true,
            proposed: [false; 3],
            ..replica.leading
        };
    }
    if !controller.replicas[usize::from(id)] {
        (replica.log, replica.lost) = (Log::default(), None);
    }
    replica.view = controller.view;
    replica
        .lost
        .take_if(|_| controller.in_sync[usize::from(id)]);
}

fn replicate(state: &mut State, leader: Id, follower: Id) {
    let (source, follower) = (
        state.replicas[usize::from(leader)].log,
        usize::from(follower),
    );
    let log = &mut state.replicas[follower].log;
    if log.end < source.start {
        *log = source.truncated(source.start);
    } else if let Some(epoch) = source.records().get(usize::from(log.end)) {
        log.append(*epoch);
    }
    let end = log.end;
    let leading = &mut state.replicas[usize::from(leader)].leading;
    leading.acknowledged[follower] = end;
    leading.has_restarted[follower] = false;
}

/// The leader goes by its own view, so a deposed one commits too.
fn commit(state: &mut State, id: Id) -> Option<()> {
    let replica = state.replicas[usize::from(id)];
    let leading = replica.leading;
    let in_sync = leading.in_sync.iter().filter(|it| **it).count();
    // An unclean election also gives up what earlier leaders commit after it.
    if in_sync < leading.min_in_sync.into()
        || Some(replica.view.epoch) < state.controller.unclean_epoch
    {
        return None;
    }
    let awaited = (0..3)
        .filter(|it| *it != usize::from(id) && (leading.in_sync[*it] || leading.proposed[*it]));
    let high_watermark = awaited
        .map(|it| leading.acknowledged[it])
        .fold(replica.log.end, u8::min);
    let known = replica.log.common_end(&state.committed);
    if high_watermark <= known {
        return None;
    }
    match known == state.committed.end {
        true => state
            .committed
            .append(replica.log.records()[usize::from(known)]),
        false => state.has_lost_record = true,
    }
    Some(())
}
