//! AlterClientQuotas (API 49): set and remove quotas (KIP-546).
//!
//! Kafka's request and response both have an `EntryData`. The response's is `EntryResult` here.

use crate::schema::messages;
use crate::Array;

messages! {
    AlterClientQuotas: AlterClientQuotasRequest<'a> => AlterClientQuotasResponse<'a>;

    struct AlterClientQuotasRequest<'a> {
        entries: Array<'a, EntryData<'a>>,
        validate_only: bool,
    }

    struct EntryData<'a> {
        entity: Array<'a, EntityData<'a>>,
        ops: Array<'a, OpData<'a>>,
    }

    struct EntityData<'a> {
        entity_type: &'a str,
        entity_name: Option<&'a str> = Some(""),
    }

    struct OpData<'a> {
        key: &'a str,
        value: f64,
        remove: bool,
    }

    struct AlterClientQuotasResponse<'a> {
        throttle_time_ms: i32,
        entries: Array<'a, EntryResult<'a>>,
    }

    struct EntryResult<'a> {
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
        entity: Array<'a, EntityData<'a>>,
    }
}
