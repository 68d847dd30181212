//! The settings that a site has received from its parent. They override its flags, and are stored so that they also hold
//! after a restart without the parent.

use ef_proto::error::Error;
use ef_proto::wire::generated::control::SiteSettings;
use std::collections::BTreeMap;
use std::path::Path;

const FILE: &str = "parent/settings.json";

/// Loads the stored settings. A damaged file counts as none, because the parent sends them again.
pub fn load(data_dir: &Path) -> SiteSettings {
    std::fs::read(data_dir.join(FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

pub fn save(data_dir: &Path, settings: &SiteSettings) -> Result<(), Error> {
    ef_tls::write_private(
        &data_dir.join(FILE),
        &serde_json::to_string_pretty(settings).expect("plain data always serializes"),
    )
}

/// The site's `own` labels, as the parent has changed them.
pub fn labels(mut own: BTreeMap<String, String>, settings: &SiteSettings) -> BTreeMap<String, String> {
    own.retain(|key, _| !settings.removed_labels.contains(key));
    own.extend(settings.labels.clone());
    own
}
