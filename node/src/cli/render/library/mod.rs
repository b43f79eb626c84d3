//! Rendering the library's views.

pub(crate) mod transfers;

use std::collections::BTreeMap;

use banyan_gossip::sort;
use banyan_library::Subject;

use super::{
    amount, one_line, peer_name, seconds, short,
    style::{Paint, Style},
    table::{pairs, table},
};
use crate::views::{
    library::{
        ExplainView, JobView, JobsView, LibraryView, LimitView, PackageView, SourceView, TitleView, VersionView,
    },
    sending::{ChangeView, FileCounts, ReceiverView, SkippedView},
};

/// The rate of a smaller transfer would only show the time that it takes to begin and to end.
const RATED_BYTES_MIN: u64 = 1024 * 1024;

/// Number of digits of a package id shown in tables.
const ID_DIGITS: usize = 12;

/// A table with one row per package name, followed by this node's shared folders.
pub(crate) fn titles(style: Style, library: &LibraryView) -> String {
    if library.titles.is_empty() {
        return "no package is known\n".to_owned() + &roots(style, library);
    }
    let row = |title: &TitleView| {
        let (newest, older) = (title.versions.first(), title.versions.len().saturating_sub(1));
        let version = newest.map_or("-", |newest| &newest.version);
        vec![
            title.name.clone(),
            if older == 0 { version.to_owned() } else { format!("{version} +{older}") },
            newest.map_or("-".to_owned(), |newest| amount(newest.bytes)),
            title.peers.to_string(),
            local_state(title),
        ]
    };
    table(style, &["NAME", "VERSION", "SIZE", "PEERS", "HERE"], library.titles.iter().map(row)) + &roots(style, library)
}

/// The state of each version of `title` that this node has. Older versions are shown with their version number.
fn local_state(title: &TitleView) -> String {
    let states = title.versions.iter().enumerate().filter_map(|(index, version)| {
        let state = version.here.as_ref()?;
        Some(if index == 0 { state.clone() } else { format!("{state} {}", version.version) })
    });
    let states = states.collect::<Vec<_>>().join(", ");
    if states.is_empty() { "-".to_owned() } else { states }
}

/// The folders that this node shares.
pub(crate) fn roots(style: Style, library: &LibraryView) -> String {
    let mut text = String::new();
    for root in &library.roots {
        let scanning = if root.scanning { ", being read" } else { "" };
        let read_only = root.read_only.as_ref().map(|reason| format!(", read-only ({reason})")).unwrap_or_default();
        let line = format!("{}: {}{read_only}{scanning}", root.path, count(root.packages, "package"));
        text.push_str(&style.whole_line(Paint::Dim, one_line(&line)));
        for problem in &root.problems {
            text.push_str(&style.whole_line(Paint::Yellow, format!("  {}", one_line(problem))));
        }
    }
    text
}

/// A table with one row per version.
pub(crate) fn versions(style: Style, titles: &[TitleView]) -> String {
    let row = |title: &TitleView, version: &VersionView| {
        let partial = if version.partial.is_empty() { String::new() } else { format!(" +{}", version.partial.len()) };
        vec![
            title.name.clone(),
            version.version.clone(),
            version.package.chars().take(ID_DIGITS).collect(),
            amount(version.bytes),
            version.files.to_string(),
            format!("{}{partial}", version.peers.len()),
            version.here.clone().unwrap_or("-".to_owned()),
        ]
    };
    let rows: Vec<_> =
        titles.iter().flat_map(|title| title.versions.iter().map(|version| row(title, version))).collect();
    if rows.is_empty() {
        return "no such title is known\n".to_owned();
    }
    table(style, &["NAME", "VERSION", "PACKAGE", "SIZE", "FILES", "PEERS", "HERE"], rows)
}

/// The details of a package.
pub(crate) fn package(style: Style, package: &PackageView) -> String {
    let PackageView { name, version, path, .. } = package;
    let peers = |peers: &[String]| match peers {
        [] => "-".to_owned(),
        peers => peers.iter().map(|peer| short(peer)).collect::<Vec<_>>().join(" "),
    };
    pairs(
        style,
        &[
            ("name", name.clone()),
            ("version", version.version.clone()),
            ("package", version.package.clone()),
            ("size", format!("{} in {}", amount(version.bytes), count(version.files as usize, "file"))),
            ("here", version.here.clone().unwrap_or("-".to_owned())),
            ("path", path.clone().unwrap_or("-".to_owned())),
            ("peers", peers(&version.peers)),
            ("partial", peers(&version.partial)),
        ],
    )
}

/// A table with one row per job.
pub(crate) fn jobs(style: Style, jobs: &JobsView) -> String {
    if jobs.jobs.is_empty() {
        return "no job is known\n".to_owned();
    }
    let row = |job: &JobView| {
        vec![
            job.id.to_string(),
            job.kind.clone(),
            title(job),
            state(job),
            percent(job).map_or("-".to_owned(), |percent| format!("{percent} %")),
            if job.state == "running" { rate(job.rate) } else { "-".to_owned() },
            job.eta_s.filter(|_| is_running(job)).map_or("-".to_owned(), duration),
            duration(job.took_s),
        ]
    };
    table(style, &["JOB", "KIND", "PACKAGE", "STATE", "DONE", "RATE", "TO GO", "TOOK"], jobs.jobs.iter().map(row))
}

/// The details of a job, with a table of its sources or push targets.
pub(crate) fn job(style: Style, job: &JobView) -> String {
    let done = if job.bytes_total == 0 {
        amount(job.bytes)
    } else {
        let percent = percent(job).unwrap_or_default();
        format!("{} of {}, {percent} %", amount(job.bytes), amount(job.bytes_total))
    };
    let mut text = pairs(
        style,
        &[
            ("job", job.id.to_string()),
            ("kind", job.kind.clone()),
            ("name", job.name.clone()),
            ("version", job.version.clone().unwrap_or("-".to_owned())),
            ("package", job.package.clone().unwrap_or("-".to_owned())),
            ("state", state(job)),
            ("done", done),
            ("rate", if job.state == "running" { rate(job.rate) } else { "-".to_owned() }),
            ("to go", job.eta_s.filter(|_| is_running(job)).map_or("-".to_owned(), duration)),
            ("took", duration(job.took_s)),
        ],
    );
    text.extend(limit(job).map(|limit| limit + "\n"));
    if let Some(error) = &job.error {
        let hint = error.hint.as_ref().map(|hint| ("hint", hint.clone()));
        let error: Vec<_> = [("error", error.message.clone())].into_iter().chain(hint).collect();
        text.push_str(&pairs(style, &error));
    }
    if !job.sources.is_empty() {
        let row = |source: &SourceView| {
            vec![
                peer_name(&source.label, &source.peer_id).to_owned(),
                amount(source.bytes),
                rate(source.rate),
                if is_transfer(job) { delivery(source, None, is_dry_run(job)) } else { source.state.clone() },
            ]
        };
        let who = if job.kind == "push" { "TARGET" } else { "SOURCE" };
        text += &format!("\n{}", table(style, &[who, "BYTES", "RATE", "STATE"], job.sources.iter().map(row)));
    }
    text
}

/// The outcome of a transfer at each target, its changes, and the job's note.
pub(crate) fn deliveries(style: Style, job: &JobView) -> String {
    let row = |(target, receiver): (&SourceView, &ReceiverView)| {
        vec![
            peer_name(&receiver.label, &receiver.peer_id).to_owned(),
            delivery(target, receiver.path.as_deref(), job.dry_run),
        ]
    };
    let mut rows: Vec<_> = job.sources.iter().zip(&job.receivers).map(row).collect();
    sort::ascending(&mut rows);
    let note = job.note.as_ref().map(|note| one_line(note) + "\n").unwrap_or_default();
    table(style, &["NODE", "OUTCOME"], rows) + &changes(job) + &traffic(job) + &note
}

/// How much of a transfer has left this node, and how fast. Empty if that is too little to tell a rate.
fn traffic(job: &JobView) -> String {
    if job.plain_bytes < RATED_BYTES_MIN {
        return String::new();
    }
    let sent = format!("sent {} in {}", amount(job.plain_bytes), duration(job.took_s));
    [sent, sent_rate(job)].into_iter().chain(saving(job)).chain(limit(job)).collect::<Vec<_>>().join(", ") + "\n"
}

/// What has limited the speed, if that is known.
fn limit(job: &JobView) -> Option<String> {
    let LimitView { resource, node, to } = job.limit.as_ref()?;
    let place = to.as_ref().map_or_else(|| format!("of {node}"), |to| format!("from {node} to {to}"));
    Some(one_line(&format!("limited by the {resource} {place}")))
}

/// The rate at which the data of a transfer has left this node, before compression. The receivers pass it on to each other.
fn sent_rate(job: &JobView) -> String {
    rate(job.plain_bytes as f64 / job.took_s.max(0.001))
}

/// What compression has saved, if that is a percent or more.
fn saving(job: &JobView) -> Option<String> {
    let percent = job.plain_bytes.saturating_sub(job.wire_bytes).saturating_mul(100).checked_div(job.plain_bytes)?;
    (percent > 0).then(|| format!("compression saved {percent} %"))
}

/// What a transfer has changed and left out. Receivers with the same changes share their lines.
pub(crate) fn changes(job: &JobView) -> String {
    let mut groups: BTreeMap<(FileCounts, &[ChangeView]), Vec<&str>> = BTreeMap::new();
    for receiver in &job.receivers {
        if let Some(files) = receiver.files {
            groups.entry((files, &receiver.would)).or_default().push(peer_name(&receiver.label, &receiver.peer_id));
        }
    }
    let mut lines = Vec::new();
    for ((FileCounts { added, changed, removed, kept }, would), mut names) in groups {
        sort::ascending(&mut names);
        let kept = if kept > 0 { format!(", {kept} kept") } else { String::new() };
        let lead = if job.dry_run { "dry run" } else { "files" };
        let names = one_line(&names.join(", "));
        lines.push(format!("{lead} at {names}: {added} added, {changed} changed, {removed} removed{kept}\n"));
        lines.extend(would.iter().map(|it| format!("  {:<7} {}\n", one_line(&it.change), one_line(&it.path))));
    }
    for SkippedView { path, reason } in &job.skipped {
        lines.push(one_line(&format!("left out {path}: {reason}")) + "\n");
    }
    lines.concat()
}

/// A transfer's progress at `target`, where its destination is `path`.
fn delivery(target: &SourceView, path: Option<&str>, is_dry_run: bool) -> String {
    match target.state.split_once(": ").unwrap_or((&target.state, "")) {
        ("done" | "done, in its inbox", folder) => {
            let has = if is_dry_run { "would have it" } else { "has it" };
            match path.unwrap_or(folder) {
                "" => has.to_owned(),
                path => format!("{has}: {path}"),
            }
        }
        ("refused", "it has no library") => "has no library".to_owned(),
        ("refused", reason) => format!("refuses: {reason}"),
        ("lost", _) if target.peer_id.is_empty() => "is not known: offline for a long time, or mistyped".to_owned(),
        ("lost", _) => "is gone: switched off or unreachable".to_owned(),
        ("asked" | "fetching", _) => format!("has {} of it", amount(target.bytes)),
        _ => target.state.clone(),
    }
}

/// Whether `job` is that of a `banyan send` at this node.
fn is_transfer(job: &JobView) -> bool {
    job.kind == "push" && subject(job).transfer().is_some()
}

fn is_dry_run(job: &JobView) -> bool {
    subject(job).transfer().is_some_and(|heading| heading.is_dry_run)
}

fn subject(job: &JobView) -> Subject {
    Subject::of_title(&job.name, job.version.as_deref().unwrap_or_default())
}

/// Why a job is not faster.
pub(crate) fn explanation(style: Style, explanation: &ExplainView) -> String {
    let ExplainView { id, text, hint, .. } = explanation;
    let line = |paint, text: String| style.whole_line(paint, one_line(&text));
    let hint = hint.as_ref().map(|hint| line(Paint::Dim, format!("hint: {hint}"))).unwrap_or_default();
    line(Paint::Plain, format!("job {id}: {text}")) + &hint
}

/// A job's kind, package name and version, on one line.
pub(crate) fn task(job: &JobView) -> String {
    one_line(&if is_transfer(job) { format!("send {}", job.name) } else { format!("{} {}", job.kind, title(job)) })
}

/// A job's progress on one line, shortened if `columns` is small.
pub(crate) fn progress(job: &JobView, columns: Option<usize>) -> String {
    let columns = columns.unwrap_or(usize::MAX);
    let mut parts = Vec::new();
    parts.extend(percent(job).map(|percent| format!("{percent} %")));
    let is_fetching = job.state == "running" && job.phase == "fetching";
    if is_transfer(job) {
        let done = job.sources.iter().filter(|target| target.state.starts_with("done")).count();
        parts.push(format!("{done} of {} nodes have it", job.sources.len()));
        parts.extend((job.state == "waiting").then(|| "waiting for more nodes to come online".to_owned()));
    } else if job.state == "waiting" && job.kind != "push" && columns >= 70 {
        let whom = if job.phase == "holding" { "the other targets" } else { "a peer that has it" };
        parts.push(format!("waiting for {whom}"));
    } else if !is_fetching || parts.is_empty() {
        parts.push(state(job));
    }
    // The bytes of a transfer are those of all its targets together, and would not match the file's size.
    if columns >= 100 && job.bytes_total > 0 && !is_transfer(job) {
        parts.push(format!("{} of {}", amount(job.bytes), amount(job.bytes_total)));
    }
    if columns >= 50 && job.rate > 0.0 && !is_transfer(job) {
        parts.push(rate(job.rate));
    }
    if columns >= 70 && is_transfer(job) && job.state == "running" && job.plain_bytes >= RATED_BYTES_MIN {
        parts.push(sent_rate(job));
    }
    if columns >= 120 {
        parts.extend(saving(job));
    }
    if columns >= 70 {
        parts.extend(job.eta_s.map(|eta| format!("{} to go", duration(eta))));
    }
    let transfer = job.sources.iter().filter(|source| source.state == "sending").count();
    if columns >= 100 && transfer > 0 {
        parts.push(count(transfer, "source"));
    }
    one_line(&parts.join(", "))
}

/// The outcome of a finished job.
pub(crate) fn outcome(job: &JobView) -> String {
    if let Some(note) = &job.note {
        return one_line(note);
    }
    let done = match job.kind.as_str() {
        "get" => "fetched",
        "install" => "installed",
        "update" => "updated to",
        "uninstall" => "uninstalled",
        "remove" => "removed",
        "verify" => "verified",
        "push" => "pushed",
        kind => kind,
    };
    let moves = matches!(job.kind.as_str(), "get" | "update" | "verify");
    let bytes = match job.bytes {
        bytes if bytes == 0 || !moves => String::new(),
        bytes if job.took_s >= 1.0 => format!(", {}, {}", amount(bytes), rate(bytes as f64 / job.took_s)),
        bytes => format!(", {}", amount(bytes)),
    };
    let saving = saving(job).map(|saving| format!(", {saving}")).unwrap_or_default();
    one_line(&format!("{done} {} in {}{bytes}{saving}", title(job), duration(job.took_s)))
}

fn title(job: &JobView) -> String {
    match &job.version {
        Some(version) => format!("{} {version}", job.name),
        None => job.name.clone(),
    }
}

fn state(job: &JobView) -> String {
    if job.state == "running" && !job.phase.is_empty() { job.phase.clone() } else { job.state.clone() }
}

/// Whether a job has not ended yet: it is running or waiting.
pub(crate) fn is_running(job: &JobView) -> bool {
    matches!(job.state.as_str(), "running" | "waiting")
}

/// The job's progress in percent, rounded down. `None` if its total size is unknown.
fn percent(job: &JobView) -> Option<u64> {
    let percent = u128::from(job.bytes) * 100 / u128::from(Some(job.bytes_total).filter(|total| *total > 0)?);
    Some(u64::try_from(percent).unwrap_or(u64::MAX).min(100))
}

fn rate(rate: f64) -> String {
    if rate < 1.0 {
        return "-".to_owned();
    }
    amount(rate as u64) + "/s"
}

fn duration(duration_s: f64) -> String {
    if duration_s < 10.0 { format!("{:.1} s", duration_s.max(0.0)) } else { seconds(duration_s as u64) }
}

fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests;
