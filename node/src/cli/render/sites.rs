//! Sites (buildings, racks or zones) and the links between them. With a single site nothing is shown.

use banyan_gossip::sort;
use banyan_system::text::is_unprintable;

use super::{bit_rate, peer_name, style::Style, table::table};
use crate::views::sites::{NarrowLink, Site, SiteLink, Sites};

/// Maximum number of members named for each site, and of links listed.
const NAMES_MAX: usize = 6;
const LINKS_MAX: usize = 20;

/// Renders a table of the sites and a table of the links between them. An empty line precedes each table.
pub(crate) fn sites(style: Style, sites: &Sites) -> String {
    if !sites.are_several() {
        return String::new();
    }
    let row = |site: &Site| {
        let here = if sites.here.as_ref() == Some(&site.name) { " (here)" } else { "" };
        vec![format!("{}{here}", site.name), site.source.clone(), site.members.len().to_string(), members(site)]
    };
    let mut text = format!("\n{}", table(style, &["SITE", "SOURCE", "NODES", "MEMBERS"], sites.sites.iter().map(row)));
    let mut links: Vec<&SiteLink> = sites.links.iter().collect();
    sort::by_key(&mut links, |link| std::cmp::Reverse(link.bytes_per_s.unwrap_or(u64::MAX)));
    let row = |link: &&SiteLink| {
        let load = link.bytes_per_s.map_or("-".to_owned(), bit_rate);
        vec![format!("{} → {}", link.from, link.to), link.track.clone(), link.copies.to_string(), load]
    };
    if !links.is_empty() {
        let rows = links.iter().take(LINKS_MAX).map(row);
        text += &format!("\n{}", table(style, &["LINK", "TRACK", "COPIES", "LOAD"], rows));
    }
    if links.len() > LINKS_MAX {
        text += &format!("and {} lighter ones\n", links.len() - LINKS_MAX);
    }
    sites.narrow.iter().fold(text, |text, link| text + &narrow(link) + "\n")
}

fn members(site: &Site) -> String {
    let mut names: Vec<&str> = site.members.iter().map(|it| peer_name(&it.label, &it.peer_id)).collect();
    sort::ascending(&mut names);
    let more = (names.len() > NAMES_MAX).then(|| format!(" and {} more", names.len() - NAMES_MAX));
    names.truncate(NAMES_MAX);
    names.join(" ") + &more.unwrap_or_default()
}

/// The warning about a link between sites that has too little bandwidth for a track.
pub(crate) fn narrow(link: &NarrowLink) -> String {
    let NarrowLink { track, from, to, .. } = link;
    let (carries, needs) = (bit_rate(link.carries_bytes_per_s), bit_rate(link.needs_bytes_per_s));
    format!("{track}: the link from {from} to {to} is too slow: it carries {carries} of {needs}")
        .replace(is_unprintable, "?")
}

/// Formats how many copies of a track cross `link`, and their rate, as in `1 copy, 6.0 Mbit/s`.
pub(crate) fn load(link: &SiteLink) -> String {
    let copies = if link.copies == 1 { "1 copy".to_owned() } else { format!("{} copies", link.copies) };
    link.bytes_per_s.map_or(copies.clone(), |rate| format!("{copies}, {}", bit_rate(rate)))
}

/// The name of the site of `peer`, if known. `None` if `parent` is in the same site.
pub(crate) fn entered_site<'a>(sites: &'a Sites, peer: &str, parent: Option<&str>) -> Option<&'a str> {
    sites.of(peer).filter(|site| parent.and_then(|parent| sites.of(parent)) != Some(*site))
}

/// `near` if `peer` is in this node's site, or else `far` with the name of the peer's site.
pub(crate) fn nearness(sites: &Sites, peer: &str) -> Option<String> {
    let (here, site) = (sites.here.as_deref()?, sites.of(peer)?);
    Some(if site == here { "near".to_owned() } else { format!("far, in {site}") })
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    /// `north` with this node and the members of `near`, and `10.0.2.0/24` with those of `far`.
    pub(crate) fn sample(near: &[&str], far: &[&str]) -> Sites {
        let members = |ids: &[&str]| ids.iter().map(|id| json!({"peer_id": id, "label": null})).collect::<Vec<_>>();
        let sites = json!({
            "here": "north",
            "sites": [
                {"name": "10.0.2.0/24", "source": "subnet", "members": members(far)},
                {"name": "north", "source": "name", "members": members(near)},
            ],
            "links": [{"track": "cam/1", "from": "north", "to": "10.0.2.0/24", "copies": 1, "bytes_per_s": 750_000}],
            "narrow": [],
        });
        serde_json::from_value(sites).expect("it is valid")
    }

    #[test]
    fn several_sites_are_listed_with_their_links_and_a_single_one_is_not() {
        let mut view = sample(&["a", "b"], &["c"]);
        view.narrow.push(NarrowLink::new(
            "cam/1".to_owned(),
            ("north".to_owned(), "x\u{1b}".to_owned()),
            500_000,
            750_000,
        ));
        let text = sites(Style::PLAIN, &view);
        let lines: Vec<String> =
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        let expected = [
            "",
            "SITE SOURCE NODES MEMBERS",
            "10.0.2.0/24 subnet 1 c",
            "north (here) name 2 a b",
            "",
            "LINK TRACK COPIES LOAD",
            "north → 10.0.2.0/24 cam/1 1 6.0 Mbit/s",
            "cam/1: the link from north to x? is too slow: it carries 4.0 Mbit/s of 6.0 Mbit/s",
        ];
        assert_eq!(lines, expected);
        assert_eq!(
            ["a", "c", "z"].map(|peer| nearness(&view, peer).unwrap_or_default()),
            ["near", "far, in 10.0.2.0/24", ""]
        );
        view.sites.remove(0);
        assert_eq!((sites(Style::PLAIN, &view), nearness(&view, "a")), (String::new(), None));
    }
}
