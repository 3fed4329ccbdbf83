//! Frames decode to what was encoded, and damaged ones are rejected.

use super::*;

const SLOT: Slot = Slot(u32::MAX);

fn stored() -> Stored {
    Stored {
        written: Offset(9),
        flushed: Offset(7),
    }
}

fn to_follower() -> Vec<ToFollower<'static>> {
    let (slot, high_watermark) = (SLOT, Offset(i64::MAX));
    vec![
        ToFollower::Open {
            slot,
            topic: TopicId([7; 16]),
            partition: 5,
            leader_epoch: LeaderEpoch(3),
        },
        ToFollower::Cut {
            slot,
            to: Offset(12),
        },
        ToFollower::Begin {
            slot,
            at: Offset(70),
            producers: b"state",
        },
        ToFollower::Append {
            slot,
            high_watermark,
            records: Records::from_slice(b"as they are"),
        },
        ToFollower::Progress {
            slot,
            high_watermark,
        },
        ToFollower::Delete {
            slot,
            before: Offset(71),
        },
        ToFollower::Arrivals {
            slot,
            arrivals: b"arrivals",
        },
        ToFollower::Cleaning {
            slot,
            progress: CleaningProgress {
                floor: Offset(40),
                cleaned: Offset(60),
                forgotten_end: Offset(0),
            },
        },
        ToFollower::Close { slot },
    ]
}

fn to_leader() -> Vec<ToLeader> {
    let entry = |epoch, start| EpochStart {
        epoch: LeaderEpoch(epoch),
        start: Offset(start),
    };
    vec![
        ToLeader::Opened {
            slot: SLOT,
            log_start: Offset(1),
            log_end: Offset(99),
            epochs: vec![entry(0, 1), entry(4, 50)],
            lacks_prefix: false,
        },
        ToLeader::Opened {
            slot: SLOT,
            log_start: Offset(50),
            log_end: Offset(99),
            epochs: vec![entry(4, 50)],
            lacks_prefix: true,
        },
        ToLeader::Ready {
            slot: SLOT,
            log_end: Offset(10),
            stored: stored(),
        },
        ToLeader::Stored(vec![(SLOT, stored()), (Slot(0), Stored::default())]),
        ToLeader::Deleted {
            slot: SLOT,
            log_start: Offset(71),
        },
        ToLeader::Redirect {
            slot: SLOT,
            shard: 5,
        },
        ToLeader::Cleaned {
            slot: SLOT,
            cleaned: Offset(60),
        },
        ToLeader::Refused {
            slot: SLOT,
            refusal: Refusal::Superseded,
        },
    ]
}

/// What follows a frame's length, which must be as long as that says.
fn content(bytes: &[u8]) -> &[u8] {
    let (length, content) = bytes.split_first_chunk().unwrap();
    assert_eq!(u32::from_be_bytes(*length) as usize, content.len());
    content
}

#[test]
fn every_frame_comes_back_as_it_went() {
    for frame in to_follower() {
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        if let ToFollower::Append { records, .. } = &frame {
            bytes.extend(records.to_vec());
        }
        let read = ToFollower::read(&mut Reader::new(content(&bytes)));
        assert_eq!(read, Ok(frame));
    }
    for frame in to_leader() {
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        let read = ToLeader::read(&mut Reader::new(content(&bytes)));
        assert_eq!(read, Ok(frame));
    }
}

#[test]
fn a_lost_state_of_the_cleaner_has_a_frame_of_its_own() {
    let progress = CleaningProgress {
        floor: Offset(1),
        cleaned: Offset(2),
        forgotten_end: Offset(3),
    };
    let frame = ToFollower::Cleaning {
        slot: SLOT,
        progress,
    };
    let mut bytes = Vec::new();
    frame.write(&mut bytes);
    assert_eq!(content(&bytes)[0], CLEANING_AFTER_LOSS);
    assert_eq!(
        ToFollower::read(&mut Reader::new(content(&bytes))),
        Ok(frame)
    );
}

#[test]
fn what_is_cut_or_changed_is_refused_or_another_frame_but_never_more_than_came() {
    let mut frames = Vec::new();
    for frame in to_follower() {
        frames.push(Vec::new());
        frame.write(frames.last_mut().unwrap());
    }
    for frame in to_leader() {
        frames.push(Vec::new());
        frame.write(frames.last_mut().unwrap());
    }
    for frame in &frames {
        let content = &frame[4..];
        for end in 0..content.len() {
            let _ = ToFollower::read(&mut Reader::new(&content[..end]));
            let _ = ToLeader::read(&mut Reader::new(&content[..end]));
            for value in [0, 1, 127, 128, 255] {
                let mut changed = content.to_vec();
                changed[end] = value;
                let _ = ToFollower::read(&mut Reader::new(&changed));
                let _ = ToLeader::read(&mut Reader::new(&changed));
            }
        }
    }
}

#[test]
fn numbers_that_no_log_has_are_refused() {
    let flushed_beyond = ToLeader::Ready {
        slot: SLOT,
        log_end: Offset(3),
        stored: Stored {
            written: Offset(1),
            flushed: Offset(2),
        },
    };
    let negative = ToLeader::Ready {
        slot: SLOT,
        log_end: Offset(3),
        stored: Stored {
            written: Offset(1),
            flushed: Offset(-1),
        },
    };
    for frame in [flushed_beyond, negative] {
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        let read = ToLeader::read(&mut Reader::new(content(&bytes)));
        assert_eq!(read, Err(ProtocolError::Value));
    }
}
