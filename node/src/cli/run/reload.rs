//! Settings that change while the node runs: SIGHUP reads the configuration file, the key file and the tokens again.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, RwLock},
};

use banyan_api::{control::LogControl, tokens::Tokens};
use banyan_proto::mesh::CAPACITY_CEILING;
use banyan_runtime::settings_file::note_reading;

use super::{
    args::Run,
    settings::{check, rules},
};
use crate::{
    Node,
    cli::{
        args::Secret,
        config::{self, Flags, Loaded},
        log,
    },
    views::control::{Config, Setting},
};

/// The state needed to reload the settings.
pub(super) struct Reload {
    pub(super) flags: Flags,
    pub(super) node: Node,
    pub(super) log: LogControl,
    /// The settings currently in effect.
    pub(super) config: Arc<RwLock<Config>>,
    pub(super) tokens: Option<Tokens>,
    pub(super) secrets: Secrets,
}

/// Hashes of the secret settings, to detect changes in them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Secrets(BTreeMap<&'static str, u64>);

impl Secrets {
    pub(super) fn of(run: &Run) -> Self {
        let hash = |secrets: &mut dyn Iterator<Item = &Secret>| {
            let mut hasher = DefaultHasher::new();
            secrets.for_each(|secret| secret.0.hash(&mut hasher));
            hasher.finish()
        };
        Self(BTreeMap::from([
            ("http-password", hash(&mut run.http_password.iter())),
            #[cfg(feature = "mqtt")]
            ("mqtt-password", hash(&mut run.mqtt_password.iter())),
            ("source", hash(&mut run.video.source.iter())),
            ("share-key", hash(&mut run.video.share_key.iter())),
        ]))
    }
}

impl Reload {
    /// Reads the file again and applies the settings that can change. An invalid file changes nothing.
    pub(super) async fn reload(&self) {
        let mut keys_changed = self.reload_keys().await;
        if let Some(tokens) = &self.tokens {
            keys_changed |= tokens.reload().await;
        }
        let loaded = config::load(&self.flags).and_then(|loaded| check(&loaded.run).map(|()| loaded));
        let Loaded { run, config: new, .. } = match loaded {
            Ok(loaded) => loaded,
            Err(failure) => {
                let hint = failure.view.hint.unwrap_or_default();
                tracing::error!(reason = failure.view.message, hint, "the settings are unchanged");
                // The reason may quote a line with a password, and the HTTP port shows problems.
                let error = "cannot apply the reloaded settings: see the log";
                return note_reading(self.node.problems(), "config", Some(error));
            }
        };
        note_reading(self.node.problems(), "config", None);
        let before = self.config.read().expect("nobody panics while writing it").clone();
        let mut in_force = before.clone();
        in_force.file.clone_from(&new.file);
        let (mut changes, secrets) = (0, Secrets::of(&run));
        for (setting, new) in in_force.settings.iter_mut().zip(new.settings) {
            let key = new.key.clone();
            if setting.values == new.values && secrets.0.get(&*key) == self.secrets.0.get(&*key) {
                setting.origin = new.origin;
                continue;
            }
            changes += 1;
            if !new.live {
                tracing::warn!(key, to = shown(&new), "this setting changes at the next start");
            } else if let Err(reason) = self.apply(&key, &run).await {
                tracing::error!(key, to = shown(&new), reason, "this setting is unchanged");
            } else {
                tracing::info!(key, from = shown(setting), to = shown(&new), "setting changed");
                *setting = new;
            }
        }
        if changes == 0 && !keys_changed {
            tracing::info!("no setting has changed");
        }
        *self.config.write().expect("nobody panics while writing it") = in_force;
    }

    /// Reloads the key file, and returns whether the keys have changed.
    async fn reload_keys(&self) -> bool {
        let admission = self.node.admission();
        let reloaded = admission.reload().inspect_err(|error| tracing::error!(%error, "the keys are unchanged"));
        let error = reloaded.is_err().then_some("cannot apply the reloaded key file: see the log");
        note_reading(self.node.problems(), "key-file", error);
        let changed = reloaded.unwrap_or(false);
        if changed {
            let keys: Vec<String> = admission.fingerprints().iter().map(ToString::to_string).collect();
            tracing::info!(accepted = keys.join(" "), "the key file has changed; its first key is used");
        }
        changed
    }

    async fn apply(&self, key: &str, run: &Run) -> Result<(), String> {
        let applied = match key {
            "capacity" => self.node.set_capacity(run.capacity.unwrap_or(CAPACITY_CEILING)).await,
            "site" => self.node.set_site(run.site.clone()).await,
            "tag" => self.node.set_tags(super::settings::tags(run)).await,
            "rule" => match rules(run) {
                Ok(rules) => self.node.set_rules(rules).await,
                Err(failure) => return Err(failure.view.message),
            },
            "bootstrap" => self.node.set_bootstraps(&run.bootstrap).await,
            "log" => return (self.log)(run.log.as_deref().unwrap_or(log::DEFAULT)),
            _ => return Err("it cannot change while the node runs".to_owned()),
        };
        applied.map_err(|error| error.to_string())
    }
}

fn shown(setting: &Setting) -> String {
    if setting.values.is_empty() { "the default".to_owned() } else { setting.values.join(" ") }
}
