//! A disk for tests, which loses or damages what was not synced, and fails on demand.

use super::chunk::{ChunkHeader, is_whole};
use super::disk::JournalStorage;
use super::extent;
use super::segment::{SegmentHead, name_of, numbers};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

#[derive(Clone, Default)]
struct SimFile {
    bytes: Vec<u8>,
    /// Number of bytes that survive a crash.
    synced: usize,
}

#[derive(Default)]
struct SimDiskState {
    files: BTreeMap<String, SimFile>,
    /// Each content that the file `extent` has had. A crash may bring back any of them.
    extents: Vec<Vec<u8>>,
    open: Option<String>,
    /// The newly created file that is being written, until its first sync gives it its final name.
    begun: Option<SimFile>,
    /// The next append or sync fails.
    fail_next: bool,
    /// Size of the disk; None: unlimited.
    size: Option<usize>,
    /// If set, any call may fail, sometimes after it has taken effect.
    flaky: Option<SmallRng>,
    /// A sync reports success, but does nothing.
    lying: bool,
    appends: usize,
    syncs: usize,
    /// Files with a failed sync: the kernel marks their pages as clean, so that no later sync writes them.
    poisoned: BTreeSet<String>,
}

impl SimDiskState {
    /// Decides whether a file operation takes effect, and whether it reports an error.
    fn fate(&mut self) -> (bool, io::Result<()>) {
        let Some(rng) = &mut self.flaky else { return (true, Ok(())) };
        if rng.random_bool(0.9) { (true, Ok(())) } else { (rng.random(), Err(io::Error::other("EIO"))) }
    }
}

/// An in-memory disk for tests, which loses unsynced data in a crash and fails on demand. Clones share it.
#[derive(Clone, Default)]
pub struct SimDisk(Rc<RefCell<SimDiskState>>);

impl SimDisk {
    /// The next append or sync fails.
    pub fn fail_next(&self, fails: bool) {
        self.0.borrow_mut().fail_next = fails;
    }

    /// Limits the disk to this size.
    pub fn resize(&self, bytes: Option<usize>) {
        self.0.borrow_mut().size = bytes;
    }

    /// From now on any call may fail; None: no call fails.
    pub fn flaky(&self, seed: Option<u64>) {
        self.0.borrow_mut().flaky = seed.map(SmallRng::seed_from_u64);
    }

    /// Number of appends and syncs so far.
    pub fn calls(&self) -> (usize, usize) {
        let platter = self.0.borrow();
        (platter.appends, platter.syncs)
    }

    pub fn lie(&self) {
        self.0.borrow_mut().lying = true;
    }

    /// Simulates a power failure: a random prefix of the unsynced bytes remains, perhaps with a changed byte.
    pub fn crash(&self, random: &mut SmallRng) {
        for file in self.0.borrow_mut().files.values_mut() {
            let kept = random.random_range(file.synced..=file.bytes.len());
            file.bytes.truncate(kept);
            if kept > file.synced && random.random_bool(0.5) {
                let at = random.random_range(file.synced..kept);
                file.bytes[at] ^= 0x55;
            }
            file.synced = file.bytes.len();
        }
        let extent_count = self.0.borrow().extents.len();
        self.0.borrow_mut().extents.truncate(random.random_range(0..=extent_count));
        self.kill();
    }

    /// Removes the file `extent`, which earlier releases did not write.
    pub fn forget_extent(&self) {
        self.0.borrow_mut().extents.clear();
    }

    /// Simulates a killed process: the kernel keeps what was written.
    pub fn kill(&self) {
        let mut platter = self.0.borrow_mut();
        platter.poisoned.clear();
        (platter.open, platter.begun, platter.fail_next, platter.flaky) = (None, None, false, None);
    }

    /// Changes a byte, counted from the end of the file that begins with this record.
    pub fn damage(&self, first: u64, from_end: usize) {
        let mut platter = self.0.borrow_mut();
        let file = &mut platter.files.get_mut(&name_of(first)).expect("it is there").bytes;
        let at = file.len() - from_end;
        file[at] ^= 1;
    }

    /// Adds a file with these bytes, as if another version had written it.
    pub fn put(&self, first: u64, bytes: Vec<u8>) {
        let synced = bytes.len();
        self.0.borrow_mut().files.insert(name_of(first), SimFile { bytes, synced });
    }

    /// The first record of each file.
    pub fn firsts(&self) -> Vec<u64> {
        numbers(self).expect("it does not fail now")
    }

    pub fn bytes(&self, first: u64) -> Vec<u8> {
        self.0.borrow().files[&name_of(first)].bytes.clone()
    }

    /// All chunks with records of a log that ends before record `next`, in order. None: some are missing.
    pub fn chunks(&self, next: u64) -> Option<Vec<Vec<u8>>> {
        let firsts = self.firsts();
        let mut chunks = Vec::new();
        for (at, first) in firsts.iter().enumerate() {
            let bytes = self.bytes(*first);
            let mut place = SegmentHead::read(&bytes).expect("a head").1 as usize;
            let end = firsts.get(at + 1).copied().unwrap_or(next);
            let mut number = *first;
            while number < end {
                let head = ChunkHeader::read(&bytes[place..]).filter(|head| head.first == number)?;
                let chunk = bytes.get(place..place + head.bytes).filter(|chunk| is_whole(chunk))?;
                if head.count > 0 {
                    chunks.push(chunk.to_vec());
                }
                (place, number) = (place + head.bytes, head.end());
            }
        }
        Some(chunks)
    }
}

impl JournalStorage for SimDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut platter = self.0.borrow_mut();
        platter.fate().1?;
        Ok(platter.files.keys().cloned().collect())
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        let mut platter = self.0.borrow_mut();
        platter.fate().1?;
        Ok(platter.files.get(name).ok_or(io::ErrorKind::NotFound)?.bytes.len() as u64)
    }

    fn read(&self, name: &str, at: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut platter = self.0.borrow_mut();
        platter.fate().1?;
        let file = match name {
            extent::FILE => platter.extents.last(),
            _ => platter.files.get(name).map(|file| &file.bytes),
        };
        let file = file.ok_or(io::ErrorKind::NotFound)?;
        let from = file.len().min(at as usize);
        Ok(file[from..file.len().min(from + bytes)].to_vec())
    }

    fn begin(&mut self, name: &str) -> io::Result<()> {
        let mut platter = self.0.borrow_mut();
        (platter.open, platter.begun) = (None, None);
        platter.fate().1?;
        (platter.open, platter.begun) = (Some(name.into()), Some(SimFile::default()));
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut platter = self.0.borrow_mut();
        let name = platter.open.clone().ok_or(io::ErrorKind::NotConnected)?;
        platter.appends += 1;
        let taken = platter.files.values().chain(&platter.begun).map(|file| file.bytes.len()).sum::<usize>();
        let full =
            std::mem::take(&mut platter.fail_next) || platter.size.is_some_and(|size| taken + bytes.len() > size);
        let (whole, returned) = platter.fate();
        let SimDiskState { files, begun, .. } = &mut *platter;
        let file = begun.as_mut().or_else(|| files.get_mut(&name)).ok_or(io::ErrorKind::NotFound)?;
        // The disk is full: only a part was written.
        file.bytes.extend_from_slice(if full || !whole { &bytes[..bytes.len() / 2] } else { bytes });
        if full { Err(io::ErrorKind::StorageFull.into()) } else { returned }
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut platter = self.0.borrow_mut();
        let name = platter.open.clone().ok_or(io::ErrorKind::NotConnected)?;
        platter.syncs += 1;
        let (whole, returned) = platter.fate();
        if std::mem::take(&mut platter.fail_next) || !whole {
            platter.poisoned.insert(name);
            return Err(io::Error::other("EIO"));
        }
        if let Some(file) = platter.begun.take() {
            platter.files.insert(name.clone(), file);
            platter.poisoned.remove(&name);
        }

        let lies = platter.lying || platter.poisoned.contains(&name);
        let file = platter.files.get_mut(&name).ok_or(io::ErrorKind::NotFound)?;
        if !lies {
            file.synced = file.bytes.len();
        }
        returned
    }

    fn cut(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        let mut platter = self.0.borrow_mut();
        (platter.open, platter.begun) = (None, None);
        let (whole, returned) = platter.fate();
        let lies = platter.lying || platter.poisoned.contains(name);
        let file = platter.files.get_mut(name).ok_or(io::ErrorKind::NotFound)?;
        if whole {
            file.bytes.resize(bytes as usize, 0);
            file.synced = if lies { file.synced.min(file.bytes.len()) } else { file.bytes.len() };
        }
        returned
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        let mut platter = self.0.borrow_mut();
        if platter.begun.is_some() && platter.open.as_deref() == Some(name) {
            (platter.open, platter.begun) = (None, None);
        }
        let (whole, returned) = platter.fate();
        if whole {
            platter.files.remove(name);
            platter.extents.retain(|_| name != extent::FILE);
        }
        returned
    }

    fn overwrite(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        assert_eq!(name, extent::FILE);
        let mut platter = self.0.borrow_mut();
        let (whole, returned) = platter.fate();
        platter.extents.push(if whole { bytes.to_vec() } else { Vec::new() });
        returned
    }
}
