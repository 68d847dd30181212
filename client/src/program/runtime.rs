//! Metadata embedded in a runtime executable: its version, CPU architecture and cargo features. It lets `efctl build`
//! choose among runtimes that this machine cannot execute.

use ef_proto::features::Feature;
use std::collections::BTreeSet;
use std::hint::black_box;

const MARK: &str = "\0EdgeFlow runtime: ";
const LINE_BYTES_MAX: usize = 320;
static LINE: [u8; LINE_BYTES_MAX] = line();

/// Lists the cargo features that link additional libraries into the runtime executable.
macro_rules! libraries {
    ($($feature:literal)+) => { [$(($feature, cfg!(feature = $feature))),+] };
}
const LIBRARIES: &[(&str, bool)] = &libraries!("boosting" "functions" "geo" "http" "kafka" "modbus" "mqtt" "onnx" "opcua" "parquet" "postgres" "redis" "regex" "remote-stores" "rocksdb" "schema-registry" "spectra" "vision" "wasm");

/// All cargo features that a runtime executable can have, and whether this build has each.
pub const FEATURES: [(&str, bool); Feature::ALL.len() + LIBRARIES.len()] = {
    let mut all = [("", false); _];
    let mut at = 0;
    while at < all.len() {
        all[at] = match at.checked_sub(Feature::ALL.len()) {
            Some(library) => LIBRARIES[library],
            None => (Feature::ALL[at].name(), Feature::ALL[at].is_built()),
        };
        at += 1;
    }
    all
};

/// Builds the metadata line embedded in the executable: `MARK`, then the version, architecture and features, each
/// followed by a space, then zeros as padding.
const fn line() -> [u8; LINE_BYTES_MAX] {
    const fn add<'a>(rest: &'a mut [u8], word: &str) -> &'a mut [u8] {
        let (place, rest) = rest.split_at_mut(word.len());
        place.copy_from_slice(word.as_bytes());
        rest
    }

    let processor = if cfg!(target_arch = "arm") { "armv7" } else { std::env::consts::ARCH };
    let mut line = [0; _];
    let mut at = 0;
    let mut rest = add(add(add(add(&mut line, MARK), concat!(env!("CARGO_PKG_VERSION"), " ")), processor), " ");
    while at < FEATURES.len() {
        if let (feature, true) = FEATURES[at] {
            rest = add(add(rest, feature), " ");
        }
        at += 1;
    }
    line
}

/// The build metadata of an executable that can run a planned job: its EdgeFlow version, CPU architecture and cargo features.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Runtime {
    pub version: String,
    /// `x86_64`, `aarch64` or `armv7`.
    pub processor: String,
    pub features: BTreeSet<String>,
}

impl Runtime {
    /// The build metadata of this process's executable.
    pub fn own() -> Runtime {
        // `black_box` ensures that the metadata line is in the executable exactly once and in one piece, so that `efctl
        // build` finds it.
        Runtime::parse(&black_box(&LINE)[MARK.len()..]).expect("the line is well-formed")
    }

    /// Reads the metadata from an executable. Returns None if the file is not an EdgeFlow runtime executable.
    pub fn of(file: &[u8]) -> Option<Runtime> {
        let mark = &black_box(&LINE)[..MARK.len()];
        memchr::memmem::find_iter(file, mark).find_map(|at| Runtime::parse(&file[at + MARK.len()..]))
    }

    fn parse(bytes: &[u8]) -> Option<Runtime> {
        let end = bytes.iter().take(LINE_BYTES_MAX).position(|byte| *byte == 0)?;
        let mut words = str::from_utf8(&bytes[..end]).ok()?.split_terminator(' ').map(str::to_owned);
        let version = words.next()?;
        let processor = words.next()?;
        Some(Runtime { version, processor, features: words.collect() })
    }
}
