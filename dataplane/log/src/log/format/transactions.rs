//! The stored forms of transaction state.
//!
//! ```text
//! in the checkpoint:  open: count u32 x OPEN | last markers: count u32 x { producer i64, LAST } | recent from i64
//!                     | recent markers: count u32 x { producer i64, offset i64, has u8 [OPEN], has u8 [LAST] }
//!                     | files: count u32 x PAGE | aborts: count u32 x ABORT
//! <marker>.aborts:    "MRAB" | version | PAGE | count u32 x ABORT | crc32c
//!
//! OPEN  = producer i64, epoch i16, first offset i64, started ms i64      LAST  = epoch i16, number i32, offset i64, written ms i64
//! PAGE  = first marker i64, last marker i64, lowest first offset i64     ABORT = producer i64, first offset i64, marker offset i64
//! ```

use crate::log::format::codec::{CodecError, Decoder, Encoder};
use crate::log::limits::ABORTS_PER_FILE;
use crate::log::transactions::state::{
    AbortPage, AbortedTransaction, LastMarker, OpenTransaction, RecentMarker, Transactions,
};
use crate::log::types::Offset;

pub(crate) const ABORT_FILE_SUFFIX: &str = ".aborts";
/// A rebuilt file of a compacted log may have a few more entries than the original.
pub(crate) const ABORT_FILE_BYTES_MAX: usize = 16 * ABORTS_PER_FILE * ABORT_BYTES;

const MAGIC: u32 = u32::from_be_bytes(*b"MRAB");
const VERSION: u16 = 1;
const ABORT_BYTES: usize = 24;
/// No item of any list is shorter.
const ITEM_BYTES_MIN: usize = 18;

type Decoded<T> = Result<T, CodecError>;

pub(crate) fn abort_file_name(page: AbortPage) -> String {
    format!("{:020}{ABORT_FILE_SUFFIX}", page.first_marker.0)
}

pub(crate) fn encode_aborts(page: AbortPage, aborts: &[AbortedTransaction]) -> Vec<u8> {
    let mut encoder = Encoder::new(MAGIC, VERSION, 64 + aborts.len() * ABORT_BYTES);
    write_page(&mut encoder, &page);
    write_list(&mut encoder, aborts.iter(), write_abort);
    encoder.finish()
}

pub(crate) fn decode_aborts(page: AbortPage, bytes: &[u8]) -> Decoded<Vec<AbortedTransaction>> {
    let (mut decoder, _) = Decoder::new(bytes, MAGIC, VERSION)?;
    if read_page(&mut decoder)? != page {
        return Err(CodecError::Malformed);
    }
    let aborts = read_list(&mut decoder, read_abort)?;
    decoder.end().map(|()| aborts)
}

pub(crate) fn encode_state(encoder: &mut Encoder, state: &Transactions) {
    write_list(encoder, state.open().values(), write_open);
    write_list(encoder, state.last_markers.iter(), |encoder, (id, last)| {
        encoder.i64(*id);
        write_last(encoder, last);
    });
    encoder.i64(state.recent_from.0);
    write_list(encoder, state.recent.iter(), |encoder, marker| {
        encoder.i64(marker.producer_id);
        encoder.i64(marker.offset.0);
        encoder.u8(marker.ended.is_some().into());
        marker.ended.inspect(|it| write_open(encoder, it));
        encoder.u8(marker.previous.is_some().into());
        marker.previous.inspect(|it| write_last(encoder, it));
    });
    write_list(encoder, state.abort_pages.iter(), write_page);
    write_list(encoder, state.aborts.iter(), write_abort);
}

pub(crate) fn decode_state(decoder: &mut Decoder<'_>) -> Decoded<Transactions> {
    let mut state = Transactions::default();
    for open in read_list::<_, Vec<_>>(decoder, read_open)? {
        state.begin(open);
    }
    state.last_markers = read_list(decoder, |it| Ok((it.i64()?, read_last(it)?)))?;
    state.recent_from = read_offset(decoder)?;
    state.recent = read_list(decoder, |it| {
        Ok(RecentMarker {
            producer_id: it.i64()?,
            offset: read_offset(it)?,
            ended: (it.u8()? == 1).then(|| read_open(it)).transpose()?,
            previous: (it.u8()? == 1).then(|| read_last(it)).transpose()?,
        })
    })?;
    state.abort_pages = read_list(decoder, read_page)?;
    state.aborts = read_list(decoder, read_abort)?;
    Ok(state)
}

fn write_list<T>(
    encoder: &mut Encoder,
    items: impl ExactSizeIterator<Item = T>,
    write: impl Fn(&mut Encoder, T),
) {
    encoder.u32(items.len() as u32);
    items.for_each(|item| write(encoder, item));
}

fn read_list<T, C: FromIterator<T>>(
    decoder: &mut Decoder<'_>,
    read: impl Fn(&mut Decoder<'_>) -> Decoded<T>,
) -> Decoded<C> {
    (0..decoder.count(ITEM_BYTES_MIN)?)
        .map(|_| read(decoder))
        .collect()
}

/// One more than any offset is an offset too.
fn read_offset(decoder: &mut Decoder<'_>) -> Decoded<Offset> {
    let offset = Some(decoder.i64()?).filter(|it| (0..i64::MAX).contains(it));
    offset.map(Offset).ok_or(CodecError::Malformed)
}

fn write_open(encoder: &mut Encoder, open: &OpenTransaction) {
    encoder.i64(open.producer_id);
    encoder.i16(open.epoch);
    encoder.i64(open.first_offset.0);
    encoder.i64(open.started_ms);
}

fn read_open(decoder: &mut Decoder<'_>) -> Decoded<OpenTransaction> {
    Ok(OpenTransaction {
        producer_id: decoder.i64()?,
        epoch: decoder.i16()?,
        first_offset: read_offset(decoder)?,
        started_ms: decoder.i64()?,
    })
}

fn write_last(encoder: &mut Encoder, last: &LastMarker) {
    encoder.i16(last.epoch);
    encoder.i32(last.number);
    encoder.i64(last.offset.0);
    encoder.i64(last.written_ms);
}

fn read_last(decoder: &mut Decoder<'_>) -> Decoded<LastMarker> {
    Ok(LastMarker {
        epoch: decoder.i16()?,
        number: decoder.i32()?,
        offset: read_offset(decoder)?,
        written_ms: decoder.i64()?,
        may_be_abort: true,
    })
}

fn write_page(encoder: &mut Encoder, page: &AbortPage) {
    encoder.i64(page.first_marker.0);
    encoder.i64(page.last_marker.0);
    encoder.i64(page.first_offset_min.0);
}

fn read_page(decoder: &mut Decoder<'_>) -> Decoded<AbortPage> {
    Ok(AbortPage {
        first_marker: read_offset(decoder)?,
        last_marker: read_offset(decoder)?,
        first_offset_min: read_offset(decoder)?,
    })
}

fn write_abort(encoder: &mut Encoder, abort: &AbortedTransaction) {
    encoder.i64(abort.producer_id);
    encoder.i64(abort.first_offset.0);
    encoder.i64(abort.marker_offset.0);
}

fn read_abort(decoder: &mut Decoder<'_>) -> Decoded<AbortedTransaction> {
    Ok(AbortedTransaction {
        producer_id: decoder.i64()?,
        first_offset: read_offset(decoder)?,
        marker_offset: read_offset(decoder)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::checkpoint::Checkpoint;
    use crate::log::format::codec::golden;

    const PAGE: AbortPage = AbortPage {
        first_marker: Offset(5),
        last_marker: Offset(9),
        first_offset_min: Offset(2),
    };
    const ABORT: AbortedTransaction = AbortedTransaction {
        producer_id: 7,
        first_offset: Offset(2),
        marker_offset: Offset(5),
    };

    #[test]
    fn a_file_of_aborts_is_read_only_as_the_page_that_it_holds() {
        let stored = golden("log-aborts.1", || encode_aborts(PAGE, &[ABORT]));
        assert_eq!(encode_aborts(PAGE, &[ABORT]), stored);
        assert_eq!(decode_aborts(PAGE, &stored), Ok(vec![ABORT]));
        let other = AbortPage {
            last_marker: Offset(10),
            ..PAGE
        };
        assert_eq!(decode_aborts(other, &stored), Err(CodecError::Malformed));
    }

    #[test]
    fn a_checkpoint_stores_transaction_state() {
        let mut checkpoint = Checkpoint::of_start(Offset(1), Offset(1));
        let state = &mut checkpoint.producers.transactions;
        let open = OpenTransaction {
            producer_id: 7,
            epoch: 3,
            first_offset: Offset(20),
            started_ms: 1_000,
        };
        let last = LastMarker {
            epoch: 2,
            number: 11,
            offset: Offset(15),
            written_ms: 900,
            may_be_abort: true,
        };
        state.begin(open);
        state.last_markers.insert(7, last);
        state.recent_from = Offset(12);
        state.recent.push_back(RecentMarker {
            producer_id: 8,
            offset: Offset(15),
            ended: Some(open),
            previous: Some(last),
        });
        state.abort_pages.push_back(PAGE);
        state.aborts.push_back(ABORT);
        let stored = golden("log-checkpoint.4", || checkpoint.encode());
        assert_eq!(checkpoint.encode(), stored);
        assert_eq!(Checkpoint::decode(&stored), Ok(checkpoint));
    }
}
