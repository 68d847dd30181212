//! Tests that run the sending sink and the receiving source in one process, joined by a real connection.

mod offline_sites;
mod pitfalls;
mod small_disk;

use super::identity::StreamIdentity;
use super::{BridgeRegistry, BridgeSink, BridgeSource};
use crate::disk_budget::DiskBudget;
use crate::error::{ErrorCode, Result};
use crate::metrics::SourceNotice;
use crate::source_trait::counted;
use crate::stdout::tests::place;
use crate::testing::ReservedPort;
use crate::{CommitPermit, PartitionTimes, PollResult, PublishProgress, Sink, SinkRestore, Source, SubtaskContext};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use ef_proto::connector::{self, BridgeGapPolicy, SourceConnector};
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::{DataType, Field, Schema};
use ef_tls::ClientTransport;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;
use tonic::transport::Server;

fn schema() -> Schema {
    Schema::new(vec![Field::new("n", DataType::Int64, false)])
}

fn rows(numbers: impl IntoIterator<Item = i64>) -> RecordBatch {
    let column: ArrayRef = Arc::new(Int64Array::from_iter_values(numbers));
    RecordBatch::try_new(schema().to_arrow(), vec![column]).expect("the column matches")
}

/// The value of `'offline.max-hold'`: how long event time waits for an offline site.
const HOLD_MS: i64 = 60_000;

/// How the sink under test reaches the source: through a port, or through an in-process gRPC service.
struct Rendezvous {
    address: String,
    bridges: BridgeRegistry,
    /// Keeps the port reserved, or the service running, until dropped.
    _kept: (Option<ReservedPort>, Option<Runtime>),
}

impl Rendezvous {
    /// The source listens on an address that the sink knows.
    fn port() -> Rendezvous {
        let port = ReservedPort::here();
        Rendezvous { address: port.address.to_string(), bridges: BridgeRegistry::default(), _kept: (Some(port), None) }
    }

    /// Sink and source are in one process, and are connected by a gRPC service that stands in for a coordinator.
    fn service() -> Rendezvous {
        let (client, server) = ef_tls::inside();
        let bridges = BridgeRegistry::new(Some((ClientTransport::Inside(client), vec!["http://coordinator".into()])));
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        runtime.spawn(Server::builder().add_service(bridges.service()).serve_with_incoming(server));
        Rendezvous { address: String::new(), bridges, _kept: (None, Some(runtime)) }
    }
}

/// Opens the sink. `restored`: a checkpoint's epoch and the sink's state in it.
fn below(at: &Rendezvous, directory: &Path, restored: Option<(u64, &[u8])>) -> Result<BridgeSink> {
    of_site("a", &schema(), at, directory, restored)
}

fn of_site(
    site: &str,
    schema: &Schema,
    at: &Rendezvous,
    directory: &Path,
    restored: Option<(u64, &[u8])>,
) -> Result<BridgeSink> {
    open(&options(site, &at.address), schema, at, directory, restored)
}

fn options(site: &str, address: &str) -> connector::BridgeSinkOptions {
    connector::BridgeSinkOptions {
        stream: "s".into(),
        token: None,
        site: site.into(),
        address: address.into(),
        log_bytes: 4 << 20,
        drops_oldest: false,
        rate_limit: None,
        urgent: false,
        allows_rewind: false,
        readers: Default::default(),
    }
}

fn open(
    options: &connector::BridgeSinkOptions,
    schema: &Schema,
    at: &Rendezvous,
    directory: &Path,
    restored: Option<(u64, &[u8])>,
) -> Result<BridgeSink> {
    let blobs: Vec<Vec<u8>> = restored.iter().map(|(_, blob)| blob.to_vec()).collect();
    let permit = restored.map(|(epoch, _)| CommitPermit::for_recorded(Epoch(epoch)));
    let room = DiskBudget::on(directory, None);
    let place = SubtaskContext {
        durable: Some(directory.to_path_buf()),
        disk_budget: room,
        bridges: at.bridges.clone(),
        ..place()
    };
    BridgeSink::open(options, schema, &place, &SinkRestore { blobs: &blobs, permit, ..SinkRestore::default() })
}

/// Writes rows and completes a checkpoint for them.
fn write(sink: &mut BridgeSink, epoch: u64, numbers: std::ops::Range<i64>) -> Vec<u8> {
    sink.write(&rows(numbers)).expect("there is room");
    complete(sink, epoch)
}

fn complete(sink: &mut BridgeSink, epoch: u64) -> Vec<u8> {
    let blob = sink.prepare(Epoch(epoch)).expect("it is synced");
    sink.commit(&CommitPermit::for_recorded(Epoch(epoch))).expect("it is shown");
    blob
}

struct Above {
    source: BridgeSource,
    epoch: u64,
    rows: Vec<i64>,
    /// Event time of a site; None: idle.
    times: Vec<Option<i64>>,
    notes: Vec<SourceNotice>,
    opened: usize,
    closed: bool,
    /// The watermark of each partition, as the task would pass it.
    watermarks: Vec<i64>,
    clock: Arc<AtomicI64>,
}

impl Above {
    fn open(at: &Rendezvous, on_gap: BridgeGapPolicy, restored: &[Vec<u8>]) -> Above {
        Above::with(at, on_gap, restored, schema())
    }

    fn with(at: &Rendezvous, on_gap: BridgeGapPolicy, restored: &[Vec<u8>], physical: Schema) -> Above {
        let max_hold_ms = Some(HOLD_MS as u64);
        let options = connector::BridgeSourceOptions {
            stream: "s".into(),
            token: None,
            listen: at.address.clone(),
            on_gap,
            max_hold_ms,
            max_behind_ms: None,
            follows_clock: false,
            time_sources: Vec::new(),
            row_time: None,
            sites: vec![],
            excluded: vec![],
        };
        let source = plan::Source {
            table: "t".into(),
            connector: SourceConnector::Bridge(options.clone()),
            format: None,
            physical,
            metadata: vec![],
            project: vec![],
            watermark: None,
        };
        let place = SubtaskContext { bridges: at.bridges.clone(), ..place() };
        let clock = Arc::new(AtomicI64::new(0));
        let now = clock.clone();
        let now = Box::new(move || now.load(Ordering::Relaxed));
        let source = BridgeSource::new(&source, &options, &place, restored, now).expect("it listens");
        let (rows, times, notes, watermarks) = (vec![], vec![], vec![], vec![]);
        Above { source, epoch: 0, rows, times, notes, opened: 0, closed: false, watermarks, clock }
    }

    /// Takes and completes a checkpoint.
    fn checkpoint(&mut self) -> Vec<u8> {
        self.epoch += 1;
        let position = self.source.snapshot(Epoch(self.epoch)).expect("a position");
        self.source.on_checkpoint_complete(Epoch(self.epoch)).expect("it is heard");
        position
    }

    /// Reads until `until` holds, with a checkpoint whenever there is nothing to read.
    fn read(&mut self, mut until: impl FnMut(&Above) -> bool) -> Result<()> {
        for _ in 0..30_000 {
            if until(self) {
                return Ok(());
            }
            let polled = self.source.poll(&self.watermarks)?;
            self.notes.extend(self.source.take_notices());
            match polled {
                PollResult::Batch(batch) => {
                    self.rows.extend(batch.batch.column(0).as_primitive::<Int64Type>().values());
                }
                PollResult::Watermark(partition, watermark) => {
                    self.watermarks[partition] = watermark;
                    self.times.push(Some(watermark));
                }
                PollResult::Quiet(_) => self.times.push(None),
                PollResult::Closed(partition) => (self.closed, self.watermarks[partition]) = (true, i64::MAX),
                PollResult::Wait(_) => {
                    self.checkpoint();
                    std::thread::park_timeout(Duration::from_millis(2));
                }
                PollResult::Opened(partition) => {
                    self.opened += 1;
                    self.watermarks.resize(self.watermarks.len().max(partition + 1), i64::MIN);
                    self.watermarks[partition] = self.source.restored_watermark(partition).unwrap_or(i64::MIN);
                }
                PollResult::Idle | PollResult::Apart | PollResult::End => {}
            }
        }
        panic!("nothing came of it: {:?}", self.rows);
    }
}

#[test]
fn committed_rows_arrive_once_whichever_end_restores() {
    let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    let blob = write(&mut sink, 1, 0..5);
    above.read(|above| above.rows.len() == 5).expect("they come");
    let position = above.checkpoint();
    // Write rows for a checkpoint that never completes, and then rows that no checkpoint covers.
    sink.write(&rows(5..8)).expect("there is room");
    sink.prepare(Epoch(2)).expect("it is synced");
    sink.write(&rows(8..9)).expect("there is room");
    drop(sink);
    let mut sink = below(&at, directory.path(), Some((1, &blob))).expect("it goes on");
    write(&mut sink, 3, 100..105);
    above.read(|above| above.rows.len() == 10).expect("they come");
    assert_eq!(above.rows, (0..5).chain(100..105).collect::<Vec<_>>());

    // The parent's job restores a checkpoint from before the last rows.
    drop(above);
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[position]);
    write(&mut sink, 4, 105..107);
    above.read(|above| above.rows.len() == 7).expect("they come");
    assert_eq!(above.rows, (100..107).collect::<Vec<_>>());

    sink.on_input_end().expect("there is room");
    complete(&mut sink, 5);
    assert_eq!(
        sink.poll_publish_progress().expect("no failure"),
        PublishProgress::UpTo(Epoch(0)),
        "its end has not arrived"
    );
    above
        .read(|above| above.closed && sink.poll_publish_progress().expect("no failure") == PublishProgress::All)
        .expect("it arrives");
}

#[test]
fn job_that_moves_to_another_machine_and_back_loses_nothing_that_was_read() {
    let at = Rendezvous::port();
    let machines = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let [here, there] = [0, 1].map(|machine| machines[machine].path().join("job/1"));
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    let mut restored: Option<(u64, Vec<u8>)> = None;
    for (epoch, directory) in [(2, &here), (4, &there), (6, &here)] {
        let from = restored.as_ref().map(|(epoch, blob)| (*epoch, &blob[..]));
        let mut sink = below(&at, directory, from).expect("it goes on");
        let first = above.rows.len();
        write(&mut sink, epoch, first as i64..first as i64 + 5);
        above.read(|above| above.rows.len() == first + 5).expect("they come");
        // Checkpoint the sink once more, so that its state includes the parent site's reply.
        restored = Some((epoch + 1, complete(&mut sink, epoch + 1)));
    }
    assert_eq!(above.rows, (0..15).collect::<Vec<_>>());
}

#[test]
fn rows_on_a_lost_disk_are_reported_missing() {
    for on_gap in [BridgeGapPolicy::Fail, BridgeGapPolicy::Continue] {
        let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
        let [old, new] = ["old/1", "new/1"].map(|place| directory.path().join(place));
        let mut sink = below(&at, &old, None).expect("it opens");
        let mut above = Above::open(&at, on_gap, &[]);
        write(&mut sink, 1, 0..5);
        above.read(|above| above.rows.len() == 5).expect("they come");
        let position = above.checkpoint();
        drop(above);
        let blob = write(&mut sink, 2, 5..9);
        drop(sink);
        std::fs::remove_dir_all(&old).expect("it was there");
        let mut sink = below(&at, &new, Some((2, &blob))).expect("it goes on");
        write(&mut sink, 3, 9..12);
        let mut above = Above::open(&at, on_gap, &[position]);
        let read = above.read(|above| above.rows.len() == 3);
        match on_gap {
            BridgeGapPolicy::Fail => {
                let error = read.expect_err("rows are missing");
                assert!(error.code == ErrorCode::Corrupt && error.message.contains("rows 5 to 8"), "{error}");
            }
            BridgeGapPolicy::Continue => {
                assert_eq!((above.rows, counted(&above.source)[Counter::LostRows]), (vec![9, 10, 11], 4))
            }
        }
    }
}

#[test]
fn job_that_starts_from_a_savepoint_sends_what_the_old_one_has_left() {
    let (at, root) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let [old, new] = ["old/1", "new/1"].map(|place| root.path().join(place));
    let mut sink = below(&at, &old, None).expect("it opens");
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    write(&mut sink, 1, 0..5);
    above.read(|above| above.rows.len() == 5).expect("they come");
    let position = above.checkpoint();
    drop(above);
    let savepoint = write(&mut sink, 2, 5..8);
    let error = below(&at, &new, Some((2, &savepoint))).err().expect("the old job runs");
    assert!(error.message.contains("job `old`, which still runs"), "{error}");
    drop(sink);
    let mut sink = below(&at, &new, Some((2, &savepoint))).expect("it goes on");
    write(&mut sink, 3, 8..10);
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[position]);
    above.read(|above| above.rows.len() == 5).expect("they come");
    assert_eq!(above.rows, (5..10).collect::<Vec<_>>());
}

/// Numbers that do not compress, not even as deltas (the finalizer of SplitMix64).
fn incompressible(at: i64) -> i64 {
    let mixed = (at as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) as i64
}

#[test]
fn full_log_drops_its_oldest_rows_and_both_ends_count_them() {
    const ROWS: i64 = 20_000;
    let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let options = connector::BridgeSinkOptions { drops_oldest: true, ..options("a", &at.address) };
    let mut sink = open(&options, &schema(), &at, directory.path(), None).expect("it opens");
    let (mut epoch, mut written) = (0, 0);
    let mut fill = |sink: &mut BridgeSink, pieces: i64| {
        for _ in 0..pieces {
            epoch += 2;
            sink.write(&rows((written..written + ROWS).map(incompressible))).expect("there is always room");
            written += ROWS;
            complete(sink, epoch - 1);
            // Write a log record that holds only a watermark.
            sink.on_watermark(epoch as i64);
            let blob = complete(sink, epoch);
            if written == 40 * ROWS {
                return Some((epoch, blob));
            }
        }
        None
    };
    let (epoch, blob) = fill(&mut sink, 50).expect("forty pieces");
    let dropped = sink.backlog().expect("it has a log").dropped_rows as i64;
    assert!(dropped > 10 * ROWS && dropped % ROWS == 0, "{dropped} of 6 MB into 4");
    // Restart the sink: its count of rows deleted unsent must survive.
    drop(sink);
    let mut sink = open(&options, &schema(), &at, directory.path(), Some((epoch, &blob))).expect("it goes on");
    assert_eq!(sink.backlog().expect("it has a log").dropped_rows as i64, dropped);
    let mut above = Above::open(&at, BridgeGapPolicy::Continue, &[]);
    above.read(|above| above.rows.len() as i64 == 40 * ROWS - dropped).expect("the newest come");
    assert_eq!(counted(&above.source)[Counter::LostRows] as i64, dropped);
    assert_eq!(above.rows.last(), Some(&incompressible(40 * ROWS - 1)));
    // Next, overflow the site's log while it is connected but gets no acknowledgements.
    let seen = above.rows.len() as i64;
    fill(&mut sink, 40);
    let all = |above: &Above| {
        seen + (above.rows.len() as i64 - seen) + counted(&above.source)[Counter::LostRows] as i64 == 80 * ROWS
    };
    above.read(all).expect("each row is read or counted");
}

#[test]
fn log_too_small_for_a_checkpoint_or_without_a_disk_is_refused() {
    let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    let error = (0..100).find_map(|piece| {
        let numbers = (piece * 20_000..(piece + 1) * 20_000).map(incompressible);
        sink.write(&rows(numbers)).err()
    });
    assert!(error.expect("16 MB into 4").message.contains("'log.max-size' is less than"));

    let place = SubtaskContext { durable: None, ..place() };
    let error = BridgeSink::open(&options("a", "127.0.0.1:1"), &schema(), &place, &SinkRestore::default())
        .err()
        .expect("refused");
    assert!(error.message.contains("--state-dir"), "{error}");
}

#[test]
fn ends_without_an_address_meet_through_the_process_and_event_time_crosses() {
    let (at, directory) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    sink.on_watermark(100);
    write(&mut sink, 1, 0..5);
    // Open the receiving source only now, after the sink has written its rows.
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    above.read(|above| above.times == [Some(100)]).expect("they come");
    assert_eq!(above.rows, [0, 1, 2, 3, 4]);
    sink.on_watermark(200);
    complete(&mut sink, 2);
    complete(&mut sink, 3);
    above.read(|above| above.times == [Some(100), Some(200)]).expect("it comes without rows, once");
    let waits = |sink: &mut BridgeSink| {
        sink.on_clock(7000).expect("no failure");
        sink.backlog().expect("it has a log")
    };
    above.read(|_| waits(&mut sink).rows == 0).expect("both checkpoints have them");
    let position = above.checkpoint();

    // Restart the receiving job while the source of its previous run still exists.
    let mut next = Above::open(&at, BridgeGapPolicy::Fail, &[position]);
    sink.on_idle();
    write(&mut sink, 4, 5..7);
    let backlog = waits(&mut sink);
    assert_eq!((backlog.rows, backlog.since_ms, backlog.limit_bytes), (2, 7000, 4 << 20));
    assert!(backlog.bytes > 0 && backlog.free_bytes > 0);
    next.read(|above| above.rows == [5, 6] && above.times.last() == Some(&None)).expect("they come");
    assert_eq!(next.times[0], Some(200), "it is said again to a job that starts from its checkpoint");
    assert_eq!(above.rows.len(), 5);
    drop(above);
    write(&mut sink, 5, 7..8);
    next.read(|above| above.rows == [5, 6, 7]).expect("the old start takes nothing with it");
}

#[test]
fn rows_that_do_not_fit_wait_at_their_site_and_hold_up_no_other() {
    let (at, root) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let column = |name: &str, ty, nullable| Schema::new(vec![Field::new(name, ty, nullable)]);
    let texts = column("n", DataType::String, false);
    let mut odd = of_site("odd", &texts, &at, &root.path().join("odd"), None).expect("it opens");
    let mut fit = of_site("fit", &schema(), &at, &root.path().join("fit"), None).expect("it opens");
    let three: ArrayRef = Arc::new(StringArray::from(vec!["a", "b", "c"]));
    odd.write(&RecordBatch::try_new(texts.to_arrow(), vec![three]).expect("rows")).expect("there is room");
    complete(&mut odd, 1);
    write(&mut fit, 1, 0..3);
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    above.read(|above| above.rows.len() == 3 && !above.notes.is_empty()).expect("the job goes on");
    let note = &above.notes[0];
    assert!(note.location == "site 'odd'" && note.message.contains("rows 0 to 2"), "{note:?}");
    assert!(note.message.contains("`n` is NOT NULL in the"), "{note:?}");
    write(&mut fit, 2, 3..5);
    above.read(|above| above.rows == [0, 1, 2, 3, 4]).expect("they come");
    let position = above.checkpoint();
    drop(above);
    // Restart the source with one nullable column, so that it accepts the rows that it rejected before.
    let mut above = Above::with(&at, BridgeGapPolicy::Fail, &[position], column("other", DataType::Int64, true));
    above.read(|above| above.rows.len() == 3).expect("none is lost");
}

#[test]
fn job_that_fails_again_and_again_does_not_make_its_history_longer() {
    let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    sink.on_clock(5000).expect("no failure");
    let blob = write(&mut sink, 1, 0..5);
    drop(sink);
    for _ in 0..20 {
        let mut sink = below(&at, directory.path(), Some((1, &blob))).expect("it goes on");
        let backlog = sink.backlog().expect("it has a log");
        assert_eq!((backlog.rows, backlog.since_ms), (5, 5000), "as before the start");
        sink.write(&rows(5..8)).expect("there is room");
    }
    let identity = StreamIdentity::read(directory.path()).expect("readable").expect("there is one");
    assert_eq!(identity.starts.len(), 2, "{identity:?}");
}

#[test]
fn log_of_an_ended_job_is_deleted_unless_final_rows_wait() {
    let (at, root) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    for (job, is_last, has_ended, remains) in
        [("restarted", false, false, true), ("cancelled", true, false, false), ("finished", true, true, true)]
    {
        let directory = root.path().join(job).join("1");
        let last = Arc::new(AtomicBool::new(is_last));
        let place = SubtaskContext { durable: Some(directory.clone()), is_last_run: last, ..place() };
        let options = options("a", &at.address);
        let mut sink = BridgeSink::open(&options, &schema(), &place, &SinkRestore::default()).expect("it opens");
        write(&mut sink, 1, 0..3);
        if has_ended {
            sink.on_input_end().expect("there is room");
        }
        drop(sink);
        assert_eq!(root.path().join(job).exists(), remains, "{job}");
    }
}

#[test]
fn rows_that_were_gone_are_not_counted_again_after_the_next_start() {
    let (at, directory) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let [old, new] = ["old/1", "new/1"].map(|place| directory.path().join(place));
    let mut sink = below(&at, &old, None).expect("it opens");
    let mut above = Above::open(&at, BridgeGapPolicy::Continue, &[]);
    write(&mut sink, 1, 0..5);
    above.read(|above| above.rows.len() == 5).expect("they come");
    let position = above.checkpoint();
    drop(above);
    let blob = write(&mut sink, 2, 5..9);
    drop(sink);
    std::fs::remove_dir_all(&old).expect("it was there");
    let mut sink = below(&at, &new, Some((2, &blob))).expect("it goes on");
    write(&mut sink, 3, 9..12);
    let mut above = Above::open(&at, BridgeGapPolicy::Continue, &[position]);
    above.read(|above| above.rows.len() == 3).expect("the others come");
    assert_eq!(counted(&above.source)[Counter::LostRows], 4);
    let position = above.checkpoint();
    drop(above);
    let above = Above::open(&at, BridgeGapPolicy::Continue, &[position]);
    assert_eq!(counted(&above.source)[Counter::LostRows], 0, "the checkpoint's manifest has them");
}
