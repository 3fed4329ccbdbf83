//! What controllers answered, and how that is printed.

use crate::output::Table;
use control_api::message::NodeStatus;
use std::time::Duration;

/// A node that has not answered by then is as good as down. All are asked side by side, so this is also what a hung one costs.
pub(crate) const TIME_MAX: Duration = Duration::from_secs(1);

/// How answers are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Table,
    Json,
}

/// What to print, and whether all is well with what was asked for.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) text: String,
    pub(crate) healthy: bool,
}

/// Each controller's address, and what it says of itself or why it says nothing.
pub(crate) type Answers = Vec<(String, Result<NodeStatus, String>)>;

/// The answer that knows most.
pub(crate) fn newest(answers: &Answers) -> Option<&NodeStatus> {
    let known = answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok());
    known.max_by_key(|node| {
        let applied = node.groups.iter().map(|group| group.applied_index);
        applied.collect::<Vec<_>>()
    })
}

pub(crate) fn print(table: &Table, form: Form) -> Answer {
    Answer {
        text: match form {
            Form::Table => table.text(),
            Form::Json => format!("{:#}\n", table.json()),
        },
        healthy: true,
    }
}
