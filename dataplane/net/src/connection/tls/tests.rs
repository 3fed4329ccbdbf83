//! The record layer against that of rustls, with every cipher suite and on both sides.

use std::io::{Read, Write};
use std::sync::Arc;

use rustls::crypto::ring::{ALL_CIPHER_SUITES, default_provider};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{
    ClientConfig, ClientConnection, Connection, ContentType, Error, RootCertStore, ServerConfig,
    ServerConnection, SignatureAlgorithm, SupportedCipherSuite,
};

use super::negotiation::Negotiation;
use super::records::{Plaintext, Reading, Records};
use crate::io::Gather;

const HOST: &str = "broker.test";

struct Configs {
    suite: SupportedCipherSuite,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

/// The suites for RSA have the same ciphers.
fn all_configs() -> Vec<Configs> {
    let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
    let configs = |suite: &SupportedCipherSuite| {
        let mut provider = default_provider();
        provider.cipher_suites = vec![*suite];
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let client = ClientConfig::builder_with_provider(provider.clone().into())
            .with_protocol_versions(&[suite.version()])
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let server = ServerConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[suite.version()])
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key.into())
            .unwrap();
        Configs {
            suite: *suite,
            client: client.into(),
            server: server.into(),
        }
    };
    let suites = ALL_CIPHER_SUITES.iter();
    let usable = suites.filter(|it| it.usable_for_signature_algorithm(SignatureAlgorithm::ECDSA));
    let all = Vec::from_iter(usable.map(configs));
    assert_eq!(all.len(), 6);
    all
}

impl Configs {
    fn negotiation(&self, is_server: bool) -> Negotiation {
        match is_server {
            true => Negotiation::server(&self.server).unwrap(),
            false => Negotiation::client(&self.client, HOST.try_into().unwrap()).unwrap(),
        }
    }

    /// The peer sends `first` as early as it can.
    fn connect(&self, is_server: bool, first: &[u8]) -> (Box<Records>, Peer) {
        let mut ours = self.negotiation(is_server);
        let name = HOST.try_into().unwrap();
        let mut peer = Peer(match is_server {
            true => ClientConnection::new(self.client.clone(), name)
                .unwrap()
                .into(),
            false => ServerConnection::new(self.server.clone()).unwrap().into(),
        });
        peer.0.set_buffer_limit(None);
        ours.process(&peer.send(first)).unwrap();
        for _ in 0..3 {
            peer.receive(&std::mem::take(&mut ours.output)).unwrap();
            for piece in peer.send(&[]).chunks(7) {
                ours.process(piece).unwrap();
            }
        }
        (ours.finish().unwrap(), peer)
    }

    /// A client and a server of ours.
    fn pair(&self) -> [Box<Records>; 2] {
        let mut client = self.negotiation(false);
        let mut server = self.negotiation(true);
        for _ in 0..3 {
            server.process(&std::mem::take(&mut client.output)).unwrap();
            client.process(&std::mem::take(&mut server.output)).unwrap();
        }
        [client, server].map(|it| it.finish().unwrap())
    }
}

struct Peer(Connection);

impl Peer {
    fn send(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.0.writer().write_all(bytes).unwrap();
        let mut output = Vec::new();
        while self.0.write_tls(&mut output).unwrap() > 0 {}
        output
    }

    fn receive(&mut self, mut input: &[u8]) -> Result<Vec<u8>, Error> {
        let mut plaintext = Vec::new();
        while !input.is_empty() {
            self.0.read_tls(&mut input).unwrap();
            self.0.process_new_packets()?;
            let _would_block = self.0.reader().read_to_end(&mut plaintext);
        }
        Ok(plaintext)
    }
}

fn send(records: &mut Records, bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let mut output = Vec::new();
    let message = Gather::of(bytes.to_vec());
    records.encrypt(&mut Plaintext::of(&message), bytes.len(), &mut output)?;
    Ok(output)
}

fn receive(records: &mut Records, input: &[u8], piece_bytes: usize) -> Result<Vec<u8>, Error> {
    let mut plaintext = Vec::new();
    let mut reading = Reading {
        missing: usize::MAX,
        sink: |bytes: &[u8]| plaintext.extend_from_slice(bytes),
        has_ended: false,
    };
    records.read(&mut reading);
    for mut piece in input.to_vec().chunks_mut(piece_bytes) {
        while !piece.is_empty() {
            let taken = records.decrypt_in_place(piece, &mut reading)?;
            records.read(&mut reading);
            piece = &mut piece[taken..];
        }
    }
    Ok(plaintext)
}

#[test]
fn data_and_key_updates_cross_in_both_directions() {
    let data = Vec::from_iter((0..40_000).map(|it| (it % 251) as u8).chain([0; 3]));
    for configs in all_configs() {
        for is_server in [true, false] {
            let (mut ours, mut peer) = configs.connect(is_server, b"first");
            assert_eq!(receive(&mut ours, &[], 1).unwrap(), b"first");
            for piece_bytes in [3, 20_000, usize::MAX] {
                let is_updating = peer.0.refresh_traffic_keys().is_ok();
                assert!(receive(&mut ours, &peer.send(&data), piece_bytes).unwrap() == data);
                let [first, second] = [(); 2].map(|()| send(&mut ours, &data).unwrap());
                assert_eq!(first.len() > second.len(), is_updating);
                assert!(peer.receive(&[first, second].concat()).unwrap() == data.repeat(2));
            }
            peer.receive(&ours.close().unwrap()).unwrap();
            assert!(peer.0.process_new_packets().unwrap().peer_has_closed());
        }
    }
}

#[test]
fn a_key_that_is_used_up_is_replaced_or_ends_the_session() {
    for configs in all_configs() {
        let (mut ours, mut peer) = configs.connect(true, &[]);
        ours.sending.records_max = 3;
        let sent = send(&mut ours, &[1; 80_000]);
        assert_eq!(sent.is_ok(), configs.suite.tls13().is_some());
        if let Ok(sent) = sent {
            assert!(!ours.sending.is_exhausted());
            assert_eq!(peer.receive(&sent).unwrap().len(), 80_000);
            assert_eq!(receive(&mut ours, &peer.send(b"a"), 99).unwrap(), b"a");
        }
    }
}

#[test]
fn a_changed_repeated_or_missing_record_ends_the_session() {
    for configs in all_configs() {
        for change in 0..34 {
            let (mut ours, mut peer) = configs.connect(true, &[]);
            let mut first = peer.send(b"abc");
            match change {
                32 => first.clear(),
                33 => assert_eq!(receive(&mut ours, &first, 99).unwrap(), b"abc"),
                _ => {
                    let at = change % first.len();
                    first[at] ^= 0x10;
                }
            }
            let input = [first, peer.send(&[1; 5_000])].concat();
            assert!(receive(&mut ours, &input, usize::MAX).is_err(), "{change}");
            assert!(receive(&mut ours, &peer.send(b"d"), 99).is_err());
            let alert = peer.receive(&ours.close().unwrap());
            assert!(matches!(alert, Err(Error::AlertReceived(_))));
        }
    }
}

#[test]
fn a_bad_record_that_arrives_with_the_end_of_the_handshake_gets_an_alert() {
    for configs in all_configs().iter().filter(|it| it.suite.tls13().is_some()) {
        let mut ours = configs.negotiation(true);
        let client = ClientConnection::new(configs.client.clone(), HOST.try_into().unwrap());
        let mut peer = Peer(client.unwrap().into());
        ours.process(&peer.send(&[])).unwrap();
        peer.receive(&std::mem::take(&mut ours.output)).unwrap();
        let mut input = peer.send(b"first");
        *input.last_mut().unwrap() ^= 1;
        ours.process(&input).unwrap();
        peer.receive(&std::mem::take(&mut ours.output)).unwrap();
        let records = ours.finish().unwrap();
        assert_eq!(records.check(), Err(Error::DecryptError));
        let alert = Error::AlertReceived(rustls::AlertDescription::BadRecordMac);
        assert_eq!(peer.receive(&records.close().unwrap()), Err(alert));
    }
}

#[test]
fn a_renegotiation_is_refused_with_its_own_alert() {
    for configs in all_configs().iter().filter(|it| it.suite.tls13().is_none()) {
        let [mut client, mut server] = configs.pair();
        let mut hello = Vec::new();
        let write = |output: &mut Vec<u8>| output.extend([1, 0, 0, 0]);
        let sealed = client
            .sending
            .seal(ContentType::Handshake, &mut hello, write);
        sealed.unwrap();
        assert!(receive(&mut server, &hello, usize::MAX).is_err());
        let mut alert = server.close().unwrap();
        let opened = client.receiving.open(&mut alert, 0).unwrap();
        assert_eq!(alert[..opened.bytes], [1, 100]);
    }
}

#[test]
fn authentic_records_must_follow_the_protocol() {
    use ContentType::{Alert, ApplicationData, ChangeCipherSpec, Handshake};
    for configs in all_configs() {
        let outcome = |records: &[(ContentType, &[u8])]| {
            let [mut client, mut server] = configs.pair();
            let mut input = Vec::new();
            for (kind, content) in records {
                let write = |output: &mut Vec<u8>| output.extend_from_slice(content);
                client.sending.seal(*kind, &mut input, write).unwrap();
            }
            receive(&mut server, &input, 11).ok()
        };
        let data = (ApplicationData, &b"a"[..]);
        let closing = [(Alert, &[1, 90][..]), data, (Alert, &[1, 0]), data];
        assert_eq!(outcome(&closing).unwrap(), b"a");
        let split_update = outcome(&[(Handshake, &[24, 0]), (Handshake, &[0, 1, 0])]);
        assert_eq!(split_update.is_some(), configs.suite.tls13().is_some());
        if configs.suite.tls13().is_some() {
            let padded = (ContentType::from(0), &[b'a', 23, 0][..]);
            assert_eq!(outcome(&[padded]).unwrap(), b"a");
        }
        for invalid in [
            &[(ApplicationData, &[][..]); 100][..],
            &[(ContentType::from(0), &[0])],
            &[(ChangeCipherSpec, &[1])],
            &[(Alert, &[2, 40])],
            &[(Alert, &[1])],
            &[(Handshake, &[])],
            &[(Handshake, &[4, 0, 0, 0])],
            &[(Handshake, &[24, 0, 0, 1, 2])],
            &[(Handshake, &[24, 0, 0, 1, 0, 24])],
            &[(Handshake, &[24, 0]), data],
        ] {
            assert_eq!(outcome(invalid), None, "{invalid:?}");
        }
        for header in [[23, 3, 3, 0, 0, 0], [23, 3, 3, 255, 255, 0]] {
            assert!(receive(&mut configs.pair()[1], &header, 1).is_err());
        }
    }
}
