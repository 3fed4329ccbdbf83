//! A topic that was deleted comes back only by undeletion: a request to make it is answered with that however late it comes.

use std::collections::BTreeSet;

use control_api::ids::TopicId;
use control_api::message::Response;
use controlplane::command::MetaCommand;
use controlplane::meta::MetaState;

#[derive(Default)]
pub struct Deleted(BTreeSet<TopicId>);

impl Deleted {
    /// Sees a command that was applied, its answer, and the state after it.
    pub fn saw(&mut self, command: &MetaCommand, response: &Response, state: &MetaState) {
        if let MetaCommand::DeleteTopics(_)
        | MetaCommand::DeleteAndRetainTopics { .. }
        | MetaCommand::DeleteUnprotectedTopics { .. } = command
            && let Response::Topics(answers) = response
        {
            self.0
                .extend(answers.iter().flatten().map(|topic| topic.id));
        }
        if let (
            MetaCommand::RestoreTopic(_) | MetaCommand::AssignName { .. },
            Response::Topics(answers),
        ) = (command, response)
        {
            for topic in answers.iter().flatten() {
                self.0.remove(&topic.id);
            }
        }
        if let MetaCommand::CreateTopics(topics) = command {
            for topic in topics {
                let is_back =
                    self.0.contains(&topic.id) && state.image().topics.contains_key(&topic.id);
                assert!(!is_back, "{} was deleted, and is there again", topic.name);
            }
        }
    }
}
