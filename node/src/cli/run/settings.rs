//! Building a node from its settings.

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
};

use banyan_api::socket;
use banyan_gossip::{Label, RelayPolicy};
use banyan_library::{catalog::AllowList, push::Accept};
use banyan_system::platform::{
    files::{canonical, identity},
    folders,
    network::host_name,
};
use banyan_tree::Rules;

use super::args::{Relay, Run};
use crate::{
    Builder, Node,
    admission::Keyring,
    cli::{args::Secret, cameras},
    client::{Failure, Outcome},
};

/// Validates the settings as far as possible without starting a node.
pub(in crate::cli) fn check(args: &Run) -> Outcome {
    socket::check_length(&args.at.own_path())?;
    super::access::group(args)?;
    super::access::tokens(args)?;
    cameras::parse_sources(&args.video.source)?;
    #[cfg(feature = "mqtt")]
    super::mqtt::mqtt_settings(args)?;
    args.library_on_arrival.as_deref().map_or(Ok(()), check_program)?;
    Ok(builder(args)?.check()?)
}

/// Fails unless `program` can be run. A bare name is looked for in `PATH`.
fn check_program(program: &Path) -> Outcome {
    let mut places = vec![program.to_owned()];
    if program.parent() == Some("".as_ref()) {
        let folders = env::var_os("PATH").unwrap_or_default();
        places = env::split_paths(&folders).map(|folder| folder.join(program)).collect();
    }
    let can_run = |place: &PathBuf| match place.metadata() {
        Ok(found) => found.is_file() && (cfg!(windows) || identity(&found).mode & 0o111 != 0),
        Err(_) => cfg!(windows) && place.with_extension("exe").is_file(),
    };
    if places.iter().any(can_run) {
        return Ok(());
    }
    let message = format!("library-on-arrival {}: no such program", program.display());
    Err(Failure::usage(message, "give the path of a file that can be executed"))
}

/// The absolute path of the inbox `folder`. It must lie in no library, where a file `version.ini` would share it.
fn inbox(folder: &Path, libraries: &[PathBuf]) -> Outcome<PathBuf> {
    let bad = |reason: &dyn std::fmt::Display| {
        Failure::usage(format!("library-inbox {}: {reason}", folder.display()), "create a separate folder for it")
    };
    let found = folder.read_dir().and_then(|_| canonical(folder)).map_err(|error| bad(&error))?;
    match libraries.iter().any(|library| canonical(library).is_ok_and(|library| found.starts_with(library))) {
        true => Err(bad(&"it is inside a library")),
        false => Ok(found),
    }
}

/// The first of `folders` that is the folder `home`, or holds it.
pub(super) fn holder_of<'a>(home: &Path, mut folders: impl Iterator<Item = &'a PathBuf>) -> Option<&'a PathBuf> {
    let home = canonical(home).ok()?;
    folders.find(|folder| canonical(folder).is_ok_and(|folder| home.starts_with(folder)))
}

pub(super) fn builder(args: &Run) -> Outcome<Builder> {
    super::video::check(args)?;
    let relay = match args.relay {
        Relay::Never => RelayPolicy::Never,
        Relay::WhenAsked => RelayPolicy::WhenAsked,
        Relay::Always => RelayPolicy::Always,
    };
    let mut builder =
        Node::builder().mesh(args.at.mesh.clone()).data_dir(data_dir(args)?).mdns(!args.no_mdns).relay(relay);
    builder = builder.open(args.open);
    builder = builder.tags(tags(args)).rules(rules(args)?);
    if let Some(label) = args.label.clone().or_else(|| label_of_host(&host_name()?)) {
        builder = builder.label(label);
    }
    builder = builder.library_on_arrival(args.library_on_arrival.clone());
    builder =
        builder.library_inbox(args.library_inbox.as_deref().map(|folder| inbox(folder, &args.library)).transpose()?);
    builder = builder.learn_sites(!args.no_site_learning).probes(!args.no_probes);
    builder = args.site.iter().fold(builder, |builder, name| builder.site(name));
    builder = args.uplink.into_iter().fold(builder, Builder::uplink);
    builder = args.listen.iter().fold(builder, |builder, address| builder.listen(address));
    builder = args.advertise.iter().fold(builder, |builder, address| builder.advertise(address));
    builder = args.library.iter().fold(builder, |builder, path| builder.library(path));
    builder = builder.library_allow(allow_list(&args.library_allow));
    builder = builder.library_accept(args.library_accept.iter().cloned().fold(Accept::None, Accept::and));
    builder = builder.topics(args.topics.settings());
    builder = args.bootstrap.iter().fold(builder, |builder, address| builder.bootstrap(address));
    if let Some(secret) = &args.key {
        builder = builder.keys(keys(secret)?);
    } else if let Some(path) = args.key_file.clone().or_else(credential) {
        builder = builder.key_file(path);
    }
    if let Some(capacity) = args.capacity {
        builder = builder.capacity(capacity);
    }
    if let Some(slots) = args.root_slots {
        builder = builder.root_slots(slots);
    }
    if let Some(levels) = args.max_depth {
        builder = builder.max_depth(levels);
    }
    if let Some(delay) = args.max_delay {
        builder = builder.max_delay(delay);
    }
    if let Some(links) = args.max_links {
        builder = builder.max_links(links);
    }
    Ok(builder.forget_after(args.forget_after))
}

/// The label for a machine called `host`: its name without the domain. `None` if that name is generic, or not a valid label.
fn label_of_host(host: &str) -> Option<Label> {
    host.trim().split('.').next().filter(|name| *name != "localhost")?.parse().ok()
}

/// The access rules given by `--rule`.
pub(super) fn rules(args: &Run) -> Outcome<Rules> {
    Rules::new(args.rule.clone()).map_err(|error| Failure::usage(error.to_string(), "a trailing * matches many tracks"))
}

/// The node's tags: the user's, and the one by which nodes that share their viewers (`--http-seats`) find each other.
pub(super) fn tags(args: &Run) -> BTreeMap<String, String> {
    let tags = args.tag.iter().cloned();
    let tags = tags
        .chain(args.video.http_seats.map(|seats| (banyan_video::live::audience::TAG.to_owned(), seats.to_string())));
    tags.collect()
}

pub(super) fn data_dir(args: &Run) -> Outcome<PathBuf> {
    match &args.data_dir {
        Some(path) => Ok(path.clone()),
        None => {
            let state = folders::state()
                .ok_or_else(|| Failure::usage("there is no home directory for the identity", "name a --data-dir"))?;
            Ok(state.join("banyan").join(args.at.mesh.as_str()))
        }
    }
}

/// The packages that may be offered: all, unless `packages` names some.
fn allow_list(packages: &[String]) -> AllowList {
    let mut allow = AllowList::default();
    for package in packages {
        match package.parse() {
            Ok(id) => allow.packages.insert(id),
            Err(_) => allow.names.insert(package.clone()),
        };
    }
    allow
}

fn keys(secret: &Secret) -> Outcome<Keyring> {
    secret.0.parse().map_err(|error| {
        let hint = match secret.0.starts_with(['/', '~', '.']) {
            true => "is it the name of a file? then set BANYAN_KEY_FILE",
            false => "set it to what `banyan key new` printed, or to the text of the file that it wrote",
        };
        Failure::usage(format!("BANYAN_KEY holds no mesh key: {error}"), hint)
    })
}

/// The mesh key file that systemd passes to the service (`LoadCredential=mesh.key:…`), if any. If the folder is unreadable,
/// the file is assumed to exist, so that the node does not start without its intended key.
fn credential() -> Option<PathBuf> {
    let path = PathBuf::from(env::var_os("CREDENTIALS_DIRECTORY")?).join("mesh.key");
    path.try_exists().unwrap_or(true).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_are_offered_by_name_or_id() {
        assert_eq!(allow_list(&[]), AllowList::default());
        let id = "0f".repeat(32);
        let allow = allow_list(&["two words".to_owned(), id.clone()]);
        assert_eq!(allow.names.into_iter().collect::<Vec<_>>(), ["two words"]);
        assert_eq!(allow.packages.into_iter().map(|id| id.to_string()).collect::<Vec<_>>(), [id]);
    }

    #[test]
    fn host_gives_its_name_without_the_domain() {
        let labels = ["pc-7.lab.example\n", "localhost.localdomain", "(none)", ""].map(label_of_host);
        assert_eq!(labels, [Label::new("pc-7").ok(), None, None, None]);
    }
}
