//! The ring's tests that change nothing in their process.

mod sockets;
mod tasks;
mod zero_copy;
