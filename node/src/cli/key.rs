//! `banyan key` and `banyan invite`: manage the keys and invitations that admit nodes to the mesh.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use banyan_proto::admission::{invite_id_text, parse_invite_id};
use banyan_runtime::INVITE_MAX;
use banyan_system::{random, text};
use banyan_transport::keys;
use clap::{Args, Subcommand};
use hyper::Method;

use super::{
    args::Show,
    render::{
        self,
        style::{Paint, Style},
    },
    show::{json_line, print, print_view},
    watch::{Read, read},
};
use crate::{
    admission::{Fingerprint, InviteId, Keyring, MeshKey, Token},
    client::{Exit, Failure, Outcome},
    views::{
        keys::{InstallRequest, InvitationList, InviteRequest, InviteView, KeysView, OtherKey},
        peers::PeerName,
    },
};

#[derive(Debug, Subcommand)]
#[command(after_help = KEY_EXAMPLES)]
pub(crate) enum Action {
    /// Generate a mesh key, and print it or write it to a file that only you can read
    New {
        /// The file to create; it must not exist yet
        #[arg(value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Show which keys the running node accepts and uses, and which members accept other keys
    List(Read),
    /// Add a key to the keys that this node accepts
    Install {
        /// A file with the key; - is standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        show: Show,
    },
    /// Switch to another accepted key; this revokes the node's invitations
    Use(Named),
    /// Stop accepting a key; this disconnects nodes that have no other key, and revokes this node's invitations
    Remove(Named),
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// The key's fingerprint, as `banyan key list` shows it
    #[arg(value_name = "FINGERPRINT", value_parser = parse_fingerprint)]
    key: Fingerprint,
    #[command(flatten)]
    show: Show,
}

#[derive(Debug, Args)]
#[command(after_help = INVITE_EXAMPLES, args_conflicts_with_subcommands = true)]
pub(crate) struct Invite {
    /// How long the invitation is valid: 30m, 24h, 7d
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_time)]
    expires: Duration,
    /// How many nodes can join with the invitation
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    uses: u32,
    #[command(flatten)]
    show: Show,
    #[command(subcommand)]
    action: Option<InviteAction>,
}

#[derive(Debug, Subcommand)]
enum InviteAction {
    /// Show the invitations of this node that can still be used
    List(Show),
    /// Revoke an invitation; machines that have already joined with it stay in the mesh
    Revoke {
        /// The invitation's id, as `banyan invite list` shows it, or its token
        #[arg(value_name = "ID|TOKEN", value_parser = parse_invitation, required_unless_present = "all")]
        id: Option<InviteId>,
        /// Revoke all invitations of this node
        #[arg(long, conflicts_with = "id")]
        all: bool,
        #[command(flatten)]
        show: Show,
    },
}

/// Carries out `banyan key`.
pub(crate) async fn key(action: Action) -> Outcome {
    match action {
        Action::New { file } => generate_key(file.as_deref()),
        Action::List(how) => read(&how, "/v1/keys", table, json_line).await,
        Action::Install { file, show } => {
            let key = read_key(&file)?;
            let request = InstallRequest { key: key.to_text() };
            let keys: KeysView = show.at.client()?.send(Method::POST, "/v1/keys", &request).await?;
            print_view(show.format, keys, table)
        }
        Action::Use(Named { key, show }) => {
            let path = format!("/v1/keys/{key}/use");
            let keys: KeysView = show.at.client()?.call(Method::POST, &path).await?;
            print_view(show.format, keys, table)
        }
        Action::Remove(Named { key, show }) => {
            let path = format!("/v1/keys/{key}");
            let keys: KeysView = show.at.client()?.call(Method::DELETE, &path).await?;
            print_view(show.format, keys, table)
        }
    }
}

/// Carries out `banyan invite`.
pub(crate) async fn invite(Invite { expires, uses, show, action }: Invite) -> Outcome {
    const PATH: &str = "/v1/invitations";
    let (method, path, show) = match action {
        None => {
            let request = InviteRequest { expires_s: expires.as_secs(), uses };
            let invitation: InviteView = show.at.client()?.send(Method::POST, PATH, &request).await?;
            return print_view(show.format, invitation, |_, invitation| format!("{}\n", invitation.token));
        }
        Some(InviteAction::List(show)) => (Method::GET, PATH.to_owned(), show),
        Some(InviteAction::Revoke { id: None, show, .. }) => (Method::DELETE, PATH.to_owned(), show),
        Some(InviteAction::Revoke { id: Some(id), show, .. }) => {
            (Method::DELETE, format!("{PATH}/{}", invite_id_text(id)), show)
        }
    };
    let list: InvitationList = show.at.client()?.call(method, &path).await?;
    print_view(show.format, list, invitations)
}

/// Parses an invitation that the user has given.
pub(crate) fn invitation(text: &str) -> Outcome<Token> {
    text.parse().map_err(|error| {
        let message = format!("the invitation cannot be read: {error}; it has {} characters", text.trim().len());
        Failure::usage(message, "copy all of what `banyan invite` printed, or ask for another one")
    })
}

/// A new mesh key.
pub(crate) fn random_key() -> Outcome<MeshKey> {
    let failed = |error: io::Error| Failure::internal(error.to_string(), "the system's random number generator failed");
    random().map(MeshKey::from_bytes).map_err(failed)
}

fn generate_key(file: Option<&Path>) -> Outcome {
    let key = random_key()?;
    let Some(file) = file else { return print(&format!("{}\n", key.to_text())) };
    if fs::symlink_metadata(file).is_ok() {
        let message = format!("{} already exists", file.display());
        return Err(Failure::new(
            Exit::Conflict,
            message,
            "a key that is overwritten cannot be recovered: choose another file",
        ));
    }
    keys::save_keys(file, &Keyring::from(key))
        .map_err(|error| Failure::new(Exit::Denied, error.to_string(), "name a file in a folder that you may write"))
}

fn read_key(file: &Path) -> Outcome<MeshKey> {
    let bad = |reason: String| {
        Failure::usage(format!("{}: {reason}", file.display()), "make a key with `banyan key new FILE`")
    };
    let text = match file.as_os_str() == "-" {
        true => keys::read_text(io::stdin().lock()),
        false => fs::File::open(file).map_err(|error| error.to_string()).and_then(keys::read_text),
    };
    let keyring = text.map_err(bad)?.parse::<Keyring>().map_err(|error| bad(error.to_string()))?;
    Ok(keyring.keys()[0].clone())
}

fn table(style: Style, keys: &KeysView) -> String {
    let mut text = match keys.keys.is_empty() {
        true => format!("mesh {} is open: it has no key\n", keys.mesh),
        false => format!("mesh {} admits nodes that have one of these keys\n", keys.mesh),
    };
    for key in &keys.keys {
        let used = if key.in_use { "  in use" } else { "" };
        text += &style.line(&[
            (Paint::Plain, "  ".to_owned()),
            (Paint::Bold, key.key.clone()),
            (Paint::Plain, used.to_owned()),
        ]);
        text.push('\n');
    }
    if let Some(path) = keys.kept_in.as_ref().filter(|_| !keys.keys.is_empty()) {
        text += &format!("stored in {path}\n");
    }
    for other in &keys.other_keys {
        text += &style.whole_line(Paint::Bold, other_key(other));
    }
    text += &format!(
        "open invitations: {}; refused connections: {}; connections dropped by the rate limit: {}\n",
        keys.invitations, keys.refused, keys.ignored
    );
    text
}

/// Names all members that accept a key, since each of them needs a command.
fn other_key(OtherKey { key, online, offline }: &OtherKey) -> String {
    let mut names: Vec<String> = online.iter().map(name).collect();
    names.extend(offline.iter().map(|peer| format!("{} (offline)", name(peer))));
    names.sort_unstable();
    format!("key {key} is accepted by {}", names.join(", "))
}

fn name(peer: &PeerName) -> String {
    peer.label.as_ref().unwrap_or(&peer.peer_id).clone()
}

fn invitations(style: Style, list: &InvitationList) -> String {
    let mut text = match list.invitations.is_empty() {
        true => "this node has no open invitation\n".to_owned(),
        false => style.whole_line(Paint::Bold, format!("{:16}  USES LEFT  EXPIRES IN", "ID")),
    };
    for invitation in &list.invitations {
        let line = format!("{}  {:<9}  {}", invitation.id, invitation.uses, render::seconds(invitation.expires_s));
        text += &style.whole_line(Paint::Plain, line);
    }
    text
}

fn parse_invitation(text: &str) -> Result<InviteId, String> {
    let id = parse_invite_id(text).or_else(|| text.parse::<Token>().ok().map(|token| token.id));
    id.ok_or_else(|| "give an id of 16 hexadecimal digits, or a whole token".to_owned())
}

fn parse_fingerprint(text: &str) -> Result<Fingerprint, String> {
    text.parse().map_err(|()| "a fingerprint has eight hexadecimal digits".to_owned())
}

/// Parses the lifetime of an invitation. The unit is required: `90s`, `30m`, `24h`, `7d`.
fn parse_time(text: &str) -> Result<Duration, String> {
    let has_unit = text.ends_with(|c: char| c.is_ascii_alphabetic());
    let time = text::duration(text).filter(|_| has_unit).ok_or("write a number and its unit: 90s, 30m, 24h, 7d")?;
    let whole = Duration::from_secs(time.as_secs());
    let good = (Duration::from_secs(1)..=INVITE_MAX).contains(&whole);
    good.then_some(whole).ok_or_else(|| "an invitation can be valid for 1 s to 365 days".to_owned())
}

const KEY_EXAMPLES: &str = "EXAMPLES:
  banyan key new ~/mesh.key                       make a key; copy the file to every machine
  banyan run --key-file ~/mesh.key                admit only nodes that have it
  banyan key list                                 which keys this node accepts

ROTATE A KEY WITHOUT DOWNTIME:
  banyan key install new.key                      first everywhere,
  banyan key use FINGERPRINT                      then this everywhere,
  banyan key remove FINGERPRINT                   then remove the old key everywhere

A machine that did not get the new key is disconnected in the last round.";

const INVITE_EXAMPLES: &str = "EXAMPLES:
  banyan invite                                   a token for one node, valid for a day
  banyan invite --uses 20 --expires 7d
  banyan run --join TOKEN                         on the machine that is invited
  banyan join TOKEN                               the same, if its node is running
  banyan invite list                              this node's open invitations
  banyan invite revoke ID                         revoke one; --all revokes all

The token is a secret: anyone who has it can join. Changing the mesh key revokes all invitations.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_a_unit_and_a_bound() {
        assert_eq!(parse_time("30m"), Ok(Duration::from_secs(1800)));
        assert_eq!(parse_time("365d"), Ok(Duration::from_secs(365 * 86400)));
        assert_eq!(parse_time("1h30m"), Ok(Duration::from_secs(5400)));
        for text in ["", "h", "5", "0s", "366d", "-1h", "500ms", "99999999999999999999d", "5ü", "18446744073709551615d"]
        {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn keys_are_shown_by_their_fingerprints_alone() {
        let key = |key: &str, in_use| crate::views::keys::KeyView { key: key.to_owned(), in_use };
        let mut keys = KeysView {
            mesh: "lab".to_owned(),
            keys: vec![key("0badcafe", true), key("0000beef", false)],
            other_keys: Vec::new(),
            kept_in: Some("/k".to_owned()),
            invitations: 1,
            refused: 2,
            ignored: 3,
        };
        let text = "mesh lab admits nodes that have one of these keys\n  0badcafe  in use\n  0000beef\nstored in /k\n\
                    open invitations: 1; refused connections: 2; connections dropped by the rate limit: 3\n";
        assert_eq!(table(Style::PLAIN, &keys), text);
        keys.keys.clear();
        assert!(table(Style::PLAIN, &keys).starts_with("mesh lab is open"));
    }

    #[test]
    fn the_members_that_accept_another_key_are_named() {
        let name = |label: Option<&str>| PeerName { peer_id: "12D3".to_owned(), label: label.map(str::to_owned) };
        let other =
            OtherKey { key: "0badcafe".to_owned(), online: vec![name(Some("attic"))], offline: vec![name(None)] };
        assert_eq!(other_key(&other), "key 0badcafe is accepted by 12D3 (offline), attic");
    }
}
