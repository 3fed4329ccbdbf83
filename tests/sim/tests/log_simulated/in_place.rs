//! Batches that are received into the buffers of their log.

use dataplane_base::io::{BLOCK_BYTES, BufferLoan, Slice};
use dataplane_log::log::Level;
use wire::{Reader, Scratch};

use super::*;

/// A batch as a connection holds it.
pub(super) struct Received {
    head: Vec<u8>,
    in_place: Vec<Slice>,
    _loan: BufferLoan,
}

impl Received {
    pub(super) fn new(log: &Log<SimIo>, batch: &[u8]) -> Option<Received> {
        let mut loan = log.appender().lend_buffers(batch.len(), 0)?;
        let (head, mut rest) = batch.split_at(loan.head_bytes());
        let mut in_place = Vec::new();
        while let Some((mut buffer, bytes)) = loan.next_buffer() {
            buffer.extend_from_slice(rest.split_off(..bytes).unwrap());
            in_place.push(loan.filled(buffer));
        }
        assert!(rest.is_empty());
        Some(Received {
            head: head.to_vec(),
            in_place,
            _loan: loan,
        })
    }

    pub(super) fn try_append(
        self,
        log: &Log<SimIo>,
        acknowledgement: Acknowledgement,
    ) -> Result<Appended, AppendError> {
        let mut parts = vec![&self.head[..]];
        parts.extend(self.in_place.iter().map(|slice| &slice[..]));
        let scratch = Scratch::new();
        let mut reader = Reader::fragments(&parts, &scratch);
        let records = reader.read_records(reader.remaining()).unwrap();
        try_append_records(log, &records, acknowledgement)
    }
}

const VALUE_BYTES: usize = 100_000;

async fn open_lending(io: &SimIo) -> (Rc<LogShared>, Log<SimIo>) {
    let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
    shared.in_place.set_limit(4);
    let log = open_beside(io, &shared, DIRECTORY, durable()).await;
    (shared, log)
}

fn receive(log: &Log<SimIo>, number: u64) -> Option<Received> {
    Received::new(log, &one(&value(number, VALUE_BYTES)))
}

fn append_received(log: &Log<SimIo>, received: Option<Received>) -> Offset {
    let appended = (received.unwrap()).try_append(log, Acknowledgement::AfterFlush);
    appended.unwrap().next_offset
}

#[test]
fn only_the_first_block_is_copied_unless_another_batch_comes_first() {
    let io = simulation(1).boot(HOST);
    let work = async {
        let (shared, log) = open_lending(&io).await;
        append(&log, &one(&value(0, 100))).await;
        shared.take_write_counts();
        let first = receive(&log, 1);
        let second = receive(&log, 2);
        assert!(receive(&log, 3).is_none(), "the limit is reached");
        append_received(&log, first);
        assert!(shared.take_write_counts().copied_bytes < BLOCK_BYTES as u64);
        append_received(&log, second);
        let counts = shared.take_write_counts();
        assert_eq!(counts.copied_bytes, counts.appended_bytes);
        drop(receive(&log, 3).unwrap());
        assert!(!shared.in_place.has_filled());

        log.close().await.unwrap();
        let log = open(&io, durable()).await;
        let found = read_from(&log, Offset(1), 1 << 20).await;
        assert!(found == [(1, value(1, VALUE_BYTES)), (2, value(2, VALUE_BYTES))]);
    };
    io.run(work).unwrap();
}

#[test]
fn a_batch_is_written_beside_the_one_before() {
    let simulation = simulation(1);
    let io = simulation.boot(HOST);
    let work = async {
        let (shared, log) = open_lending(&io).await;
        // The segment's extents grow with it, and a write never waits for one after these.
        for _ in 0..3 {
            append(&log, &one(&value(0, VALUE_BYTES))).await;
        }
        let end = append_received(&log, receive(&log, 0));
        log.wait(end, Level::Flushed).await.unwrap();
        simulation.slow_disk(HOST, 300_000);
        append_received(&log, receive(&log, 1));
        io.sleep_until(io.now().after_ms(1)).await;
        shared.take_write_counts();
        append_received(&log, receive(&log, 2));
        io.sleep_until(io.now().after_ms(1)).await;
        assert_eq!(log.flushed(), end);
        assert!(shared.take_write_counts().segment_bytes > (VALUE_BYTES - BLOCK_BYTES) as u64);
    };
    io.run(work).unwrap();
}
