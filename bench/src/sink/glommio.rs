//! The sink's twin on glommio: the same work, as that runtime's public interface lets it be done. Sockets are polled and read by plain
//! system calls; writes are unbuffered, from memory that it registers.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;

use anyhow::{Result, anyhow};
use futures::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use glommio::io::{DmaBuffer, DmaFile, OpenOptions};
use glommio::net::{TcpListener, TcpStream};
use glommio::{LocalExecutorBuilder, Placement, allocate_dma_buffer, spawn_local};

use super::ANSWER_BYTES;
use super::batches::Blocks;
use super::server::{BUFFER_BYTES, Plan};
use super::twin::{AsyncRuntime, Log, RING_ENTRIES, serve};

/// One that is being written, one that is being filled, and one that is being replaced.
const BUFFERS_PER_LOG: usize = 3;

pub(super) fn run(plan: Plan) -> Result<()> {
    LocalExecutorBuilder::new(Placement::Unbound)
        .ring_depth(RING_ENTRIES as usize)
        .io_memory(BUFFER_BYTES * BUFFERS_PER_LOG * plan.logs as usize)
        .make()
        .map_err(|error| anyhow!("cannot start glommio: {error}"))?
        .run(serve::<Glommio>(plan))
}

struct Glommio;

impl AsyncRuntime for Glommio {
    type Blocks = DmaBuffer;
    type File = DmaFile;
    type Listener = TcpListener;
    type Stream = TcpStream;
    type Reader = ReadHalf<TcpStream>;
    type Writer = WriteHalf<TcpStream>;

    fn spawn(task: impl Future<Output = ()> + 'static) {
        spawn_local(task).detach();
    }

    fn allocate() -> DmaBuffer {
        allocate_dma_buffer(BUFFER_BYTES)
    }

    async fn open(path: &Path, flags: i32) -> io::Result<DmaFile> {
        let mut options = OpenOptions::new();
        options.write(true).read(true).custom_flags(flags);
        Ok(options.dma_open(path).await?)
    }

    async fn write(log: &Log<Self>, file: &DmaFile) -> io::Error {
        loop {
            let mut batch = log.take(Self::allocate()).await;
            batch.blocks.trim_to_size(batch.bytes);
            match file.write_at(batch.blocks, batch.position).await {
                Ok(written) if written == batch.bytes => log.written(batch.end),
                Ok(_) => return io::ErrorKind::WriteZero.into(),
                Err(error) => return error.into(),
            }
        }
    }

    fn bind(address: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        let listener = TcpListener::bind(address)?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    }

    async fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
        Ok(listener.accept().await?)
    }

    fn split(stream: TcpStream) -> io::Result<(Self::Reader, Self::Writer)> {
        stream.set_nodelay(true)?;
        Ok(stream.split())
    }

    async fn read(
        reader: &mut Self::Reader,
        mut buffer: Box<[u8]>,
        room: Range<usize>,
    ) -> io::Result<(Box<[u8]>, usize)> {
        let received = reader.read(&mut buffer[room]).await?;
        Ok((buffer, received))
    }

    async fn send(writer: &mut Self::Writer, bytes: [u8; ANSWER_BYTES]) -> io::Result<()> {
        writer.write_all(&bytes).await
    }
}

impl Blocks for DmaBuffer {
    fn bytes_mut(&mut self) -> &mut [u8] {
        self.as_bytes_mut()
    }
}
