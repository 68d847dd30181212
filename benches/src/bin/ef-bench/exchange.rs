//! `ef-bench exchange [--rows N] [--senders K] [--receivers K] [--compression C] [--tls]`: a keyed exchange of sensor
//! readings between two processes over loopback, as tasks do it: partition by key, encode, send with credit-based flow
//! control, receive, decode. Prints one JSON line: rows/s, and CPU seconds of both processes per million rows. With
//! `--tls` it prints a second line for the same load over TLS with worker certificates.

use anyhow::{Context, Result, bail};
use arrow_array::{ArrayRef, Float64Array, RecordBatch, StringArray, TimestampMillisecondArray};
use ef_client::resources::usage;
use ef_proto::ids::{DeploymentId, Incarnation, JobId, OperatorId, SubtaskId, WorkerId};
use ef_tls::{CertificateAuthority, MemberIdentity, MemberKeyPair, MemberRole, ReloadableCredentials, TlsCredentials};
use ef_worker::clock::ForwardOnlyClock;
use ef_worker::config::CHANNEL_CREDIT_BYTES;
use ef_worker::exchange::{
    BatchCompression, ExchangeTimeouts, GateInput, InboundGate, InputGate, IpcBatchEncoder, KeyGroupPartitioner,
    NetworkExchange, OutputChannel, RemoteChannelTarget, RemoteInputChannel, SendError, create_input_gate,
};
use ef_worker::frame::{BATCH_ROWS, StreamElement};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

#[derive(Clone, clap::Args)]
pub struct Args {
    #[arg(long, default_value_t = 20_000_000)]
    rows: u64,
    /// Number of sending tasks; each has a channel to every receiving task
    #[arg(long, default_value_t = 2)]
    senders: u32,
    /// Number of receiving tasks
    #[arg(long, default_value_t = 2)]
    receivers: u32,
    /// none, lz4 or zstd
    #[arg(long, default_value = "none")]
    compression: String,
    /// Measures a second time, over TLS
    #[arg(long)]
    tls: bool,
    /// Measures over TLS only
    #[arg(long, hide = true)]
    tls_alone: bool,
    /// Runs the receiving process, which reads its credentials, or `null`, from standard input
    #[arg(long, hide = true)]
    receive: bool,
}

const SENDER: &str = "sender";
const RECEIVER: &str = "receiver";

pub fn run(args: Args) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let _inside = runtime.enter();
    let exchange = |own: Option<TlsCredentials>| -> Result<Arc<NetworkExchange>> {
        let own = own.map(ReloadableCredentials::new).transpose()?;
        Ok(NetworkExchange::start_with(SocketAddr::from(([127, 0, 0, 1], 0)), ExchangeTimeouts::default(), own)?)
    };
    if args.receive {
        return receive(&args, &*exchange(serde_json::from_reader(std::io::stdin())?)?);
    }
    if args.tls_alone {
        let [own, theirs] = credentials()?;
        return send(&args, &*exchange(Some(own))?, Some(theirs));
    }

    send(&args, &*exchange(None)?, None)?;
    if args.tls {
        // Run the TLS measurement in new processes: a process that has already measured once is slower, with or without TLS.
        let mut again = Command::new(std::env::current_exe()?);
        if !again.args(std::env::args().skip(1)).arg("--tls-alone").status()?.success() {
            bail!("the measurement over TLS has failed");
        }
    }
    Ok(())
}

/// Creates a certificate authority and returns TLS credentials that it has issued for two workers.
fn credentials() -> Result<[TlsCredentials; 2]> {
    let issued_at_ms = ForwardOnlyClock::new().now_ms() as u64;
    let authority = CertificateAuthority::new("bench".into(), issued_at_ms)?;
    let member = |name: &str| -> Result<TlsCredentials> {
        let key = MemberKeyPair::new()?;
        let identity = MemberIdentity { cluster: "bench".into(), role: MemberRole::Worker, name: name.into() };
        let issued = authority.issue(&identity, &key.public(), &[], issued_at_ms, Duration::from_secs(24 * 3600))?;
        Ok(TlsCredentials {
            certificate: issued.certificate,
            key: key.pem(),
            roots: authority.trusted(),
            issued_at_ms,
            expires_at_ms: issued.expires_at_ms,
            by_host: false,
        })
    };
    Ok([member(SENDER)?, member(RECEIVER)?])
}

fn deployment() -> DeploymentId {
    DeploymentId { job: JobId("bench".into()), region: 0, incarnation: Incarnation(1) }
}

fn task(index: u32) -> SubtaskId {
    SubtaskId { operator: OperatorId(1), index }
}

/// A batch of random rows with the schema `device_id STRING, ts TIMESTAMP(3), temperature DOUBLE`.
fn readings(rng: &mut SmallRng) -> RecordBatch {
    let devices = StringArray::from_iter_values((0..BATCH_ROWS).map(|_| format!("dev-{}", rng.random_range(0..1000))));
    let times = TimestampMillisecondArray::from_iter_values((0..BATCH_ROWS).map(|i| 1_700_000_000_000 + i as i64));
    let temperatures = Float64Array::from_iter_values((0..BATCH_ROWS).map(|_| rng.random_range(0.0..100.0)));
    let columns: [(&str, ArrayRef); 3] =
        [("device_id", Arc::new(devices)), ("ts", Arc::new(times)), ("temperature", Arc::new(temperatures))];
    RecordBatch::try_from_iter(columns).expect("three columns of one length")
}

/// The receiving process: prints its listen address, receives all rows, then prints the row count and its CPU time.
fn receive(args: &Args, exchange: &NetworkExchange) -> Result<()> {
    let schema = readings(&mut SmallRng::seed_from_u64(0)).schema();
    let gates: Vec<InputGate<()>> =
        (0..args.receivers).map(|_| create_input_gate(args.senders as usize, CHANNEL_CREDIT_BYTES)).collect();
    let incoming = Some(RemoteInputChannel { schema, worker: WorkerId(SENDER.into()), from: "the sender".into() });
    let inbound = (0..).zip(&gates).map(|(index, gate)| {
        (task(index), InboundGate { inlet: gate.inlet(), channels: vec![incoming.clone(); args.senders as usize] })
    });
    let _registration = exchange.register_gates(&deployment(), inbound.collect())?;
    println!("{}", exchange.local_addr());

    let before = usage().cpu_seconds;
    let rows: Result<u64> = std::thread::scope(|scope| {
        let draining: Vec<_> = gates.into_iter().map(|gate| scope.spawn(move || drain(&gate, args.senders))).collect();
        draining.into_iter().map(|thread| thread.join().expect("no panic")).sum()
    });
    println!("{} {}", rows?, usage().cpu_seconds - before);
    Ok(())
}

fn drain(gate: &InputGate<()>, mut open: u32) -> Result<u64> {
    let mut rows = 0;
    while open > 0 {
        match gate.receive(&|_| false, Duration::from_secs(1)) {
            GateInput::Frame(_, StreamElement::Data(batch)) => rows += batch.num_rows() as u64,
            GateInput::Frame(_, StreamElement::End) => open -= 1,
            GateInput::Failed(error) => bail!("{error}"),
            _ => {}
        }
    }
    Ok(rows)
}

/// The sending process. `receiver` holds the receiver's credentials if the exchange uses TLS.
fn send(args: &Args, exchange: &NetworkExchange, receiver: Option<TlsCredentials>) -> Result<()> {
    let compression = match args.compression.as_str() {
        "none" => BatchCompression::None,
        "lz4" => BatchCompression::Lz4,
        "zstd" => BatchCompression::Zstd,
        other => bail!("unknown compression `{other}`: none, lz4 or zstd"),
    };

    let mut child = Command::new(std::env::current_exe()?)
        .args(std::env::args().skip(1))
        .arg("--receive")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start the receiving process")?;

    // The child process reads its stdin until EOF, which it gets when the pipe is dropped at the end of this statement.
    child.stdin.take().expect("it is piped").write_all(serde_json::to_string(&receiver)?.as_bytes())?;
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let mut line = || lines.next().context("the receiving process has ended")?.context("cannot read its output");
    let address = line()?;

    // Generate the batches before the clock starts, so that only the exchange is measured. Together they are larger
    // than any CPU cache.
    let batches: Vec<Vec<RecordBatch>> = (0..args.senders)
        .map(|sender| {
            let rng = &mut SmallRng::seed_from_u64(u64::from(sender));
            (0..100).map(|_| readings(rng)).collect()
        })
        .collect();

    let before = usage().cpu_seconds;
    #[expect(clippy::disallowed_methods, reason = "a bench measures time")]
    let start = Instant::now();
    let sent: Result<u64> = std::thread::scope(|scope| {
        let sending: Vec<_> = (0..args.senders)
            .zip(&batches)
            .map(|(sender, batches)| {
                let encoder = IpcBatchEncoder::new(batches[0].schema(), compression).map(|e| Arc::new(Mutex::new(e)));
                let channels = encoder.map(|encoder| {
                    let dial = |index: u32| RemoteChannelTarget {
                        deployment: deployment(),
                        to: task(index),
                        channel: sender as usize,
                        address: address.clone(),
                        name: "the receiver".into(),
                    };
                    let channel = |index| OutputChannel::Remote(exchange.open_channel(dial(index), encoder.clone()));
                    (0..args.receivers).map(channel).collect::<Vec<OutputChannel<()>>>()
                });
                scope.spawn(move || feed(&channels?, batches, args.rows / u64::from(args.senders)))
            })
            .collect();
        sending.into_iter().map(|thread| thread.join().expect("no panic")).sum()
    });

    let sent = sent?;
    let told = line()?;
    let elapsed = start.elapsed().as_secs_f64();
    let own = usage().cpu_seconds - before;
    let (rows, theirs) = told.split_once(' ').context("rows and cpu-seconds")?;
    let rows: u64 = rows.parse()?;
    let theirs: f64 = theirs.parse()?;
    child.wait()?;
    if rows != sent {
        bail!("{sent} rows were sent, but {rows} were received");
    }

    let line = serde_json::json!({
        "workload": "exchange",
        "senders": args.senders,
        "receivers": args.receivers,
        "compression": args.compression,
        "tls": receiver.is_some(),
        "rows": rows,
        "rows_per_second": (rows as f64 / elapsed) as u64,
        "cpu_seconds_per_million_rows": ((own + theirs) / rows as f64 * 1e6 * 1e4).round() / 1e4,
        "cpu_seconds_per_million_rows_sender": (own / rows as f64 * 1e6 * 1e4).round() / 1e4,
        "elapsed_seconds": (elapsed * 1e3).round() / 1e3,
    });

    println!("{line}");
    Ok(())
}

/// Acts as one sending task of the benchmark: sends whole batches until at least `rows` rows are sent.
fn feed(channels: &[OutputChannel<()>], batches: &[RecordBatch], rows: u64) -> Result<u64> {
    let failed = |error| match error {
        SendError::Closed => anyhow::anyhow!("the receiver has closed the channel"),
        SendError::Failed(error) => error.into(),
    };
    let mut partitioner = KeyGroupPartitioner::new(vec![0], channels.len() as u32, 128);
    let mut sent = 0;

    for batch in batches.iter().cycle() {
        if sent >= rows {
            break;
        }
        let mut error = None;
        partitioner.partition_batch(batch, &mut |target, part| {
            error = error.take().or(channels[target].send(StreamElement::Data(part)).err());
            Ok(())
        })?;
        if let Some(error) = error {
            return Err(failed(error));
        }
        sent += batch.num_rows() as u64;
    }

    channels.iter().try_for_each(|channel| channel.send(StreamElement::End)).map_err(failed)?;
    Ok(sent)
}
