//! DescribeClientQuotas (API 48): list the quotas of the entities that match a filter (KIP-546).

use crate::schema::messages;
use crate::Array;

messages! {
    DescribeClientQuotas: DescribeClientQuotasRequest<'a> => DescribeClientQuotasResponse<'a>;

    struct DescribeClientQuotasRequest<'a> {
        components: Array<'a, ComponentData<'a>>,
        strict: bool,
    }

    struct ComponentData<'a> {
        entity_type: &'a str,
        match_type: i8,
        r#match: Option<&'a str> = Some(""),
    }

    struct DescribeClientQuotasResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
        entries: Option<Array<'a, EntryData<'a>>> = Some(Array::default()),
    }

    struct EntryData<'a> {
        entity: Array<'a, EntityData<'a>>,
        values: Array<'a, ValueData<'a>>,
    }

    struct EntityData<'a> {
        entity_type: &'a str,
        entity_name: Option<&'a str> = Some(""),
    }

    struct ValueData<'a> {
        key: &'a str,
        value: f64,
    }
}
