//! `'sink.max-age'` and `'sink.max-size'`: deletes a table's oldest images, on a thread, because checking them takes long.

use super::ledger::{ImageLedger, PublishedImage};
use std::io;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

/// The least time between two listings while images are published, and the time between them otherwise.
const BUSY_INTERVAL_MS: u64 = 10_000;
const IDLE_INTERVAL_MS: u64 = 60_000;

#[derive(Clone)]
struct RetentionLimits {
    directory: PathBuf,
    extension: String,
    /// None: all visible files with the extension count. Links are not followed.
    ledger: Option<PathBuf>,
    max_age_ms: Option<u64>,
    max_bytes: Option<u64>,
}

/// Applies the limits of one sink of images from time to time, and when the sink closes.
pub struct ImageRetention {
    limits: RetentionLimits,
    running: Option<JoinHandle<()>>,
    started_ms: Option<i64>,
    now_ms: i64,
    has_published: bool,
}

impl ImageRetention {
    /// None if there is no limit.
    pub fn new(
        directory: &Path,
        extension: &str,
        ledger: Option<PathBuf>,
        max_age_ms: Option<u64>,
        max_bytes: Option<u64>,
    ) -> Option<ImageRetention> {
        let limits =
            RetentionLimits { directory: directory.into(), extension: extension.into(), ledger, max_age_ms, max_bytes };
        max_age_ms.or(max_bytes).map(|_| ImageRetention {
            limits,
            running: None,
            started_ms: None,
            now_ms: 0,
            has_published: false,
        })
    }

    pub fn published(&mut self) {
        self.has_published = true;
    }

    pub fn on_clock(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        let interval_ms = if self.has_published { BUSY_INTERVAL_MS } else { IDLE_INTERVAL_MS };
        if self.started_ms.is_none_or(|it| now_ms.abs_diff(it) >= interval_ms)
            && self.running.as_ref().is_none_or(JoinHandle::is_finished)
        {
            let limits = self.limits.clone();
            // If the thread cannot start, the next interval tries again.
            self.running =
                std::thread::Builder::new().name("retention".into()).spawn(move || limits.apply(now_ms)).ok();
            (self.started_ms, self.has_published) = (Some(now_ms), false);
        }
    }
}

impl Drop for ImageRetention {
    fn drop(&mut self) {
        if self.has_published {
            self.limits.apply(self.now_ms);
        }
    }
}

impl RetentionLimits {
    fn apply(&self, now_ms: i64) {
        if let Err(error) = self.delete_oldest(now_ms) {
            tracing::warn!("cannot delete old images in \"{}\": {error}", self.directory.display());
        }
    }

    fn delete_oldest(&self, now_ms: i64) -> io::Result<()> {
        let ledger = self.ledger.as_deref().map(ImageLedger::lock).transpose()?;
        let mut images = Vec::new();
        match &ledger {
            Some(ledger) => images = ledger.read()?,
            None => self.list(&self.directory, &mut images),
        }

        let entries = images.len();
        images.retain(|image| {
            let file = self.directory.join(&image.name).symlink_metadata();
            file.is_ok_and(|file| image.matches(&file))
        });
        images.sort_unstable();
        images.dedup();

        let mut total: u64 = images.iter().map(|image| image.bytes).sum();
        let mut kept = images.as_slice();
        while let [oldest, newer @ ..] = kept {
            let is_old =
                self.max_age_ms.is_some_and(|age_ms| oldest.modified_ms.saturating_add_unsigned(age_ms) < now_ms);
            if !is_old && self.max_bytes.is_none_or(|most| total <= most) {
                break;
            }

            match std::fs::remove_file(self.directory.join(&oldest.name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => total -= oldest.bytes,
            }
            kept = newer;
        }

        // Rewriting the ledger only when half of it is outdated spares the flash.
        match ledger {
            Some(ledger) if 2 * kept.len() < entries => ledger.replace(kept),
            _ => Ok(()),
        }
    }

    /// Collects each image's modification time, path and size. What cannot be read is left out.
    fn list(&self, directory: &Path, images: &mut Vec<PublishedImage>) {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let path = entry.path();
            let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
            let Some(found) = entry.metadata().ok().filter(|_| !is_hidden) else { continue };
            if found.is_dir() {
                self.list(&path, images);
            } else if found.is_file() && path.extension().is_some_and(|it| *it == *self.extension) {
                images.push(PublishedImage::new(path.strip_prefix(&self.directory).unwrap_or(&path).into(), &found));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn oldest_images_are_deleted_and_other_files_stay() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let names = ["notes.txt", ".staging/a.jpg", "door/1.jpg", "2.jpg", "door/3.jpg", "4.jpg"];
        for (second, name) in (0..).zip(names) {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a parent"))
                .and_then(|()| std::fs::write(&path, [0; 100]))
                .expect("it is ours");
            std::fs::File::open(path)
                .and_then(|file| file.set_modified(UNIX_EPOCH + Duration::from_secs(second)))
                .expect("it is ours");
        }
        let left = |max_age_ms, max_bytes| {
            RetentionLimits {
                directory: directory.path().into(),
                extension: "jpg".into(),
                ledger: None,
                max_age_ms,
                max_bytes,
            }
            .apply(10_000);
            names.into_iter().filter(|name| directory.path().join(name).exists()).collect::<Vec<_>>()
        };
        assert_eq!(left(Some(7_500), Some(1_000)), ["notes.txt", ".staging/a.jpg", "2.jpg", "door/3.jpg", "4.jpg"]);
        assert_eq!(left(None, Some(199)), ["notes.txt", ".staging/a.jpg", "4.jpg"]);
    }
}
