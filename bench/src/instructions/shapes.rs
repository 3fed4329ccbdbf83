//! The requests that `instructions` counts, and the checks of their responses.

use anyhow::{Result, anyhow, ensure};
use wire::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use wire::{ApiKey, Array, BatchBuilder, Compression, Reader, Records, Writer};

use crate::fetch::{FetchLimits, Fetched, Fetcher};
use crate::filler::Filler;
use crate::groups::{self, Commit};
use crate::idempotence::ProducerId;
use crate::topic::{self, Topic};
use crate::{bounds, clock, codec};
use kafka_client::connection::Connection;

const TIMEOUT_MS: i32 = 30_000;

/// Release 0.3.0 treats recent records differently, so none may be recent, even on a fast host.
const RECORD_AGE_MS: i64 = 60_000;

const FETCH_LIMITS: FetchLimits = FetchLimits {
    partition_bytes: 1 << 20,
    bytes: 50 << 20,
};

#[derive(Clone, Copy, PartialEq)]
enum Api {
    Produce,
    Fetch,
    Metadata,
    ListOffsets,
    OffsetCommit,
}

/// One kind of request. It names every partition of a topic of its own.
pub(super) struct Shape {
    pub(super) name: &'static str,
    pub(super) tls: bool,
    api: Api,
    partitions: i32,
    /// The last partitions get no records.
    quiet_partitions: usize,
    batch_records: i32,
    record_bytes: usize,
    compression: Compression,
    acks: i16,
    keyed: bool,
    idempotent: bool,
}

const SMALL: Shape = Shape {
    name: "produce-small",
    tls: false,
    api: Api::Produce,
    partitions: 1,
    quiet_partitions: 0,
    batch_records: 1,
    record_bytes: 200,
    compression: Compression::None,
    acks: -1,
    keyed: false,
    idempotent: false,
};

const LARGE: Shape = Shape {
    name: "produce-large",
    batch_records: 64,
    record_bytes: 1000,
    ..SMALL
};

const TINY: Shape = Shape {
    name: "produce-tiny-lz4",
    compression: Compression::Lz4,
    record_bytes: 50,
    acks: 1,
    keyed: true,
    ..SMALL
};

pub(super) const SHAPES: [Shape; 18] = [
    SMALL,
    Shape {
        name: "produce-acks-1",
        acks: 1,
        ..SMALL
    },
    Shape {
        name: "produce-idempotent",
        idempotent: true,
        ..SMALL
    },
    Shape {
        name: "produce-tls",
        tls: true,
        ..SMALL
    },
    LARGE,
    Shape {
        name: "produce-lz4",
        compression: Compression::Lz4,
        batch_records: 16,
        ..LARGE
    },
    Shape {
        name: "produce-zstd",
        compression: Compression::Zstd,
        batch_records: 16,
        ..LARGE
    },
    Shape {
        name: "produce-keyed",
        partitions: 100,
        batch_records: 2,
        keyed: true,
        ..SMALL
    },
    Shape {
        name: "fetch-small",
        api: Api::Fetch,
        ..SMALL
    },
    Shape {
        name: "fetch-large",
        api: Api::Fetch,
        ..LARGE
    },
    Shape {
        name: "fetch-partitions",
        api: Api::Fetch,
        partitions: 32,
        ..SMALL
    },
    Shape {
        name: "metadata",
        api: Api::Metadata,
        partitions: 8,
        ..SMALL
    },
    Shape {
        name: "list-offsets",
        api: Api::ListOffsets,
        partitions: 8,
        ..SMALL
    },
    Shape {
        name: "offset-commit",
        api: Api::OffsetCommit,
        partitions: 8,
        ..SMALL
    },
    Shape {
        name: "fetch-quiet",
        api: Api::Fetch,
        partitions: 2001,
        quiet_partitions: 2000,
        ..SMALL
    },
    Shape {
        name: "produce-tiny-gzip",
        compression: Compression::Gzip,
        ..TINY
    },
    Shape {
        name: "produce-tiny-snappy-tls",
        compression: Compression::Snappy,
        tls: true,
        ..TINY
    },
    TINY,
];

/// Sends the requests of one shape on one connection.
pub(super) struct Load {
    shape: &'static Shape,
    fetcher: Fetcher,
    topic: Topic,
    partitions: Vec<i32>,
    batch: BatchBuilder,
    /// The batch's records after compression.
    payload: Vec<u8>,
    producer: Option<ProducerId>,
    /// The same in every partition that is not quiet.
    end_offset: i64,
    commits: i64,
}

impl Load {
    /// Does everything that may need the broker's timers.
    pub(super) async fn prepare(shape: &'static Shape, mut connection: Connection) -> Result<Self> {
        topic::create(&mut connection, shape.name, shape.partitions, &[]).await?;
        let topic = topic::find(&mut connection, shape.name).await?;
        let partitions: Vec<_> = (0..shape.partitions).collect();
        bounds::wait_led(&mut connection, shape.name, &partitions).await?;
        if shape.api == Api::OffsetCommit {
            groups::wait_loaded(&mut connection, shape.name).await?;
        }
        let producer = match shape.idempotent {
            true => Some(ProducerId::ask(&mut connection).await?),
            false => None,
        };
        let timestamp = clock::wall_clock_ms() - RECORD_AGE_MS;
        let mut filler = Filler::new(shape.record_bytes);
        let mut batch = BatchBuilder::new(timestamp);
        for number in 0..shape.batch_records {
            let key = format!("key-{number:012}");
            let key = shape.keyed.then_some(key.as_bytes());
            batch.record(timestamp, key, Some(filler.next(shape.record_bytes)), &[]);
        }
        Ok(Self {
            shape,
            fetcher: Fetcher::new(connection, &topic, FETCH_LIMITS)?,
            topic,
            partitions,
            payload: codec::compress(shape.compression, batch.records())?.into_owned(),
            batch,
            producer,
            end_offset: 0,
            commits: 0,
        })
    }

    /// Whether a count is so low that one metadata update from the controller would show in it.
    pub(super) fn is_cheap(&self) -> bool {
        let shape = self.shape;
        shape.partitions <= 8 && (shape.api != Api::Produce || shape.batch_records == 1)
    }

    pub(super) async fn delete_topic(&mut self) -> Result<()> {
        topic::delete(&mut self.fetcher.connection, self.shape.name).await
    }

    /// Sends exactly one request, and fails unless it succeeded for every partition.
    pub(super) async fn request(&mut self) -> Result<()> {
        let connection = &mut self.fetcher.connection;
        let name = self.shape.name;
        match self.shape.api {
            Api::Produce => self.produce().await,
            Api::Fetch => self.fetch().await,
            Api::Metadata => {
                let found = topic::find_now(connection, name).await?;
                let leaders = found.map_err(|why| anyhow!(why))?.leaders;
                ensure!(
                    leaders == self.topic.leaders,
                    "Metadata returned the wrong leaders"
                );
                Ok(())
            }
            Api::ListOffsets => {
                let ends =
                    bounds::offsets(connection, name, &self.partitions, bounds::LATEST).await?;
                self.check_offsets(ends.into_values().collect())
            }
            Api::OffsetCommit => {
                self.commits += 1;
                let commit = Commit {
                    group: name,
                    topic: name,
                    partitions: &self.partitions,
                    offset: self.commits,
                };
                groups::commit(connection, &commit).await
            }
        }
    }

    /// Appends one batch to every partition that is not quiet.
    pub(super) async fn produce(&mut self) -> Result<()> {
        if let Some(producer) = self.producer {
            self.batch
                .producer(producer.id, producer.epoch, self.end_offset.try_into()?);
        }
        let batch = self
            .batch
            .build_compressed(self.shape.compression, &self.payload);
        let partition = |&index| PartitionProduceData {
            index,
            records: Some(Records::from_slice(&batch)),
        };
        let partitions: Vec<_> = self.busy_partitions().iter().map(partition).collect();
        let topics = [TopicProduceData {
            name: &self.topic.name,
            topic_id: self.topic.id,
            partition_data: Array::from(&partitions),
        }];
        let request = ProduceRequest {
            acks: self.shape.acks,
            timeout_ms: TIMEOUT_MS,
            topic_data: Array::from(&topics),
            ..ProduceRequest::default()
        };
        let connection = &mut self.fetcher.connection;
        let version = self.topic.version(&connection.versions, ApiKey::Produce)?;
        let encode = |writer: &mut Writer<'_>| request.encode(writer, version);
        let decode = |reader: &mut Reader<'_>| {
            let topics = ProduceResponse::decode(reader, version)?.responses;
            let partitions = topics.iter().flat_map(|it| it.partition_responses.iter());
            partitions
                .map(|it| topic::check(it.error_code).map(|()| it.base_offset))
                .collect()
        };
        let offsets = connection
            .call(ApiKey::Produce, version, encode, decode)
            .await?;
        self.check_offsets(offsets)?;
        self.end_offset += i64::from(self.shape.batch_records);
        Ok(())
    }

    async fn fetch(&mut self) -> Result<()> {
        let mut ends = Vec::new();
        let positions = self.partitions.iter().map(|&partition| (partition, 0));
        let take = |fetched: Fetched<'_>| {
            ends.push(fetched.batches(0, |_, _| Ok(()))?);
            Ok(())
        };
        self.fetcher.fetch(positions, take).await?;
        let quiet = ends.split_off(self.busy_partitions().len().min(ends.len()));
        ensure!(
            quiet == vec![0; self.shape.quiet_partitions],
            "the response does not list every quiet partition as empty"
        );
        self.check_offsets(ends)
    }

    fn busy_partitions(&self) -> &[i32] {
        &self.partitions[..self.partitions.len() - self.shape.quiet_partitions]
    }

    fn check_offsets(&self, offsets: Vec<i64>) -> Result<()> {
        ensure!(
            offsets == vec![self.end_offset; self.busy_partitions().len()],
            "expected offset {} for {} partitions, but the response has {offsets:?}",
            self.end_offset,
            self.busy_partitions().len()
        );
        Ok(())
    }
}
