//! Reads what earlier releases have stored in the files `sessions` and `values`.
//!
//! Most of their formats differ from the present ones only in ending earlier:
//!
//! | written by | lacks |
//! |---|---|
//! | 0.2.0 | the user of a session, which is then [unknown](crate::access::User::Unknown) until its client connects |
//! | 0.2.0 | the backlogs of groups. Their messages are in the members' own queues |
//! | 0.2.0 | the author of the will in a client's record |
//! | 0.2.0 | everything after the first weights in a node's record of a group |
//! | up to 0.4.0 | the last one or two fields of a session |

use std::{sync::Arc, time::Duration};

use banyan_topics::{Now, Topics, Unpacker};

use crate::{Server, server::Unpacked};

/// The version of the replicas of sessions up to 0.5.0. Their head ends before the flag of a partial queue.
pub(crate) const REPLICA_VERSION: u64 = 2;
/// The beginning of the file of sessions of version 0.2.0.
const SESSIONS_HEADER: &[u8] = b"banyan-sessions 2\n";

/// Restores the file of sessions of version 0.2.0. After the header it has the hash of the rest, the time of day, and each
/// session behind its client id. Returns `None` unless `file` is such a file, and all of it could be read.
pub(crate) fn restore_sessions(server: &mut Server, topics: &mut Topics, now: Now, file: &[u8]) -> Option<()> {
    let (hash, rest) = file.strip_prefix(SESSIONS_HEADER)?.split_first_chunk::<32>()?;
    if blake3::hash(rest) != *hash {
        return None;
    }
    let (saved_us, sessions) = rest.split_first_chunk()?;
    let age = Duration::from_micros(now.unix_us.saturating_sub(u64::from_be_bytes(*saved_us)));
    let mut input = Unpacker::new(sessions, age);
    while let Some(client) = input.text().map(Arc::<str>::from) {
        let unpacked = Unpacked::read_head(topics, now, (&client, topics.me().0), age, &mut input)?;
        server.resume_saved(topics, now, unpacked, age);
    }
    Some(())
}
