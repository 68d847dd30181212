//! Rows that wait for their checkpoint (`'sink.delivery-guarantee' = 'exactly-once'`). They are part of the checkpoint;
//! when it has completed they are written in one transaction with a commit mark (see `marks`), which shows after any
//! failure whether they were written.
//!
//! Each start of a subtask writes under a unique name. So the marks of different jobs, of different subtasks, and of
//! two jobs that start from one savepoint never collide.

use super::batch::{CopyChunk, CopyLayout, PostgresCommitMark, PostgresWriteBatch};
use crate::delivery::held_rows::EARLY_CHECKPOINT_BYTES;
use crate::error::{Error, ErrorContext, Result};
use bytes::Bytes;
use ef_proto::ids::Epoch;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

const VERSION: u32 = 1;

/// The rows of an exactly-once PostgreSQL sink that wait for their checkpoint to complete, by epoch.
pub struct UncommittedEpochs {
    /// The name of the commit marks. It begins with the lineage (see `lineage`).
    writer: String,
    lineage: String,
    layout: CopyLayout,
    /// Rows since the last barrier.
    open: Vec<CopyChunk>,
    epochs: VecDeque<UncommittedEpoch>,
    /// An early checkpoint was already requested.
    asked: bool,
}

/// The rows of one checkpoint epoch that are not known to be in PostgreSQL yet.
struct UncommittedEpoch {
    epoch: u64,
    chunks: Vec<CopyChunk>,
    /// The epoch's checkpoint has completed, and its rows were passed to the writer.
    sent: bool,
}

/// The header of a PostgreSQL sink's checkpointed state. The uncommitted rows follow it, or are in the file that it names.
#[derive(Serialize, Deserialize)]
struct Head {
    version: u32,
    file: Option<String>,
    crc32: u32,
    epochs: Vec<EpochHead>,
    /// None in checkpoints of earlier releases, whose rows are taken to have the layout of the job that restores them.
    #[serde(default)]
    layout: Option<CopyLayout>,
    /// None in checkpoints of earlier releases, where each start of a subtask has its own.
    #[serde(default)]
    lineage: Option<String>,
}

impl Head {
    /// Returns the header, and the bytes after it.
    fn parse(blob: &[u8]) -> Result<(Head, &[u8])> {
        let mut heads = serde_json::Deserializer::from_slice(blob).into_iter::<Head>();
        let head = heads.next().and_then(std::result::Result::ok).filter(|head| head.version == VERSION);
        Ok((head.ok_or_else(damaged)?, &blob[heads.byte_offset()..]))
    }
}

fn damaged() -> Error {
    Error::corrupt("the checkpoint's rows for PostgreSQL cannot be decoded".to_owned())
}

/// Describes the uncommitted rows of one epoch in a PostgreSQL sink's checkpointed state.
#[derive(Serialize, Deserialize)]
struct EpochHead {
    writer: String,
    epoch: u64,
    chunks: Vec<ChunkHead>,
}

/// Describes one group of encoded rows in a PostgreSQL sink's checkpointed state.
#[derive(Serialize, Deserialize)]
struct ChunkHead {
    bytes: usize,
    rows: u64,
    deletes: bool,
}

/// A name for the sink's commit marks that is unique to this start of this subtask.
pub fn unique(job: &str, subtask: u32) -> String {
    // The standard library's hashers are randomly seeded, so they serve as a source of randomness.
    let random = || RandomState::new().hash_one(job);
    format!("{job}/{subtask}/{:016x}{:016x}", random(), random())
}

impl UncommittedEpochs {
    /// Starts a new lineage, whose name is `writer`.
    pub fn new(writer: String, layout: CopyLayout) -> UncommittedEpochs {
        let lineage = writer.clone();
        UncommittedEpochs { writer, lineage, layout, open: Vec::new(), epochs: VecDeque::new(), asked: false }
    }

    /// Called before the first barrier.
    pub fn continue_lineage(&mut self, lineage: String) {
        self.writer = format!("{lineage}+{}", self.writer);
        self.lineage = lineage;
    }

    pub fn add(&mut self, chunk: CopyChunk) -> Result<()> {
        if chunk.rows > 0 {
            self.open.push(chunk.pack()?);
        }
        Ok(())
    }

    pub fn bytes(&self) -> usize {
        let chunks = self.epochs.iter().flat_map(|waiting| &waiting.chunks).chain(&self.open);
        chunks.map(|chunk| chunk.text.len()).sum()
    }

    /// Whether to request an early checkpoint; true at most once per checkpoint.
    pub fn wants_checkpoint(&mut self) -> bool {
        let open: usize = self.open.iter().map(|chunk| chunk.text.len()).sum();
        open > EARLY_CHECKPOINT_BYTES && !std::mem::replace(&mut self.asked, true)
    }

    pub fn seal(&mut self, epoch: Epoch) {
        self.asked = false;
        let chunks = std::mem::take(&mut self.open);
        if !chunks.is_empty() {
            self.epochs.push_back(UncommittedEpoch { epoch: epoch.0, chunks, sent: false });
        }
    }

    /// Returns the rows that may be written now that `epoch` has completed.
    pub fn due(&mut self, epoch: Epoch) -> Vec<PostgresWriteBatch> {
        let due = self.epochs.iter_mut().filter(|waiting| waiting.epoch <= epoch.0 && !waiting.sent);
        let batch = |waiting: &mut UncommittedEpoch| {
            waiting.sent = true;
            let mark = PostgresCommitMark { writer: self.writer.clone(), epoch: waiting.epoch };
            PostgresWriteBatch { chunks: waiting.chunks.clone(), mark: Some(mark), layout: None }
        };
        due.map(batch).collect()
    }

    /// Removes the sent rows up to this epoch, which are now written.
    pub fn written(&mut self, epoch: u64) {
        while self.epochs.pop_front_if(|waiting| waiting.sent && waiting.epoch <= epoch).is_some() {}
    }

    /// The first epoch whose rows were sent and are not yet written.
    pub fn unwritten(&self) -> Option<Epoch> {
        self.epochs.front().filter(|waiting| waiting.sent).map(|waiting| Epoch(waiting.epoch))
    }

    /// Encodes the checkpointed state as a header and the rows. With `file` the rows are to be stored under that name.
    pub fn encode(&self, file: Option<String>) -> Result<(Vec<u8>, Bytes)> {
        let mut body = Vec::with_capacity(self.bytes());
        let mut epochs = Vec::new();
        for UncommittedEpoch { epoch, chunks, .. } in &self.epochs {
            chunks.iter().for_each(|chunk| body.extend_from_slice(&chunk.text));
            let head =
                |chunk: &CopyChunk| ChunkHead { bytes: chunk.text.len(), rows: chunk.rows, deletes: chunk.deletes };
            let chunks = chunks.iter().map(head).collect();
            epochs.push(EpochHead { writer: self.writer.clone(), epoch: *epoch, chunks });
        }

        let layout = (!epochs.is_empty()).then(|| self.layout.clone());
        let lineage = Some(self.lineage.clone());
        let head = Head { version: VERSION, file, crc32: crc32fast::hash(&body), epochs, layout, lineage };
        let head = serde_json::to_vec(&head).internal(|| "cannot encode the header of the uncommitted rows".into())?;
        Ok((head, body.into()))
    }

    /// Decodes the lineages of all old subtasks that have one.
    pub fn decode_lineages(blobs: &[Vec<u8>]) -> Result<Vec<String>> {
        let mut lineages = Vec::new();
        for blob in blobs.iter().filter(|blob| !blob.is_empty()) {
            let (Head { lineage, mut epochs, .. }, _) = Head::parse(blob)?;
            lineages.extend(lineage.or_else(|| epochs.pop().map(|epoch| epoch.writer)));
        }
        Ok(lineages)
    }

    /// Decodes the rows of an old subtask, in order. `file` reads a file by name.
    pub fn decode(blob: &[u8], file: impl FnOnce(&str) -> Result<Vec<u8>>) -> Result<Vec<PostgresWriteBatch>> {
        if blob.is_empty() {
            return Ok(Vec::new());
        }

        let (head, inline) = Head::parse(blob)?;
        let mut body = match &head.file {
            Some(name) => Bytes::from(file(name)?),
            None => Bytes::copy_from_slice(inline),
        };
        if crc32fast::hash(&body) != head.crc32
            || head.layout.as_ref().is_some_and(|layout| layout.keys > layout.fields.len())
        {
            return Err(damaged());
        }

        let mut batches = Vec::new();
        for EpochHead { writer, epoch, chunks } in head.epochs {
            let mut chunk = |ChunkHead { bytes, rows, deletes }| {
                let text = (bytes <= body.len()).then(|| body.split_to(bytes)).ok_or_else(damaged)?;
                Ok(CopyChunk { text, rows, deletes, packed: true })
            };
            let chunks = chunks.into_iter().map(&mut chunk).collect::<Result<_>>()?;
            let mark = Some(PostgresCommitMark { writer, epoch });
            batches.push(PostgresWriteBatch { chunks, mark, layout: head.layout.clone() });
        }
        Ok(batches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::schema::{DataType, Field};

    fn layout() -> CopyLayout {
        let fields = vec![Field::new("v", DataType::Decimal { precision: 5, scale: 2 }, true)];
        CopyLayout { fields, keys: 1, marks_table: "m".into() }
    }

    fn chunk(text: &str) -> CopyChunk {
        CopyChunk { text: Bytes::copy_from_slice(text.as_bytes()), rows: 1, deletes: false, packed: false }
    }

    fn texts(batches: &[PostgresWriteBatch]) -> Vec<(u64, String)> {
        let text = |chunk: &CopyChunk| String::from_utf8(chunk.unpack().expect("whole").to_vec()).expect("text");
        let of = |batch: &PostgresWriteBatch| {
            (batch.mark.as_ref().expect("marked").epoch, batch.chunks.iter().map(text).collect::<Vec<_>>().join("+"))
        };
        batches.iter().map(of).collect()
    }

    #[test]
    fn rows_stay_in_checkpoints_until_they_are_written() {
        let mut held = UncommittedEpochs::new("w".into(), layout());
        held.add(chunk("a")).expect("it compresses");
        held.add(chunk("b")).expect("it compresses");
        held.seal(Epoch(1));
        held.seal(Epoch(2));
        held.add(chunk("c")).expect("it compresses");
        held.seal(Epoch(3));
        assert_eq!(texts(&held.due(Epoch(2))), [(1, "a+b".into())]);
        assert!(held.due(Epoch(2)).is_empty());
        assert_eq!(held.unwritten(), Some(Epoch(1)));
        for file in [None, Some("rows".to_owned())] {
            let (mut head, body) = held.encode(file.clone()).expect("some");
            if file.is_none() {
                head.extend_from_slice(&body);
            }
            let read = |name: &str| {
                assert_eq!(name, "rows");
                Ok(body.to_vec())
            };
            let batches = UncommittedEpochs::decode(&head, read).expect("whole");
            assert_eq!(texts(&batches), [(1, "a+b".into()), (3, "c".into())]);
            assert_eq!(batches[1].layout, Some(layout()));
            assert!(UncommittedEpochs::decode(&head[..head.len() - 1], |_| Ok(vec![1])).is_err(), "damaged");
        }
        held.written(1);
        assert_eq!(held.unwritten(), None);
        assert_eq!(texts(&held.due(Epoch(9))), [(3, "c".into())]);
        held.written(3);
        let (head, _) = held.encode(None).expect("no rows");
        assert_eq!((held.bytes(), UncommittedEpochs::decode(&head, |_| Ok(vec![])).expect("whole").len()), (0, 0));
    }

    #[test]
    fn lineage_is_stored_without_rows_and_begins_the_name_of_each_mark() {
        let mut held = UncommittedEpochs::new("second".into(), layout());
        held.continue_lineage("first".into());
        let earlier = r#"{"version":1,"file":null,"crc32":0,"epochs":[{"writer":"w","epoch":7,"chunks":[]}]}"#;
        let blobs = [held.encode(None).expect("no rows").0, Vec::new(), earlier.into()];
        assert_eq!(UncommittedEpochs::decode_lineages(&blobs).expect("whole"), ["first", "w"]);

        held.add(chunk("a")).expect("it compresses");
        held.seal(Epoch(1));
        assert_eq!(held.due(Epoch(1))[0].mark.as_ref().expect("marked").writer, "first+second");
    }

    #[test]
    fn stored_headers_are_read_with_and_without_a_layout() {
        let head = r#"{"version":1,"file":null,"crc32":0,"epochs":[{"writer":"w","epoch":7,"chunks":[]}]"#;
        let stored = r#","layout":{"fields":[{"name":"v","ty":{"Decimal":{"precision":5,"scale":2}},"nullable":true}],
            "keys":1,"marks_table":"m"}"#;
        for (more, expected) in [("", None), (stored, Some(layout()))] {
            let batches =
                UncommittedEpochs::decode(format!("{head}{more}}}").as_bytes(), |_| Ok(vec![])).expect("whole");
            assert_eq!(batches[0].layout, expected);
        }
    }

    #[test]
    fn writer_names_are_unique() {
        assert_ne!(unique("j", 0), unique("j", 0));
    }
}
