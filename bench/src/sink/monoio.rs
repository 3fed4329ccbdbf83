//! The sink's twin on monoio: the same work, as that runtime's public interface lets it be done. It has neither multishot receives nor
//! registered memory; writes are unbuffered all the same, from plain memory that is aligned by hand.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result};
use monoio::buf::{IoBuf, SliceMut};
use monoio::fs::{File, OpenOptions};
use monoio::io::{AsyncReadRent, AsyncWriteRentExt, OwnedReadHalf, OwnedWriteHalf, Splitable};
use monoio::net::{TcpListener, TcpStream};
use monoio::{IoUringDriver, RuntimeBuilder, spawn};
use monoio_io_uring::IoUring;

use super::batches::Blocks;
use super::server::{BUFFER_BYTES, Plan};
use super::twin::{AsyncRuntime, Log, RING_ENTRIES, serve};
use super::{ANSWER_BYTES, BLOCK_BYTES};

pub(super) fn run(plan: Plan) -> Result<()> {
    let mut ring = IoUring::builder();
    // As our own ring has it: a fifth less CPU for small frames.
    ring.setup_single_issuer().setup_defer_taskrun();
    RuntimeBuilder::<IoUringDriver>::new()
        .uring_builder(ring)
        .with_entries(RING_ENTRIES)
        .build()
        .context("cannot start monoio")?
        .block_on(serve::<Monoio>(plan))
}

struct Monoio;

impl AsyncRuntime for Monoio {
    type Blocks = Aligned;
    type File = File;
    type Listener = TcpListener;
    type Stream = TcpStream;
    type Reader = OwnedReadHalf<TcpStream>;
    type Writer = OwnedWriteHalf<TcpStream>;

    fn spawn(task: impl Future<Output = ()> + 'static) {
        spawn(task);
    }

    fn allocate() -> Aligned {
        let memory = vec![0; BUFFER_BYTES + BLOCK_BYTES];
        let from = memory.as_ptr().align_offset(BLOCK_BYTES);
        Aligned { memory, from }
    }

    async fn open(path: &Path, flags: i32) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.write(true).custom_flags(libc::O_DIRECT | flags);
        options.open(path).await
    }

    async fn write(log: &Log<Self>, file: &File) -> io::Error {
        let mut spare = Self::allocate();
        loop {
            let batch = log.take(spare).await;
            let Aligned { memory, from } = batch.blocks;
            let blocks = memory.slice(from..from + batch.bytes);
            let (result, blocks) = file.write_all_at(blocks, batch.position).await;
            if let Err(error) = result {
                return error;
            }
            let memory = blocks.into_inner();
            spare = Aligned { memory, from };
            log.written(batch.end);
        }
    }

    fn bind(address: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
        let listener = TcpListener::bind(address)?;
        listener.local_addr().map(|address| (listener, address))
    }

    async fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
        listener.accept().await.map(|(stream, _)| stream)
    }

    fn split(stream: TcpStream) -> io::Result<(Self::Reader, Self::Writer)> {
        stream.set_nodelay(true).map(|()| stream.into_split())
    }

    async fn read(
        reader: &mut Self::Reader,
        buffer: Box<[u8]>,
        room: Range<usize>,
    ) -> io::Result<(Box<[u8]>, usize)> {
        let room = SliceMut::new(buffer, room.start, room.end);
        let (received, room) = reader.read(room).await;
        Ok((room.into_inner(), received?))
    }

    async fn send(writer: &mut Self::Writer, bytes: [u8; ANSWER_BYTES]) -> io::Result<()> {
        writer.write_all(Box::new(bytes)).await.0.map(drop)
    }
}

/// Memory with one block to spare, used from the first address in it that is a multiple of a block.
struct Aligned {
    memory: Vec<u8>,
    from: usize,
}

impl Blocks for Aligned {
    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.from..][..BUFFER_BYTES]
    }
}
