//! Commands that fetch a view and print it, once or repeatedly.

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal},
    time::Duration,
};

use clap::Args;
use serde::de::DeserializeOwned;
use serde_json::Value;
use terminal_size::{Height, terminal_size_of};
use tokio::time::sleep;

use super::{
    args::{Format, Show},
    render::style::Style,
    show::{document, print},
};
use crate::{
    client::{Client, Outcome},
    views::View,
};

/// The refresh interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// How to read.
#[derive(Debug, Args)]
pub(crate) struct Read {
    #[command(flatten)]
    pub(crate) show: Show,
    /// Refresh every second: redraw on a terminal, otherwise print when something changes
    #[arg(long)]
    pub(crate) watch: bool,
}

/// Fetches the view at `path` and prints it. `table` renders it for people, and `lines` renders it as JSON lines.
pub(crate) async fn read<T: View + DeserializeOwned + Clone>(
    args: &Read,
    path: &str,
    table: impl Fn(Style, &T) -> String,
    lines: impl Fn(&T) -> String,
) -> Outcome {
    read_part(args, path, |_| {}, table, lines).await
}

/// As [`read`], with `cut` filtering the view first.
pub(crate) async fn read_part<T: View + DeserializeOwned + Clone>(
    args: &Read,
    path: &str,
    cut: impl Fn(&mut T),
    table: impl Fn(Style, &T) -> String,
    lines: impl Fn(&T) -> String,
) -> Outcome {
    show(args, path, cut, async |_| Ok(()), |style, view, ()| table(style, view), lines).await
}

/// As [`read`], but `more` fetches additional data from the node, which is passed to `table`.
pub(crate) async fn read_with<T: View + DeserializeOwned + Clone, M>(
    args: &Read,
    path: &str,
    more: impl AsyncFn(&Client) -> Outcome<M>,
    table: impl Fn(Style, &T, &M) -> String,
    lines: impl Fn(&T) -> String,
) -> Outcome {
    show(args, path, |_| {}, more, table, lines).await
}

async fn show<T: View + DeserializeOwned + Clone, M>(
    args: &Read,
    path: &str,
    cut: impl Fn(&mut T),
    more: impl AsyncFn(&Client) -> Outcome<M>,
    table: impl Fn(Style, &T, &M) -> String,
    lines: impl Fn(&T) -> String,
) -> Outcome {
    let client = args.show.at.client()?;
    let look = async || {
        let mut view: T = client.view(path).await?;
        cut(&mut view);
        let text = match args.show.format {
            Format::Table => table(Style::of_stdout(), &view, &more(&client).await?),
            Format::Json => document(view.clone()),
            Format::Jsonl => lines(&view),
        };
        Outcome::Ok((view, text))
    };
    if !args.watch {
        return print(&look().await?.1);
    }
    let redraw = args.show.format == Format::Table && io::stdout().is_terminal();
    let mut seen = BTreeSet::new();
    loop {
        let (view, text) = look().await?;
        if redraw {
            print(&screen(&text, rows()))?;
        } else if args.show.format == Format::Jsonl {
            let now: Vec<(Value, &str)> = text.lines().map(|line| (without_clock_fields(line), line)).collect();
            let news = now.iter().filter(|(value, _)| !seen.contains(&value.to_string()));
            print(&news.map(|(_, line)| format!("{line}\n")).collect::<String>())?;
            seen = now.into_iter().map(|(value, _)| value.to_string()).collect();
        } else {
            let document = without_clock_fields(&document(view)).to_string();
            if !seen.contains(&document) {
                print(&text)?;
                seen = BTreeSet::from([document]);
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Parses the JSON `document` and removes the uptime and the ages of peers, which would make every refresh look like a change.
fn without_clock_fields(document: &str) -> Value {
    let mut value = serde_json::from_str(document).unwrap_or(Value::Null);
    remove_clock_fields(&mut value);
    value
}

fn remove_clock_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, value| !(value.is_number() && matches!(name.as_str(), "uptime_s" | "since_s")));
            fields.values_mut().for_each(remove_clock_fields);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_clock_fields),
        _ => {}
    }
}

/// The height of the terminal, in rows.
fn rows() -> usize {
    terminal_size_of(io::stdout()).map_or(24, |(_, Height(rows))| usize::from(rows)).max(2)
}

/// Terminal output that redraws the screen with `text`, truncated to fit `rows`.
fn screen(text: &str, rows: usize) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    if lines.len() >= rows {
        lines.truncate(rows - 2);
        lines.push("…");
    }
    let lines: String = lines.iter().map(|line| format!("{line}\x1b[K\n")).collect();
    format!("\x1b[H{lines}\x1b[J")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn screens_are_no_longer_than_the_terminal() {
        assert_eq!(screen("a\nb\n", 24), "\x1b[Ha\x1b[K\nb\x1b[K\n\x1b[J");
        assert_eq!(screen("a\nb\nc\nd\n", 4), "\x1b[Ha\x1b[K\nb\x1b[K\n…\x1b[K\n\x1b[J");
    }

    #[test]
    fn time_that_passes_is_no_change() {
        let at = |uptime: u64| {
            without_clock_fields(&format!(
                r#"{{"schema":"s","data":{{"uptime_s":{uptime},"peers":[{{"since_s":{uptime}}}],"links":1}}}}"#
            ))
        };
        assert_eq!(at(1), at(2));
        assert_ne!(at(1), without_clock_fields(r#"{"schema":"s","data":{"links":2}}"#));
    }
}
