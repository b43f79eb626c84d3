//! Arguments that many commands have.

use std::{convert::Infallible, env, ffi::OsString, fmt, path::PathBuf};

use banyan_api::socket;
use banyan_gossip::MeshName;
use banyan_system::platform::folders;
use clap::{
    Args, ValueEnum,
    builder::{OsStringValueParser, TypedValueParser},
};

use crate::client::{Client, Outcome};

/// Which node to talk to.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodeSelector {
    /// The node's Unix socket [default: the socket of the mesh]
    #[arg(long, value_name = "PATH", env = "BANYAN_SOCKET", hide_env_values = true, value_parser = path())]
    pub(crate) socket: Option<PathBuf>,
    /// The name of the mesh, which selects the node if this machine runs several
    #[arg(long, value_name = "NAME", env = "BANYAN_MESH", hide_env_values = true, default_value = "default")]
    pub(crate) mesh: MeshName,
}

impl NodeSelector {
    /// The socket path for a node that this user runs: `--socket`, or else the mesh's default path.
    pub(crate) fn own_path(&self) -> PathBuf {
        self.socket.clone().unwrap_or_else(|| socket::default_path(&self.mesh))
    }

    /// A client of the node. Without `--socket`, uses the system service's socket if the user's own does not exist.
    pub(crate) fn client(&self) -> Outcome<Client> {
        let own = self.own_path();
        match folders::service_socket(&self.mesh) {
            Some(service) if self.socket.is_none() && !own.exists() && service.exists() => Client::new(service),
            _ => Client::new(own),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Show {
    #[command(flatten)]
    pub(crate) at: NodeSelector,
    /// The output format
    #[arg(long, default_value = "table")]
    pub(crate) format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    Table,
    /// One JSON document
    Json,
    /// One JSON object per line
    Jsonl,
}

/// A secret argument, such as a key or an invitation, which `Debug` does not print.
#[derive(Clone)]
pub(crate) struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({} bytes)", self.0.len())
    }
}

/// Accepts any text, so that clap never quotes a secret in an error.
pub(crate) fn secret(text: &str) -> Result<Secret, Infallible> {
    Ok(Secret(text.to_owned()))
}

/// A parser for paths that expands `~/`, since values from the environment or a file get no shell expansion.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(|text: OsString| {
        let path = PathBuf::from(text);
        match (path.strip_prefix("~"), env::home_dir()) {
            (Ok(rest), Some(home)) => home.join(rest),
            _ => path,
        }
    })
}
