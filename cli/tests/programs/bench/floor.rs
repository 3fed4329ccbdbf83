//! `sink`, the floor, as a process.

#![allow(
    clippy::unwrap_used,
    reason = "a test panics on whatever it does not expect"
)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use wire::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use wire::{ApiKey, Array, BatchBuilder, ErrorCode, Reader, Records, RequestHeader, Writer};

const PROGRAM: &str = env!("CARGO_BIN_EXE_millrace-bench");

struct Sink {
    process: Child,
    port: String,
    file: PathBuf,
}

impl Sink {
    fn start() -> Self {
        static SINKS: AtomicU32 = AtomicU32::new(0);
        let number = SINKS.fetch_add(1, Ordering::Relaxed);
        let name = format!("millrace-sink-{}-{number}", std::process::id());
        // A file system in memory would hide what unbuffered writes need.
        let file = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
        let mut process = Command::new(PROGRAM)
            .args(["sink", "--port", "0", "--mode", "kafka"])
            .args(["--file-bytes", "16m"])
            .arg("--data")
            .arg(&file)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.as_mut().unwrap())
            .read_line(&mut line)
            .unwrap();
        let address = line.strip_prefix("listening on 127.0.0.1:").unwrap();
        let (port, _) = address.split_once(',').unwrap();
        let port = port.to_owned();
        Self {
            process,
            port,
            file,
        }
    }

    fn connect(&self) -> TcpStream {
        TcpStream::connect(format!("127.0.0.1:{}", self.port)).unwrap()
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        std::fs::remove_file(&self.file).unwrap();
    }
}

#[test]
fn a_sink_without_a_file_or_a_port_says_so() {
    let sink = Sink::start();
    for arguments in [
        &["sink", "--port", "0"][..],
        &["sink", "--port", "0", "--data", "/nowhere/file"],
        &[
            "sink",
            "--port",
            &sink.port,
            "--file-bytes",
            "16m",
            "--data",
            sink.file.to_str().unwrap(),
        ],
    ] {
        let output = Command::new(PROGRAM).args(arguments).output().unwrap();
        assert!(!output.status.success());
        assert_eq!(String::from_utf8_lossy(&output.stderr).lines().count(), 1);
    }
}

/// Sends a Kafka request and returns the response behind its header.
fn call(
    stream: &mut TcpStream,
    api: ApiKey,
    api_version: i16,
    message: impl FnOnce(&mut Writer<'_>),
) -> Vec<u8> {
    let mut request = Vec::new();
    let mut writer = Writer::new(&mut request);
    let start = writer.start_frame();
    let header = RequestHeader {
        api_key: api as i16,
        api_version,
        correlation_id: 7,
        client_id: None,
    };
    header.encode(&mut writer).unwrap();
    message(&mut writer);
    writer.end_frame(start).unwrap();
    stream.write_all(&request).unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response).unwrap();
    assert_eq!(response[..4], 7_i32.to_be_bytes());
    response.split_off(4)
}

fn create_topic(stream: &mut TcpStream, num_partitions: i32) -> i16 {
    let topics = [CreatableTopic {
        name: "floor",
        num_partitions,
        ..CreatableTopic::default()
    }];
    let request = CreateTopicsRequest {
        topics: Array::from(&topics),
        ..CreateTopicsRequest::default()
    };
    let encode = |writer: &mut Writer<'_>| request.encode(writer, 2).unwrap();
    let bytes = call(stream, ApiKey::CreateTopics, 2, encode);
    let response = CreateTopicsResponse::decode(&mut Reader::new(&bytes), 2).unwrap();
    response.topics.iter().next().unwrap().error_code
}

/// Returns the error code and the base offset.
fn produce(stream: &mut TcpStream, index: i32, batch: &[u8]) -> (i16, i64) {
    let records = Some(Records::from_slice(batch));
    let partitions = [PartitionProduceData { index, records }];
    let topics = [TopicProduceData {
        name: "floor",
        partition_data: Array::from(&partitions),
        ..TopicProduceData::default()
    }];
    let request = ProduceRequest {
        acks: -1,
        topic_data: Array::from(&topics),
        ..ProduceRequest::default()
    };
    let encode = |writer: &mut Writer<'_>| request.encode(writer, 3).unwrap();
    let bytes = call(stream, ApiKey::Produce, 3, encode);
    let response = ProduceResponse::decode(&mut Reader::new(&bytes), 3).unwrap();
    let topic = response.responses.iter().next().unwrap();
    let partition = topic.partition_responses.iter().next().unwrap();
    (partition.error_code, partition.base_offset)
}

fn batch_of_two(base_sequence: i32, value: &[u8]) -> Vec<u8> {
    BatchBuilder::new(1)
        .producer(0, 0, base_sequence)
        .record(1, None, Some(value), &[])
        .record(1, None, Some(value), &[])
        .build()
}

#[test]
fn the_floor_assigns_offsets_and_writes_a_batch_before_it_responds() {
    let sink = Sink::start();
    let stream = &mut sink.connect();
    assert_eq!(create_topic(stream, 2), 0);
    assert_eq!(produce(stream, 0, &batch_of_two(0, b"first")), (0, 0));
    assert_eq!(produce(stream, 1, &batch_of_two(0, b"other")), (0, 0));
    // It takes several reads.
    let mut large = batch_of_two(2, &Vec::from_iter((0..=250).cycle().take(1 << 20)));
    assert_eq!(produce(stream, 0, &large), (0, 2));
    wire::stamp_offset_and_epoch(&mut large, 2, 0);
    let file = std::fs::read(&sink.file).unwrap();
    let mut blocks = (0..file.len()).step_by(4096);
    assert!(blocks.any(|start| file[start..].starts_with(&large)));
}

#[test]
fn the_floor_refuses_bad_input_and_keeps_serving() {
    let sink = Sink::start();
    let stream = &mut sink.connect();
    for count in [-1, 0, i32::MAX] {
        let refused = ErrorCode::InvalidPartitions as i16;
        assert_eq!(create_topic(stream, count), refused);
    }
    assert_eq!(create_topic(stream, 1), 0);
    let good = batch_of_two(0, b"value");
    assert_eq!(produce(stream, 0, &good), (0, 0));
    let mut corrupt = batch_of_two(2, b"value");
    *corrupt.last_mut().unwrap() ^= 1;
    let gap = batch_of_two(3, b"value");
    // Its CRC is right, but its record is longer than the batch.
    let overlong = BatchBuilder::new(1)
        .record(1, None, None, &[])
        .build_compressed(wire::Compression::None, &[0x7e, 0]);
    for (index, batch, error) in [
        (0, &corrupt[..], ErrorCode::CorruptMessage),
        (0, &good[..30], ErrorCode::InvalidRecord),
        (0, &overlong[..], ErrorCode::InvalidRecord),
        (0, &gap[..], ErrorCode::OutOfOrderSequenceNumber),
        (1, &good[..], ErrorCode::UnknownTopicOrPartition),
        (-1, &good[..], ErrorCode::UnknownTopicOrPartition),
    ] {
        assert_eq!(produce(stream, index, batch), (error as i16, -1));
    }
    let fetch = [0, 0, 0, 10, 0, 1, 0, 4, 0, 0, 0, 0, 0xff, 0xff];
    let truncated_produce = [0, 0, 0, 10, 0, 0, 0, 3, 0, 0, 0, 0, 0xff, 0xff];
    for request in [&[0xff; 4][..], &[0x7f; 4], &fetch, &truncated_produce] {
        let mut other = sink.connect();
        other.write_all(request).unwrap();
        assert_eq!(other.read(&mut [0]).unwrap(), 0, "{request:?}");
    }
    assert_eq!(produce(stream, 0, &batch_of_two(2, b"value")), (0, 2));
}
