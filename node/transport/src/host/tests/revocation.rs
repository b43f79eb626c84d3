//! Removing a key under open connections.

use std::sync::Arc;

use banyan_proto::admission::{Invite, Keyring, MeshKey};

use super::{super::Circuit, *};
use crate::keys::KeyStore;

fn key(byte: u8) -> MeshKey {
    MeshKey::from_bytes([byte; 32])
}

fn authenticator(keys: &[u8]) -> Authenticator {
    Authenticator::new(Keyring::new(keys.iter().copied().map(key)).expect("few keys"), KeyStore::default())
}

async fn host(authenticator: Authenticator, listen: &[&str]) -> Test {
    Test::behind(authenticator, listen, "lab", Limits::default()).await
}

/// Installs and uses key 2, and removes key 1.
fn rotate(authenticator: &Authenticator) {
    authenticator.change(|keyring| keyring.install(key(2))).expect("room");
    authenticator.change(|keyring| keyring.select(key(2).fingerprint())).expect("accepted");
    authenticator.change(|keyring| keyring.remove(key(1).fingerprint())).expect("no longer in use");
}

async fn ends(stream: &mut Stream) {
    assert!(!matches!(within(stream.read(&mut [0])).await, Ok(1..)));
}

/// Connects `a` to `b` in every way, and returns both ends of a stream on each connection.
async fn connect_in_every_way(a: &mut Test, b: &mut Test, tunnel: &mut (Test, Test)) -> Vec<(Stream, Stream)> {
    let mut streams = Vec::new();
    for address in b.addresses.clone() {
        a.dial(Some(b.id()), &[address]);
        let (at_a, at_b) = futures::join!(a.link(), b.link());
        streams.push((at_a.stream, at_b.stream));
    }
    let mut data = within(a.host.open_data(b.id(), b.addresses.clone())).await.expect("a data connection");
    let data_at_b = pass_new(&mut data, b).await;
    let library = within(a.host.open_library(b.id(), b.addresses.clone())).await.expect("another one");
    let library_at_b =
        b.wait(|event| if let HostEvent::Library { stream, .. } = event { Some(stream) } else { None }).await;

    let (near, far) = tunnel;
    let mut entry = within(near.host.open_data(far.id(), far.addresses.clone())).await.expect("opened");
    let exit = pass_new(&mut entry, far).await;
    let circuit = |stream| Circuit { forwarder: near.id(), stream, activity: Arc::default() };
    b.host.accept_circuit(circuit(exit));
    assert!(a.host.try_dial_circuit(0, b.id(), circuit(entry)));
    let (at_a, at_b) = futures::join!(a.link(), b.link());
    streams.extend([(data, data_at_b), (library, library_at_b), (at_a.stream, at_b.stream)]);
    streams
}

#[tokio::test]
async fn every_connection_of_a_removed_key_ends_and_those_of_members_go_on() {
    let mut tunnel = (Test::start(&[]).await, Test::start(&[TCP]).await);
    let (at_server, at_member) = (authenticator(&[1]), authenticator(&[1]));
    let mut server = host(at_server.clone(), &[TCP, QUIC]).await;
    let (mut member, mut laptop) = (host(at_member.clone(), &[]).await, host(authenticator(&[1]), &[]).await);
    let mut kept = connect_in_every_way(&mut member, &mut server, &mut tunnel).await;
    let mut revoked = connect_in_every_way(&mut laptop, &mut server, &mut tunnel).await;
    // The end of a link takes the peer's data connections along, so one peer has no link.
    let reader = host(authenticator(&[1]), &[]).await;
    let mut unlinked = within(reader.host.open_data(server.id(), server.addresses.clone())).await.expect("opened");
    let unlinked_at_server = pass_new(&mut unlinked, &mut server).await;
    revoked.push((unlinked, unlinked_at_server));

    at_member.change(|keyring| keyring.install(key(2))).expect("room");
    rotate(&at_server);
    for (there, here) in &mut revoked {
        ends(here).await;
        ends(there).await;
    }
    // All connections had the same deadline.
    for (there, here) in &mut kept {
        pass(there, here, b"up").await;
        pass(here, there, b"down").await;
    }
}

#[tokio::test]
async fn the_first_key_of_an_open_mesh_ends_the_connections_without_it() {
    let at_server = authenticator(&[]);
    let (mut server, mut stranger) = (host(at_server.clone(), &[TCP]).await, host(authenticator(&[]), &[]).await);
    let (_there, mut here) = linked(&mut stranger, &mut server).await;
    at_server.change(|keyring| keyring.install(key(1))).expect("room");
    ends(&mut here.stream).await;
}

#[test]
fn invitations_end_when_another_key_is_used_or_one_is_removed() {
    let authenticator = authenticator(&[]);
    let invite = Invite { secret: [2; 32], expires_ms: u64::MAX, uses: 9 };
    let survives = |change: &dyn Fn(&mut Keyring) -> _| {
        authenticator.change(|keyring| keyring.invite([3; 8], invite, 0)).expect("room");
        authenticator.change(change).expect("it is allowed");
        authenticator.keyring().invited([3; 8], 0).is_some()
    };
    assert!(!survives(&|keyring| keyring.install(key(1))), "the mesh was open");
    assert!(survives(&|keyring| keyring.install(key(2))));
    assert!(survives(&|keyring| keyring.select(key(1).fingerprint())), "it was in use already");
    assert!(!survives(&|keyring| keyring.select(key(2).fingerprint())));
    assert!(!survives(&|keyring| keyring.remove(key(1).fingerprint())));
}
