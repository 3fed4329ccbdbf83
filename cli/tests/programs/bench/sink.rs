//! The sink and its client as two processes: everything sent is answered, and what is no frame ends one connection
//! and nothing else.

#![allow(
    clippy::unwrap_used,
    reason = "a test panics on whatever it does not expect"
)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use wire::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use wire::{ApiKey, Array, BatchBuilder, ErrorCode, Reader, Records, RequestHeader, Writer};

const PROGRAM: &str = env!("CARGO_BIN_EXE_millrace-bench");

const RUNTIMES: [&str; 3] = ["ring", "monoio", "glommio"];
const SENT_BYTES_MAX: usize = 4 << 20;

struct Sink {
    process: Child,
    port: String,
    file: PathBuf,
}

impl Sink {
    fn start(mode: &str) -> Self {
        Self::start_with(mode, &[])
    }

    fn start_with(mode: &str, more: &[&str]) -> Self {
        static SINKS: AtomicU32 = AtomicU32::new(0);
        let number = SINKS.fetch_add(1, Ordering::Relaxed);
        let name = format!("millrace-sink-{}-{number}", std::process::id());
        // A file system in memory would hide what unbuffered writes need.
        let file = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
        let mut process = Command::new(PROGRAM)
            .args(["sink", "--port", "0", "--mode", mode])
            .args(["--file-bytes", "16m"])
            .args(more)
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

    fn load(&self, more: &[&str]) -> Output {
        let mut command = Command::new(PROGRAM);
        command.args(["sink-load", "--port", &self.port]);
        command.args(more).output().unwrap()
    }

    fn connect(&self) -> TcpStream {
        TcpStream::connect(format!("127.0.0.1:{}", self.port)).unwrap()
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        // The memory mode makes none.
        let _ = std::fs::remove_file(&self.file);
    }
}

fn frame(payload: &[u8]) -> Vec<u8> {
    let length = payload.len() as u32;
    let crc = crc32c::crc32c(payload);
    [&length.to_le_bytes()[..], &crc.to_le_bytes(), payload].concat()
}

#[test]
fn every_frame_of_every_size_is_answered_in_every_mode() {
    let modes = |runtime| ["plain", "dsync", "memory"].map(|mode| (runtime, mode));
    for (runtime, mode) in RUNTIMES.into_iter().flat_map(modes) {
        let sink = Sink::start_with(mode, &["--runtime", runtime]);
        for (frame_bytes, bytes) in [
            ("200", "1m"),
            ("5000", "8m"),
            ("100k", "40m"),
            ("1m", "40m"),
        ] {
            let output = sink.load(&["--frame-bytes", frame_bytes, "--bytes", bytes]);
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success(),
                "{runtime} {mode} {frame_bytes}: {stderr}"
            );
        }
    }
}

#[test]
fn followers_have_every_frame_that_is_answered() {
    let mut followers = [Sink::start("plain"), Sink::start("dsync")];
    let ports = format!("{},{}", followers[0].port, followers[1].port);
    let leader = Sink::start_with("plain", &["--followers", &ports]);
    for frame_bytes in ["200", "64k", "1m"] {
        let one_connection = ["--connections", "1", "--bytes", "4m"];
        let output = leader.load(&[&["--frame-bytes", frame_bytes][..], &one_connection].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{frame_bytes}: {stderr}");
    }
    // Each connection has the next log in turn, on all three.
    let written = std::fs::read(&leader.file).unwrap();
    assert!(written.iter().any(|byte| *byte != 0));
    for follower in &followers {
        assert!(std::fs::read(&follower.file).unwrap() == written);
    }
    followers[1].process.kill().unwrap();
    let output = leader.load(&["--bytes", "4m"]);
    assert!(!output.status.success());
}

/// Frames that fill a buffer to its last byte, each stored before the next comes: the log once stopped for good there.
#[test]
fn frames_that_fill_a_buffer_exactly_are_all_answered() {
    let sink = Sink::start("plain");
    let one_at_a_time = ["--in-flight", "1", "--connections", "1"];
    let sizes = ["--frame-bytes", "1k", "--bytes", "2m"];
    let output = sink.load(&[sizes, one_at_a_time].concat());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
}

#[test]
fn frames_at_a_rate_are_all_sent_and_take_as_long_as_the_rate_says() {
    let sink = Sink::start("dsync");
    let json = sink.file.with_extension("json");
    let json_path = json.to_str().unwrap();
    // The last of 2000 frames is due after 1.999 s.
    let rate = [
        "--frames-per-second",
        "1000",
        "--bytes",
        "2000k",
        "--json",
        json_path,
    ];
    let output = sink.load(&[&["--frame-bytes", "1k", "--connections", "3"], &rate[..]].concat());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    let report: serde_json::Value = serde_json::from_slice(&std::fs::read(&json).unwrap()).unwrap();
    std::fs::remove_file(&json).unwrap();
    assert_eq!(report["requests"], 2000);
    assert!(report["seconds"].as_f64().unwrap() >= 1.99);
    assert!(report["generator_late_ms_max"].is_number());
}

#[test]
fn frames_lie_in_the_file_as_they_were_sent() {
    let sink = Sink::start("plain");
    let mut stream = sink.connect();
    let sent: Vec<u8> = (0..9_000)
        .map(|index| index as u8)
        .flat_map(|byte| frame(&[byte; 700]))
        .collect();
    stream.write_all(&sent).unwrap();
    let mut answer = [0; 8];
    while u64::from_le_bytes(answer) < 9_000 {
        stream.read_exact(&mut answer).unwrap();
    }
    // The first connection's log is one of four parts of the file, each written from its start, over and over.
    let file = std::fs::read(&sink.file).unwrap();
    let part = 4 << 20;
    let rest = &sent[part..];
    let written = file.chunks(part).any(|log| {
        log[..rest.len()] == *rest && log[rest.len() + 4096..] == sent[rest.len() + 4096..part]
    });
    assert!(written);
}

/// Large frames are gathered, and so is whatever comes right behind one.
#[test]
fn frames_of_mixed_sizes_lie_in_the_file_as_they_were_sent() {
    let sent: Vec<u8> = [1_000_000, 10, 200_000, 300, 0, 70_000, 500_000, 400_000, 9]
        .iter()
        .enumerate()
        .flat_map(|(number, bytes)| frame(&vec![number as u8 + 1; *bytes]))
        .collect();
    for runtime in RUNTIMES {
        let sink = Sink::start_with("plain", &["--runtime", runtime]);
        let mut stream = sink.connect();
        stream.write_all(&sent).unwrap();
        let mut answer = [0; 8];
        while u64::from_le_bytes(answer) < 9 {
            stream.read_exact(&mut answer).unwrap();
        }
        let file = std::fs::read(&sink.file).unwrap();
        let found = file.chunks(4 << 20).any(|log| log.starts_with(&sent));
        assert!(found, "{runtime}");
    }
}

#[test]
fn what_is_no_frame_ends_its_connection_alone() {
    let mut damaged = frame(b"payload");
    *damaged.last_mut().unwrap() ^= 1;
    // One that is received into a buffer of its own.
    let mut large = frame(&[1; 1_000_000]);
    *large.last_mut().unwrap() ^= 1;
    for runtime in RUNTIMES {
        let sink = Sink::start_with("memory", &["--runtime", runtime]);
        for bytes in [&damaged, &large, &vec![0xff; 8]] {
            let mut stream = sink.connect();
            stream.write_all(bytes).unwrap();
            assert_eq!(stream.read(&mut [0; 8]).unwrap_or(0), 0);
        }
        assert!(sink.load(&["--bytes", "1m"]).status.success());
    }
}

/// What a sink sends from memory, every time from its start.
fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|index| (index * 31 / 8) as u8).collect()
}

#[test]
fn a_sending_sink_answers_each_request_with_the_bytes_it_asked_for() {
    let sink = Sink::start("send");
    let mut stream = sink.connect();
    let wanted = [1, 200, 65_536, 0, SENT_BYTES_MAX, 3];
    let requests: Vec<u8> = wanted
        .iter()
        .flat_map(|bytes| (*bytes as u64).to_le_bytes())
        .collect();
    // A request may come in parts.
    let (first, rest) = requests.split_at(11);
    stream.write_all(first).unwrap();
    let mut received = vec![0; 1];
    stream.read_exact(&mut received).unwrap();
    assert_eq!(received, pattern(1));
    stream.write_all(rest).unwrap();
    for bytes in &wanted[1..] {
        received.resize(*bytes, 0);
        stream.read_exact(&mut received).unwrap();
        assert!(received == pattern(*bytes), "{bytes} bytes");
    }
}

#[test]
fn a_sending_sink_refuses_to_send_more_than_it_has() {
    let sink = Sink::start("send");
    let mut stream = sink.connect();
    let request = SENT_BYTES_MAX as u64 + 1;
    stream.write_all(&request.to_le_bytes()).unwrap();
    assert_eq!(stream.read(&mut [0; 8]).unwrap_or(0), 0);
}

#[test]
fn every_request_of_every_size_is_answered_by_a_sending_sink() {
    let sink = Sink::start("send");
    let pid = sink.process.id().to_string();
    for (frame_bytes, bytes) in [("1", "10k"), ("200", "1m"), ("64k", "40m"), ("4m", "200m")] {
        let sizes = ["--frame-bytes", frame_bytes, "--bytes", bytes];
        let output = sink.load(&[&["--receive", "--pid", &pid][..], &sizes].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{frame_bytes}: {stderr}");
    }
}

#[test]
fn a_sink_that_dies_is_one_line_with_partial_results() {
    let mut sink = Sink::start("memory");
    let loading = Command::new(PROGRAM)
        .args(["sink-load", "--port", &sink.port, "--seconds", "60"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // The client cannot be asked whether it has begun; whenever the sink dies, the client must end.
    sink.process.kill().unwrap();
    let output = loading.wait_with_output().unwrap();
    assert!(!output.status.success());
    assert_eq!(
        output.stderr.iter().filter(|byte| **byte == b'\n').count(),
        1
    );
    sink.process.wait().unwrap();
}

#[test]
fn a_sink_without_a_file_or_a_port_says_so() {
    let sink = Sink::start("memory");
    for arguments in [
        &["sink", "--port", "0"][..],
        &["sink", "--port", "0", "--data", "/nowhere/file"],
        &["sink", "--port", &sink.port, "--mode", "memory"],
        &["sink-load", "--port", &sink.port, "--frame-bytes", "4m"],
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
    let sink = Sink::start("kafka");
    let stream = &mut sink.connect();
    assert_eq!(create_topic(stream, 2), 0);
    assert_eq!(produce(stream, 0, &batch_of_two(0, b"first")), (0, 0));
    assert_eq!(produce(stream, 1, &batch_of_two(0, b"other")), (0, 0));
    // It takes several reads.
    let mut large = batch_of_two(2, &pattern(1 << 20));
    assert_eq!(produce(stream, 0, &large), (0, 2));
    wire::stamp_offset_and_epoch(&mut large, 2, 0);
    let file = std::fs::read(&sink.file).unwrap();
    let mut blocks = (0..file.len()).step_by(4096);
    assert!(blocks.any(|start| file[start..].starts_with(&large)));
}

#[test]
fn the_floor_refuses_bad_input_and_keeps_serving() {
    let sink = Sink::start("kafka");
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
