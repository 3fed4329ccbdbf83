//! The cuts and rewinds of a mirrored topic.

use super::{LEVEL, assert_old_form, assert_rewritten, old_bytes};
use crate::golden_tests::files::golden;
use crate::golden_tests::mirror;
use crate::golden_tests::values::{self, TOPIC};
use control_api::codec::{self, Encode};
use control_api::image::{MetadataEvent, MetadataImage};
use control_api::level::Level;
use std::collections::BTreeMap;

pub(crate) const IMAGE: &str = "image-MetadataImage-Handovers.3";

fn event() -> MetadataEvent {
    MetadataEvent::MirroredTopicChanged {
        topic: TOPIC,
        record: Some(mirror::handed_over()),
    }
}

/// With the growth of its digest.
fn image(level: Level) -> (MetadataImage, u64) {
    let mut image = values::image();
    image.feature_level = level;
    let growth = image.apply(image.position(), &[event()]);
    (image, growth)
}

fn old_record() -> impl Encode {
    let topic = mirror::topic();
    let first_offsets = BTreeMap::from([(1_u32, 70_i64), (0x8000_0000, 0)]);
    let last_epochs = BTreeMap::from([
        (1_u32, (70_i64, 4_i32)),
        (0x2000_0001, (80, 5)),
        (0x4000_0000, (-1, 6)),
        (0x8000_0000, (20, 2)),
        (0x8000_0001, (20, 2)),
    ]);
    (
        topic.mirror,
        topic.source_id,
        topic.state,
        first_offsets,
        topic.stopped,
        topic.current_as_of_ms,
        last_epochs,
    )
}

#[test]
fn cuts_and_rewinds_are_last_epochs_of_reserved_partitions() {
    assert_old_form(&event(), &old_bytes(109, &(TOPIC, Some(old_record()))));
    assert_rewritten::<MetadataEvent>("event-MirroredTopicChanged.1");

    let (image, _) = image(LEVEL);
    let bytes = codec::encode_at(LEVEL, &image);
    let section = old_bytes(0, &BTreeMap::from([(TOPIC, old_record())])).split_off(2);
    assert!(bytes.windows(section.len()).any(|it| it == section));
    assert_eq!(codec::decode(&bytes), Ok(image));
}

#[test]
fn the_digest_of_a_mirrored_topic_is_the_same_at_every_level() {
    let archive = old_bytes(0, &Some((TOPIC, old_record()))).split_off(2);
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for part in [&b"mirrored topic"[..], &archive] {
        for byte in (part.len() as u64).to_le_bytes().iter().chain(part) {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^= hash >> 31;
    assert_eq!(image(LEVEL).1, hash);
    assert_eq!(image(Level::SAFE_DEFAULTS).1, hash);
}

#[test]
fn the_cuts_and_rewinds_of_level_12_are_still_read() {
    let (image, _) = image(Level::SAFE_DEFAULTS);
    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &image);
    assert_eq!(golden(IMAGE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(image));
}
