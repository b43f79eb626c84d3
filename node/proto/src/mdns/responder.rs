//! The mDNS responder: announces and withdraws this node's records, and answers queries for them.

use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use super::{
    Offer, Output, SERVICE, TTL_FEW_S, jitter,
    packet::{Data, Message, Name, Question, Record, SEND_BYTES_MAX, kind},
};

/// The name under which browsers list all service types (RFC 6763, 9).
const ALL_SERVICES: &str = "_services._dns-sd._udp.local";
/// Delay of an answer with a shared record, for which other hosts may also respond (RFC 6762, 6).
const SHARED_DELAY_MS: RangeInclusive<u64> = 20..=120;
/// Delay of an answer while more known answers are on their way (RFC 6762, 7.2).
const TRUNCATED_DELAY_MS: RangeInclusive<u64> = 400..=500;
/// Minimum interval between multicast responses (RFC 6762, 6).
const MULTICAST_GAP: Duration = Duration::from_secs(1);
/// Number of announcements sent after the records change (RFC 6762, 8.3).
const ANNOUNCEMENTS: u8 = 2;
/// Maximum number of unicast responses per second.
pub(super) const UNICASTS_MAX: u32 = 20;
/// TTL in an answer to a one-shot query, in seconds (RFC 6762, 6.7).
const ONE_SHOT_TTL_S: u32 = 10;
/// Bounds of the TXT data and of the address records, so that all records fit one packet.
const TEXT_BYTES_MAX: usize = 720;
const IPS_MAX: usize = 4;

/// An answer that waits to be multicast.
#[derive(Debug, Clone, Copy)]
struct Pending {
    at: Instant,
    /// The host that sent the query, if only one host did. Its next packets of known answers may still suppress this answer.
    sole_asker: Option<IpAddr>,
}

#[derive(Debug)]
pub(super) struct Responder {
    pub(super) ttl_s: u32,
    instance: Name,
    host: Name,
    /// This node's records with a TTL of zero; `ttl_s` is filled in when they are sent.
    records: Vec<Record>,
    /// The pending answers, by index into `records`.
    pending: BTreeMap<usize, Pending>,
    /// Time of the next announcement, and the number of announcements left.
    announce: Option<(Instant, u8)>,
    last_multicast: Option<Instant>,
    /// Start of the current one-second rate limit window, and the number of unicast responses sent in it.
    unicasts: Option<(Instant, u32)>,
    rng: fastrand::Rng,
}

impl Responder {
    pub(super) fn new(label: &str, rng: fastrand::Rng) -> Self {
        Self {
            ttl_s: TTL_FEW_S,
            instance: Name::new(&format!("{label}.{SERVICE}")),
            host: Name::new(&format!("{label}.local")),
            records: Vec::new(),
            pending: BTreeMap::new(),
            announce: None,
            last_multicast: None,
            unicasts: None,
            rng,
        }
    }

    pub(super) fn set_offer(&mut self, now: Instant, offer: &Offer, outputs: &mut VecDeque<Output>) {
        let records = self.records_of(offer);
        if records == self.records {
            return;
        }
        if records.is_empty() && self.last_multicast.is_some() {
            // A goodbye is the records with a TTL of zero (RFC 6762, 10.1).
            let answers = self.records.iter().filter(|record| is_announced(record)).cloned().collect();
            outputs.push_back(Output::Multicast(Message { is_response: true, answers, ..Message::default() }.encode()));
        }
        let at = now + jitter(&mut self.rng, SHARED_DELAY_MS);
        self.announce = (!records.is_empty()).then_some((at, ANNOUNCEMENTS));
        self.records = records;
        self.pending.clear();
    }

    fn records_of(&self, offer: &Offer) -> Vec<Record> {
        let mut bytes = 0;
        let texts = offer.texts.iter().filter(|text| text.len() <= 255).take_while(|text| {
            bytes += 1 + text.len();
            bytes <= TEXT_BYTES_MAX
        });
        let texts: Vec<Vec<u8>> = texts.map(|text| text.as_bytes().to_vec()).collect();
        if texts.is_empty() {
            return Vec::new();
        }
        let ips: Vec<Data> = offer.ips.iter().take(IPS_MAX).map(|ip| Data::Ip(*ip)).collect();
        let record = |name: &Name, flush, data| Record { name: name.clone(), ttl_s: 0, flush, data };
        let mut records = vec![
            record(&Name::new(SERVICE), false, Data::Ptr(self.instance.clone())),
            record(&self.instance, true, Data::Txt(texts)),
            record(&self.instance, true, Data::Srv { port: offer.port, target: self.host.clone() }),
            record(&self.instance, true, Data::Nsec(vec![kind::TXT, kind::SRV])),
            record(&self.host, true, Data::Nsec(ips.iter().map(Data::kind).collect())),
            record(&Name::new(ALL_SERVICES), false, Data::Ptr(Name::new(SERVICE))),
        ];
        records.extend(ips.into_iter().map(|ip| record(&self.host, true, ip)));
        records
    }

    /// The indexes of the records that answer `question`. If the name has no record of that type, returns its NSEC record.
    fn answers_to(&self, question: &Question) -> Vec<usize> {
        let named = (0..self.records.len()).filter(|index| self.records[*index].name == question.name);
        let kind_of = |index: &usize| self.records[*index].data.kind();
        let (denial, records): (Vec<_>, Vec<_>) = named.partition(|index| kind_of(index) == kind::NSEC);
        let asked = records.into_iter().filter(|index| [kind::ANY, kind_of(index)].contains(&question.kind));
        Some(asked.collect::<Vec<_>>()).filter(|asked| !asked.is_empty()).unwrap_or(denial)
    }

    /// Whether the answers in `message` include this node's record `index` with a TTL of at least `ttl_s`.
    fn is_listed(&self, index: usize, message: &Message, ttl_s: u32) -> bool {
        let own = &self.records[index];
        message.answers.iter().any(|known| known.ttl_s >= ttl_s && known.name == own.name && known.data == own.data)
    }

    pub(super) fn on_query(&mut self, now: Instant, from: SocketAddr, query: &Message, outputs: &mut VecDeque<Output>) {
        let known: Vec<usize> =
            (0..self.records.len()).filter(|index| self.is_listed(*index, query, self.ttl_s.div_ceil(2))).collect();
        if query.questions.is_empty() {
            // This continues a list of known answers. Several programs may share the sender's address, but rarely query
            // together.
            self.pending.retain(|index, pending| !(known.contains(index) && pending.sole_asker == Some(from.ip())));
            return;
        }
        // RFC 6762, 5.4: ignore a request for unicast if the records have not been multicast for a quarter of their TTL.
        let fresh = Duration::from_secs(u64::from(self.ttl_s / 4));
        let may_unicast = !query.is_truncated && self.last_multicast.is_some_and(|at| now < at + fresh);
        let (shared_delay, truncated_delay) =
            (jitter(&mut self.rng, SHARED_DELAY_MS), jitter(&mut self.rng, TRUNCATED_DELAY_MS));
        let mut direct = Vec::new();
        for question in &query.questions {
            for index in self.answers_to(question).into_iter().filter(|index| !known.contains(index)) {
                if question.unicast && may_unicast {
                    direct.push(index);
                    continue;
                }
                let at = match (query.is_truncated, self.records[index].flush) {
                    (true, _) => now + truncated_delay,
                    (false, false) => now + shared_delay,
                    (false, true) => now,
                };
                let sole_asker = query.is_truncated.then_some(from.ip());
                let pending = self.pending.entry(index).or_insert(Pending { at, sole_asker });
                pending.at = pending.at.min(at);
                pending.sole_asker = pending.sole_asker.filter(|_| pending.sole_asker == sole_asker);
            }
        }
        if !direct.is_empty() {
            self.send_unicast(now, from, &Message { id: query.id, ..self.build_response(&direct) }, outputs);
        }
    }

    /// Answers a simple resolver such as `dig`, in the way of a unicast DNS server (RFC 6762, 6.7).
    pub(super) fn on_one_shot_query(
        &mut self,
        now: Instant,
        from: SocketAddr,
        query: &Message,
        outputs: &mut VecDeque<Output>,
    ) {
        let indexes: Vec<usize> = query.questions.iter().flat_map(|question| self.answers_to(question)).collect();
        if indexes.is_empty() {
            return;
        }
        let mut response =
            Message { id: query.id, questions: query.questions.clone(), ..self.build_response(&indexes) };
        for record in response.answers.iter_mut().chain(&mut response.additional) {
            (record.ttl_s, record.flush) = (ONE_SHOT_TTL_S, false);
        }
        self.send_unicast(now, from, &response, outputs);
    }

    fn send_unicast(&mut self, now: Instant, to: SocketAddr, response: &Message, outputs: &mut VecDeque<Output>) {
        let (since, sent) =
            self.unicasts.filter(|(since, _)| now < *since + Duration::from_secs(1)).unwrap_or((now, 0));
        let packet = response.encode();
        if sent < UNICASTS_MAX && packet.len() <= SEND_BYTES_MAX {
            self.unicasts = Some((since, sent + 1));
            outputs.push_back(Output::Unicast(to, packet));
        }
    }

    /// Drops the pending answers that another host has just given (RFC 6762, 7.4).
    pub(super) fn on_response(&mut self, response: &Message) {
        // Only the list of service types is the same on all hosts. Any other match is the echo of this node's own packet.
        let is_common = |index: &usize| self.records[*index].name == Name::new(ALL_SERVICES);
        let given =
            self.pending.keys().copied().filter(is_common).find(|index| self.is_listed(*index, response, self.ttl_s));
        if let Some(index) = given {
            self.pending.remove(&index);
        }
    }

    /// Builds a response from the records at `indexes`, plus the records that the querier will need next (RFC 6763, 12).
    fn build_response(&self, indexes: &[usize]) -> Message {
        let answers = || indexes.iter().map(|index| &self.records[*index]);
        let names_instance = answers().any(|record| matches!(&record.data, Data::Ptr(to) if *to == self.instance));
        let names_host = answers().any(|record| matches!(record.data, Data::Srv { .. } | Data::Ip(_)));
        let mut response = Message { is_response: true, ..Message::default() };
        for (index, record) in self.records.iter().enumerate() {
            let record = Record { ttl_s: self.ttl_s, ..record.clone() };
            if indexes.contains(&index) {
                response.answers.push(record);
            } else if (names_instance && record.flush && is_announced(&record))
                || (names_host && record.name == self.host)
            {
                response.additional.push(record);
            }
        }
        response
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let due = self.pending.values().map(|pending| pending.at).chain(self.announce.map(|(at, _)| at)).min()?;
        Some(self.last_multicast.map_or(due, |last| due.max(last + MULTICAST_GAP)))
    }

    pub(super) fn on_timeout(&mut self, now: Instant, outputs: &mut VecDeque<Output>) {
        if self.deadline().is_none_or(|at| at > now) {
            return;
        }
        let mut due: Vec<usize> = self.pending.iter().filter(|(_, p)| p.at <= now).map(|(index, _)| *index).collect();
        if let Some((_, left)) = self.announce.take_if(|(at, _)| *at <= now) {
            self.announce = (left > 1).then_some((now + MULTICAST_GAP, left - 1));
            due.extend((0..self.records.len()).filter(|index| is_announced(&self.records[*index])));
        }
        self.pending.retain(|index, _| !due.contains(index));
        self.last_multicast = Some(now);
        outputs.push_back(Output::Multicast(self.build_response(&due).encode()));
    }
}

/// Whether a record is part of announcements and goodbyes. The list of service types is not: other hosts share it.
fn is_announced(record: &Record) -> bool {
    record.data.kind() != kind::NSEC && record.name != Name::new(ALL_SERVICES)
}
