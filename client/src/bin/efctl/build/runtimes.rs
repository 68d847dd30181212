//! Chooses the runtime executable to which `efctl build` appends a job: the smallest one for the CPU architecture that
//! has all cargo features the job needs.

use super::elf;
use super::required_features::RequiredFeatures;
use ef_client::program::runtime::Runtime;
use std::path::{Path, PathBuf};

/// The file names of runtime executables start with this.
const NAME: &str = "ef-runtime";

struct RuntimeFile {
    path: PathBuf,
    runtime: Runtime,
    bytes: Vec<u8>,
}

impl RuntimeFile {
    fn read(path: PathBuf) -> Result<RuntimeFile, String> {
        let shown = path.display();
        if path.metadata().is_ok_and(|file| !file.is_file()) {
            return Err(format!("--runtime {shown}: the path is not a regular file"));
        }

        let file = std::fs::read(&path).map_err(|error| format!("cannot read the runtime {shown}: {error}"))?;
        let found = elf::loaded(file).and_then(|bytes| Some((Runtime::of(&bytes)?, bytes)));
        let (runtime, bytes) = found.ok_or_else(|| format!("{shown} is not a complete EdgeFlow runtime"))?;
        let has = &runtime.version;
        let own = Runtime::own().version;
        if *has == own {
            Ok(RuntimeFile { path, runtime, bytes })
        } else {
            Err(format!("the runtime {shown} is from EdgeFlow {has}, but this efctl is from {own}"))
        }
    }
}

/// The required cargo features that a runtime executable lacks, each with the reason why the job needs it.
fn lacking(runtime: &Runtime, needs: &RequiredFeatures) -> Vec<String> {
    let lacking = needs.iter().filter(|(feature, _)| !runtime.features.contains(*feature));
    lacking.map(|(feature, reason)| format!("`{feature}` (for {reason})")).collect()
}

/// Chooses the runtime executable for `efctl build`, and returns its path and contents. `named` is the value of `--runtime`.
pub fn choose(named: Option<&Path>, processor: &str, needs: &RequiredFeatures) -> Result<(PathBuf, Vec<u8>), String> {
    let efctl =
        std::env::current_exe().map_err(|error| format!("cannot find the path of the efctl executable: {error}"))?;
    let found = match named {
        Some(path) if path == "full" => vec![RuntimeFile::read(efctl)?],
        Some(path) => vec![RuntimeFile::read(path.into())?],
        None => installed(&efctl, processor),
    };

    if let (Some(_), [one]) = (named, &found[..])
        && one.runtime.processor != processor
    {
        let path = one.path.display();
        let has = &one.runtime.processor;
        return Err(format!(
            "the runtime {path} is for {has}, but the binary is for {processor}; choose the architecture \
             with --for"
        ));
    }

    match found.into_iter().min_by_key(|found| (lacking(&found.runtime, needs).len(), found.bytes.len())) {
        Some(RuntimeFile { path, runtime, bytes }) => match &lacking(&runtime, needs)[..] {
            [] => Ok((path, bytes)),
            lacking => Err(format!(
                "the runtime {} lacks {}\n{}",
                path.display(),
                lacking.join(", "),
                remedy(processor, needs)
            )),
        },
        None => Err(format!("no runtime for {processor} is installed beside efctl\n{}", remedy(processor, needs))),
    }
}

/// Finds the small runtime executables next to `efctl` (after a build) and in `lib/edgeflow` (from a package). If there are none,
/// falls back to `efctl` itself.
fn installed(efctl: &Path, processor: &str) -> Vec<RuntimeFile> {
    let beside = efctl.parent().unwrap_or(Path::new("."));
    let packaged = beside.parent().unwrap_or(beside).join("lib/edgeflow");
    // Silently skip unusable files: runtime executables of other EdgeFlow versions have the same file names.
    let read = |path| RuntimeFile::read(path).ok().filter(|found| found.runtime.processor == processor);
    let files = [beside, &packaged].into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    let small = files.filter(|file| file.file_name().to_string_lossy().starts_with(&format!("{NAME}-")));
    let small: Vec<RuntimeFile> = small.filter_map(|file| read(file.path())).collect();
    if small.is_empty() { read(efctl.into()).into_iter().collect() } else { small }
}

fn remedy(processor: &str, needs: &RequiredFeatures) -> String {
    let own = Runtime::own();
    let features = needs.keys().cloned().collect::<Vec<_>>().join(",");
    let target = if own.processor == processor { String::new() } else { format!(" FOR={processor}") };
    let with = if features.is_empty() { String::new() } else { format!(" WITH={features}") };
    let make = format!("`make runtime{target}{with}` builds a runtime with the features that this job needs");
    if own.processor == processor && lacking(&own, needs).is_empty() {
        format!("--runtime full uses all of efctl, which gives a much larger binary; {make}")
    } else {
        make
    }
}
