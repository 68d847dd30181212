//! Command-line flags for certificates and the parent coordinator, shared by `ef-coordinator` and `efctl serve`.

use crate::security::CertificateLifetimes;
use crate::uplink::ParentFlags;
use ef_proto::connector::parse_duration_ms;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{self, Tier};
use ef_tls::TlsFiles;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

// Command-line flags for the coordinator's TLS certificates and host names.
#[derive(clap::Args, Debug)]
pub struct TlsFlags {
    /// Require TLS and a login on loopback addresses too, even from this account and root. Remembered in the data
    /// directory until --insecure is given
    #[arg(long, conflicts_with = "insecure")]
    pub tls: bool,
    /// Another host name by which this machine is reached; may be given several times
    #[arg(long, value_name = "HOST")]
    pub name: Vec<String>,
    /// A PEM certificate from your own certificate authority; reloaded when it changes (default: EdgeFlow issues its own)
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, value_name = "FILE", requires = "tls_ca")]
    tls_key: Option<PathBuf>,
    /// The root certificates used to verify workers
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// A directory of shared secrets that work like tokens, one file per role: coordinator, worker, site, admin, operator,
    /// viewer
    #[arg(long, value_name = "DIR", conflicts_with = "insecure")]
    pub access_secrets: Option<PathBuf>,
}

/// Flags for this coordinator's position in the hierarchy: parent, site name, tier and labels.
#[derive(clap::Args, Debug)]
pub struct SiteFlags {
    /// Run as a site of this parent coordinator: HOST:PORT or a URL; several are tried in turn. The parent, site, tier
    /// and labels are remembered in the data directory
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub parent: Vec<String>,
    /// The token that `efctl token create` prints for joining the parent or the peers, or a file that contains it
    #[arg(long, value_name = "TOKEN|FILE")]
    pub join: Option<String>,
    /// The name of this site, like plant-a/line-3; with --parent it must be unique among that coordinator's sites
    #[arg(long, value_name = "SITE")]
    pub site: Option<String>,
    /// device, gateway, regional or cloud (default: gateway with --parent, else cloud)
    #[arg(long, value_name = "TIER", value_parser = placement::tier)]
    pub tier: Option<Tier>,
    #[command(flatten)]
    pub labels: LabelFlags,
}

// Command-line flags that set an edge site's key-value labels.
#[derive(clap::Args, Debug)]
pub struct LabelFlags {
    /// A label for site selectors and for ${site:KEY} in table options; may be given several times
    #[arg(long, value_name = "KEY=VALUE", value_parser = placement::label)]
    label: Vec<(String, String)>,
    /// A file with more labels, one per line; EDGEFLOW_LABELS may also list labels, separated by `;`
    #[arg(long, value_name = "FILE")]
    label_file: Option<PathBuf>,
}

impl LabelFlags {
    /// Reads the labels from the file, the environment and the flags.
    pub fn read(&self) -> Result<BTreeMap<String, String>, Error> {
        let file = self.label_file.as_deref().map(|path| (path, std::fs::read_to_string(path)));
        placement::labels(file, std::env::var(placement::LABELS).ok().as_deref(), &self.label).map_err(Error::invalid)
    }
}

impl SiteFlags {
    /// Builds the settings for connecting to the parent coordinator from these flags, the site's `labels`, and its
    /// externally issued certificate `files`, if any.
    pub fn given(&self, labels: BTreeMap<String, String>, files: Option<TlsFiles>, insecure: bool) -> ParentFlags {
        ParentFlags {
            parent: self.parent.clone(),
            join: self.join.clone(),
            site: self.site.clone(),
            tier: self.tier,
            labels,
            files,
            insecure,
        }
    }
}

/// Environment variable that overrides the lifetime of certificates, for the project's own tests.
const TEST_LIFE: &str = "EDGEFLOW_TEST_CERTIFICATE_LIFE";

impl TlsFlags {
    pub fn files(&self) -> Option<TlsFiles> {
        let certificate = self.tls_cert.clone()?;
        let key = self.tls_key.clone()?;
        let roots = self.tls_ca.clone()?;
        Some(TlsFiles { certificate, key, roots })
    }

    /// The file in `--access-secrets` that holds the key of a new or restored cluster.
    pub fn find_cluster_key(&self) -> Option<PathBuf> {
        self.access_secrets.as_ref().map(|secrets| secrets.join("cluster.key")).filter(|key| key.exists())
    }

    pub fn lives(&self) -> CertificateLifetimes {
        let all = |life| CertificateLifetimes { coordinator: life, worker: life, site: life };
        let planted = if cfg!(feature = "failpoints") { std::env::var(TEST_LIFE).ok() } else { None };
        let life = planted.and_then(|text| parse_duration_ms(&text));
        life.map(Duration::from_millis).map_or_else(CertificateLifetimes::default, all)
    }
}

/// Resolves the checkpoint location so that workers with other working directories find it: a URL is unchanged, and a
/// directory is created, and made private and absolute.
pub fn state_place(given: &Path) -> Result<String, Error> {
    if let Some(url) = given.to_str().filter(|given| given.contains("://")) {
        return Ok(url.into());
    }
    let failed =
        |e| Error::new(ErrorCode::Unavailable, format!("cannot use the state directory {}: {e}", given.display()));
    ef_store::claim_state_directory(given).map_err(failed)?;
    let path = std::fs::canonicalize(given).map_err(failed)?;
    path.into_os_string().into_string().map_err(|path| Error::invalid(format!("{} is not UTF-8", path.display())))
}
