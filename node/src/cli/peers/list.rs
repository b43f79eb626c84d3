//! The list of `banyan peers`: which peers it shows, and in which order.

use std::cmp::Ordering;

use banyan_gossip::sort;
use banyan_library::push::Targets;
use clap::{Args, ValueEnum};

use crate::{
    cli::{
        args::Format,
        render::{self, style::Style},
        show::items,
        watch::{Read, read_part},
    },
    client::Outcome,
    views::{Peer, Peers},
};

/// Maximum number of dead and departed peers in a table without a filter. After churn they would hide the live ones.
const GONE_ROWS_MAX: usize = 10;

/// The filters and the order. A peer is shown if it passes all filters.
#[derive(Debug, Default, Args)]
pub(super) struct Selection {
    /// Only peers in one of these states, separated by commas
    #[arg(long, value_name = "STATE", value_delimiter = ',', ignore_case = true)]
    state: Vec<State>,
    /// Only peers whose label matches: * stands for any text, ? for any character
    #[arg(long, value_name = "PATTERN")]
    label: Option<String>,
    /// Only peers with this tag; may be repeated
    #[arg(long, value_name = "KEY[=VALUE]")]
    tag: Vec<String>,
    /// The column to sort by [default: state in a table, otherwise id]
    #[arg(long, value_name = "COLUMN", ignore_case = true)]
    sort: Option<Order>,
    /// Show all dead and departed peers in the table, not only the last ten
    #[arg(long)]
    all: bool,
}

/// The states of a peer, in the order of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum State {
    Alive,
    Suspect,
    #[value(alias = "lost")]
    Dead,
    Left,
}

/// The column to sort by. Ties are sorted by label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Order {
    State,
    #[value(alias = "name")]
    Label,
    #[value(alias = "peer")]
    Id,
    Rtt,
    Address,
    Since,
    Version,
}

pub(super) async fn list(read: &Read, selection: &Selection) -> Outcome {
    let usual = if read.show.format == Format::Table { Order::State } else { Order::Id };
    let select = |list: &mut Peers| selection.apply(list, usual);
    let lines = |list: &Peers| items("banyan.peer/v1", &list.peers);
    read_part(read, "/v1/peers", select, |style, list| selection.table(style, list), lines).await
}

impl Selection {
    const fn has_filter(&self) -> bool {
        !self.state.is_empty() || self.label.is_some() || !self.tag.is_empty()
    }

    /// Filters and sorts `list`. `usual` is the order without `--sort`.
    fn apply(&self, list: &mut Peers, usual: Order) {
        if self.has_filter() {
            list.peers.retain(|peer| self.admits(peer));
            list.unreachable.retain(|far| list.peers.iter().any(|peer| peer.peer_id == far.peer_id));
        }
        sort(&mut list.peers, self.sort.unwrap_or(usual));
    }

    fn admits(&self, peer: &Peer) -> bool {
        let has_state = self.state.is_empty() || state(peer).is_some_and(|state| self.state.contains(&state));
        let has_label = self.label.as_ref().is_none_or(|pattern| is_labelled(peer, pattern));
        has_state && has_label && self.tag.iter().all(|tag| is_tagged(peer, tag))
    }

    fn table(&self, style: Style, list: &Peers) -> String {
        if self.has_filter() && list.peers.is_empty() {
            return "no peer matches\n".to_owned();
        }
        if self.all || self.has_filter() {
            return render::peers::peers(style, list);
        }
        let mut gone: Vec<&Peer> =
            list.peers.iter().filter(|peer| matches!(state(peer), Some(State::Dead | State::Left))).collect();
        // A peer that has died matters more than one that has left.
        sort::by_key(&mut gone, |peer| (state(peer), peer.since_s.unwrap_or(u64::MAX)));
        let hidden = gone.get(GONE_ROWS_MAX..).unwrap_or_default();
        let mut shown = list.clone();
        shown.peers.retain(|peer| !hidden.iter().any(|other| other.peer_id == peer.peer_id));
        let table = render::peers::peers(style, &shown);
        if hidden.is_empty() {
            return table;
        }
        let lost = hidden.iter().filter(|peer| state(peer) == Some(State::Dead)).count();
        format!("{table}and {lost} more lost, {} more departed: see banyan peers --all\n", hidden.len() - lost)
    }
}

fn state(peer: &Peer) -> Option<State> {
    State::from_str(&peer.state, false).ok()
}

fn is_labelled(peer: &Peer, pattern: &str) -> bool {
    let targets = Targets::Label(pattern.to_owned());
    peer.peer_id.parse().is_ok_and(|id| targets.matches(&id, peer.label.as_deref()))
}

/// Whether `peer` has `tag`, which is `KEY` or `KEY=VALUE`.
fn is_tagged(peer: &Peer, tag: &str) -> bool {
    match tag.split_once('=') {
        Some((key, value)) => peer.tags.get(key).is_some_and(|own| own == value),
        None => peer.tags.contains_key(tag),
    }
}

/// Sorts `peers`. Those without a value in the column come last.
pub(super) fn sort(peers: &mut [Peer], order: Order) {
    sort::by(peers, |a, b| {
        let by_column = match order {
            Order::State => state(a).cmp(&state(b)),
            Order::Label => Ordering::Equal,
            Order::Id => a.peer_id.cmp(&b.peer_id),
            Order::Rtt => a.rtt_ms.unwrap_or(f64::MAX).total_cmp(&b.rtt_ms.unwrap_or(f64::MAX)),
            Order::Address => compare_texts(a.addresses.first(), b.addresses.first()),
            Order::Since => a.since_s.unwrap_or(u64::MAX).cmp(&b.since_s.unwrap_or(u64::MAX)),
            Order::Version => compare_texts(a.version.as_ref(), b.version.as_ref()),
        };
        by_column.then_with(|| compare_texts(a.label.as_ref(), b.label.as_ref()))
    });
}

/// Compares texts so that numbers in them count by value: `web-2` comes before `web-10`.
fn compare_texts(a: Option<&String>, b: Option<&String>) -> Ordering {
    match (a, b) {
        (Some(a), Some(b)) => runs(a).cmp(runs(b)),
        _ => a.is_none().cmp(&b.is_none()),
    }
}

/// Cuts `text` into numbers and other bytes. A number comes with its length, so that a longer one is greater.
fn runs(text: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
    let runs = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit());
    runs.map(|run| (if run[0].is_ascii_digit() { b'0' } else { run[0] }, run.len(), run))
}

#[cfg(test)]
mod tests {
    use banyan_gossip::PeerId;

    use super::*;

    /// A peer `web-NUMBER` in rack `NUMBER % 2`, whose state is `number` seconds old.
    fn peer(number: u8, state: &str) -> Peer {
        Peer {
            peer_id: PeerId::from_key_bytes([number; 32]).to_string(),
            label: Some(format!("web-{number}")),
            tags: [("rack".to_owned(), (number % 2).to_string())].into(),
            state: state.to_owned(),
            since_s: Some(number.into()),
            ..Peer::default()
        }
    }

    /// The first word of each line below the headings.
    fn shown(selection: &Selection, peers: &[Peer]) -> Vec<String> {
        let mut list = Peers { peers: peers.to_vec(), unreachable: Vec::new() };
        selection.apply(&mut list, Order::State);
        let table = selection.table(Style::PLAIN, &list);
        table.lines().skip(1).filter_map(|line| Some(line.split(' ').next()?.to_owned())).collect()
    }

    #[test]
    fn live_peers_come_first_and_filters_combine() {
        let peers = [peer(1, "dead"), peer(10, "alive"), peer(2, "alive"), peer(11, "left"), peer(3, "suspect")];
        let all = Selection::default;
        assert_eq!(shown(&all(), &peers), ["web-2", "web-10", "web-3", "web-1", "web-11"]);
        let by_label = Selection { sort: Some(Order::Label), ..all() };
        assert_eq!(shown(&by_label, &peers), ["web-1", "web-2", "web-3", "web-10", "web-11"]);
        assert_eq!(shown(&Selection { state: vec![State::Dead, State::Left], ..all() }, &peers), ["web-1", "web-11"]);
        let both = Selection { label: Some("web-1*".to_owned()), tag: vec!["rack=0".to_owned()], ..all() };
        assert_eq!(shown(&both, &peers), ["web-10"]);
        assert_eq!(shown(&Selection { tag: vec!["rack".to_owned()], ..all() }, &peers).len(), 5);
        assert!(shown(&Selection { tag: vec!["zone".to_owned()], ..all() }, &peers).is_empty());
    }

    #[test]
    fn after_churn_the_table_has_the_live_peers_the_last_losses_and_a_count() {
        let mut peers: Vec<Peer> = (2..66).map(|number| peer(number, "dead")).collect();
        peers.extend([peer(1, "left"), peer(99, "alive")]);
        let rows = shown(&Selection::default(), &peers);
        assert_eq!((rows.len(), &*rows[0], &*rows[1], &*rows[10]), (12, "web-99", "web-2", "web-11"));
        let list = Peers { peers: peers.clone(), unreachable: Vec::new() };
        assert!(Selection::default().table(Style::PLAIN, &list).contains("and 54 more lost, 1 more departed"));
        assert_eq!(shown(&Selection { all: true, ..Selection::default() }, &peers).len(), 66);
    }
}
