//! The plain system call that does the same as a request's io_uring submission.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use crate::memory::Buffer;
use crate::request::{DIRECTORY_MODE, FILE_MODE, Request, STATUS_FIELDS, TRANSFER_BYTES_MAX};

const _: () = assert!(
    usize::BITS == 64,
    "a file position is passed in one register"
);

const HERE: usize = libc::AT_FDCWD as usize;

/// Like a submission, it holds addresses of memory that the request owns.
pub(super) struct SystemCall {
    number: libc::c_long,
    arguments: [usize; 6],
}

impl SystemCall {
    pub(super) fn of(request: &mut Request) -> SystemCall {
        match request {
            Request::Open { path, flags } => {
                let flags = (*flags | libc::O_CLOEXEC) as usize;
                call(
                    libc::SYS_openat,
                    &[HERE, at(path.as_ptr()), flags, FILE_MODE as usize],
                )
            }
            Request::Read {
                file,
                buffer,
                position,
                bytes,
            } => {
                let (target, bytes) = spare(buffer, *bytes);
                call(
                    libc::SYS_pread64,
                    &[raw(file), target, bytes, *position as usize],
                )
            }
            Request::Write {
                file,
                leases,
                done,
                position,
                synced,
            } => {
                let flags = if *synced { libc::RWF_DSYNC as usize } else { 0 };
                let (vectors, position) = (leases.vectors(*done), *position as usize + *done);
                let (first, count) = (at(vectors.as_ptr()), vectors.len());
                call(
                    libc::SYS_pwritev2,
                    &[raw(file), first, count, position, 0, flags],
                )
            }
            Request::WriteBytes { file, bytes, done } => {
                let rest = &bytes[*done..];
                let length = rest.len().min(TRANSFER_BYTES_MAX);
                call(
                    libc::SYS_pwrite64,
                    &[raw(file), at(rest.as_ptr()), length, *done],
                )
            }
            Request::Sync { file, data_only } => match data_only {
                true => call(libc::SYS_fdatasync, &[raw(file)]),
                false => call(libc::SYS_fsync, &[raw(file)]),
            },
            Request::Allocate {
                file,
                position,
                bytes,
            } => call(
                libc::SYS_fallocate,
                &[raw(file), 0, *position as usize, *bytes as usize],
            ),
            Request::Truncate { file, bytes } => {
                call(libc::SYS_ftruncate, &[raw(file), *bytes as usize])
            }
            Request::Status { file, status } => {
                let (path, target) = (at(c"".as_ptr()), at(&raw mut **status));
                let (flags, fields) = (libc::AT_EMPTY_PATH as usize, STATUS_FIELDS as usize);
                call(libc::SYS_statx, &[raw(file), path, flags, fields, target])
            }
            Request::Rename { from, to } => call(
                libc::SYS_renameat2,
                &[HERE, at(from.as_ptr()), HERE, at(to.as_ptr())],
            ),
            Request::RemoveFile { path } => call(libc::SYS_unlinkat, &[HERE, at(path.as_ptr())]),
            Request::RemoveDirectory { path } => call(
                libc::SYS_unlinkat,
                &[HERE, at(path.as_ptr()), libc::AT_REMOVEDIR as usize],
            ),
            Request::MakeDirectory { path } => call(
                libc::SYS_mkdirat,
                &[HERE, at(path.as_ptr()), DIRECTORY_MODE as usize],
            ),
            Request::Connect { socket, address } => {
                let (address, bytes) = address.raw();
                call(libc::SYS_connect, &[raw(socket), at(address), bytes])
            }
            Request::Receive {
                socket,
                buffer,
                bytes,
            } => SystemCall::receive(socket.as_raw_fd(), buffer, *bytes),
            Request::Send { socket, message } => {
                let flags = (libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT) as usize;
                call(
                    libc::SYS_sendmsg,
                    &[raw(socket), at(message.header()), flags],
                )
            }
        }
    }

    pub(super) fn accept(listener: RawFd) -> SystemCall {
        call(
            libc::SYS_accept4,
            &[listener as usize, 0, 0, libc::SOCK_CLOEXEC as usize],
        )
    }

    pub(super) fn receive(socket: RawFd, buffer: &mut Buffer, bytes: usize) -> SystemCall {
        let (target, bytes) = spare(buffer, bytes);
        call(
            libc::SYS_recvfrom,
            &[socket as usize, target, bytes, libc::MSG_DONTWAIT as usize],
        )
    }

    /// Returns the result as io_uring does, with an error as its negative number.
    ///
    /// # Safety
    /// The request or buffer that the call was made from must be alive and unused until this returns.
    pub(super) unsafe fn run(self) -> i32 {
        // SAFETY: the caller's promise.
        let result = unsafe { self.run_once() };
        if result != -libc::ENOSYS || self.number != libc::SYS_pwritev2 {
            return result;
        }
        // qemu-user has no `pwritev2`. Its only flag here is `RWF_DSYNC`.
        let [file, .., flags] = self.arguments;
        // SAFETY: `pwritev` takes the same arguments, without the flags.
        let written = unsafe { call(libc::SYS_pwritev, &self.arguments[..5]).run_once() };
        if written < 0 || flags == 0 {
            return written;
        }
        // SAFETY: it takes no address.
        match unsafe { call(libc::SYS_fdatasync, &[file]).run_once() } {
            0.. => written,
            error => error,
        }
    }

    /// # Safety
    /// As for [`SystemCall::run`].
    unsafe fn run_once(&self) -> i32 {
        let [a, b, c, d, e, f] = self.arguments;
        // SAFETY: the constructors above pair each address with a length within its memory, which the caller keeps alive.
        match unsafe { libc::syscall(self.number, a, b, c, d, e, f) } {
            result @ 0.. => result as i32,
            _ => -io::Error::last_os_error()
                .raw_os_error()
                .unwrap_or(libc::EIO),
        }
    }
}

/// The remaining arguments are zero.
fn call(number: libc::c_long, given: &[usize]) -> SystemCall {
    let mut arguments = [0; 6];
    arguments[..given.len()].copy_from_slice(given);
    SystemCall { number, arguments }
}

fn spare(buffer: &mut Buffer, bytes: usize) -> (usize, usize) {
    assert!(
        bytes <= buffer.remaining(),
        "read exceeds the buffer's capacity"
    );
    (at(buffer.spare()), bytes.min(TRANSFER_BYTES_MAX))
}

fn at<T>(pointer: *const T) -> usize {
    pointer.expose_provenance()
}

fn raw(descriptor: &OwnedFd) -> usize {
    descriptor.as_raw_fd() as usize
}
