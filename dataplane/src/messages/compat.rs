//! Below level 12, the response to a probe is a list of log ends if the sender is fenced, and
//! otherwise a failure.

use wire::ErrorCode;

use crate::messages::broker::{BrokerResponse, ProbeResponse};

const EXISTS: Result<i64, i16> = Ok(0);
const DELETED: Result<i64, i16> = Err(ErrorCode::UnknownTopicId as i16);
const SUPPORTED: i16 = ErrorCode::BrokerNotAvailable as i16;
const UNFENCED: i16 = ErrorCode::None as i16;
const UNSUPPORTED: i16 = ErrorCode::StaleBrokerEpoch as i16;

pub(crate) fn downgrade(response: &BrokerResponse) -> Option<BrokerResponse> {
    let BrokerResponse::Probed(probed) = response else {
        return None;
    };
    Some(match probed {
        ProbeResponse::Unfenced => BrokerResponse::Failed(UNFENCED),
        ProbeResponse::Supported => BrokerResponse::Failed(SUPPORTED),
        ProbeResponse::Unsupported => BrokerResponse::Failed(UNSUPPORTED),
        ProbeResponse::Fenced { topics_exist } => {
            let end = |exists: &bool| if *exists { EXISTS } else { DELETED };
            BrokerResponse::Ends(topics_exist.iter().map(end).collect())
        }
    })
}

/// Other calls get these responses too, so only the sender of a probe can convert them.
pub(crate) fn upgrade(response: BrokerResponse) -> Option<ProbeResponse> {
    match response {
        BrokerResponse::Failed(UNFENCED) => Some(ProbeResponse::Unfenced),
        BrokerResponse::Failed(SUPPORTED) => Some(ProbeResponse::Supported),
        BrokerResponse::Failed(UNSUPPORTED) => Some(ProbeResponse::Unsupported),
        BrokerResponse::Ends(ends) => Some(ProbeResponse::Fenced {
            topics_exist: ends.into_iter().map(|end| end != DELETED).collect(),
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::codec;
    use control_api::level::Level;

    #[test]
    fn a_probe_response_keeps_its_format_at_each_level() {
        let fenced = ProbeResponse::Fenced {
            topics_exist: vec![true, false],
        };
        let ends = BrokerResponse::Ends(vec![Ok(0), Err(100)]);
        for (probed, old, golden) in [
            (
                ProbeResponse::Unfenced,
                BrokerResponse::Failed(0),
                "b301000000000000000000",
            ),
            (
                ProbeResponse::Supported,
                BrokerResponse::Failed(8),
                "b301010000000000000000",
            ),
            (
                ProbeResponse::Unsupported,
                BrokerResponse::Failed(77),
                "b301020000000000000000",
            ),
            (fenced, ends, "b301010003fdffffff02000000"),
        ] {
            let response = BrokerResponse::Probed(probed.clone());
            let old_bytes = codec::encode_at(Level::SERVING_MIN, &response);
            assert_eq!(old_bytes, codec::encode_at(Level::SERVING_MIN, &old));
            let new_bytes = codec::encode_at(Level::SAFE_DEFAULTS, &response);
            let hex = String::from_iter(new_bytes.iter().map(|byte| format!("{byte:02x}")));
            assert_eq!(hex, golden);
            for bytes in [old_bytes, new_bytes] {
                let decoded = ProbeResponse::decode(codec::decode(&bytes).unwrap());
                assert_eq!(decoded.as_ref(), Some(&probed));
            }
        }
    }
}
