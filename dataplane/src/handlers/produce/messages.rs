//! The error messages of Produce responses, for the errors whose code alone does not tell a producer what is wrong.

use wire::ErrorCode;

/// `lacks_key` says that the topic is compacted and a record of the batch has no key.
#[inline]
pub(super) fn error_message(
    error: ErrorCode,
    lacks_key: bool,
    is_mirror: bool,
) -> Option<&'static str> {
    match error {
        ErrorCode::InvalidTimestamp => {
            Some("One or more records have been rejected due to invalid timestamp")
        }
        ErrorCode::InvalidRecord if lacks_key => {
            Some("Compacted topic cannot accept message without key")
        }
        ErrorCode::PolicyViolation if is_mirror => Some(
            "The topic is a read-only mirror until `millrace mirror promote`, or was rolled back",
        ),
        _ => None,
    }
}
