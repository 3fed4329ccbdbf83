//! Checks a change of `cordoned.log.dirs` against this broker's log directory, which the controllers do not know (KIP-1066).

use super::admin::Refusal;
use control_api::cordon::{ALL_LOG_DIRS, CORDONED_LOG_DIRS, log_dirs};
use control_api::message::ConfigOperation;
use std::path::Path;

pub(super) fn check_cordoned_log_dirs(
    data: &Path,
    operations: &[ConfigOperation],
) -> Result<(), Refusal> {
    let values = operations.iter().filter_map(|operation| match operation {
        ConfigOperation::Set(name, value) | ConfigOperation::Append(name, value) => {
            (name == CORDONED_LOG_DIRS).then_some(value)
        }
        ConfigOperation::Delete(_) | ConfigOperation::Subtract(..) => None,
    });
    let is_ours = |entry: &str| {
        let path = Path::new(entry);
        entry == ALL_LOG_DIRS
            || path == data
            || std::path::absolute(data).is_ok_and(|it| it == path)
    };
    let mut entries = values.flat_map(|value| log_dirs(value));
    match entries.find(|entry| !is_ours(entry)) {
        Some(entry) => Err(Refusal::invalid_request(format!(
            "All entries in {CORDONED_LOG_DIRS} must be present in log.dirs or log.dir. Missing entries : {entry}"
        ))),
        None => Ok(()),
    }
}
