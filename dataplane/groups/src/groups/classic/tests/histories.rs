//! Every short history of a group with three clients, which do what clients do and what they should not.

use super::*;
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

const CLIENTS: usize = 3;
const STEPS_MAX: usize = 6;

#[derive(Clone, Copy, Debug)]
enum Action {
    /// As a new member, or again.
    Join(usize),
    /// In the generation that it knows; the leader brings everybody's assignment.
    Sync(usize),
    Leave(usize),
    /// Its process is exchanged for one that knows no id; the last client has an instance id.
    Forget(usize),
    /// What is to be stored last is, or is not.
    Store(bool),
    Pass(u64),
}

#[derive(Clone)]
struct History {
    world: World,
    clients: [Client; CLIENTS],
    steps: Vec<Action>,
}

/// What a client knows.
#[derive(Clone, Debug, Default, Hash)]
struct Client {
    id: String,
    generation: i32,
    joins: Option<u64>,
    syncs: Option<u64>,
    assigned_in: i32,
}

impl History {
    fn new() -> Self {
        let mut world = World::new();
        world.stores = false;
        let clients = Default::default();
        let steps = Vec::new();
        History {
            world,
            clients,
            steps,
        }
    }

    /// Two clients in a stable generation, one of them with an instance id.
    fn settled() -> Self {
        let mut history = History::new();
        let last = CLIENTS - 1;
        let join = [Action::Join(0), Action::Join(0), Action::Join(last)];
        let begin = [
            Action::Pass(2 * DELAY_MS),
            Action::Sync(last),
            Action::Sync(0),
        ];
        let store = [Action::Store(true)];
        for action in join.into_iter().chain(begin).chain(store) {
            history.take(action);
        }
        assert_eq!(history.world.group.phase, Phase::Stable);
        history.steps.clear();
        history
    }

    fn actions(&self) -> Vec<Action> {
        let of_clients = (0..CLIENTS).flat_map(|client| {
            let is_in = !self.clients[client].id.is_empty();
            let always = [Some(Action::Join(client))];
            let inside = [
                Action::Sync(client),
                Action::Leave(client),
                Action::Forget(client),
            ];
            let inside = inside.map(|action| is_in.then_some(action));
            always.into_iter().chain(inside).flatten()
        });
        let is_storing = self.world.group.phase == Phase::CompletingRebalance { is_assigned: true };
        let stores = [true, false].map(Action::Store);
        let stores = stores.into_iter().filter(|_| is_storing);
        let times = [DELAY_MS, SESSION_MS].map(Action::Pass);
        of_clients.chain(stores).chain(times).collect()
    }

    fn take(&mut self, action: Action) {
        self.steps.push(action);
        let world = &mut self.world;
        match action {
            Action::Join(client) => {
                let known = &mut self.clients[client];
                let mut join = world.request(&known.id);
                join.takes_id_first = true;
                join.instance_id = (client == CLIENTS - 1).then(|| name("i"));
                known.joins = Some(world.send(join).0);
            }
            Action::Sync(client) => {
                let known = &mut self.clients[client];
                // Whoever comes back with its instance id gets what it had under its old one.
                let members = world.group.members.iter();
                let members = members.map(|(id, member)| {
                    let own = member.instance_id.as_ref().unwrap_or(id);
                    (id.clone(), own.clone())
                });
                let members: Vec<(Name, Name)> = members.collect();
                let all: Vec<(&str, &str)> =
                    members.iter().map(|(id, own)| (&**id, &**own)).collect();
                known.syncs = Some(world.sync(&known.id, known.generation, &all).0);
            }
            Action::Leave(client) => {
                let leaving = Leaving {
                    member_id: name(&self.clients[client].id),
                    instance_id: None,
                };
                world.group.leave(world.now, &[leaving]);
                world.take_effects();
                self.clients[client] = Client::default();
            }
            Action::Forget(client) => self.clients[client] = Client::default(),
            Action::Store(goes_well) => {
                let result = match goes_well {
                    true => Ok(()),
                    false => Err(ErrorCode::CoordinatorNotAvailable),
                };
                let generation = world.group.generation();
                world.group.stored(world.now, generation, result);
                world.take_effects();
            }
            Action::Pass(ms) => world.pass(ms),
        }
        for (number, client) in self.clients.iter_mut().enumerate() {
            client.hear(&self.world, number == CLIENTS - 1);
        }
        self.check();
    }

    fn check(&self) {
        let World {
            group,
            joined,
            synced,
            ..
        } = &self.world;
        group.members.check();
        let waiting = group.members.iter().map(|(_, member)| {
            usize::from(member.is_joining()) + usize::from(member.syncing.is_some())
        });
        let answered = joined.len() + synced.len();
        let asked = self.world.tickets as usize;
        assert_eq!(
            asked,
            answered + waiting.sum::<usize>(),
            "every request is answered or waits"
        );
        for (id, member) in group.members.iter() {
            assert!(group.wake_at <= member.expires, "{id} is looked at in time");
            let settled = matches!(group.phase, Phase::CompletingRebalance { .. });
            assert!(member.syncing.is_none() || settled);
        }
        if let Phase::PreparingRebalance { ends, .. } = group.phase {
            assert!(group.wake_at <= ends);
        }
        assert!(group.wake_at <= group.sync_ends);
        assert!(!group.is_empty() || group.members.is_empty());
        if group.phase == Phase::Stable {
            let stored = self.world.stored.last();
            assert_eq!(
                stored,
                Some(&group.completed()),
                "another coordinator can go on"
            );
        }
        self.check_owners();
    }

    /// Who may commit in a generation has been assigned its own id in it, so no two clients have the same.
    fn check_owners(&self) {
        let mut group = self.world.group.clone();
        let may_commit = |client: &&Client| {
            let sender = from(&client.id, client.generation);
            client.generation > 0 && group.check_commit(self.world.now, &sender).is_ok()
        };
        let owners: Vec<&Client> = self.clients.iter().filter(may_commit).collect();
        let ids: HashSet<&str> = owners.iter().map(|client| client.id.as_str()).collect();
        assert_eq!(ids.len(), owners.len());
        for client in owners {
            assert!(client.assigned_in <= client.generation);
        }
    }
}

impl Client {
    fn hear(&mut self, world: &World, has_instance: bool) {
        if let Some(answer) = self
            .joins
            .and_then(|ticket| world.joined.get(&Ticket(ticket)))
        {
            self.joins = None;
            match answer {
                Ok(joined) => {
                    self.id = joined.member_id.to_string();
                    self.generation = joined.generation;
                }
                Err(refusal) if refusal.error == ErrorCode::RebalanceInProgress => {}
                Err(refusal) => self.id = refusal.member_id.to_string(),
            }
        }
        if let Some(answer) = self
            .syncs
            .and_then(|ticket| world.synced.get(&Ticket(ticket)))
        {
            self.syncs = None;
            if let Ok(synced) = answer {
                let own = match has_instance {
                    true => "i",
                    false => self.id.as_str(),
                };
                let is_own = synced.assignment.is_empty() || *synced.assignment == *own.as_bytes();
                assert!(is_own, "nobody is assigned what another one has");
                self.assigned_in = self.generation;
            }
        }
    }
}

#[test]
fn every_short_history_answers_each_request_once_and_loses_no_member() {
    let mut seen = HashSet::new();
    let mut open = vec![History::new(), History::settled()];
    let mut settled = 0;
    while let Some(history) = open.pop() {
        if history.steps.len() == STEPS_MAX {
            continue;
        }
        for action in history.actions() {
            let mut next = history.clone();
            next.take(action);
            let mut state = DefaultHasher::new();
            let left = STEPS_MAX - next.steps.len();
            let World { group, now, .. } = &next.world;
            (left, now.0, format!("{group:?}"), &next.clients).hash(&mut state);
            if seen.insert(state.finish()) {
                settled += usize::from(group.phase == Phase::Stable);
                open.push(next);
            }
        }
    }
    assert!(
        settled > 100,
        "{settled} of {} states are settled",
        seen.len()
    );
}
