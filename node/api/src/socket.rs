//! The local endpoint of a node's API: a unix socket, or a named pipe on Windows.

pub use banyan_system::platform::{
    SocketError, check_length,
    local::{PATH_BYTES_MAX, Socket, default_path},
};
