//! The authenticator, on real connections.

use std::time::Duration;

use banyan_proto::admission::{Invite, Keyring, MeshKey, Token};
use futures::StreamExt;
use libp2p::{SwarmBuilder, identify, swarm::SwarmEvent};
use tokio::net::TcpStream;

use super::{super::RedeemError, *};
use crate::keys::KeyStore;

fn authenticator(keys: &[u8]) -> Authenticator {
    let keyring = Keyring::new(keys.iter().map(|byte| MeshKey::from_bytes([*byte; 32]))).expect("few keys");
    Authenticator::new(keyring, KeyStore::default())
}

async fn host(keys: &[u8], listen: &[&str]) -> Test {
    Test::behind(authenticator(keys), listen, "lab", Limits::default()).await
}

#[tokio::test]
async fn members_link_and_others_are_refused_and_counted() {
    for listen in [TCP, QUIC] {
        let admission = authenticator(&[1]);
        let mut b = Test::behind(admission.clone(), &[listen], "lab", Limits::default()).await;
        for keys in [&[][..], &[2], &[2, 3]] {
            let mut stranger = host(keys, &[]).await;
            for peer in [None, Some(b.id())] {
                stranger.dial(peer, &b.addresses);
                assert_eq!(stranger.failure().await, DialFailure::NotThisMesh, "{keys:?} over {listen}");
            }
        }
        assert!(b.events.try_recv().is_err(), "the host sees nothing of them");
        let mut member = host(&[2, 1], &[]).await;
        linked(&mut member, &mut b).await;
        let mut opened = within(member.host.open_data(b.id(), b.addresses.clone())).await.expect("a data connection");
        pass_new(&mut opened, &mut b).await;
        // The last to be refused may be counted a little later than it knows.
        within(async {
            while admission.refusals().refused < 6 {
                tokio::task::yield_now().await;
            }
        })
        .await;
        assert_eq!(admission.refusals(), super::super::Refusals { refused: 6, ignored: 0 });
    }
}

#[tokio::test]
async fn a_key_is_changed_under_running_hosts() {
    let (at_a, at_b) = (authenticator(&[1]), authenticator(&[1]));
    let mut a = Test::behind(at_a.clone(), &[], "lab", Limits::default()).await;
    let mut b = Test::behind(at_b.clone(), &[TCP], "lab", Limits::default()).await;
    let (old, new) = (MeshKey::from_bytes([1; 32]), MeshKey::from_bytes([2; 32]));
    let (was, is) = (old.fingerprint(), new.fingerprint());
    for authenticator in [&at_a, &at_b] {
        authenticator.keyring().install(new.clone()).expect("room");
        linked(&mut a, &mut b).await;
        a.host.disconnect(b.id());
        b.link_closed().await;
    }
    for authenticator in [&at_b, &at_a] {
        authenticator.keyring().select(is).expect("accepted");
        linked(&mut a, &mut b).await;
        a.host.disconnect(b.id());
        b.link_closed().await;
    }
    at_b.keyring().remove(was).expect("no longer in use");
    linked(&mut a, &mut b).await;
    let mut late = host(&[1], &[]).await;
    late.dial(None, &b.addresses);
    assert_eq!(late.failure().await, DialFailure::NotThisMesh);
}

/// A libp2p node of any kind gets as far as the transport, and no protocol answers it.
#[tokio::test]
async fn a_stranger_learns_nothing() {
    for keys in [&[1][..], &[]] {
        let b = host(keys, &[TCP]).await;
        let mut stranger = SwarmBuilder::with_new_identity()
            .with_tokio()
            .with_tcp(Default::default(), libp2p::tls::Config::new, || super::super::yamux::Yamux)
            .expect("a transport")
            .with_behaviour(|key| identify::Behaviour::new(identify::Config::new("/x/1".into(), key.public())))
            .expect("a behaviour")
            .with_swarm_config(|config| config.with_idle_connection_timeout(Duration::from_secs(60)))
            .build();
        stranger.dial(b.addresses[0].clone()).expect("dialled");
        let closed = async {
            loop {
                match stranger.select_next_some().await {
                    SwarmEvent::Behaviour(identify::Event::Received { .. }) => panic!("it was answered"),
                    SwarmEvent::ConnectionClosed { .. } => break,
                    _ => {}
                }
            }
        };
        within(closed).await;
    }
}

#[tokio::test]
async fn an_invitation_brings_the_key_as_often_as_it_says() {
    for (listen, keys) in [(TCP, &[1][..]), (QUIC, &[1]), (TCP, &[])] {
        let admission = authenticator(keys);
        let b = Test::behind(admission.clone(), &[listen], "lab", Limits::default()).await;
        let invite = Invite { secret: [2; 32], expires_ms: u64::MAX, uses: 1 };
        admission.change(|keyring| keyring.invite([3; 8], invite, 0)).expect("room");
        let token = |secret| Token::new("lab".parse().expect("a name"), b.id(), Vec::new(), [3; 8], secret);
        let redeem = async |secret| within(super::super::redeem(&token(secret), &b.addresses)).await;
        assert_eq!(redeem([9; 32]).await, Err(RedeemError::Refused), "another secret");
        assert_eq!(redeem([2; 32]).await, Ok(keys.first().map(|byte| MeshKey::from_bytes([*byte; 32]))));
        assert_eq!(redeem([2; 32]).await, Err(RedeemError::Refused), "used up");
    }
}

#[tokio::test]
async fn a_host_that_storms_is_not_heard_and_others_are() {
    let admission = authenticator(&[1]);
    let mut b = Test::behind(admission.clone(), &[TCP], "lab", Limits::default()).await;
    let port = port(&b.addresses[0]);
    within(async {
        // Another address of the loopback network than that of the members.
        while admission.refusals().ignored < 50 {
            let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
            socket.bind("127.0.0.9:0".parse().expect("an address")).expect("bound");
            let mut stranger: TcpStream =
                socket.connect(([127, 0, 0, 1], port).into()).await.expect("the system accepts it");
            let _ = tokio::io::AsyncWriteExt::write_all(&mut stranger, b"GET / HTTP/1.1\r\n\r\n").await;
            let _ = tokio::io::AsyncWriteExt::shutdown(&mut stranger).await;
            let _ = tokio::io::AsyncReadExt::read(&mut stranger, &mut [0; 64]).await;
        }
    })
    .await;
    let mut member = host(&[1], &[]).await;
    linked(&mut member, &mut b).await;
}

#[tokio::test]
async fn another_libp2p_program_is_not_taken_for_a_silent_host() {
    let mut stranger = SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(Default::default(), libp2p::tls::Config::new, || super::super::yamux::Yamux)
        .expect("a transport")
        .with_behaviour(|_| libp2p::swarm::dummy::Behaviour)
        .expect("a behaviour")
        .build();
    stranger.listen_on(TCP.parse().expect("an address")).expect("it listens");
    let SwarmEvent::NewListenAddr { address, .. } = stranger.select_next_some().await else {
        panic!("it listens first")
    };
    let mut a = host(&[], &[]).await;
    a.dial(None, &[address]);
    // It completes TLS, but is not polled again, so its connection stays open and unanswered.
    while !matches!(within(stranger.select_next_some()).await, SwarmEvent::IncomingConnection { .. }) {}
    let failure = a.failure().await;
    std::assert_matches!(&failure, DialFailure::Handshake(reason) if reason.contains("speaks libp2p"));
}

#[tokio::test]
async fn a_dial_for_the_former_owner_of_an_address_is_no_refusal() {
    let admission = authenticator(&[1]);
    let mut b = Test::behind(admission.clone(), &[TCP], "lab", Limits::default()).await;
    let mut a = host(&[1], &[]).await;
    for _ in 0..4 {
        a.dial(Some(host(&[1], &[]).await.id()), &b.addresses);
        assert_eq!(a.failure().await, DialFailure::WrongPeer { found: b.id() });
        assert_eq!(a.host.identify(b.addresses[0].clone()).await, Ok(b.id()));
    }
    linked(&mut a, &mut b).await;
    assert_eq!(admission.refusals().refused, 0);
}

#[tokio::test]
async fn hosts_that_accept_a_common_key_link_whichever_they_use() {
    for (dialer, listener) in [(&[1][..], &[2, 1][..]), (&[3, 4, 1], &[2, 5, 1]), (&[2, 1], &[1])] {
        let (mut a, mut b) = (host(dialer, &[]).await, host(listener, &[TCP]).await);
        // A hint at another key matches by chance about once in 4,000 dials, and the next dial has other hints.
        if a.host.identify(b.addresses[0].clone()).await.is_err() {
            linked(&mut a, &mut b).await;
        }
    }
}

/// Dials `listener` with the hints of `keys`, reads the answer, and drops the connection without a proof.
async fn leave_after_the_answer(keys: &[u8], listener: &Test) {
    use futures::{AsyncReadExt, AsyncWriteExt, future::poll_fn};
    use libp2p::{
        Transport,
        core::{
            Endpoint,
            muxing::StreamMuxerExt,
            transport::{DialOpts, PortUse},
        },
    };

    let identity = libp2p::identity::Keypair::generate_ed25519();
    let mut transport = super::super::transport::authenticated(&identity).expect("a transport");
    let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
    let dialling = transport.dial(listener.addresses[0].clone(), options).expect("it is dialled");
    let (_, mut muxer) = within(dialling).await.expect("it connects");
    let mut stream = poll_fn(|cx| muxer.poll_outbound_unpin(cx)).await.expect("a stream");
    let binding = super::super::authenticator::binding(&"lab".parse().expect("a name"), listener.id(), listener.id());
    let nonce = banyan_proto::admission::hinting_nonce([7; 32], &authenticator(keys).keyring());
    let (_, hello) = banyan_proto::admission::Dialing::new(binding, nonce, None);
    let exchange = async {
        stream.write_all(&hello).await?;
        stream.flush().await?;
        stream.read_exact(&mut [0; banyan_proto::admission::ANSWER_BYTES]).await
    };
    tokio::select! {
        answered = within(exchange) => answered.expect("it is answered"),
        _ = poll_fn(|cx| muxer.poll_unpin(cx)) => panic!("the connection has ended"),
    }
}

async fn until_refused(authenticator: &Authenticator) {
    within(async {
        while authenticator.refusals().refused == 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_member_that_vanishes_in_the_handshake_is_no_refusal_but_a_dialer_without_the_key_is() {
    let admission = authenticator(&[1]);
    let mut b = Test::behind(admission.clone(), &[TCP], "lab", Limits::default()).await;
    leave_after_the_answer(&[1], &b).await;
    linked(&mut host(&[1], &[]).await, &mut b).await;
    assert_eq!((admission.refusals().refused, admission.refused_peers().len()), (0, 0));
    let mut stranger = host(&[2], &[]).await;
    stranger.dial(None, &b.addresses);
    assert_eq!(stranger.failure().await, DialFailure::NotThisMesh);
    until_refused(&admission).await;
}

#[tokio::test]
async fn both_ends_count_another_mesh_that_has_the_same_key() {
    for listen in [TCP, QUIC] {
        let (at_a, at_b) = (authenticator(&[1]), authenticator(&[1]));
        let mut a = Test::behind(at_a.clone(), &[], "stage", Limits::default()).await;
        let b = Test::behind(at_b.clone(), &[listen], "lab", Limits::default()).await;
        a.dial(None, &b.addresses);
        assert_eq!(a.failure().await, DialFailure::NotThisMesh);
        until_refused(&at_b).await;
        let seen =
            [at_a, at_b].map(|authenticator| authenticator.refused_peers().pop().map(|it| (it.peer, it.was_dialled)));
        assert_eq!(seen, [Some((b.id(), true)), Some((a.id(), false))]);
    }
}
