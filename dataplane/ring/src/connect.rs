//! Connecting to a peer.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{FromRawFd, OwnedFd};
use std::rc::Rc;

use io_uring::{opcode, squeue, types};

use crate::operation::Operation;
use crate::request::Request;
use crate::socket::Socket;
use crate::{Ring, socket_options};

/// An address as the kernel reads it, at a place that does not move while the kernel does.
pub(crate) enum PeerAddress {
    V4(Box<libc::sockaddr_in>),
    V6(Box<libc::sockaddr_in6>),
}

impl From<SocketAddr> for PeerAddress {
    fn from(address: SocketAddr) -> PeerAddress {
        match address {
            SocketAddr::V4(address) => PeerAddress::V4(Box::new(libc::sockaddr_in {
                sin_family: libc::AF_INET as libc::sa_family_t,
                sin_port: address.port().to_be(),
                sin_addr: libc::in_addr {
                    s_addr: u32::from_ne_bytes(address.ip().octets()),
                },
                sin_zero: [0; 8],
            })),
            SocketAddr::V6(address) => PeerAddress::V6(Box::new(libc::sockaddr_in6 {
                sin6_family: libc::AF_INET6 as libc::sa_family_t,
                sin6_port: address.port().to_be(),
                sin6_flowinfo: address.flowinfo(),
                sin6_addr: libc::in6_addr {
                    s6_addr: address.ip().octets(),
                },
                sin6_scope_id: address.scope_id(),
            })),
        }
    }
}

impl PeerAddress {
    fn family(&self) -> libc::c_int {
        match self {
            PeerAddress::V4(_) => libc::AF_INET,
            PeerAddress::V6(_) => libc::AF_INET6,
        }
    }

    /// Its place and its length.
    pub(crate) fn raw(&self) -> (*const libc::sockaddr, usize) {
        match self {
            PeerAddress::V4(address) => (
                (&raw const **address).cast(),
                size_of::<libc::sockaddr_in>(),
            ),
            PeerAddress::V6(address) => (
                (&raw const **address).cast(),
                size_of::<libc::sockaddr_in6>(),
            ),
        }
    }

    pub(crate) fn entry(&self, socket: types::Fd) -> squeue::Entry {
        let (address, bytes) = self.raw();
        opcode::Connect::new(socket, address, bytes as libc::socklen_t).build()
    }
}

impl Ring {
    /// Connects to a peer. The socket sends small messages at once and finds out when its peer has vanished, as accepted ones do. The kernel
    /// gives up after minutes: a caller that does not want to wait so long drops the future.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<Socket> {
        let address = PeerAddress::from(address);
        let kind = libc::SOCK_STREAM | libc::SOCK_CLOEXEC;
        // SAFETY: a plain system call without pointers.
        let descriptor = unsafe { libc::socket(address.family(), kind, 0) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the kernel made this descriptor for us just now.
        let descriptor = Rc::new(unsafe { OwnedFd::from_raw_fd(descriptor) });
        socket_options::of_connections(&*descriptor)?;
        let request = Request::Connect {
            socket: descriptor,
            address,
        };
        // Once only: after an interrupted attempt the kernel would answer the next one with "already connecting".
        let (result, request) = Operation::start(&self.0, request).await;
        if result < 0 {
            return Err(io::Error::from_raw_os_error(-result));
        }
        let Request::Connect { socket, .. } = request else {
            unreachable!("completion returned a different request type");
        };
        let descriptor =
            Rc::into_inner(socket).expect("only the request should hold the descriptor");
        Ok(self.adopt(descriptor))
    }
}
