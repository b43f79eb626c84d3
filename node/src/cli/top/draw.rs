//! Drawing the state of [`App`]. The layout needs 80 × 24 characters, and is clipped on smaller terminals.

use std::time::{Duration, Instant};

use banyan_system::text::is_unprintable;
use ratatui::{
    Frame,
    layout::{Constraint, Layout, Rect},
    style::{Color, Style},
    text::{Line, Span},
    widgets::{Block, Borders, Clear, Padding, Paragraph, Sparkline, Wrap},
};

use super::app::{App, Kind, Overlay, Pane, Snapshot};
use crate::{
    cli::render::{self, bit_rate, milliseconds, peer_name},
    views::{
        lag::MemberLag,
        problems::Problem,
        sites::{Site, Sites},
        topics::TopicsView,
    },
};

/// The minimum terminal width for the wide layout, in columns.
const WIDE: u16 = 120;

pub(super) fn draw(app: &mut App, now: Instant, frame: &mut Frame<'_>) {
    let area = frame.area();
    let wide = area.width >= WIDE;
    let events = (area.height / 4).clamp(4, 14);
    let used = app.snapshot.as_ref().map(|snapshot| snapshot.topics.clone()).filter(are_topics_used);
    let problems = app.snapshot.as_ref().map_or(0, |snapshot| snapshot.status.problem_list.len());
    // Each problem gets a second line for its remedy, while that leaves most of the screen to the rest.
    let problem_lines = u16::try_from(2 * problems).unwrap_or(u16::MAX).min(area.height / 4);
    let video = app.snapshot.as_ref().map(video_summary).unwrap_or_default();
    let [head, problems_area, video_area, topics, body, feed, foot] = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(problem_lines),
        Constraint::Length((!video.is_empty()).into()),
        Constraint::Length(used.is_some().into()),
        Constraint::Min(6),
        Constraint::Length(events),
        Constraint::Length(1),
    ])
    .areas(area);
    let side = if wide { 52 } else { 31 };
    let [left, _, right] =
        Layout::horizontal([Constraint::Min(30), Constraint::Length(1), Constraint::Length(side)]).areas(body);
    let tracks = u16::try_from(app.tracks().len()).unwrap_or(u16::MAX).min(right.height / 4).max(1) + 1;
    let site_lines = app.snapshot.as_ref().map_or(Vec::new(), |snapshot| site_lines(&snapshot.sites));
    let sites = if site_lines.is_empty() { 0 } else { u16::try_from(site_lines.len() + 1).unwrap_or(u16::MAX) };
    let heights = [5, tracks.max(3), sites.min(right.height / 3)].map(Constraint::Length);
    let [rates, tracks, sites, peers] = Layout::vertical(heights.into_iter().chain([Constraint::Min(3)])).areas(right);
    let mut canvas = Canvas { app, now, frame };
    canvas.head(head);
    canvas.problems(problems_area);
    canvas.video(video_area, &video);
    if let Some(view) = used {
        canvas.topics(topics, &view);
    }
    canvas.tree(left);
    canvas.rates(rates);
    canvas.tracks(tracks);
    canvas.sites(sites, site_lines);
    canvas.peers(peers, wide);
    canvas.events(feed);
    canvas.foot(foot);
    match canvas.app.overlay.clone() {
        Some(Overlay::Help) => canvas.help(area),
        Some(Overlay::Pick(selected)) => canvas.pick(area, selected),
        Some(Overlay::Peer(peer)) => canvas.peer(area, &peer),
        None => {}
    }
}

/// One `(name, details)` per site; the details are its member count and incoming links. Empty if there is only one site.
fn site_lines(sites: &Sites) -> Vec<(String, String)> {
    let line = |site: &Site| {
        let entering = sites.links.iter().filter(|link| link.to == site.name);
        let links: String = entering.map(|link| format!(" ← {}: {}", link.from, render::sites::load(link))).collect();
        let narrow = if sites.narrow.iter().any(|link| link.to == site.name) { " too slow" } else { "" };
        (format!(" {}", site.name), format!(" {}{narrow}{links}", site.members.len()))
    };
    sites.sites.iter().filter(|_| sites.are_several()).map(line).collect()
}

/// Whether programs use topics here. The nodes keep streams to each other, and query each other about viewers, even if no program
/// does.
const fn are_topics_used(view: &TopicsView) -> bool {
    view.written + view.received > 0 || view.listeners + view.mqtt_clients + view.stored_values > 0
}

/// The cameras, viewers and recordings of the node, as far as it has any.
fn video_summary(snapshot: &Snapshot) -> String {
    let mut parts = Vec::new();
    if !snapshot.status.cameras.is_empty() {
        let sending = snapshot.status.cameras.values().filter(|sends| **sends).count();
        parts.push(format!("{sending} of {} cameras sending", snapshot.status.cameras.len()));
    }
    if !snapshot.status.viewers.is_empty() {
        parts.push(format!("{} watching", snapshot.status.viewers.values().sum::<usize>()));
    }
    if !snapshot.status.recorders.is_empty() {
        let open = snapshot.status.recorders.iter().filter(|recorder| recorder.is_recording()).count();
        parts.push(format!("{open} of {} recorders writing", snapshot.status.recorders.len()));
    }
    parts.join(" · ")
}

struct Canvas<'a, 'b> {
    app: &'a mut App,
    now: Instant,
    frame: &'a mut Frame<'b>,
}

impl Canvas<'_, '_> {
    fn colour(&self, colour: Color) -> Style {
        if self.app.colours { Style::new().fg(colour) } else { Style::new() }
    }

    fn dim(&self) -> Style {
        // Do not dim text when colours are off: it may be unreadable.
        if self.app.colours { Style::new().dim() } else { Style::new() }
    }

    /// Draws a pane's `title`, followed by the summary `told`. Returns the area below that line.
    fn pane(&mut self, area: Rect, pane: Option<Pane>, title: &str, summary: &str) -> Rect {
        let focused = pane.is_some_and(|pane| pane == self.app.focus);
        let bold = Style::new().bold();
        let style = if focused { self.colour(Color::Green).bold() } else { bold };
        let mark = if focused { "▸ " } else { " " };
        let mut title = vec![Span::styled(format!("{mark}{title} "), style)];
        if !summary.is_empty() {
            title.push(Span::styled(format!("{summary} "), self.dim()));
        }
        let line = if focused { self.colour(Color::Green) } else { self.dim() };
        let block = Block::new().borders(Borders::TOP).border_style(line).title(Line::from(title));
        let inner = block.inner(area);
        self.frame.render_widget(block, area);
        inner
    }

    /// Draws the visible lines of a list, scrolling so that the selected line is among them.
    fn list(&mut self, area: Rect, pane: Pane, len: usize, line: impl Fn(&Self, usize) -> Line<'static>) {
        let (height, which) = (usize::from(area.height), pane as usize);
        let selected = self.app.selected[which];
        let top = self.app.scroll_offsets[which].min(selected).max((selected + 1).saturating_sub(height));
        self.app.scroll_offsets[which] = top.min(len.saturating_sub(height));
        let top = self.app.scroll_offsets[which];
        for at in top..len.min(top + height) {
            let mut line = line(self, at);
            if at == selected && self.app.focus == pane {
                line = line.patch_style(Style::new().reversed());
            }
            let y = area.y + u16::try_from(at - top).expect("it is below the height");
            self.frame.render_widget(line, Rect { y, height: 1, ..area });
        }
        if len > height && height > 0 {
            let text = format!(" {}–{} of {len} ", top + 1, len.min(top + height));
            let width = u16::try_from(text.chars().count()).unwrap_or(u16::MAX).min(area.width);
            let corner = Rect { x: area.right() - width, y: area.y.saturating_sub(1), width, height: 1 };
            self.frame.render_widget(Line::styled(text, self.dim()), corner);
        }
    }

    /// The mark and the colour of a problem's level.
    fn level(&self, problem: &Problem) -> (&'static str, Style) {
        if problem.is_error() { ("✗", self.colour(Color::Red)) } else { ("?", self.colour(Color::Yellow)) }
    }

    fn problems(&mut self, area: Rect) {
        let Some(Snapshot { status, .. }) = &self.app.snapshot else { return };
        let problems = &status.problem_list;
        let height = usize::from(area.height);
        let shown = if problems.len() > height { height.saturating_sub(1) } else { problems.len() };
        let mut lines = Vec::new();
        for problem in &problems[..shown] {
            let (mark, style) = self.level(problem);
            let text = problem.text.replace(is_unprintable, "?");
            lines.push(Line::styled(format!(" {mark} {text}"), style.bold()));
            if 2 * problems.len() <= height && !problem.remedy.is_empty() {
                let remedy = problem.remedy.replace(is_unprintable, "?");
                let age = age(Duration::from_secs(problem.since_s));
                lines.push(Line::styled(format!("   {age} → {remedy}"), self.dim()));
            }
        }
        if shown < problems.len() {
            lines.push(Line::styled(format!("   and {} more: banyan status", problems.len() - shown), self.dim()));
        }
        self.frame.render_widget(Paragraph::new(lines), area);
    }

    fn video(&mut self, area: Rect, summary: &str) {
        let title = Span::styled("   video ", Style::new().bold());
        self.frame.render_widget(Line::from(vec![title, Span::styled(format!("  {summary}"), self.dim())]), area);
    }

    fn topics(&mut self, area: Rect, view: &TopicsView) {
        let TopicsView { written, received, gaps, listeners, mqtt_clients, asked, answered, .. } = view;
        let values = view.stored_values + view.cached_values;
        let line = Line::from(vec![
            Span::styled("   topics", Style::new().bold()),
            Span::styled(format!("  {written} out · {received} in · {gaps} gaps"), self.dim()),
            Span::styled(
                format!(
                    " · {listeners} listeners · {mqtt_clients} MQTT · {values} retained · {asked} asked · {answered} answered"
                ),
                self.dim(),
            ),
        ]);
        self.frame.render_widget(line, area);
    }

    fn head(&mut self, area: Rect) {
        let Some(Snapshot { status, .. }) = &self.app.snapshot else { return };
        // The worst problem comes first.
        let (mark, level) =
            status.problem_list.first().map_or(("●", self.colour(Color::Green)), |worst| self.level(worst));
        let name = peer_name(&status.label, &status.peer_id).to_owned();
        let facts = format!(
            "  mesh {} · {} peers · {} links · slots {} · up {} · {}",
            status.mesh,
            status.peers,
            status.links,
            render::slots(status.slots_free, status.capacity),
            render::seconds(status.uptime_s),
            status.version
        );
        let line = match &self.app.poll_error {
            Some(poll_error) => {
                let style = self.colour(Color::Red).bold();
                vec![Span::styled(format!(" {poll_error}; trying again"), style)]
            }
            None => vec![
                Span::styled(format!(" {mark} "), level),
                Span::styled(name, Style::new().bold()),
                Span::styled(facts, self.dim()),
            ],
        };
        self.frame.render_widget(Line::from(line), area);
    }

    fn tree(&mut self, area: Rect) {
        let track = self.app.track().unwrap_or_default().to_owned();
        let summary = self.tree_summary();
        let title = if track.is_empty() { "Tree" } else { &track };
        let inner = self.pane(area, Some(Pane::Tree), title, &summary);
        if self.app.rows.is_empty() {
            let text = if self.app.tracks().is_empty() {
                "There are no tracks yet. Try this on any machine:\n\n  \
                 while date; do sleep 1; done |\n    banyan publish demo/clock --framing lines"
            } else if track.is_empty() {
                "Press t to choose a track."
            } else {
                "This track has no publisher or subscriber now. Press t for another track."
            };
            let block = Block::new().padding(Padding::new(1, 1, 1, 0));
            self.frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: false }).block(block), inner);
            return;
        }
        self.list(inner, Pane::Tree, self.app.rows.len(), Self::tree_line);
    }

    fn tree_summary(&self) -> String {
        let snapshot = self.app.snapshot.as_ref();
        let Some(tree) = snapshot.and_then(|snapshot| snapshot.tree.as_ref()) else { return String::new() };
        let attached = tree.nodes.iter().filter(|node| node.attached).count();
        let depth = tree.nodes.iter().filter_map(|node| node.depth).max().unwrap_or_default();
        let offload = snapshot.and_then(|snapshot| snapshot.offload.as_ref());
        let share = offload.and_then(|offload| offload.measured_percent.or(offload.intended_percent));
        let share = share.map(|share| format!(" · {share:.0} % offload")).unwrap_or_default();
        let track = self.app.tracks().iter().find(|known| known.track == tree.track);
        let needs = track.and_then(|track| track.here.as_ref()).map_or(0, |here| here.needs_bytes_per_s);
        let needs = if needs > 0 { format!(" · {} per child", bit_rate(needs)) } else { String::new() };
        let holder = snapshot.and_then(|snapshot| snapshot.lag.holders().next());
        let held = match holder {
            Some(holder) => {
                format!(" · held up by {}", holder.label.as_deref().unwrap_or(self.app.name_of(&holder.peer_id)))
            }
            None => String::new(),
        };
        format!("{attached}/{}{held} · depth {depth}{needs}{share}", tree.nodes.len())
    }

    fn tree_line(&self, at: usize) -> Line<'static> {
        let row = &self.app.rows[at];
        let Some(node) = self.app.node(&row.peer) else { return Line::default() };
        let (mark, style) = match node.role.as_str() {
            _ if !node.attached => ("◌", self.colour(Color::Yellow)),
            "origin" => ("●", self.colour(Color::Green)),
            "relay" => ("◉", self.colour(Color::Cyan)),
            "volunteer" => ("◎", self.colour(Color::Cyan)),
            _ => ("○", Style::new()),
        };
        let own = self.app.snapshot.as_ref().is_some_and(|snapshot| snapshot.status.peer_id == row.peer);
        let mut rest = if row.children > 0 { format!(" {}/{}", node.children, node.capacity) } else { String::new() };
        if row.hidden > 0 {
            rest.push_str(&format!(" +{} below", row.hidden));
        }
        if let Some(carries) = node.uplink_bytes_per_s {
            rest.push_str(&format!(" · {}", bit_rate(carries)));
        }
        if own {
            rest.push_str(" · this node");
        }
        if !node.attached {
            rest.push_str(" · not attached");
        }
        let mut line = vec![
            Span::styled(format!(" {}", row.branch), self.dim()),
            Span::styled(format!("{mark} {}", self.app.labels.name_or(&node.peer_id, node.label.as_deref())), style),
            self.lag_mark(&row.peer),
            Span::styled(rest, self.dim()),
        ];
        let sites = self.app.snapshot.as_ref().map(|snapshot| &snapshot.sites);
        if let Some(site) = sites.and_then(|sites| render::sites::entered_site(sites, &row.peer, row.parent.as_deref()))
        {
            line.push(Span::styled(format!(" [{site}]"), Style::new().bold()));
        }
        if self.app.has_moved(self.now, &row.peer) {
            line.push(Span::styled(" ← moved", self.colour(Color::Magenta)));
        }
        Line::from(line)
    }

    fn lag_of(&self, peer: &str) -> Option<&MemberLag> {
        self.app.snapshot.as_ref()?.lag.of(peer)
    }

    /// A member's lag, briefly. Empty if the member is up to date.
    fn lag_mark(&self, peer: &str) -> Span<'static> {
        let Some(member) = self.lag_of(peer) else { return Span::default() };
        let Some(text) = member.distance().or_else(|| member.reason.clone()) else { return Span::default() };
        if member.holds_up {
            Span::styled(format!(" holds up: {text}"), self.colour(Color::Red).bold())
        } else if member.reason.is_some() {
            Span::styled(format!(" {text}"), self.colour(Color::Yellow))
        } else {
            Span::styled(format!(" {text}"), self.dim())
        }
    }

    fn rates(&mut self, area: Rect) {
        let summary = format!("{:.1} objects/s", self.app.rates.objects_in);
        let inner = self.pane(area, None, "Rates", &summary);
        let rows: [Rect; 2] = Layout::vertical([Constraint::Length(2); 2]).areas(inner);
        for (row, what) in rows.into_iter().zip(["in ", "out"]) {
            let rates = &self.app.rates;
            let rates = if what == "out" { &rates.bytes_out } else { &rates.bytes_in };
            let now = rates.back().copied().unwrap_or_default();
            let [text, chart] = Layout::horizontal([Constraint::Length(16), Constraint::Min(0)]).areas(row);
            let skip = rates.len().saturating_sub(usize::from(chart.width));
            let points: Vec<u64> = rates.iter().skip(skip).copied().collect();
            let label = Line::from(vec![Span::styled(format!(" {what} "), self.dim()), Span::raw(bit_rate(now))]);
            self.frame.render_widget(label, Rect { y: text.y + 1, height: 1, ..text }.intersection(text));
            self.frame.render_widget(Sparkline::default().data(points).style(self.colour(Color::Green)), chart);
        }
    }

    fn tracks(&mut self, area: Rect) {
        let count = self.app.tracks().len();
        let inner = self.pane(area, Some(Pane::Tracks), "Tracks", &count.to_string());
        self.list(inner, Pane::Tracks, count, |canvas, at| {
            let track = &canvas.app.tracks()[at];
            let shown = if Some(&*track.track) == canvas.app.track() { "▪" } else { " " };
            let paint = if track.state == "live" { canvas.colour(Color::Green) } else { canvas.dim() };
            let missing = track.here.as_ref().map_or(0, |here| here.missing);
            let sends = canvas.app.snapshot.as_ref().and_then(|snapshot| snapshot.status.cameras.get(&track.track));
            let state = if sends == Some(&false) { "offline" } else { &track.state };
            let mut line = vec![
                Span::raw(format!("{shown}{} ", track.track)),
                Span::styled(state.to_owned(), paint),
                Span::styled(format!(" {}", track.members), canvas.dim()),
            ];
            if let Some(snapshot) = &canvas.app.snapshot {
                if snapshot.status.recorders.iter().any(|it| it.track == track.track && it.is_recording()) {
                    line.push(Span::raw(" rec"));
                }
                if let Some(viewers) = snapshot.status.viewers.get(&track.track) {
                    line.push(Span::raw(format!(" {viewers} watching")));
                }
            }
            if missing > 0 {
                line.push(Span::styled(format!(" {missing} missing"), canvas.dim()));
            }
            Line::from(line)
        });
    }

    fn sites(&mut self, area: Rect, lines: Vec<(String, String)>) {
        if lines.is_empty() {
            return;
        }
        let inner = self.pane(area, None, "Sites", &lines.len().to_string());
        let lines =
            lines.into_iter().map(|(name, rest)| Line::from(vec![Span::raw(name), Span::styled(rest, self.dim())]));
        self.frame.render_widget(Paragraph::new(lines.collect::<Vec<_>>()), inner);
    }

    fn peers(&mut self, area: Rect, wide: bool) {
        let count = self.app.peers().len();
        let alive = self.app.peers().iter().filter(|peer| peer.state == "alive").count();
        let inner = self.pane(area, Some(Pane::Peers), "Peers", &format!("{alive} alive"));
        self.list(inner, Pane::Peers, count, |canvas, at| {
            let peer = &canvas.app.peers()[at];
            let paint = match peer.state.as_str() {
                "alive" => Color::Green,
                "suspect" => Color::Yellow,
                "dead" => Color::Red,
                _ => Color::DarkGray,
            };
            let mark = match peer.state.as_str() {
                "alive" if peer.linked => "●",
                "alive" => "○",
                "suspect" => "?",
                "dead" => "✗",
                _ => "·",
            };
            let name: String = canvas.app.name_of(&peer.peer_id).chars().take(if wide { 24 } else { 12 }).collect();
            let rtt = peer.rtt_ms.map(milliseconds).unwrap_or_default();
            let slots = render::slots(peer.slots_free, peer.capacity);
            let pad = if wide { 24 } else { 12 };
            let mut line = vec![
                Span::styled(format!(" {mark} "), canvas.colour(paint)),
                Span::raw(format!("{name:pad$}")),
                Span::styled(format!(" {slots:>5} {rtt:>8}"), canvas.dim()),
            ];
            if peer.state != "alive" && wide {
                line.push(Span::styled(format!(" {}", peer.state), canvas.colour(paint)));
            }
            Line::from(line)
        });
    }

    fn events(&mut self, area: Rect) {
        let inner = self.pane(area, Some(Pane::Events), "Events", "");
        if self.app.events.is_empty() {
            self.frame.render_widget(Line::styled("  Nothing has happened yet.", self.dim()), inner);
        }
        self.list(inner, Pane::Events, self.app.events.len(), |canvas, at| {
            let event = &canvas.app.events[at];
            let style = match event.kind {
                Kind::Plain => Style::new(),
                Kind::Good => canvas.colour(Color::Green),
                Kind::Bad => canvas.colour(Color::Red),
            };
            Line::from(vec![
                Span::styled(format!(" {} ", event.time), canvas.dim()),
                Span::styled(event.text.clone(), style),
            ])
        });
    }

    fn foot(&mut self, area: Rect) {
        let keys = [
            ("tab", "pane"),
            ("↑↓←→", "move"),
            ("enter", "fold, inspect"),
            ("t", "track"),
            ("?", "help"),
            ("q", "quit"),
        ];
        let mut line = vec![Span::raw(" ")];
        for (key, what) in keys {
            line.push(Span::styled(key, Style::new().bold()));
            line.push(Span::styled(format!(" {what}   "), self.dim()));
        }
        self.frame.render_widget(Line::from(line), area);
    }

    // --- Overlays --------------------------------------------------------------------------------

    fn draw_overlay(&mut self, area: Rect, title: &str, lines: Vec<Line<'static>>, width: u16) {
        let height = u16::try_from(lines.len()).unwrap_or(u16::MAX).saturating_add(2).min(area.height);
        let width = width.min(area.width);
        let place =
            Rect { x: area.x + (area.width - width) / 2, y: area.y + (area.height - height) / 2, width, height };
        let title = Span::styled(format!(" {title} "), Style::new().bold());
        let block = Block::bordered().border_style(self.colour(Color::Green)).title(title);
        let block = block.padding(Padding::horizontal(1));
        self.frame.render_widget(Clear, place);
        self.frame.render_widget(Paragraph::new(lines).block(block).wrap(Wrap { trim: false }), place);
    }

    fn help(&mut self, area: Rect) {
        let lines = [
            ("tab, shift-tab", "next pane, previous pane"),
            ("↑ ↓, j k", "move; also pgup, pgdn, home, end"),
            ("← →, h l", "fold or go to the parent; unfold or go to a child"),
            ("enter", "fold a relay, inspect a leaf, show a track's tree"),
            ("i", "inspect the peer"),
            ("t", "choose the track"),
            ("q, ctrl-c", "quit"),
            ("", ""),
            ("✗ ?", "error, warning; `banyan status` has the details"),
            ("● ◉ ○", "origin, relay, leaf"),
            ("◎ ◌", "volunteer, not attached"),
            ("3/8", "slots used/total; in the tree, by this track"),
            ("95 Mbit/s", "uplink bandwidth, once it is measured"),
        ];
        let bold = Style::new().bold();
        let line = |(key, what): (&'static str, &'static str)| {
            Line::from(vec![Span::styled(format!("{key:<16}"), bold), Span::raw(what)])
        };
        self.draw_overlay(area, "Keys", lines.map(line).to_vec(), 68);
    }

    fn pick(&mut self, area: Rect, selected: usize) {
        let height = usize::from(area.height.saturating_sub(4)).max(1);
        let top = (selected + 1).saturating_sub(height);
        let tracks = self.app.tracks().iter().enumerate().skip(top).take(height);
        let line = |(at, track): (usize, &crate::views::Track)| {
            let style = if at == selected { Style::new().reversed() } else { Style::new() };
            Line::styled(format!("{} · {} · {} members", track.track, track.state, track.members), style)
        };
        let mut lines: Vec<Line<'static>> = tracks.map(line).collect();
        if lines.is_empty() {
            lines.push(Line::raw("There is no track."));
        }
        self.draw_overlay(area, "Track", lines, 60);
    }

    fn peer(&mut self, area: Rect, id: &str) {
        let app = &*self.app;
        let mut facts = vec![("peer", id.to_owned())];
        if let Some(node) = app.node(id) {
            let depth = node.depth.map_or("not attached".to_owned(), |depth| format!("depth {depth}"));
            facts.push(("role", format!("{}, {depth}", node.role)));
            if let Some(parent) = &node.parent {
                facts.push(("parent", app.name_of(parent).to_owned()));
            }
            facts.extend(self.lag_of(id).and_then(MemberLag::summary).map(|summary| ("progress", summary)));
            facts.push(("children", format!("{} on this track", node.children)));
            facts.extend(node.uplink_bytes_per_s.map(|carries| ("uplink", bit_rate(carries))));
        }
        if let Some(peer) = app.peers().iter().find(|peer| peer.peer_id == id) {
            facts.push(("state", peer.state.clone()));
            facts.push(("slots", format!("{} used", render::slots(peer.slots_free, peer.capacity))));
            let rtt = peer.rtt_ms.map_or("not linked to this node".to_owned(), milliseconds);
            facts.push(("round trip", rtt));
            facts.extend(peer.addresses.iter().take(6).map(|address| ("address", address.clone())));
        } else if let Some(snapshot) = &app.snapshot {
            facts.push(("state", "this node".to_owned()));
            facts.extend(snapshot.status.addresses.iter().take(6).map(|address| ("address", address.clone())));
        }
        let dim = self.dim();
        let line = |(what, fact)| Line::from(vec![Span::styled(format!("{what:<11}"), dim), Span::raw(fact)]);
        let lines = facts.into_iter().map(line).collect();
        let title = app.name_of(id).to_owned();
        self.draw_overlay(area, &title, lines, 74);
    }
}

/// Formats the age of a problem in at most five columns.
fn age(age: Duration) -> String {
    match age.as_secs() {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m", seconds / 60),
        seconds => format!("{}h", seconds / 3600),
    }
}
