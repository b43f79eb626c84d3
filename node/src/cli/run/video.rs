//! The video services of `banyan run`: RTMP, RTSP, recording, and the HTTPS port for sharing.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use banyan_system::text;
use banyan_video::{
    live::{Audience, viewer_count},
    record::{Archive, Pattern, Recorders, TRACKS_MAX},
    rtmp::Rtmp,
    rtsp::server::Server,
};
use clap::Args;

use super::{
    Run,
    args::{Protocol, parse_http},
    services::Services,
    settings::data_dir,
};
use crate::{
    Node,
    cli::args::{Secret, path, secret},
    client::{Exit, Failure, Outcome},
};

/// The default length of a recording: longer than a double lesson or a lecture, so that each is one file.
const RECORD_LENGTH: Duration = Duration::from_hours(3);

#[derive(Debug, Default, Args)]
pub(crate) struct VideoArgs {
    /// Accept RTMP streams from OBS, ffmpeg and cameras on this address: 127.0.0.1:1935
    #[arg(long, value_name = "IP:PORT", value_parser = parse_http)]
    rtmp: Option<SocketAddr>,
    /// The secret that encoders must add to the stream key: cam/1?key=SECRET. Set it in the environment [default: none,
    /// and only the node's user may push]
    #[arg(long, value_name = "SECRET", value_parser = secret)]
    rtmp_key: Option<Secret>,
    /// Publish a camera or an MPEG-TS sender for as long as this node runs:
    /// "cam/door = rtsp://USER:PASSWORD@HOST/PATH" or "cam/yard = udp://0.0.0.0:5000"; may be repeated
    #[arg(long, value_name = "TRACK = URL", value_parser = secret)]
    pub(crate) source: Vec<Secret>,
    /// Balance the viewers of /watch across all nodes that set this option; this node takes up to N before more distant
    /// nodes do. These nodes need the same --http-password [default: viewers stay on the node that they connect to]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=200))]
    pub(crate) http_seats: Option<u16>,
    /// Serve tracks to RTSP recorders and televisions at `rtsp://IP:PORT/TRACK`, protected by --http-password:
    /// 0.0.0.0:8554
    #[arg(long, value_name = "IP:PORT", value_parser = parse_http)]
    rtsp: Option<SocketAddr>,
    /// Let browsers on other machines share a screen or a camera over HTTPS on this address; requires --share-key:
    /// 0.0.0.0:7443
    #[arg(long, value_name = "IP:PORT", value_parser = parse_http)]
    share: Option<SocketAddr>,
    /// The secret that browsers need for --share. Set it in the environment or a file
    #[arg(long, value_name = "SECRET", value_parser = secret)]
    pub(crate) share_key: Option<Secret>,
    /// A PEM file with the certificate chain for --share [default: a self-signed certificate, which browsers warn
    /// about]
    #[arg(long, value_name = "FILE", value_parser = path())]
    share_certificate: Option<PathBuf>,
    /// A PEM file with the private key of that certificate [default: the same file]
    #[arg(long, value_name = "FILE", value_parser = path())]
    share_certificate_key: Option<PathBuf>,
    /// Record this track whenever it is live, or all tracks with a prefix: 'screen/*'; requires --record-quota; may be
    /// repeated
    #[arg(long, value_name = "TRACK", value_delimiter = ',')]
    record: Vec<Pattern>,
    /// The disk space for all recordings; above it, the oldest recording of the largest track is deleted: 500MiB, 20GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
    record_quota: Option<u64>,
    /// Delete recordings at this age, even below the quota: 12h, 30d [default: never]
    #[arg(long, value_name = "TIME", value_parser = parse_age)]
    record_age: Option<Duration>,
    /// The maximum duration of one recording file: 30s, 10m, 1h [default: 3h]
    #[arg(long, value_name = "TIME", value_parser = parse_length)]
    record_length: Option<Duration>,
    /// The folder for recordings. If it is a --library, each recording is a package that every node can download
    /// [default: recordings, in the data directory]
    #[arg(long, value_name = "DIR", value_parser = path())]
    record_dir: Option<PathBuf>,
}

/// Checks that each setting has the others that it needs.
pub(super) fn check(args: &Run) -> Outcome {
    let video = &args.video;
    let (records, has_key) = (!video.record.is_empty(), video.share_key.as_ref().is_some_and(|key| !key.0.is_empty()));
    let faults = [
        (
            video.http_seats.is_some() && args.http.is_none(),
            "http-seats needs http",
            "add --http 0.0.0.0:7070, and the http-password of the other nodes",
        ),
        (video.share.is_some() && !has_key, "share needs a key", "set BANYAN_SHARE_KEY, or share-key in the settings"),
        (
            video.share_certificate_key.is_some() && video.share_certificate.is_none(),
            "share-certificate-key needs share-certificate",
            "also give the file with the certificate",
        ),
        (
            records && video.record_quota.is_none(),
            "record needs a quota",
            "add --record-quota 20GiB; above it, the oldest recordings are deleted",
        ),
        (video.record.len() > TRACKS_MAX, "a node records at most 64 tracks", "record the others at another node"),
    ];
    faults
        .into_iter()
        .find(|(is_so, ..)| *is_so)
        .map_or(Ok(()), |(_, message, hint)| Err(Failure::usage(message, hint)))
}

/// The audience of the HTTP port at `page`, if there is one.
pub(super) fn audience(args: &Run, page: Option<SocketAddr>) -> Audience {
    let Some(address) = page else { return Audience::default() };
    let password = args.http_password.as_ref().map_or("", |password| &password.0);
    Audience::new(address, args.video.http_seats.unwrap_or(0), password, args.anonymous.contains(&Protocol::Http))
}

/// Binds the port for RTMP, if the settings name one.
pub(super) async fn bind_rtmp(args: &Run) -> Outcome<Option<Rtmp>> {
    let Some(address) = args.video.rtmp else { return Ok(None) };
    let port = Rtmp::bind(address, args.video.rtmp_key.as_ref().map(|key| key.0.as_str())).await?;
    Ok(Some(port.anonymous(args.anonymous.contains(&Protocol::Rtmp))))
}

/// Starts what the settings ask for, among `services`. The node must hold its data directory.
pub(super) async fn start(args: &Run, node: &Node, audience: &Audience, services: &Services) -> Outcome {
    let (video, data_dir) = (&args.video, data_dir(args)?);
    let Services { tasks, stopping } = services;
    tasks.spawn(stopping.clone().run_until_cancelled_owned(audience.clone().answer_balancers(node.clone())));
    tasks.spawn(stopping.clone().run_until_cancelled_owned(viewer_count::answer(node.clone())));
    if let Some(address) = video.rtsp {
        let password = args.http_password.as_ref().map(|password| password.0.as_str());
        let bound = Server::bind(address, password, args.anonymous.contains(&Protocol::Rtsp)).await;
        services.start(node, bound.map_err(|error| cannot_listen("rtsp", address, &error))?);
    }
    #[cfg(feature = "video")]
    start_sharing(args, node, audience, services).await?;
    if let Some(archive) = open_archive(args, &data_dir)? {
        let length = video.record_length.unwrap_or(RECORD_LENGTH);
        let recorders = Recorders::new(video.record.iter().cloned().collect(), length, video.record_age, archive);
        node.sender().set_recorder(Box::new(recorders.remover()));
        services.start(node, recorders);
    }
    Ok(())
}

/// The node's recordings, if it makes any or has made any. Earlier ones are played and aged without `--record` too.
fn open_archive(args: &Run, data_dir: &Path) -> Outcome<Option<Archive>> {
    let folder = args.video.record_dir.clone().unwrap_or_else(|| data_dir.join("recordings"));
    if let (Some(quota), false) = (args.video.record_quota, args.video.record.is_empty()) {
        return Archive::open(&folder, data_dir, quota).map(Some).map_err(|error| {
            Failure::usage(format!("cannot record into {}: {error}", folder.display()), "name a writable --record-dir")
        });
    }
    if !Archive::exists(data_dir) {
        return Ok(None);
    }
    // Nothing is written into the folder. It only says where to look for recordings that have moved.
    let folder = if folder.is_dir() { &folder } else { data_dir };
    let archive = Archive::open(folder, data_dir, u64::MAX);
    Ok(archive.inspect_err(|error| tracing::warn!("earlier recordings are neither played nor deleted: {error}")).ok())
}

/// Starts the HTTPS port for sharing, if the settings name one.
#[cfg(feature = "video")]
async fn start_sharing(args: &Run, node: &Node, audience: &Audience, services: &Services) -> Outcome {
    use std::{fmt::Display, sync::Arc};

    use banyan_api::share::https::{Https, self_signed};
    use banyan_transport::tls::Certificate;
    use tokio::net::TcpListener;

    let (video, data_dir) = (&args.video, data_dir(args)?);
    let (Some(address), Some(key)) = (video.share, &video.share_key) else { return Ok(()) };
    let unusable =
        |error: &dyn Display| Failure::usage(error.to_string(), "share-certificate takes a readable PEM file");
    let chain = video.share_certificate.clone().map_or_else(|| self_signed(&data_dir, address), Ok);
    let chain = chain.map_err(|error| unusable(&format!("cannot make a certificate: {error}")))?;
    let certificate = Certificate::load(&chain, video.share_certificate_key.as_ref().unwrap_or(&chain), None);
    let certificate = Arc::new(certificate.map_err(|error| unusable(&error))?);
    let listener = TcpListener::bind(address).await.map_err(|error| cannot_listen("https", address, &error))?;
    tracing::info!("browsers can share at https://{}/", listener.local_addr().unwrap_or(address));
    let https = Https { listener, audience: audience.clone(), certificate, key: blake3::hash(key.0.as_bytes()) };
    services.start(node, https);
    Ok(())
}

fn cannot_listen(scheme: &str, address: SocketAddr, error: &std::io::Error) -> Failure {
    let exit = match error.kind() {
        std::io::ErrorKind::AddrInUse => Exit::Conflict,
        std::io::ErrorKind::PermissionDenied => Exit::Denied,
        _ => Exit::Usage,
    };
    Failure::new(
        exit,
        format!("cannot listen on {scheme}://{address}: {error}"),
        "choose a free port on an address of this machine",
    )
}

fn parse_quota(text: &str) -> Result<u64, &'static str> {
    text::bytes(text).filter(|bytes| *bytes >= 1 << 20).ok_or("write a size of at least 1MiB, in MiB or GiB: 20GiB")
}

fn parse_age(text: &str) -> Result<Duration, &'static str> {
    // A bare number would count as seconds, and whoever writes 30 means days.
    let has_unit = text.trim_end().ends_with(char::is_alphabetic);
    text::duration(text).filter(|age| has_unit && age.as_secs() >= 1).ok_or("write a time with its unit: 12h, 30d")
}

fn parse_length(text: &str) -> Result<Duration, &'static str> {
    text::duration(text)
        .filter(|length| (1..=86_400).contains(&length.as_secs()))
        .ok_or("write a time from 1s to 24h: 10m")
}
