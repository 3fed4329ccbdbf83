//! DeleteShareGroupOffsets (API 92): deletes an empty share group's state for some topics (KIP-932).

use crate::schema::messages;
use crate::{Array, Uuid};

messages! {
    DeleteShareGroupOffsets: DeleteShareGroupOffsetsRequest<'a> => DeleteShareGroupOffsetsResponse<'a>;

    struct DeleteShareGroupOffsetsRequest<'a> {
        group_id: &'a str,
        topics: Array<'a, DeleteShareGroupOffsetsRequestTopic<'a>>,
    }

    struct DeleteShareGroupOffsetsRequestTopic<'a> {
        topic_name: &'a str,
    }

    struct DeleteShareGroupOffsetsResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<&'a str>,
        responses: Array<'a, DeleteShareGroupOffsetsResponseTopic<'a>>,
    }

    struct DeleteShareGroupOffsetsResponseTopic<'a> {
        topic_name: &'a str,
        topic_id: Uuid,
        error_code: i16,
        error_message: Option<&'a str>,
    }
}
