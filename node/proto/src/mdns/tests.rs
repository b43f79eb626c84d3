use std::collections::BTreeSet;

use banyan_testkit::fresh_seeds;
use proptest::{collection::vec, prelude::*, sample::Index};

use super::{
    packet::{Data, Question, Record, kind},
    *,
};

const SECOND: Duration = Duration::from_secs(1);

/// Hosts on one link that loses nothing, in virtual time.
struct Lan {
    now: Instant,
    rng: fastrand::Rng,
    hosts: Vec<Host>,
    /// Every multicast packet: when, and from which host.
    sent: Vec<(Instant, usize, Message)>,
    unicast: Vec<(SocketAddr, Message)>,
}

struct Host {
    mdns: Mdns,
    deadline: Instant,
    /// The first TXT string of each instance that the host knows.
    knows: BTreeSet<String>,
    is_plugged: bool,
}

fn address(host: usize) -> SocketAddr {
    ([10, 0, (host >> 8) as u8, host as u8], PORT).into()
}

fn label(host: usize) -> String {
    format!("{host:032}")
}

fn instance(host: usize) -> Name {
    Name::new(&format!("{}.{SERVICE}", label(host)))
}

fn query(name: Name, kind: u16) -> Message {
    Message { questions: vec![Question { name, kind, unicast: false }], ..Message::default() }
}

fn kinds(records: &[Record]) -> Vec<u16> {
    records.iter().map(|record| record.data.kind()).collect()
}

impl Lan {
    fn new(hosts: usize) -> Self {
        let seed = fresh_seeds(1).next().expect("there is a seed");
        println!("BANYAN_SEEDS={seed}");
        let rng = fastrand::Rng::with_seed(seed);
        let mut lan = Self { now: Instant::now(), rng, hosts: Vec::new(), sent: Vec::new(), unicast: Vec::new() };
        (0..hosts).for_each(|_| lan.add());
        lan
    }

    /// Hosts that have found each other, with nothing sent lately.
    fn settled(hosts: usize) -> Self {
        let mut lan = Self::new(hosts);
        lan.run(10 * SECOND);
        lan.hosts.iter_mut().for_each(|host| host.mdns.set_has_enough_peers(true));
        lan.sent.clear();
        lan
    }

    fn add(&mut self) {
        let index = self.hosts.len();
        let mut mdns = Mdns::new(self.now, &label(index), self.rng.fork());
        mdns.set_offer(self.now, &Offer { texts: vec![index.to_string()], port: 4001, ips: vec![address(index).ip()] });
        self.hosts.push(Host { deadline: mdns.poll_timeout(), mdns, knows: BTreeSet::new(), is_plugged: true });
    }

    /// Delivers a packet to every host, its sender included.
    fn deliver(&mut self, from: SocketAddr, packet: &[u8]) {
        for index in 0..self.hosts.len() {
            if self.hosts[index].is_plugged {
                self.hosts[index].mdns.handle_packet(self.now, from, packet);
                self.drain(index);
            }
        }
    }

    fn drain(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.deadline = host.mdns.poll_timeout();
        for output in std::iter::from_fn(|| host.mdns.poll_output()).collect::<Vec<_>>() {
            match output {
                Output::Multicast(packet) => {
                    assert!(packet.len() <= SEND_BYTES_MAX);
                    self.sent.push((self.now, index, Message::decode(&packet).expect("it is well-formed")));
                    if self.hosts[index].is_plugged {
                        self.deliver(address(index), &packet);
                    } else {
                        self.hosts[index].mdns.handle_packet(self.now, address(index), &packet);
                        self.drain(index);
                    }
                }
                Output::Unicast(to, packet) => self.unicast.push((to, Message::decode(&packet).expect("well-formed"))),
                Output::Found { mut texts, ttl, .. } => match ttl.is_zero() {
                    true => drop(self.hosts[index].knows.remove(&texts[0])),
                    false => drop(self.hosts[index].knows.insert(texts.remove(0))),
                },
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some((at, index)) =
            self.hosts.iter().map(|host| host.deadline).zip(0..).min().filter(|(at, _)| *at <= end)
        {
            self.now = self.now.max(at);
            self.hosts[index].mdns.handle_timeout(self.now);
            self.drain(index);
        }
        self.now = end;
    }

    /// Sends a query from a host outside of `hosts`, and returns the responses of the next two seconds.
    fn ask(&mut self, query: &Message) -> Vec<Message> {
        self.sent.clear();
        self.deliver(address(999), &query.encode());
        self.run(2 * SECOND);
        self.sent.drain(..).map(|(.., message)| message).filter(|message| message.is_response).collect()
    }

    fn all_know_all(&self) -> bool {
        self.hosts.iter().all(|host| host.knows.len() == self.hosts.len())
    }
}

#[test]
fn questions_of_a_lone_node_come_at_doubling_intervals() {
    let mut lan = Lan::new(1);
    lan.run(40 * SECOND);
    let times: Vec<Instant> =
        lan.sent.iter().filter(|(.., message)| !message.is_response).map(|(at, ..)| *at).collect();
    let pauses: Vec<u64> = times.windows(2).map(|pair| (pair[1] - pair[0]).as_secs()).collect();
    assert_eq!(pauses, [1, 2, 4, 8, 16]);
}

#[test]
fn a_crowd_costs_few_packets_per_node_and_ttl() {
    const HOSTS: usize = 200;
    let mut lan = Lan::new(0);
    for index in 0..HOSTS {
        lan.add();
        let gap = jitter(&mut lan.rng, 0..=100);
        lan.run(gap);
        // Those who heard the announcement connect.
        lan.hosts[index].mdns.set_has_enough_peers(true);
    }
    lan.run(SECOND * 2);
    assert_eq!(lan.sent.len(), 2 * HOSTS, "two announcements each");
    lan.run(SECOND * 2 * TTL_MANY_S);
    assert!(lan.all_know_all());
    lan.sent.clear();
    let ttls = 4;
    lan.run(SECOND * ttls * TTL_MANY_S);
    assert!(lan.sent.len() < 2 * ttls as usize * HOSTS, "{} packets", lan.sent.len());
    assert!(lan.hosts.iter().all(|host| host.mdns.browser.instances() == HOSTS), "no record expires");
}

#[test]
fn a_newcomer_that_nobody_connects_to_hears_each_node_once() {
    let mut lan = Lan::settled(60);
    lan.add();
    lan.run(20 * SECOND);
    assert!(lan.all_know_all());
    assert!(lan.sent.iter().any(|(.., message)| message.is_truncated), "its known answers take several packets");
    assert_eq!(lan.sent.iter().filter(|(_, host, message)| *host < 60 && message.is_response).count(), 60);
}

#[test]
fn networks_that_are_joined_later_find_each_other_within_a_ttl() {
    let mut lan = Lan::new(2);
    lan.hosts[1].is_plugged = false;
    let apart = SECOND * lan.rng.u32(1..10_000);
    lan.run(apart);
    lan.hosts[1].is_plugged = true;
    lan.run(SECOND * TTL_FEW_S);
    assert!(lan.all_know_all());
}

#[test]
fn a_browser_gets_an_instance_of_the_service_that_it_can_resolve() {
    let mut lan = Lan::settled(1);
    let [response] = &lan.ask(&query(Name::new("_P2P._udp.LOCAL"), kind::PTR))[..] else { panic!("one response") };
    assert_eq!(response.answers[0].data, Data::Ptr(instance(0)));
    assert_eq!(kinds(&response.additional), [kind::TXT, kind::SRV, kind::A]);
    let host = Name::new(&format!("{}.local", label(0)));
    assert_eq!(
        lan.ask(&query(instance(0), kind::SRV))[0].answers[0].data,
        Data::Srv { port: 4001, target: host.clone() }
    );
    assert_eq!(kinds(&lan.ask(&query(instance(0), kind::ANY))[0].answers), [kind::TXT, kind::SRV]);
    assert_eq!(lan.ask(&query(host, kind::A))[0].answers[0].data, Data::Ip(address(0).ip()));
    assert_eq!(lan.ask(&query(Name::new(SERVICE), kind::A)), []);
    assert_eq!(lan.ask(&query(Name::new("printer.local"), kind::A)), []);
}

#[test]
fn a_missing_type_is_denied() {
    let mut lan = Lan::settled(1);
    let mdns = &mut lan.hosts[0].mdns;
    mdns.handle_packet(lan.now, address(9), &query(Name::new(&format!("{}.local", label(0))), kind::AAAA).encode());
    mdns.handle_timeout(lan.now);
    let Some(Output::Multicast(packet)) = mdns.poll_output() else { panic!("it answers at once") };
    // NSEC, flush, 60 s, 5 bytes: a pointer to the name, block 0, one byte, type A.
    assert!(packet.ends_with(&[0, 47, 0x80, 1, 0, 0, 0, 60, 0, 5, 0xc0, 12, 0, 1, 0x40]), "{packet:?}");
}

#[test]
fn one_host_answers_for_the_list_of_services() {
    let responses = Lan::settled(20).ask(&query(Name::new("_services._dns-sd._udp.local"), kind::PTR));
    assert_eq!(responses.len(), 1);
    assert_eq!(responses[0].answers[0].data, Data::Ptr(Name::new(SERVICE)));
}

#[test]
fn a_known_answer_silences_only_while_half_of_its_ttl_is_left() {
    let mut lan = Lan::settled(1);
    let mut answered = |ttl_s| {
        let known = Record { name: Name::new(SERVICE), ttl_s, flush: false, data: Data::Ptr(instance(0)) };
        !lan.ask(&Message { answers: vec![known], ..query(Name::new(SERVICE), kind::PTR) }).is_empty()
    };
    assert_eq!([answered(TTL_FEW_S / 2), answered(TTL_FEW_S / 2 - 1)], [false, true]);
}

#[test]
fn a_flood_of_questions_gets_bounded_answers() {
    let mut lan = Lan::settled(1);
    let (packet, one_shot) = (query(Name::new(SERVICE), kind::PTR).encode(), SocketAddr::from(([10, 0, 0, 9], 40_000)));
    for _ in 0..300 {
        lan.deliver(address(9), &packet);
        lan.deliver(one_shot, &packet);
        lan.run(SECOND / 100);
    }
    assert_eq!((lan.sent.len(), lan.unicast.len()), (3, 3 * responder::UNICASTS_MAX as usize));
}

#[test]
fn one_shot_and_unicast_questions_are_answered_directly() {
    let mut lan = Lan::settled(1);
    let (mut asked, dig) = (Message { id: 7, ..query(Name::new(SERVICE), kind::PTR) }, ([10, 0, 0, 9], 40_000).into());
    lan.deliver(dig, &asked.encode());
    let (to, response) = lan.unicast.remove(0);
    assert_eq!((to, response.id, &response.questions), (dig, 7, &asked.questions));
    assert!(response.answers.iter().chain(&response.additional).all(|record| record.ttl_s <= 10 && !record.flush));
    asked.questions[0].unicast = true;
    assert_eq!(lan.ask(&asked), []);
    assert_eq!(lan.unicast[0].0, address(999));
}

#[test]
fn a_goodbye_removes_the_instance_and_a_doubted_one_answers() {
    let mut lan = Lan::settled(3);
    lan.hosts[2].mdns.set_offer(lan.now, &Offer::default());
    lan.drain(2);
    assert_eq!((lan.hosts[0].knows.len(), lan.hosts[0].mdns.browser.instances()), (2, 2));
    lan.hosts[0].knows.clear();
    lan.hosts[0].mdns.reconfirm(&instance(1));
    lan.drain(0);
    lan.run(SECOND);
    assert_eq!(lan.hosts[0].knows, BTreeSet::from(["1".to_owned()]));
}

/// A response of libp2p's own mDNS: an instance outside of the service, no compression, a TXT record for each address.
const LIBP2P: &[u8] =
    b"\0\0\x84\0\0\0\0\x01\0\0\0\x02\x04_p2p\x04_udp\x05local\0\0\x0c\0\x01\0\0\x01\x68\0\x04\x02aB\0\
    \x02aB\0\0\x10\x80\x01\0\0\x01\x68\0\x02\x01x\x02aB\0\0\x10\x80\x01\0\0\x01\x68\0\x02\x01y";

#[test]
fn other_libp2p_programs_are_understood_but_not_from_another_port_or_with_an_error() {
    let heard = |port: u16, packet: &[u8]| {
        let mut mdns = Mdns::new(Instant::now(), "me", fastrand::Rng::new());
        mdns.handle_packet(Instant::now(), ([10, 0, 0, 1], port).into(), packet);
        mdns.poll_output()
    };
    let Some(Output::Found { texts, ttl, .. }) = heard(PORT, LIBP2P) else { panic!("it is found") };
    assert_eq!((texts, ttl), (vec!["x".to_owned(), "y".to_owned()], 360 * SECOND));
    assert_eq!(heard(PORT + 1, LIBP2P), None);
    assert_eq!(heard(PORT, &[&[0, 0, 0x84, 3], &LIBP2P[4..]].concat()), None);
    assert!((0..LIBP2P.len()).all(|length| heard(PORT, &LIBP2P[..length]).is_none()));
}

#[test]
fn names_that_point_in_a_circle_end() {
    for name in [&b"\xc0\x0c"[..], b"\x04_p2p\xc0\x0c"] {
        assert_eq!(Message::decode(&[b"\0\0\0\0\0\x01\0\0\0\0\0\0", name, b"\0\x0c\0\x01"].concat()), None);
    }
}

#[test]
fn the_cache_and_the_packets_are_bounded() {
    let mut lan = Lan::new(1);
    let (texts, ips) = (vec!["x".repeat(143); 40], vec![IpAddr::from([1; 16]); 40]);
    lan.hosts[0].mdns.set_offer(lan.now, &Offer { texts, port: 1, ips });
    for host in 1..2 * browser::INSTANCES_MAX {
        let record =
            Record { name: Name::new(SERVICE), ttl_s: u32::MAX, flush: false, data: Data::Ptr(instance(host)) };
        lan.deliver(address(1), &Message { is_response: true, answers: vec![record], ..Message::default() }.encode());
    }
    // `Lan` checks the size of each packet.
    lan.run(5 * SECOND);
    assert_eq!(lan.hosts[0].mdns.browser.instances(), browser::INSTANCES_MAX);
}

proptest! {
    #[test]
    fn damaged_packets_cause_no_panic(changes in vec((any::<Index>(), any::<u8>()), 1..8)) {
        let mut lan = Lan::new(2);
        lan.run(2 * SECOND);
        for (.., message) in lan.sent.clone() {
            let mut packet = message.encode();
            prop_assert_eq!(Message::decode(&packet), Some(message));
            changes.iter().for_each(|(at, byte)| *at.get_mut(&mut packet) = *byte);
            lan.hosts[0].mdns.handle_packet(lan.now, address(1), &packet);
            lan.hosts[0].mdns.handle_timeout(lan.now + 100 * SECOND);
        }
    }
}
