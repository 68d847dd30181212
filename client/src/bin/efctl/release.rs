//! `efctl release`: creates a signing key, signs binaries, and uploads the releases that a coordinator offers to its sites.

use super::connection::ConnectionArgs;
use super::exit::{self, Exit};
use super::format::OutputArgs;
use super::session::CliSession;
use clap::Subcommand;
use ef_client::show::human;
use ef_coordinator::fleet::package;
use ef_proto::wire::generated::control::AddReleaseRequest;
use ef_tls::ReleaseSigningKey;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const PART_BYTES: usize = 1 << 20;

#[derive(clap::Args)]
pub struct ReleaseArgs {
    #[command(subcommand)]
    command: ReleaseCommand,
}

#[derive(Subcommand)]
enum ReleaseCommand {
    /// Create a private key in FILE, and its public key for the sites in FILE.pub
    Keygen {
        /// The file to create
        file: PathBuf,
    },
    /// Compress and sign an efctl binary
    Sign {
        /// The file `efctl` of a package
        binary: PathBuf,
        /// The file with the private key
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
        /// The version under which the release is listed
        #[arg(long)]
        version: String,
        /// The CPU architecture (default: that of the binary)
        #[arg(long, value_parser = ["x86_64", "aarch64", "arm"])]
        architecture: Option<String>,
        /// The file to write (default: edgeflow-VERSION-ARCHITECTURE.release)
        #[arg(long = "output-file", value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Upload a signed release to the coordinator
    Add {
        /// A file from `efctl release sign`
        file: PathBuf,
        #[command(flatten)]
        output: OutputArgs,
    },
}

fn read(path: &Path) -> Result<Vec<u8>, Exit> {
    let failed = |error| Exit::Usage(format!("cannot read {}: {error}", path.display()));
    if std::fs::metadata(path).map_err(failed)?.len() > package::BYTES_MAX {
        return Err(Exit::Usage(format!("{} has more than {}", path.display(), human::size(package::BYTES_MAX))));
    }
    std::fs::read(path).map_err(failed)
}

/// Writes a file that must not exist yet.
fn create(path: &Path, mode: u32, content: &[u8]) -> Result<(), Exit> {
    let file = File::options().write(true).create_new(true).mode(mode).open(path);
    file.and_then(|mut file| file.write_all(content))
        .map_err(|error| Exit::Failed(format!("cannot create {}: {error}", path.display())))
}

pub async fn run(args: ReleaseArgs, connection: &ConnectionArgs) -> Result<(), Exit> {
    let wrong = |path: &Path, error: ef_proto::error::Error| Exit::Usage(format!("{}: {error}", path.display()));
    match args.command {
        ReleaseCommand::Keygen { file } => {
            let key = ReleaseSigningKey::new()?;
            let public = file.with_added_extension("pub");
            create(&file, 0o600, format!("{}\n", key.reveal()).as_bytes())?;
            create(&public, 0o644, format!("{}\n", key.public()).as_bytes())?;
            exit::print(&format!(
                "keep {} off the coordinators; give sites --upgrade-key {}\n",
                file.display(),
                public.display()
            ))
        }
        ReleaseCommand::Sign { binary, key, version, architecture, output } => {
            let key =
                ReleaseSigningKey::parse(&String::from_utf8_lossy(&read(&key)?)).map_err(|error| wrong(&key, error))?;
            let content = read(&binary)?;
            let unknown = || {
                Exit::Usage(format!("{} is not a Linux binary; give the file `efctl` of a package", binary.display()))
            };
            let architecture = architecture.as_deref().or(package::architecture_of(&content)).ok_or_else(unknown)?;
            let release = package::pack(&content, &version, architecture, &key)?;
            let output = output.unwrap_or_else(|| format!("edgeflow-{version}-{architecture}.release").into());
            create(&output, 0o644, &release)?;
            exit::print(&format!("{}\n", output.display()))
        }
        ReleaseCommand::Add { file, output } => {
            let content = read(&file)?;
            let (release, payload) = package::split(&content).map_err(|error| wrong(&file, error))?;
            let mut session = CliSession::for_change(connection)?;
            session.format = output.format;
            let mut rest = payload;

            while !rest.is_empty() {
                let offset = (payload.len() - rest.len()) as u64;
                let data = rest[..rest.len().min(PART_BYTES)].to_vec();
                let answer = session
                    .client
                    .add_release(AddReleaseRequest { release: Some(release.clone()), offset, data })
                    .await?;
                rest = payload.get(answer.received as usize..).unwrap_or_default();
            }
            session.report(&release, format_args!("release {} for {} added", release.version, release.architecture))
        }
    }
}
