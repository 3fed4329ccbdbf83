//! The few requests that an operator's commands send to brokers, as any Kafka client would: in old versions, which have the plainest form.
//!
//! What a broker does for a group's client, only it can do: it knows who is in the group, and where logs end.

use anyhow::{Context, anyhow, bail, ensure};
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 64 << 20;
const ANONYMOUS: &str = "this command connects without TLS or a login, so on a secured cluster use `millrace group` with --command-config";

/// A connection to one broker.
pub(super) struct Broker {
    stream: TcpStream,
    address: String,
}

/// What a request says behind its header.
#[derive(Default)]
pub(super) struct Body(Vec<u8>);

/// What is left of an answer. Every length is checked against that.
pub(super) struct Reader<'a>(&'a [u8]);

impl Broker {
    pub(super) async fn connect(image: &MetadataImage, id: BrokerId) -> anyhow::Result<Broker> {
        let record = image.brokers.get(&id);
        let record = record.with_context(|| format!("broker {id} is not registered"))?;
        let address = format!("{}:{}", record.host, record.port);
        let connecting = timeout(ANSWER_TIME_MAX, control_api::resolver::connect(&address)).await;
        let stream = connecting
            .with_context(|| format!("timed out connecting to broker {id} at {address}"))?
            .with_context(|| format!("cannot connect to broker {id} at {address}"))?;
        Ok(Broker { stream, address })
    }

    /// The answer's body.
    pub(super) async fn ask(
        &mut self,
        api: i16,
        version: i16,
        body: Body,
    ) -> anyhow::Result<Vec<u8>> {
        let answer = timeout(ANSWER_TIME_MAX, self.exchange(api, version, body)).await;
        answer
            .with_context(|| format!("request to {} timed out", self.address))?
            .map_err(|error| anyhow!("request to {} failed: {error:#}; {ANONYMOUS}", self.address))
    }

    async fn exchange(&mut self, api: i16, version: i16, body: Body) -> anyhow::Result<Vec<u8>> {
        const CORRELATION: i32 = 1;
        let header = Body::default()
            .i16(api)
            .i16(version)
            .i32(CORRELATION)
            .text("millrace-controller");
        let request = [header.0, body.0].concat();
        let length = i32::try_from(request.len()).context("the request is too long")?;
        self.stream.write_all(&length.to_be_bytes()).await?;
        self.stream.write_all(&request).await?;
        let length = usize::try_from(self.stream.read_i32().await?).unwrap_or(usize::MAX);
        ensure!(
            length <= ANSWER_BYTES_MAX,
            "the response is too large: {length} bytes"
        );
        let mut answer = Vec::new();
        (&mut self.stream)
            .take(length as u64)
            .read_to_end(&mut answer)
            .await?;
        ensure!(
            answer.len() == length,
            "the connection closed in the middle of a response"
        );
        let mut reader = Reader::new(&answer);
        ensure!(
            reader.i32()? == CORRELATION,
            "the response has the wrong correlation id"
        );
        Ok(reader.0.to_vec())
    }
}

impl Body {
    pub(super) fn i16(mut self, number: i16) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    pub(super) fn i32(mut self, number: i32) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    pub(super) fn i64(mut self, number: i64) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    /// At most 32 KB, as every name here is.
    pub(super) fn text(self, text: &str) -> Self {
        let length = i16::try_from(text.len()).unwrap_or(i16::MAX);
        let mut body = self.i16(length);
        body.0.extend(text.bytes().take(length as usize));
        body
    }

    pub(super) fn array<T>(
        self,
        items: impl ExactSizeIterator<Item = T>,
        write: impl Fn(Body, T) -> Body,
    ) -> Self {
        let count = i32::try_from(items.len()).unwrap_or(i32::MAX);
        items.fold(self.i32(count), write)
    }
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Reader(bytes)
    }

    fn take(&mut self, count: usize) -> anyhow::Result<&'a [u8]> {
        let Some((taken, rest)) = self.0.split_at_checked(count) else {
            bail!("the response is truncated");
        };
        self.0 = rest;
        Ok(taken)
    }

    fn number<const N: usize>(&mut self) -> anyhow::Result<[u8; N]> {
        Ok(self.take(N)?.try_into()?)
    }

    pub(super) fn i16(&mut self) -> anyhow::Result<i16> {
        Ok(i16::from_be_bytes(self.number()?))
    }

    pub(super) fn i32(&mut self) -> anyhow::Result<i32> {
        Ok(i32::from_be_bytes(self.number()?))
    }

    pub(super) fn i64(&mut self) -> anyhow::Result<i64> {
        Ok(i64::from_be_bytes(self.number()?))
    }

    pub(super) fn text(&mut self) -> anyhow::Result<String> {
        let length = usize::try_from(self.i16()?).unwrap_or(0);
        Ok(String::from_utf8_lossy(self.take(length)?).into_owned())
    }

    pub(super) fn bytes(&mut self) -> anyhow::Result<&'a [u8]> {
        let length = usize::try_from(self.i32()?).unwrap_or(0);
        self.take(length)
    }

    pub(super) fn array<T>(
        &mut self,
        read: impl Fn(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<Vec<T>> {
        // Nothing is kept for what is only claimed.
        (0..self.i32()?).map(|_| read(self)).collect()
    }
}

/// An error code as an operator reads it: those that these requests are answered with.
pub(super) fn check(code: i16) -> anyhow::Result<()> {
    let why = match code {
        0 => return Ok(()),
        3 => "the topic or partition does not exist",
        5 | 6 => "the partition has no leader, or its leader changed: try again",
        14 => "the coordinator is still loading the group: try again",
        15 | 16 => "the group has no coordinator, or its coordinator changed: try again",
        25 | 68 => "the group has members: stop them first",
        29 | 30 => bail!("permission denied; {ANONYMOUS}"),
        69 => "the group does not exist",
        other => bail!("the broker returned Kafka error code {other}"),
    };
    bail!(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_what_is_cut_off_is_an_error() {
        let texts = ["a", "bc"];
        let body = Body::default()
            .i16(-2)
            .i64(1 << 40)
            .array(texts.iter(), |body, text| body.text(text));
        let read = |bytes: &[u8]| {
            let mut reader = Reader::new(bytes);
            anyhow::Ok((reader.i16()?, reader.i64()?, reader.array(Reader::text)?))
        };
        let texts = texts.map(str::to_owned).to_vec();
        assert_eq!(read(&body.0).unwrap(), (-2, 1 << 40, texts));
        for end in 0..body.0.len() {
            assert!(read(&body.0[..end]).is_err(), "{end}");
        }
        let claims = Body::default().i32(i32::MAX);
        assert!(Reader::new(&claims.0).array(Reader::i64).is_err());
    }
}
