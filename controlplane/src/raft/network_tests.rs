//! Calls and streams to a member that answers as a test wants, over real sockets.

use super::*;
use crate::raft::addresses::Addresses;
use control_api::handshake::Role;
use control_api::secret::Secret;
use control_api::secured;
use tokio::net::{TcpListener, TcpStream};

fn identity(member: u64, secret: Secret) -> Identity {
    Identity::new(secret.into(), member)
}

/// Member 2, which on each connection answers so many appends, and then waits for the end of what it is sent or, if it is
/// told to be `rude`, does not.
async fn peer(secret: Secret, appends: usize, rude: bool) -> Peer {
    slow_peer(Duration::ZERO, secret, appends, rude, 2).await
}

/// Answers so many appends, and waits for the end then, or is rude.
async fn serve(stream: TcpStream, pause: Duration, secret: Secret, appends: usize, rude: bool) {
    let party = identity(2, secret).party();
    let Ok((stream, client)) = secured::accept(stream, &party).await else {
        return;
    };
    assert_eq!((client.role, client.member), (Role::Controller, 1));
    let (reader, writer) = stream.split();
    let reader = ControlFrameReader::new(reader, PEER_FRAME_BYTES_MAX);
    let mut link = ProvenConnection {
        reader,
        writer,
        level: ClusterLevel::default(),
    };
    let mut answered = 0;
    while answered < appends {
        let kind = link.reader.next().await.unwrap().kind;
        let answer = match kind {
            KIND_APPEND if answered > 0 => WireAppended::All,
            _ => WireAppended::Up(None),
        };
        sleep(pause).await;
        link.send(KIND_ANSWER, 0, &answer).await.unwrap();
        answered += usize::from(kind != KIND_INTRODUCE);
    }
    if !rude {
        assert!(matches!(link.reader.next().await, Err(FrameError::Closed)));
    }
}

/// As [`peer`], with a pause before each response. The caller expects the member `wanted`.
async fn slow_peer(
    pause: Duration,
    secret: Secret,
    appends: usize,
    rude: bool,
    wanted: u64,
) -> Peer {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        // One that is given up while it is answered is followed by another.
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, pause, secret.clone(), appends, rude));
        }
    });
    let identity = Arc::new(identity(1, Secret::of(b"ours")));
    let connections = Connections::new(0, identity, Arc::new(Addresses::default()));
    Peer {
        one_by_one: false,
        search: Search::Closed,
        connection: connections.to(wanted, &address),
        group: 0,
        acknowledged: Arc::default(),
    }
}

fn append() -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new(1, 1),
        prev_log_id: None,
        leader_commit: None,
        entries: Vec::new(),
    }
}

fn option() -> RPCOption {
    RPCOption::new(PEER_TIME_MAX)
}

#[tokio::test]
async fn a_stream_that_openraft_ends_ends_without_an_error() {
    let mut peer = peer(Secret::of(b"ours"), 3, false).await;
    let input = futures::stream::iter([append(), append(), append()]);
    let answers = peer.stream_append(input, option()).await.unwrap();
    let answers: Vec<_> = answers.collect().await;
    assert_eq!(answers.len(), 3);
    assert!(answers.iter().all(|answer| matches!(answer, Ok(Ok(None)))));
}

#[tokio::test]
async fn a_stream_that_the_peer_cuts_ends_with_an_error() {
    let mut peer = peer(Secret::of(b"ours"), 2, true).await;
    let input = futures::stream::iter([append(), append()]).chain(futures::stream::pending());
    let answers = peer.stream_append(input, option()).await.unwrap();
    let answers: Vec<_> = answers.collect().await;
    assert_eq!(answers.len(), 3);
    assert!(answers[2].is_err());
}

#[test]
fn what_was_acknowledged_cannot_be_denied_in_the_same_term() {
    let id = |index| WireLogId { term: 3, index };
    let known = Acknowledged::default();
    let denies = |term, index| {
        let answer = WireAppended::Conflict(Some(id(index)));
        known.check(term, &answer).is_err()
    };
    assert!(!denies(5, 0));
    known.add(5, id(7));
    known.add(5, id(4));
    assert!(denies(5, 7) && denies(5, 0) && !denies(5, 8));
    // A later leader has seen nothing yet, and another one may have truncated meanwhile.
    assert!(!denies(6, 7));
    known.add(6, id(2));
    assert_eq!(known.in_term(6), Some(id(2)));
    assert!(!denies(5, 7));
}

#[tokio::test]
async fn a_node_that_does_not_know_the_secret_is_not_spoken_to() {
    let mut peer = peer(Secret::of(b"theirs"), 0, false).await;
    let answered = peer.append_entries(append(), option()).await;
    assert!(matches!(answered, Err(RPCError::Unreachable(_))));
}

#[tokio::test]
async fn another_member_at_the_address_is_not_spoken_to() {
    let mut peer = slow_peer(Duration::ZERO, Secret::of(b"ours"), 0, false, 3).await;
    let answered = peer.append_entries(append(), option()).await;
    assert!(matches!(answered, Err(RPCError::Unreachable(_))));
}

/// Only the first heartbeat on a connection gets `Up`, so `All` shows both that the connection has
/// stayed and that the late response went to the call that it belongs to.
#[tokio::test]
async fn a_call_that_is_given_up_leaves_the_connection_and_its_late_response_is_dropped() {
    let pause = Duration::from_millis(50);
    let peer = slow_peer(pause, Secret::of(b"ours"), 2, false, 2).await;
    let request = WireAppend::from(append());
    let late = peer.call::<_, WireAppended>(KIND_APPEND, &request, pause / 10);
    assert!(late.await.is_err());
    let next = peer.call(KIND_APPEND, &request, PEER_TIME_MAX).await;
    assert!(matches!(next, Ok(WireAppended::All)));
}

fn probe(previous: u64) -> AppendEntriesRequest<TypeConfig> {
    let id = |index| WireLogId { term: 1, index }.into();
    let entry = openraft::Entry {
        log_id: id(previous + 1),
        payload: EntryPayload::Blank,
    };
    AppendEntriesRequest {
        prev_log_id: Some(id(previous)),
        entries: vec![entry],
        ..append()
    }
}

/// The member refuses every connection, so only a local response succeeds.
#[tokio::test]
async fn probes_within_a_voters_log_are_confirmed_locally_while_they_narrow_the_search() {
    // The last probe of each is sent: it repeats, is beyond the voter's log, or follows a sent one.
    for probes in [&[50, 75, 75][..], &[100, 101], &[101, 50]] {
        let mut peer = peer(Secret::of(b"theirs"), 0, false).await;
        peer.search = Search::Open { confirmed: None };
        let last = WireLogId {
            term: 1,
            index: 100,
        };
        peer.acknowledged.add(1, last);
        for (position, &previous) in probes.iter().enumerate() {
            let input = futures::stream::iter([probe(previous)]);
            let response = match peer.stream_append(input, option()).await {
                Ok(mut responses) => responses.next().await.unwrap(),
                Err(error) => Err(error),
            };
            let confirmed = response.ok().map(|it| it.unwrap().unwrap().index);
            let is_local = position + 1 < probes.len() && previous <= last.index;
            assert_eq!(confirmed, is_local.then_some(previous), "{probes:?}");
        }
    }
}
