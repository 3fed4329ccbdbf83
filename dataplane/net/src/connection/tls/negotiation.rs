//! Runs the handshake of rustls without I/O, and hands its keys to the record layer.

use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::ServerName;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, UnbufferedStatus};
use rustls::{ClientConfig, CommonState, Error, ServerConfig};

use super::position::Position;
use super::records::{KeySchedule, Records};

pub(super) struct Negotiation {
    side: Side,
    pub(super) position: Position,
    /// What rustls has not consumed. It gets one record at a time, so it sees none after the handshake.
    incoming: Vec<u8>,
    /// What arrived after the handshake's last record.
    following: Vec<u8>,
    /// To be sent. After an error it has the alert.
    pub(super) output: Vec<u8>,
}

enum Side {
    Client(Box<UnbufferedClientConnection>),
    Server(Box<UnbufferedServerConnection>),
}

struct Step {
    consumed: usize,
    /// Whether rustls has more to do without new input.
    has_more: Result<bool, Error>,
}

impl Negotiation {
    pub(super) fn client(config: &ClientConfig, name: ServerName<'static>) -> Result<Self, Error> {
        let mut config = config.clone();
        config.enable_secret_extraction = true;
        let connection = UnbufferedClientConnection::new(Arc::new(config), name)?;
        Self::start(Side::Client(Box::new(connection)))
    }

    pub(super) fn server(config: &ServerConfig) -> Result<Self, Error> {
        let mut config = config.clone();
        config.enable_secret_extraction = true;
        let connection = UnbufferedServerConnection::new(Arc::new(config))?;
        Self::start(Side::Server(Box::new(connection)))
    }

    fn start(side: Side) -> Result<Self, Error> {
        let mut negotiation = Negotiation {
            side,
            position: Position::default(),
            incoming: Vec::new(),
            following: Vec::new(),
            output: Vec::new(),
        };
        negotiation.run()?;
        Ok(negotiation)
    }

    pub(super) fn state(&self) -> &CommonState {
        match &self.side {
            Side::Client(connection) => connection,
            Side::Server(connection) => connection,
        }
    }

    pub(super) fn process(&mut self, mut input: &[u8]) -> Result<(), Error> {
        while !input.is_empty() && self.state().is_handshaking() {
            let (taken, rest) = input.split_at(self.position.rest_of_record().min(input.len()));
            self.position.advance(taken);
            self.incoming.extend_from_slice(taken);
            input = rest;
            self.run()?;
        }
        self.following.extend_from_slice(input);
        Ok(())
    }

    fn run(&mut self) -> Result<(), Error> {
        let mut has_more = Ok(true);
        while has_more == Ok(true) {
            has_more = self.step();
        }
        // rustls gives out its alert before it looks at the input again.
        while has_more.is_err() && self.state().wants_write() && self.step() == Ok(true) {}
        has_more.map(drop)
    }

    fn step(&mut self) -> Result<bool, Error> {
        let incoming = &mut self.incoming;
        let step = match &mut self.side {
            Side::Client(it) => Step::of(it.process_tls_records(incoming), &mut self.output),
            Side::Server(it) => Step::of(it.process_tls_records(incoming), &mut self.output),
        };
        incoming.drain(..step.consumed.min(incoming.len()));
        step.has_more
    }

    /// Fails unless the handshake is complete.
    pub(super) fn finish(self) -> Result<Box<Records>, Error> {
        let mut records = match self.side {
            Side::Client(connection) => {
                let (secrets, keys) = connection.dangerous_into_kernel_connection()?;
                Records::new(KeySchedule::Client(keys), secrets)?
            }
            Side::Server(connection) => {
                let (secrets, keys) = connection.dangerous_into_kernel_connection()?;
                Records::new(KeySchedule::Server(keys), secrets)?
            }
        };
        let mut input = &self.following[..];
        // The session keeps an error for its first read, and sends the alert when it closes.
        while !input.is_empty()
            && let Ok(taken) = records.decrypt(input)
        {
            input = &input[taken..];
        }
        Ok(records)
    }
}

impl Step {
    fn of<Data>(status: UnbufferedStatus<'_, '_, Data>, output: &mut Vec<u8>) -> Step {
        let has_more = status.state.and_then(|state| match state {
            ConnectionState::EncodeTlsData(mut data) => {
                if let Err(EncodeError::InsufficientSize(size)) = data.encode(&mut []) {
                    let start = output.len();
                    output.resize(start + size.required_size, 0);
                    (data.encode(&mut output[start..])).map_err(|_| Error::EncryptError)?;
                }
                Ok(true)
            }
            ConnectionState::TransmitTlsData(data) => {
                data.done();
                Ok(true)
            }
            ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => Ok(false),
            _ => Err(Error::HandshakeNotComplete),
        });
        Step {
            consumed: status.discard,
            has_more,
        }
    }
}
