//! Parses the location of checkpoints. This is the only module that knows the URL schemes. No I/O.

use ef_proto::error::Error;
use object_store::path::Path as ObjectPath;
use std::fmt;
use std::path::PathBuf;

/// The accepted locations, for error messages.
const ACCEPTED: &str = "a directory, `file:///absolute/path`, `s3://bucket/prefix`, `gs://bucket/prefix`, \
     `az://container/prefix`, `abfs://container@account.dfs.core.windows.net/prefix` or `hdfs://namenode:port/path` is accepted";

/// Where checkpoints are stored: in memory, in a local directory, or in an object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreLocation {
    /// An in-memory store, for tests.
    Memory,
    Directory(PathBuf),
    Remote(RemoteLocation),
}

/// A location in an object store: a bucket and a path prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteLocation {
    pub cloud: CloudProvider,
    /// `scheme://bucket`, without the prefix.
    pub bucket: String,
    pub prefix: ObjectPath,
}

/// The provider of an object store: Amazon S3, Google Cloud Storage, Azure or HDFS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloudProvider {
    /// Amazon S3 and compatible stores.
    S3,
    Google,
    Azure,
    Hdfs,
}

impl StoreLocation {
    pub fn parse(text: &str) -> Result<StoreLocation, Error> {
        let Some((scheme, rest)) = text.split_once("://") else {
            if text.is_empty() {
                return Err(Error::invalid(format!("the path of the state directory is empty; {ACCEPTED}")));
            }
            return Ok(StoreLocation::Directory(text.into()));
        };

        let cloud = match scheme {
            "memory" => return Ok(StoreLocation::Memory),
            "file" if rest.starts_with('/') => return Ok(StoreLocation::Directory(rest.into())),
            "file" => {
                return Err(Error::invalid(format!("`{text}` is not usable; `file:///absolute/path` is expected")));
            }
            "s3" | "s3a" => CloudProvider::S3,
            "gs" => CloudProvider::Google,
            "az" | "azure" | "abfs" | "abfss" => CloudProvider::Azure,
            "hdfs" => CloudProvider::Hdfs,
            _ => return Err(Error::invalid(format!("the state store `{scheme}://` is not known; {ACCEPTED}"))),
        };

        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        // The URL's query or user name may contain a key or signature, so the error message does not repeat it.
        let user = bucket.split_once('@').map(|(user, _)| user);
        if rest.contains(['?', '#']) || user.is_some_and(|user| user.contains(':') || cloud != CloudProvider::Azure) {
            return Err(Error::invalid(format!(
                "the `{scheme}://` URL of the state store contains a query string or a user name; \
                 credentials come from the environment or from SET 'state.store.secret-key'"
            )));
        }

        if bucket.is_empty() {
            let what = if cloud == CloudProvider::Hdfs { "name node" } else { "bucket" };
            return Err(Error::invalid(format!("`{text}` names no {what}; {ACCEPTED}")));
        }

        let prefix = ObjectPath::parse(prefix.trim_matches('/'))
            .map_err(|e| Error::invalid(format!("`{text}` is not usable as a prefix of objects: {e}")))?;
        Ok(StoreLocation::Remote(RemoteLocation { cloud, bucket: format!("{scheme}://{bucket}"), prefix }))
    }
}

impl fmt::Display for StoreLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreLocation::Memory => f.write_str("memory://"),
            StoreLocation::Directory(directory) => write!(f, "{}", directory.display()),
            StoreLocation::Remote(remote) if remote.prefix.as_ref().is_empty() => f.write_str(&remote.bucket),
            StoreLocation::Remote(remote) => write!(f, "{}/{}", remote.bucket, remote.prefix),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_and_buckets_are_distinguished() {
        for (text, shown) in [
            ("state", "state"),
            ("./a/b", "./a/b"),
            ("file:///var/lib/x", "/var/lib/x"),
            ("s3://bucket", "s3://bucket"),
            ("s3://bucket/a/b/", "s3://bucket/a/b"),
            ("gs://bucket/a", "gs://bucket/a"),
            ("az://container/a", "az://container/a"),
            ("abfss://c@account.dfs.core.windows.net/a", "abfss://c@account.dfs.core.windows.net/a"),
        ] {
            let location = StoreLocation::parse(text).expect(text);
            assert_eq!(location.to_string(), shown);
            assert_eq!(
                matches!(location, StoreLocation::Remote(_)),
                !matches!(text.as_bytes()[0], b'.' | b'f') && text != "state"
            );
        }
    }

    #[test]
    fn invalid_location_is_refused_with_the_accepted_forms() {
        for text in ["", "file://relative", "s3:///x", "ftp://x/y", "s3://bucket/a/../b", "s3://bucket//x//y"] {
            let error = StoreLocation::parse(text).expect_err(text);
            assert_eq!(error.code, ef_proto::error::ErrorCode::Invalid, "{error}");
        }
        assert!(StoreLocation::parse("ftp://x/y").expect_err("unknown").message.contains("`ftp://`"));
    }

    #[test]
    fn credentials_in_a_url_are_refused_and_not_repeated() {
        for text in ["s3://AKIA:hidden@bucket/x", "s3://hidden@bucket", "az://c/x?sig=hidden", "abfs://c:hidden@a/x"] {
            let error = StoreLocation::parse(text).expect_err(text);
            assert!(!error.message.contains("hidden"), "{error}");
        }
    }
}
