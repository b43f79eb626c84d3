//! `banyan config`: settings, from the command line, the environment and a file.

#[cfg(test)]
mod contract_tests;
mod file;
#[cfg(feature = "mqtt")]
mod mosquitto;
mod settings;

use std::{
    fs,
    io::{self, Write},
    path::PathBuf,
};

use banyan_system::platform::files::{make_secret, private};
use clap::{Args, Subcommand};

use super::{
    args::{Format, NodeSelector},
    render::{style::Style, table::table},
    run::settings::check as check_run,
    show::{document, items, print},
    watch::{Read, read},
};
use crate::{
    client::{Exit, Failure, Outcome},
    views::control::{Config, Setting},
};

pub(crate) use settings::{Flags, Loaded, SECRETS, flags, lenient, load};

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum ConfigCommand {
    /// Show the settings of the running node
    #[command(after_help = EXAMPLES)]
    Show(ShowArgs),
    /// Check that a configuration file is valid
    #[command(after_help = EXAMPLES)]
    Check(Check),
    /// Write a configuration file with every setting commented out
    #[command(after_help = EXAMPLES)]
    Init(Init),
    /// Print the settings that replace a mosquitto.conf, and what will differ
    #[cfg(feature = "mqtt")]
    #[command(after_help = EXAMPLES)]
    FromMosquitto(mosquitto::FromMosquitto),
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Show where each setting comes from: flag, environment, file or default
    #[arg(long)]
    origin: bool,
    #[command(flatten)]
    read: Read,
}

#[derive(Debug, Args)]
pub(crate) struct Check {
    /// The configuration file
    file: PathBuf,
    /// The output format
    #[arg(long, default_value = "table")]
    format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct Init {
    /// The file; - for standard output [default: ~/.config/banyan/MESH.toml]
    file: Option<PathBuf>,
    /// Overwrite an existing file
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    at: NodeSelector,
}

pub(crate) async fn config(command: ConfigCommand) -> Outcome {
    match command {
        ConfigCommand::Show(args) => {
            let lines = |config: &Config| items("banyan.setting/v1", &config.settings);
            read(&args.read, "/v1/config", |style, config| settings_table(style, config, args.origin), lines).await
        }
        ConfigCommand::Check(args) => check(&args),
        ConfigCommand::Init(args) => init(&args),
        #[cfg(feature = "mqtt")]
        ConfigCommand::FromMosquitto(args) => mosquitto::convert(&args),
    }
}

fn settings_table(style: Style, config: &Config, origin: bool) -> String {
    let row = |setting: &Setting| {
        let values = if setting.values.is_empty() { "-".to_owned() } else { setting.values.join(" ") };
        let origin = match (&*setting.origin, &config.file) {
            ("file", Some(file)) => file.clone(),
            (origin, _) => origin.to_owned(),
        };
        vec![setting.key.clone(), values, origin]
    };
    let headings: &[&str] = if origin { &["KEY", "VALUE", "ORIGIN"] } else { &["KEY", "VALUE"] };
    table(style, headings, config.settings.iter().map(row))
}

fn check(args: &Check) -> Outcome {
    let layer = file::read(&args.file)?;
    let (run, mut settings) = settings::resolve(&Flags::default(), &settings::Layer::new(), &layer)?;
    let file = args.file.display().to_string();
    check_run(&run).map_err(|failure| failure.context(&file))?;
    settings.retain(|setting| setting.origin == "file");
    match args.format {
        Format::Table => print(&format!(
            "{file} is valid and sets {}\n",
            match settings.len() {
                0 => "nothing".to_owned(),
                _ => settings.iter().map(|setting| setting.key.as_str()).collect::<Vec<_>>().join(", "),
            }
        )),
        Format::Json => print(&document(Config { file: Some(file), settings })),
        Format::Jsonl => print(&items("banyan.setting/v1", &settings)),
    }
}

fn init(args: &Init) -> Outcome {
    let text = template();
    let path = match &args.file {
        Some(path) if path.as_os_str() == "-" => return print(&text),
        Some(path) => path.clone(),
        None => file::user_file(&args.at.mesh)
            .ok_or_else(|| Failure::usage("there is no home directory for the file", "give the file's path"))?,
    };
    let write = || {
        if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            fs::create_dir_all(folder)?;
        }
        // The packaged service and all users read the machine's file. A node refuses a file with such permissions if it holds a
        // secret.
        let is_shared = file::is_shared(&path);
        let mut options = if is_shared { fs::OpenOptions::new() } else { private() };
        options.write(true).create_new(!args.force).create(true).truncate(args.force);
        let mut file = options.open(&path)?;
        if args.force && !is_shared {
            make_secret(&file)?;
        }
        file.write_all(text.as_bytes())
    };
    write().map_err(|error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            let message = format!("{} already exists", path.display());
            Failure::new(Exit::Conflict, message, "name another file, or replace it with --force")
        }
        io::ErrorKind::PermissionDenied => {
            let message = format!("cannot write {}: {error}", path.display());
            Failure::new(Exit::Denied, message, "choose a file that you can write to")
        }
        _ => Failure::usage(format!("cannot write {}: {error}", path.display()), "name another file"),
    })?;
    print(&format!("wrote {}\n", path.display()))
}

fn template() -> String {
    let head = "# Settings of a Banyan node. Remove the # before a setting to set it.\n# Flags of `banyan run` override environment variables (BANYAN_MAX_LINKS), which override this file.\n";
    let settings = settings::settings();
    settings.iter().fold(head.to_owned(), |text, setting| text + "\n" + &setting.template_entry())
}

const EXAMPLES: &str = "EXAMPLES:
  banyan config init                              write ~/.config/banyan/default.toml, all of it commented out
  banyan config init - | less
  banyan config check /etc/banyan/default.toml
  banyan config from-mosquitto /etc/mosquitto/mosquitto.conf
  banyan config show --origin                     where each setting of the running node comes from";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_template_is_valid_as_it_is_and_names_every_setting() {
        let text = template();
        assert_eq!(file::parse(&text, "x").expect("it is valid").len(), 0);
        for setting in settings::settings() {
            assert!(text.contains(&format!("\n#{} = ", setting.key)), "{}", setting.key);
        }
        let uncommented: toml::Table = text
            .lines()
            .filter_map(|line| line.strip_prefix('#'))
            .filter(|line| !line.starts_with(' '))
            .collect::<Vec<_>>()
            .join("\n")
            .parse()
            .expect("it is TOML");
        assert_eq!(uncommented.len(), settings::settings().len());
    }
}
