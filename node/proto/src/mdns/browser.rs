//! The mDNS browser: finds the instances of the service, and keeps their records fresh (RFC 6762, 5.2).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use banyan_gossip::Backoff;

use super::{
    Output, SERVICE, jitter,
    packet::{Data, Message, Name, Question, Record, SEND_BYTES_MAX, kind},
};

/// Delay of the first query. By then the hosts that heard this node's announcement have had time to connect.
const FIRST_DELAY_MS: RangeInclusive<u64> = 520..=620;
/// Intervals between the queries of a search, as (first, longest). The interval doubles each time (RFC 6762, 5.2).
const QUERY_INTERVALS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_hours(1));
/// Ages at which a record is refreshed, in percent of its TTL. Jitter adds up to 2 points (RFC 6762, 5.2).
const REFRESH_PERCENT: [u32; 2] = [80, 90];
/// A query also counts as the refresh of each record whose refresh is due within this percentage of its TTL.
const EARLY_PERCENT: u32 = 5;
/// Minimum time from a query to the next refresh. It applies even if other hosts choose very short TTLs.
const REFRESH_GAP: Duration = Duration::from_secs(5);
/// Longest TTL that is honoured: the longest that RFC 6762, 10 recommends.
const TTL_MAX: Duration = Duration::from_secs(4500);
/// Maximum number of cached instances. Each takes up to 350 bytes.
pub(super) const INSTANCES_MAX: usize = 1024;
/// Maximum number of packets for one query; about 25 known answers fit into each.
const QUESTION_PACKETS_MAX: usize = 16;
/// Sizes in bytes: a query without its known answers, and one known answer without its instance name.
const QUERY_BYTES: usize = 33;
const KNOWN_ANSWER_BYTES: usize = 12;

/// A cached PTR record.
#[derive(Debug, Clone, Copy)]
struct Cached {
    received_at: Instant,
    ttl: Duration,
    /// The refresh queries sent since the record was heard, as an index into [`REFRESH_PERCENT`].
    refreshes: usize,
}

impl Cached {
    fn at_percent(&self, percent: u32) -> Instant {
        self.received_at + self.ttl * percent / 100
    }
}

#[derive(Debug)]
pub(super) struct Browser {
    pub(super) has_enough_peers: bool,
    service: Name,
    cache: BTreeMap<Name, Cached>,
    /// Time of the next query, and the interval after it.
    next_search: (Instant, Backoff),
    /// Time at which any host last queried the service.
    last_question: Option<Instant>,
    /// This host's refresh jitter, from 0 to 1; 1 delays a refresh by 2 % of the TTL. All records share one random value.
    /// On a large network, separate values would give every host some record with almost no jitter.
    refresh_jitter: f64,
    rng: fastrand::Rng,
}

impl Browser {
    pub(super) fn new(now: Instant, mut rng: fastrand::Rng) -> Self {
        Self {
            has_enough_peers: false,
            service: Name::new(SERVICE),
            cache: BTreeMap::new(),
            next_search: (now + jitter(&mut rng, FIRST_DELAY_MS), Backoff::new(QUERY_INTERVALS)),
            last_question: None,
            refresh_jitter: rng.f64(),
            rng,
        }
    }

    pub(super) fn instances(&self) -> usize {
        self.cache.len()
    }

    /// The instance that a record names, if it is a PTR record of the service.
    fn instance_of<'a>(&self, record: &'a Record) -> Option<&'a Name> {
        match &record.data {
            Data::Ptr(instance) if record.name == self.service => Some(instance),
            _ => None,
        }
    }

    pub(super) fn on_response(
        &mut self,
        now: Instant,
        from: IpAddr,
        response: &Message,
        outputs: &mut VecDeque<Output>,
    ) {
        let records = || response.answers.iter().chain(&response.additional);
        let ttl_of = |record: &Record| Duration::from_secs(record.ttl_s.into()).min(TTL_MAX);
        let mut named = BTreeSet::new();
        for record in records() {
            let Some(instance) = self.instance_of(record) else { continue };
            named.insert(instance);
            if record.ttl_s == 0 {
                self.cache.remove(instance);
            } else if self.cache.len() < INSTANCES_MAX || self.cache.contains_key(instance) {
                self.cache.insert(instance.clone(), Cached { received_at: now, ttl: ttl_of(record), refreshes: 0 });
            }
        }
        // Other libp2p programs send one TXT record for each address.
        let mut found: BTreeMap<&Name, (Vec<String>, Duration)> = BTreeMap::new();
        for record in records().filter(|record| named.contains(&record.name) || self.cache.contains_key(&record.name)) {
            if let Data::Txt(texts) = &record.data {
                let (all, _) = found.entry(&record.name).or_insert((Vec::new(), ttl_of(record)));
                all.extend(texts.iter().filter_map(|text| String::from_utf8(text.clone()).ok()));
            }
        }
        let output = |(name, (texts, ttl)): (&Name, _)| Output::Found { instance: name.clone(), texts, ttl, from };
        outputs.extend(found.into_iter().map(output));
    }

    /// Suppresses this host's own query if another host's query would bring all the missing answers (RFC 6762, 7.3).
    pub(super) fn on_query(&mut self, now: Instant, query: &Message) {
        let is_same = |question: &Question| *question == self.question();
        let mut silenced = query.answers.iter().filter_map(|record| self.instance_of(record));
        if query.questions.iter().any(is_same) && silenced.all(|instance| self.cache.contains_key(instance)) {
            // The rest of a truncated list may suppress answers from instances that this host is still searching for.
            let (at, pause) = self.next_search;
            if !query.is_truncated && at <= now + pause.wait() / 4 {
                self.advance_search(now);
            }
            self.note_question(now);
        }
    }

    pub(super) fn reconfirm(&self, instance: &Name, outputs: &mut VecDeque<Output>) {
        if self.cache.contains_key(instance) {
            let questions = vec![Question { name: instance.clone(), kind: kind::TXT, unicast: false }];
            outputs.push_back(Output::Multicast(Message { questions, ..Message::default() }.encode()));
        }
    }

    fn refresh_at(&self) -> Option<Instant> {
        let due = |cached: &Cached| {
            let percent = REFRESH_PERCENT.get(cached.refreshes)?;
            Some(cached.at_percent(*percent) + cached.ttl.mul_f64(0.02 * self.refresh_jitter))
        };
        let at = self.cache.values().filter_map(due).min()?;
        Some(self.last_question.map_or(at, |last| at.max(last + REFRESH_GAP.mul_f64(1.0 + self.refresh_jitter))))
    }

    pub(super) fn deadline(&self) -> Instant {
        let expiries = self.cache.values().map(|cached| cached.at_percent(100));
        expiries.chain(self.refresh_at()).fold(self.next_search.0, Instant::min)
    }

    pub(super) fn on_timeout(&mut self, now: Instant, outputs: &mut VecDeque<Output>) {
        let was_empty = self.cache.is_empty();
        self.cache.retain(|_, cached| cached.at_percent(100) > now);
        if self.cache.is_empty() && !was_empty {
            // Even this node's own record has expired, so the network was down. Restart the search, as nothing is left
            // to refresh.
            self.next_search = (now + jitter(&mut self.rng, FIRST_DELAY_MS), Backoff::new(QUERY_INTERVALS));
        }
        let searches = self.next_search.0 <= now;
        if searches {
            self.advance_search(now);
        }
        if (searches && !self.has_enough_peers) || self.refresh_at().is_some_and(|at| at <= now) {
            self.send_query(now, outputs);
            self.note_question(now);
        }
    }

    fn advance_search(&mut self, now: Instant) {
        let (at, pause) = &mut self.next_search;
        *at = now.max(*at) + pause.wait();
        pause.fail();
    }

    fn note_question(&mut self, now: Instant) {
        self.last_question = Some(now);
        for cached in self.cache.values_mut() {
            let passed = REFRESH_PERCENT.iter().filter(|percent| cached.at_percent(**percent - EARLY_PERCENT) <= now);
            cached.refreshes = passed.count();
        }
    }

    fn question(&self) -> Question {
        Question { name: self.service.clone(), kind: kind::PTR, unicast: false }
    }

    /// Sends a query. Records with over half of their TTL left are listed as known answers (RFC 6762, 7.1 and 7.2).
    fn send_query(&self, now: Instant, outputs: &mut VecDeque<Output>) {
        let mut query = Message { questions: vec![self.question()], ..Message::default() };
        let (mut bytes, mut packets) = (QUERY_BYTES, 1);
        for (instance, cached) in self.cache.iter().filter(|(_, cached)| cached.at_percent(50) > now) {
            let more = KNOWN_ANSWER_BYTES + instance.compressed_len(&self.service);
            if bytes + more > SEND_BYTES_MAX {
                if packets == QUESTION_PACKETS_MAX {
                    break;
                }
                outputs.push_back(Output::Multicast(Message { is_truncated: true, ..query }.encode()));
                (query, bytes, packets) = (Message::default(), QUERY_BYTES, packets + 1);
            }
            bytes += more;
            let ttl_s = (cached.at_percent(100) - now).as_secs() as u32;
            query.answers.push(Record {
                name: self.service.clone(),
                ttl_s,
                flush: false,
                data: Data::Ptr(instance.clone()),
            });
        }
        outputs.push_back(Output::Multicast(query.encode()));
    }
}
