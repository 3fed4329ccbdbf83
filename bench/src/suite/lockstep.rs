//! A broker under callgrind whose clock and shard move only on command, so that counts repeat.
//! `bench/valgrind/lockstep.h` is the other end.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use monoio::io::{AsyncReadRentExt, AsyncWriteRentExt};
use monoio::net::{TcpListener, TcpStream};

use super::callgrind::{self, Counts, parse_shard};
use super::children::Program;
use super::cluster::entries;
use super::lab::Lab;
use kafka_client::connection::within;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
const COMMAND_TIME_MAX: Duration = Duration::from_secs(60);

/// Callgrind counts `rep movsb` and `rep stosb` once per byte, so copies would hide all other work.
const VECTOR_COPIES: &str =
    "glibc.cpu.x86_rep_movsb_threshold=0x40000000:glibc.cpu.x86_rep_stosb_threshold=0x40000000";

#[derive(Clone, Copy)]
#[repr(u8)]
enum Command {
    Tick = b'T',
    Resume = b'C',
    Hold = b'H',
    Release = b'R',
    Zero = b'Z',
    Dump = b'D',
}

pub(super) struct Lockstep {
    commands: TcpStream,
    directory: PathBuf,
    preload_name: String,
    dumps: u32,
}

impl Lockstep {
    /// The command line of a broker that connects to `listener`.
    pub(super) fn broker(lab: &Lab, listener: &TcpListener) -> Result<Program> {
        let port = listener.local_addr()?.port();
        let program = callgrind::broker(lab, &lab.scratch, "--quiet --collect-atstart=no")?;
        Ok(program
            .args("--io uring --memory 2GiB --tail-mib 128")
            .with("GLIBC_TUNABLES", VECTOR_COPIES)
            .with("BENCH_LOCKSTEP_PORT", port.to_string()))
    }

    pub(super) async fn accept(lab: &Lab, listener: &TcpListener) -> Result<Self> {
        let accepted = within(CONNECT_TIME_MAX, listener.accept()).await;
        let advice = "the --preload library did not connect; rebuild it from bench/valgrind";
        let commands = accepted.context(advice)??.0;
        commands.set_nodelay(true)?;
        Ok(Self {
            commands,
            directory: lab.scratch.clone(),
            preload_name: callgrind::preload_name(lab)?,
            dumps: 0,
        })
    }

    /// Moves the broker's clock to the next full second, and stops it there.
    pub(super) async fn tick(&mut self) -> Result<()> {
        self.call(Command::Tick).await
    }

    /// Lets the clock run again, from where it stopped.
    pub(super) async fn resume(&mut self) -> Result<()> {
        self.call(Command::Resume).await
    }

    /// Runs one request. The shard is idle before it, and wakes only after all of it was sent.
    pub(super) async fn step(&mut self, request: impl Future<Output = Result<()>>) -> Result<()> {
        self.call(Command::Hold).await?;
        // The futures are polled in order, so the kernel gets the request before the release.
        futures::future::try_join(request, self.send(Command::Release)).await?;
        Ok(())
    }

    pub(super) async fn start_count(&mut self) -> Result<()> {
        self.call(Command::Zero).await
    }

    /// Also moves callgrind's output to `profile`.
    pub(super) async fn finish_count(&mut self, profile: &Path) -> Result<Counts> {
        self.call(Command::Dump).await?;
        self.dumps += 1;
        // The name ends with valgrind's number for the shard's thread.
        let prefix = format!("{}-", self.dumps);
        let is_dump = |path: &PathBuf| {
            path.extension()
                .is_some_and(|it| it.to_string_lossy().starts_with(&prefix))
        };
        let dump = entries(&self.directory)?.into_iter().find(is_dump);
        let dump = dump.context("callgrind wrote no profile")?;
        fs::rename(dump, profile).with_context(|| format!("cannot write {}", profile.display()))?;
        parse_shard(&fs::read_to_string(profile)?, &self.preload_name)
            .context("callgrind found no function of a shard; the broker must not be stripped")
    }

    /// Returns when the shard has become idle and has run the command.
    async fn call(&mut self, command: Command) -> Result<()> {
        self.send(command).await?;
        let echo = within(COMMAND_TIME_MAX, self.commands.read_exact(vec![0])).await;
        let echo = echo.context("the shard did not become idle")?;
        echo.0.map(drop).context("the broker exited")
    }

    async fn send(&mut self, command: Command) -> Result<()> {
        let sent = self.commands.write_all(vec![command as u8]).await;
        sent.0.map(drop).context("the broker exited")
    }
}
