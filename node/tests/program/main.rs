//! The program as people and scripts meet it: commands, the HTTP API, pages, players.

mod admission;
mod api;
mod bench;
mod cli_errors;
mod contract;
mod control;
mod delivery_kills;
mod doors;
mod error_codes;
mod handles;
mod http;
mod insight;
mod kit;
mod late;
mod library_cli;
mod library_jobs;
mod library_kills;
mod live;
mod many_tracks;
mod open;
mod page;
mod power_cut;
mod rtmp;
mod settings;
mod supervised;
mod top;
