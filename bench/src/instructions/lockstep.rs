//! A broker under callgrind whose clock and shard move only on command, so that counts repeat.
//! `bench/valgrind/lockstep.h` is the other end.

use std::fs;
use std::io::stdin;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kafka_client::connection::within;
use monoio::io::{AsyncReadRentExt, AsyncWriteRentExt};
use monoio::net::TcpStream;

use super::callgrind::{Counts, parse_shard};

/// The file name of the library, whose own instructions are not counted.
const PRELOAD_NAME: &str = "millrace-valgrind.so";
const COMMAND_TIME_MAX: Duration = Duration::from_secs(60);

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
    dumps: u32,
}

impl Lockstep {
    /// Standard input is the connection to the broker's shard. Callgrind writes to `directory`.
    pub(super) fn from_stdin(directory: &Path) -> Result<Self> {
        let socket = std::net::TcpStream::from(stdin().as_fd().try_clone_to_owned()?);
        socket
            .set_nodelay(true)
            .context("standard input is not a connection; run `scripts/bench --instructions`")?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            commands: TcpStream::from_std(socket)?,
            directory: directory.to_owned(),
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

    /// Also copies callgrind's output to `profile`.
    pub(super) async fn finish_count(&mut self, profile: &Path) -> Result<Counts> {
        self.call(Command::Dump).await?;
        self.dumps += 1;
        // The name ends with valgrind's number for the shard's thread.
        let prefix = format!("{}-", self.dumps);
        let is_dump = |path: &PathBuf| {
            path.extension()
                .is_some_and(|it| it.to_string_lossy().starts_with(&prefix))
        };
        let entries = fs::read_dir(&self.directory)?.flatten();
        let dump = entries.map(|it| it.path()).find(is_dump);
        let dump = dump.context("callgrind wrote no profile")?;
        fs::copy(dump, profile).with_context(|| format!("cannot write {}", profile.display()))?;
        parse_shard(&fs::read_to_string(profile)?, PRELOAD_NAME)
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
