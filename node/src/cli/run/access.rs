//! Access settings for programs of other users: a group on the socket, and tokens on the HTTP port.

use std::io::ErrorKind;

use banyan_api::{
    socket::{Socket, SocketError},
    tokens::Tokens,
};
use banyan_system::platform::{local, users};

use super::Run;
use crate::client::{Failure, Outcome};

/// Opens the node's socket.
pub(super) fn bind_socket(args: &Run) -> Outcome<Socket> {
    let path = args.at.own_path();
    let Some(group) = group(args)? else { return Ok(Socket::bind(&path)?) };
    let hint = "the node's user must be in the --socket-group, and must be able to write to the folder of --socket";
    local::bind_for_group(&path, group).map_err(|error| match &error {
        SocketError::Io { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
            Failure::from(error).with_hint(hint)
        }
        _ => error.into(),
    })
}

/// The id of the socket's group, if the settings name one.
pub(super) fn group(args: &Run) -> Outcome<Option<u32>> {
    let Some(name) = &args.socket_group else { return Ok(None) };
    match users::group(name) {
        Some(id) => Ok(Some(id)),
        None => Err(Failure::usage(
            format!("socket-group {name}: this machine has no such group"),
            "create it with groupadd. For a group that is not in /etc/group, give its number",
        )),
    }
}

/// The tokens of the HTTP port, if the settings name their file.
pub(super) fn tokens(args: &Run) -> Outcome<Option<Tokens>> {
    let Some(path) = &args.http_token_file else { return Ok(None) };
    if args.http.is_none() {
        return Err(Failure::usage("http-token-file needs http", "add --http 127.0.0.1:7070"));
    }
    match Tokens::load(path) {
        Ok(tokens) => Ok(Some(tokens)),
        Err(reason) => Err(Failure::usage(
            format!("http-token-file {}: {reason}", path.display()),
            "(umask 077; openssl rand -hex 32 >FILE) makes such a file",
        )),
    }
}
