//! The choice of a site from a survey's results, by label propagation (Raghavan and others, 2007). Near peers vote for their
//! sites, and far peers against theirs.
//!
//! A node stays in its site unless a large part of that site is far. Then it joins the site of its near peers, or founds one.
//! So the smaller side of a saturated link leaves, and a single wrong measurement changes nothing.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use banyan_gossip::{PeerId, SITE_BYTES_MAX};

use super::survey::Distance;

/// Vote weights: a near peer votes for its site, a far peer against it. With these weights, a node leaves its site if two
/// fifths of the site are far. With a threshold of half, both sides of an even split might stay.
const WEIGHT_FOR: i32 = 2;
const WEIGHT_AGAINST: i32 = 3;
/// Minimum number of far peers for creating a new site.
const FAR_MIN: usize = 2;
/// Length in bytes of a learned site's suffix: `~` and a hash.
const TAG_BYTES: usize = 7;

/// One peer's vote.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ballot<'a> {
    pub(super) peer: PeerId,
    pub(super) site: Option<&'a str>,
    /// The number of nodes in the peer's site, by the table.
    pub(super) site_size: usize,
    pub(super) distance: Distance,
}

/// Strips the `~` suffix of a learned site, which leaves the declared name or subnet.
pub(super) fn base(site: &str) -> &str {
    site.split_once('~').map_or(site, |(base, _)| base)
}

/// The site to which node `me` moves from `own`; `None` if it stays. A new site is created only if `may_found`.
pub(super) fn choose(me: PeerId, own: Option<&str>, ballots: &[Ballot<'_>], may_found: bool) -> Option<String> {
    let mut scores: BTreeMap<&str, i32> = own.map(|own| (own, WEIGHT_FOR)).into_iter().collect();
    for (ballot, site) in ballots.iter().filter_map(|ballot| Some((ballot, ballot.site?))) {
        *scores.entry(site).or_default() += match ballot.distance {
            Distance::Near => WEIGHT_FOR,
            Distance::Far => -WEIGHT_AGAINST,
            Distance::Unclear if own == Some(site) => WEIGHT_FOR,
            Distance::Unclear => 0,
        };
    }
    let near: BTreeSet<PeerId> = peers_at(ballots, Distance::Near).collect();
    let is_refuted = own.is_none_or(|own| scores[own] <= 0) && peers_at(ballots, Distance::Far).count() >= FAR_MIN;
    // A declared site may mark a link that is costly but not saturated. So a node leaves its declared site only if the vote
    // goes against that site, and only for a site that at least two peers support.
    let open = scores.iter().filter(|(site, score)| {
        if base(site) == own.map_or("", base) { **score > 0 } else { is_refuted && **score > WEIGHT_FOR }
    });
    // Each node has measured only some peers, so the two parts of a split site may tie. The smaller part must then give way.
    let chosen = match open.min_by_key(|(site, score)| (Reverse((**score, site_size(ballots, site))), **site)) {
        Some((site, _)) => (*site).to_owned(),
        None if is_refuted && may_found => new_site_name(own.unwrap_or_default(), me.min(*near.first()?)),
        None => return None,
    };
    if own == Some(&chosen) { None } else { Some(chosen) }
}

/// The peers whose ballots say `distance`.
fn peers_at(ballots: &[Ballot<'_>], distance: Distance) -> impl Iterator<Item = PeerId> {
    ballots.iter().filter(move |ballot| ballot.distance == distance).map(|ballot| ballot.peer)
}

/// The number of members of `site`, if a ballot comes from there.
fn site_size(ballots: &[Ballot<'_>], site: &str) -> Option<usize> {
    ballots.iter().find(|ballot| ballot.site == Some(site)).map(|ballot| ballot.site_size)
}

/// Names a new site that splits off `former`. Nodes with the same `least` (smallest near peer id) get the same name.
fn new_site_name(former: &str, least: PeerId) -> String {
    let tag = blake3::keyed_hash(least.key_bytes(), former.as_bytes()).to_hex();
    let base = if base(former).len() + TAG_BYTES <= SITE_BYTES_MAX { base(former) } else { "" };
    format!("{base}~{}", &tag[..TAG_BYTES - 1])
}
