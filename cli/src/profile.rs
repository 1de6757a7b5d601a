//! `pubsub profile`: named sets of broker addresses and credentials, in the user's configuration.

use crate::exit::Failure;
use crate::output::{self, OutputArgs, or_dash, table};
use clap::Subcommand;
use pubsub_client::brokers::parse_list;
use pubsub_client::text::read_file;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub profile set prod --brokers https://pubsub.example.com --token-file prod.token
  pubsub topic list --profile prod               use it for one command
  pubsub profile use prod                        use it for all commands
  pubsub profile use --none

PUBSUB_PROFILE chooses the profile that is in use for one shell.

Profiles are stored in $XDG_CONFIG_HOME/pubsub/profiles.yaml, or in ~/.config/pubsub/profiles.yaml. The profile that
is in use does not apply to a command that has --brokers, --broker or PUBSUB_BROKERS, so its token is sent only to its
own brokers.";

/// Commands on profiles.
#[derive(Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    /// Create or replace a profile
    #[command(
        after_help = "Example:\n  pubsub profile set prod --brokers https://pubsub.example.com --token-file prod.token"
    )]
    Set {
        /// Name of the profile
        name: String,
        /// Broker addresses, separated by commas
        #[arg(long, value_name = "URLS")]
        brokers: String,
        /// A file with the token, which each command reads again
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
        /// CA certificates (PEM) for verifying https:// brokers
        #[arg(long, value_name = "FILE")]
        ca_file: Option<PathBuf>,
    },
    /// Choose the profile of commands that name no brokers
    #[command(after_help = "Examples:\n  pubsub profile use prod\n  pubsub profile use --none")]
    Use {
        /// Name of the profile
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Stop using a profile
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the profiles
    #[command(visible_alias = "ls", after_help = "Example:\n  pubsub profile list")]
    List {
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete a profile
    #[command(after_help = "Example:\n  pubsub profile delete prod")]
    Delete {
        /// Name of the profile
        name: String,
    },
}

/// How to reach one cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) brokers: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token_file: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca_file: Option<PathBuf>,
}

/// The contents of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Profiles {
    current: Option<String>,
    profiles: BTreeMap<String, Profile>,
}

/// Returns the profile with this name, or else the one that is in use, if any.
pub(crate) fn find(name: Option<&str>) -> Result<Option<Profile>, Failure> {
    let all = Profiles::load()?;
    let of_shell = std::env::var("PUBSUB_PROFILE").unwrap_or_default();
    let of_shell = Some(of_shell.as_str()).filter(|name| !name.is_empty());
    let name = name.or(of_shell).or(all.current.as_deref());
    name.map(|name| all.named(name).cloned()).transpose()
}

pub(crate) fn run(command: ProfileCommand) -> Result<(), Failure> {
    let mut all = Profiles::load()?;
    let done = match command {
        ProfileCommand::List { output } => {
            output.print(&all, Profiles::listed);
            return Ok(());
        }
        ProfileCommand::Set {
            name,
            brokers,
            token_file,
            ca_file,
        } => {
            let urls = parse_list(&brokers).map_err(|error| Failure::usage(error.to_string()))?;
            let profile = Profile {
                brokers: urls.join(","),
                token_file: token_file.as_deref().map(existing).transpose()?,
                ca_file: ca_file.as_deref().map(existing).transpose()?,
            };
            all.profiles.insert(name.clone(), profile);
            format!("saved profile {name}")
        }
        ProfileCommand::Use {
            name: Some(name), ..
        } => {
            let brokers = all.named(&name)?.brokers.clone();
            all.current = Some(name);
            format!("commands now connect to {brokers}")
        }
        ProfileCommand::Use { name: None, .. } => {
            all.current = None;
            "no profile is in use".to_owned()
        }
        ProfileCommand::Delete { name } => {
            all.named(&name)?;
            all.profiles.remove(&name);
            all.current.take_if(|current| *current == name);
            format!("deleted profile {name}")
        }
    };

    all.save()?;
    output::line(&done);
    Ok(())
}

/// Returns a path that works in any directory. Links are kept, because rotation may replace them.
fn existing(file: &Path) -> Result<PathBuf, Failure> {
    std::fs::metadata(file)
        .and_then(|_| std::path::absolute(file))
        .map_err(|error| Failure::usage(format!("can't read {}: {error}", file.display())))
}

fn path() -> Option<PathBuf> {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let in_home = || Some(Path::new(&set("HOME")?).join(".config"));
    let directory = set("XDG_CONFIG_HOME").map(PathBuf::from).or_else(in_home)?;
    Some(directory.join("pubsub/profiles.yaml"))
}

impl Profiles {
    fn load() -> Result<Self, Failure> {
        let Some(file) = path().filter(|file| file.exists()) else {
            return Ok(Self::default());
        };
        let loaded = read_file(&file).and_then(|text| {
            serde_yaml::from_str(&text)
                .map_err(|error| std::io::Error::new(ErrorKind::InvalidData, error))
        });
        loaded.map_err(|error| Failure::usage(format!("can't read {}: {error}", file.display())))
    }

    fn save(&self) -> Result<(), Failure> {
        let file = path().ok_or_else(|| Failure::usage("set HOME or XDG_CONFIG_HOME"))?;
        let text =
            serde_yaml::to_string(self).map_err(|error| Failure::usage(error.to_string()))?;

        // A concurrent command must not read half of the file.
        let draft = file.with_extension(format!("{}.tmp", std::process::id()));
        std::fs::create_dir_all(file.with_file_name(""))
            .and_then(|()| std::fs::write(&draft, text))
            .and_then(|()| std::fs::rename(&draft, &file))
            .map_err(|error| Failure::local(format!("can't write {}: {error}", file.display())))
    }

    fn named(&self, name: &str) -> Result<&Profile, Failure> {
        self.profiles.get(name).ok_or_else(|| {
            let hint = match self.profiles.is_empty() {
                true => "create it with `pubsub profile set`".to_owned(),
                false => format!("existing profiles: {}", output::list(self.profiles.keys())),
            };
            Failure::usage(format!("there is no profile {name}")).hint(hint)
        })
    }

    fn listed(&self) -> String {
        if self.profiles.is_empty() {
            return "no profiles; create one with `pubsub profile set`".to_owned();
        }

        let mut rows = table(&["profile", "in use", "brokers", "token file"]);
        for (name, profile) in &self.profiles {
            let is_current = self.current.as_ref() == Some(name);
            rows.add_row([
                name.clone(),
                if is_current { "yes" } else { "" }.to_owned(),
                profile.brokers.clone(),
                or_dash(profile.token_file.as_deref().map(Path::display)),
            ]);
        }
        rows.to_string()
    }
}
