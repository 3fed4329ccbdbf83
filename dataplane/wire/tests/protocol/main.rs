//! Checks the codecs against real clients' requests and another implementation.

mod client_requests;
mod second_opinion;
