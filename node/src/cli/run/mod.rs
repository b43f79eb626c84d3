//! `banyan run`: the node of this machine.

mod access;
pub(crate) mod args;
mod greeting;
mod logs;
#[cfg(feature = "mqtt")]
mod mqtt;
mod reload;
mod services;
pub(crate) mod settings;
mod topics;
mod video;

use std::{
    io::{self, IsTerminal, Read},
    process,
    sync::{Arc, RwLock},
};

use banyan_api::{
    LocalApi,
    control::{Controls, Leaving},
    http::Http,
    monitoring::Monitoring,
};
#[cfg(feature = "mqtt")]
use banyan_broker::Mqtt;
use banyan_system::platform::{Signal, process::raise_open_files_max, supervisor::Supervisor};
use tokio_util::sync::CancellationToken;

pub(crate) use self::args::Run;
use self::{
    args::Protocol,
    greeting::print_banner,
    reload::{Reload, Secrets},
    services::Services,
    settings::{builder, data_dir},
};
use super::{
    cameras,
    config::{self, Flags, Loaded},
    key, log,
};
use crate::{
    admission::Token,
    client::{Client, Exit, Failure, Outcome, signals::Signals},
};

/// Runs a node until a signal or a request to leave arrives. A second signal ends the program at once.
pub(crate) async fn run(flags: Flags) -> Outcome {
    let Loaded { run: mut args, config, warnings } = config::load(&flags)?;
    let invitation = args.join.take().map(|secret| key::invitation(&secret.0)).transpose()?;
    builder(&args)?;
    access::group(&args)?;
    let tokens = access::tokens(&args)?;
    let sources = cameras::parse_sources(&args.video.source)?;
    let log = log::start(args.log.as_deref(), args.log_format)?;
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    if args.library.is_empty() && !(args.library_accept.is_empty() && args.library_allow.is_empty()) {
        tracing::warn!("library-accept and library-allow have no effect without a library");
    }
    if !args.library_accept.is_empty()
        && let Some(home) = std::env::home_dir()
        && let Some(folder) = settings::holder_of(&home, args.library.iter().chain(&args.library_inbox))
    {
        tracing::warn!(
            folder = %folder.display(),
            "senders can write files such as .ssh/authorized_keys into your home folder: use a separate folder as \
             the library"
        );
    }
    let mut signals = Signals::listen()?;
    if let Some(token) = &invitation {
        take_mesh_name(token, &mut args)?;
    }
    let socket = access::bind_socket(&args)?;
    let socket_path = socket.path().to_owned();
    let client = Client::new(socket_path.clone())?;
    let supervisor = Arc::new(Supervisor::from_environment());
    let http = match args.http {
        Some(address) => {
            let password = args.http_password.as_ref().map_or("", |password| &password.0);
            let http = Http::bind(address).await?.hosts(args.http_host.clone());
            let http = http.anonymous(args.anonymous.contains(&Protocol::Http));
            Some(http.origins(args.http_origin.clone()).password(password).tokens(tokens.clone()))
        }
        None => None,
    };
    let page = http.as_ref().map(Http::address);
    let monitoring = bind_monitoring(&args).await?;
    let metrics = monitoring.as_ref().map(Monitoring::address);
    let audience = video::audience(&args, page);
    let http = http.map(|http| http.audience(audience.clone()));
    let rtmp = video::bind_rtmp(&args).await?;
    #[cfg(feature = "mqtt")]
    let mqtt = mqtt::bind_mqtt(&args).await?;
    #[cfg(feature = "mqtt")]
    let broker = mqtt.as_ref().map(Mqtt::address);
    #[cfg(not(feature = "mqtt"))]
    let broker = None;
    let data_dir = data_dir(&args)?;
    let mut builder = builder(&args)?;
    if let Some(token) = invitation {
        builder = builder.join(token);
    }
    if let Some(interval) = supervisor.watchdog() {
        let supervisor = Arc::clone(&supervisor);
        builder = builder.heartbeat(interval, move || supervisor.tell("WATCHDOG=1"));
    }
    raise_open_files_max();
    let node = builder.start().await?;
    let video = Services::default();
    if let Err(failure) = video::start(&args, &node, &audience, &video).await {
        node.shutdown().await;
        return Err(failure);
    }
    let config = Arc::new(RwLock::new(config));
    let controls = Controls { log: Some(Arc::clone(&log)), config: Some(Arc::clone(&config)) };
    // `producers` stop before the node leaves, so that their last messages are sent. `ports` answer until it has left.
    let (producers, ports) = (Services::default(), Services::default());
    if let Some(http) = http {
        ports.start(&node, http);
    }
    if let Some(monitoring) = monitoring {
        ports.start(&node, monitoring);
    }
    if let Some(rtmp) = rtmp {
        ports.start(&node, rtmp);
    }
    #[cfg(feature = "mqtt")]
    if let Some(mqtt) = mqtt {
        producers.start(&node, mqtt);
    }
    let cameras = Services::default();
    for source in sources {
        cameras.tasks.spawn(source.publish_until(node.clone(), cameras.stopping.clone()));
    }
    let orphaned = CancellationToken::new();
    if args.exit_with_stdin {
        watch_stdin(orphaned.clone());
    }
    // The socket answers only after the banner, so a script can read the ports there once `banyan wait ready` has ended.
    print_banner(&node, &args, &socket_path, [page, metrics, broker]).await;
    let leaving = Leaving::default();
    ports.start(&node, LocalApi { socket, controls, leaving: leaving.clone(), audience, data_dir: data_dir.clone() });
    producers.tasks.spawn(logs::publish(
        node.clone(),
        args.log_files.clone(),
        client,
        data_dir,
        producers.stopping.clone(),
    ));
    supervisor.tell("READY=1");

    let reload = Reload { flags, node: node.clone(), log, config, tokens, secrets: Secrets::of(&args) };
    tokio::select! {
        () = wait_for_signal(&mut signals, &reload) => {}
        () = orphaned.cancelled() => {}
        () = leaving.asked.cancelled() => {}
        () = node.closed() => {}
    }

    supervisor.tell("STOPPING=1");
    tracing::info!("leaving the mesh gracefully; signal again to stop immediately");
    tokio::select! {
        left = async {
            producers.stopping.cancel();
            cameras.stop().await;
            node.video().end_shows().await;
            video.stop().await;
            producers.stop().await;
            let left = node.leave().await;
            leaving.done.cancel();
            ports.stop().await;
            left
        } => left.map_err(|error| Failure::new(Exit::Partial, error.to_string(), "publish it again")).and_then(|()| {
            let lost = node.hub().lost_at_stop.get();
            lost.map_or(Ok(()), |lost| Err(Failure::new(Exit::Partial, lost.clone(), "free some space in the data directory")))
        }),
        // Exit at once on a second signal. This leaves the socket file behind, and the next node replaces it.
        () = async { while signals.next_kind().await == Signal::Hangup {} } => process::exit(Exit::Internal as i32),
    }
}

/// Binds the port for metrics and probes, if the settings name one.
async fn bind_monitoring(args: &Run) -> Outcome<Option<Monitoring>> {
    let Some(address) = args.metrics else { return Ok(None) };
    match Monitoring::bind(address, &args.http_host).await {
        Ok(port) => Ok(Some(port)),
        Err(error) => Err(Failure::from(error).with_hint("choose another --metrics address")),
    }
}

/// Takes the mesh's name from an invitation. The default socket and data directory depend on it.
fn take_mesh_name(token: &Token, args: &mut Run) -> Outcome {
    if args.at.mesh == token.mesh {
        return Ok(());
    }
    if args.at.mesh.as_str() != "default" {
        let message = format!("the invitation is to mesh {}, not to {}", token.mesh, args.at.mesh);
        return Err(Failure::usage(message, "leave --mesh out"));
    }
    args.at.mesh = token.mesh.clone();
    tracing::info!("from now on start this node with --mesh {}", token.mesh);
    Ok(())
}

/// Waits for a signal to shut down. SIGHUP normally reloads the settings. If the node's terminal has been closed, SIGHUP
/// shuts the node down instead.
async fn wait_for_signal(signals: &mut Signals, reload: &Reload) {
    let terminals = terminals();
    while signals.next_kind().await == Signal::Hangup && terminals == self::terminals() {
        reload.reload().await;
    }
}

/// Whether standard output and standard error are terminals. Each becomes `false` when its terminal is closed.
fn terminals() -> [bool; 2] {
    [io::stdout().is_terminal(), io::stderr().is_terminal()]
}

/// Cancels `ended` when standard input closes, which means that the parent process is gone.
fn watch_stdin(ended: CancellationToken) {
    banyan_system::spawn_blocking(move || {
        let mut stdin = io::stdin().lock();
        let mut buffer = [0; 256];
        while matches!(stdin.read(&mut buffer), Ok(length) if length > 0) {}
        ended.cancel();
    });
}
