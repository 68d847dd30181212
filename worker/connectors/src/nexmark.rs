//! `'connector' = 'nexmark'`: generates the auction model's events column by column, and only the columns that are read.
//!
//! Of every 50 events 1 is a person, 3 are auctions, 46 are bids. Half of the bids go to a hot auction, three quarters
//! come from a hot bidder, three quarters of the auctions from a hot seller; prices are log-uniform from 100 to
//! 100,000,000. Event n follows from the seed and n alone.

mod connector;
mod options;

pub(crate) use connector::NexmarkConnector;

use super::generate::{GeneratorSource, ProcessingClock, RowGenerator, below, random, unit};
use super::{Source, SubtaskContext};
use crate::error::{Error, ErrorContext, Result};
use arrow_array::{ArrayRef, Int32Array, Int64Array, RecordBatch, StringArray, StructArray, TimestampMillisecondArray};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow_schema::SchemaRef;
use ef_proto::connector::{NexmarkOptions, NexmarkTable};
use ef_proto::error::ErrorCode;
use ef_proto::keys::hash_bytes;
use ef_proto::schema::{DataType, Field, Schema};
use std::hint::select_unpredictable;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

const TOTAL: u64 = 50;
const AUCTIONS: u64 = 3;
const BIDS: u64 = 46;
const FIRST_ID: u64 = 1000;
const FIRST_CATEGORY: u64 = 10;
const CATEGORIES: u64 = 5;
const HOT_EVERY: u64 = 100;
const ACTIVE_PERSONS: u64 = 1000;
const INFLIGHT_AUCTIONS: u64 = 100;
const LEAD: u64 = 10;
const CHANNELS: u64 = 10_000;
const HOT_CHANNELS: [&str; 4] = ["Google", "Facebook", "Baidu", "Apple"];
const STATES: [(&str, [&str; 3]); 6] = [
    ("AZ", ["Phoenix", "Tucson", "Mesa"]),
    ("CA", ["Los Angeles", "San Francisco", "Fresno"]),
    ("ID", ["Boise", "Nampa", "Twin Falls"]),
    ("OR", ["Portland", "Bend", "Eugene"]),
    ("WA", ["Seattle", "Redmond", "Spokane"]),
    ("WY", ["Cheyenne", "Casper", "Laramie"]),
];
const FIRST: [&str; 12] =
    ["Ada", "Bela", "Chen", "Dora", "Emil", "Fatima", "Goro", "Hana", "Ivo", "Jana", "Kofi", "Lena"];
const LAST: [&str; 10] = ["Abara", "Brandt", "Castro", "Dvorak", "Eklund", "Fischer", "Gupta", "Haas", "Ito", "Jensen"];
/// Size of the buffer of random letters from which generated strings are cut; small enough for the CPU cache.
const WORDS: usize = 64 << 10;
/// Maximum length of a generated string.
const WORD_MAX: usize = 128;
const PRICES: usize = 1024;

/// Opens one source subtask. `clock` provides the time for the `'rows-per-second'` limit.
pub fn source(
    spec: &NexmarkOptions,
    physical: &Schema,
    place: &SubtaskContext,
    blobs: &[Vec<u8>],
    clock: ProcessingClock,
) -> Result<Box<dyn Source>> {
    let total = spec.events.map(|events| rows_of(spec.table, events));
    let rows = Events::new(spec, physical);
    Ok(Box::new(GeneratorSource::new(rows, total, spec.rows_per_second, place, blobs, clock)?))
}

/// Number of rows of a table among the first `events` events.
fn rows_of(table: Option<NexmarkTable>, events: u64) -> u64 {
    let groups = events / TOTAL;
    let rest = events % TOTAL;
    match table {
        None => events,
        Some(NexmarkTable::Person) => groups + rest.min(1),
        Some(NexmarkTable::Auction) => groups * AUCTIONS + rest.saturating_sub(1).min(AUCTIONS),
        Some(NexmarkTable::Bid) => groups * BIDS + rest.saturating_sub(1 + AUCTIONS),
    }
}

/// The number of the Nexmark event that is row `row` of the person, auction or bid table.
#[inline(always)]
fn event_of(table: Option<NexmarkTable>, row: u64) -> u64 {
    match table {
        None => row,
        Some(NexmarkTable::Person) => row * TOTAL,
        Some(NexmarkTable::Auction) => row / AUCTIONS * TOTAL + 1 + row % AUCTIONS,
        Some(NexmarkTable::Bid) => row / BIDS * TOTAL + 1 + AUCTIONS + row % BIDS,
    }
}

/// Returns the ranges of indexes at which consecutive events are of this kind, or one range of all for None.
fn find_runs(events: &[u64], kind: Option<NexmarkTable>) -> impl Iterator<Item = Range<usize>> {
    let count = events.len() as u64;
    let phase = kind.and(events.first()).map_or(0, |first| first % TOTAL);
    let (period, start, end) = match kind {
        None => (count.max(1), 0, count),
        Some(NexmarkTable::Person) => (TOTAL, 0, 1),
        Some(NexmarkTable::Auction) => (TOTAL, 1, 1 + AUCTIONS),
        Some(NexmarkTable::Bid) => (TOTAL, 1 + AUCTIONS, TOTAL),
    };

    let to_index = move |position: u64| position.saturating_sub(phase).min(count) as usize;
    (0..(phase + count).div_ceil(period))
        .map(move |group| to_index(group * period + start)..to_index(group * period + end))
}

fn build_validity(events: &[u64], kind: NexmarkTable) -> NullBuffer {
    let mut words = vec![0u64; events.len() / 64 + 2];
    for run in find_runs(events, Some(kind)) {
        // A run is shorter than a word, so it touches at most two.
        let bits = ((1u128 << run.len()) - 1) << (run.start % 64);
        words[run.start / 64] |= (bits as u64).to_le();
        words[run.start / 64 + 1] |= ((bits >> 64) as u64).to_le();
    }
    NullBuffer::new(BooleanBuffer::new(Buffer::from_vec(words), 0, events.len()))
}

/// Generates batches of Nexmark events (persons, auctions, bids) for one source subtask.
struct Events {
    table: Option<NexmarkTable>,
    fields: Vec<Field>,
    arrow: SchemaRef,
    model: NexmarkModel,
    events: Vec<u64>,
}

impl Events {
    fn new(spec: &NexmarkOptions, physical: &Schema) -> Events {
        let fields = physical.fields.clone();
        let arrow = physical.to_arrow();
        Events { table: spec.table, fields, arrow, model: NexmarkModel::new(spec), events: Vec::new() }
    }
}

impl RowGenerator for Events {
    fn make(&mut self, rows: Range<u64>, _started_ms: i64, _now_ms: i64) -> Result<RecordBatch> {
        self.events.clear();
        match self.table {
            None => self.events.extend(rows),
            table => self.events.extend(rows.map(|row| event_of(table, row))),
        }
        let events = &self.events;
        let mut columns: Vec<ArrayRef> = Vec::with_capacity(self.fields.len());

        for field in &self.fields {
            columns.push(match (self.table, field.name.as_str(), &field.ty) {
                (Some(table), ..) => self.model.column(table, field, events, None)?,
                (None, "event_type", _) => {
                    let mut kinds = vec![NexmarkTable::Bid as i32; events.len()];
                    for kind in [NexmarkTable::Person, NexmarkTable::Auction] {
                        find_runs(events, Some(kind)).for_each(|run| kinds[run].fill(kind as i32));
                    }
                    Arc::new(Int32Array::from(kinds))
                }
                (None, name, DataType::Row(fields)) => {
                    let kind = match name {
                        "person" => NexmarkTable::Person,
                        "auction" => NexmarkTable::Auction,
                        _ => NexmarkTable::Bid,
                    };
                    let nulls = build_validity(events, kind);
                    let children =
                        fields.iter().map(|field| self.model.column(kind, field, events, Some((kind, &nulls))));
                    let children = children.collect::<Result<Vec<_>>>()?;
                    let arrow = fields.iter().map(Field::to_arrow).collect();
                    let row = StructArray::try_new_with_length(arrow, children, Some(nulls), events.len());
                    Arc::new(row.internal(|| format!("nexmark column `{name}`"))?)
                }
                (None, ..) => return Err(unknown(field)),
            });
        }

        let options = arrow_array::RecordBatchOptions::new().with_row_count(Some(events.len()));
        RecordBatch::try_new_with_options(self.arrow.clone(), columns, &options).internal(|| "nexmark batch".to_owned())
    }
}

fn unknown(field: &Field) -> Error {
    Error::new(ErrorCode::Internal, format!("the nexmark model has no column `{}` of type {}", field.name, field.ty))
}

/// Computes the values of Nexmark events (persons, auctions, bids) from their event numbers. Each random choice has its own seed.
struct NexmarkModel {
    seed: u64,
    rate: u64,
    /// `u64::MAX / rate`.
    rate_reciprocal: u64,
    base_time_ms: i64,
    disorder_ms: u64,
    words: Vec<u8>,
    /// The table from which log-uniform prices are interpolated: entry `i` is `10^(6 i / PRICES) * 100`.
    prices: Vec<f64>,
    /// The URL of each Nexmark bid channel, by channel number, with the hot (most used) channels last. Built when the
    /// column is first read.
    urls: Vec<PaddedString<72>>,
    /// The names of the channels, likewise.
    channels: Vec<PaddedString<12>>,
}

/// A string of at most `N` bytes, which is copied without a branch on its length.
struct PaddedString<const N: usize> {
    bytes: [u8; N],
    length: u8,
}

impl<const N: usize> PaddedString<N> {
    fn new(string: String) -> Self {
        let mut bytes = [0; N];
        bytes[..string.len()].copy_from_slice(string.as_bytes());
        PaddedString { bytes, length: string.len() as u8 }
    }

    #[inline(always)]
    fn append_to(&self, out: &mut Vec<u8>) {
        append_prefix(&self.bytes, usize::from(self.length), out);
    }
}

/// Appends the first `length` bytes. Copying them all is faster if their number is a constant.
#[inline(always)]
fn append_prefix(bytes: &[u8], length: usize, out: &mut Vec<u8>) {
    out.reserve(bytes.len());
    out.spare_capacity_mut()[..bytes.len()].write_copy_of_slice(bytes);
    // SAFETY: at most the bytes that were just written are added.
    unsafe { out.set_len(out.len() + length.min(bytes.len())) };
}

/// For a nested Nexmark column (`person`, `auction` or `bid`): its kind of event, and a bitmap of the rows in which it
/// is not NULL.
type NestedValidity<'a> = Option<(NexmarkTable, &'a NullBuffer)>;

impl NexmarkModel {
    fn new(spec: &NexmarkOptions) -> NexmarkModel {
        let letters = b"abcdefghijklmnopqrstuvwxyz ";
        let seed = hash_bytes(&spec.seed.to_le_bytes());
        let words = (0..WORDS as u64).map(|i| letters[below(random(seed ^ 1, i), 27) as usize]).collect();
        let prices = (0..=PRICES).map(|i| 10f64.powf(6.0 * i as f64 / PRICES as f64) * 100.0).collect();

        NexmarkModel {
            seed,
            rate: spec.event_rate.max(1),
            rate_reciprocal: u64::MAX / spec.event_rate.max(1),
            base_time_ms: spec.base_time_ms,
            disorder_ms: spec.disorder_ms,
            words,
            prices,
            urls: Vec::new(),
            channels: Vec::new(),
        }
    }

    fn column(
        &mut self,
        kind: NexmarkTable,
        field: &Field,
        events: &[u64],
        part: NestedValidity<'_>,
    ) -> Result<ArrayRef> {
        use NexmarkTable::{Auction, Bid, Person};
        if (kind, field.name.as_str()) == (Bid, "url") && self.urls.is_empty() {
            self.urls = (0..CHANNELS + HOT_CHANNELS.len() as u64).map(url).map(PaddedString::new).collect();
        }
        if (kind, field.name.as_str()) == (Bid, "channel") && self.channels.is_empty() {
            let names = (0..CHANNELS).map(|number| format!("channel-{number}")).chain(HOT_CHANNELS.map(String::from));
            self.channels = names.map(PaddedString::new).collect();
        }

        let model = &*self;
        let draw = |what: u64, event: u64| random(model.seed ^ (what << 8), event);
        Ok(match (kind, field.name.as_str()) {
            (_, "dateTime") => times(events, part, |event| model.time(event)),
            (Bid, "auction") => numbers(events, part, |event| model.bid_auction(draw(2, event), event)),
            (Bid, "bidder") => numbers(events, part, |event| person_near(draw(3, event), event, 1)),
            (Bid, "price") => numbers(events, part, |event| model.price(draw(4, event))),
            (Bid, "channel") => texts(events, part, 12, |event, out| {
                model.channels[channel(draw(5, event)) as usize].append_to(out);
            }),
            (Bid, "url") => texts(events, part, 72, |event, out| {
                model.urls[channel(draw(5, event)) as usize].append_to(out);
            }),
            (Bid, "extra") => texts(events, part, 24, |event, out| model.cut(draw(6, event), 8, 33, out)),
            (Auction, "id") => numbers(events, part, |event| newest_auction(event) + FIRST_ID),
            (Auction, "itemName") => texts(events, part, 13, |event, out| model.cut(draw(7, event), 6, 14, out)),
            (Auction, "description") => texts(events, part, 50, |event, out| model.cut(draw(8, event), 20, 60, out)),
            (Auction, "initialBid") => numbers(events, part, |event| model.price(draw(9, event))),
            (Auction, "reserve") => {
                numbers(events, part, |event| model.price(draw(9, event)) + model.price(draw(10, event)))
            }
            (Auction, "expires") => times(events, part, |event| {
                let life = (2 * INFLIGHT_AUCTIONS * TOTAL * 1000 / AUCTIONS / model.rate).max(1);
                model.time(event) + 1 + below(draw(11, event), life) as i64
            }),
            (Auction, "seller") => numbers(events, part, |event| person_near(draw(12, event), event, 0)),
            (Auction, "category") => numbers(events, part, |event| FIRST_CATEGORY + below(draw(13, event), CATEGORIES)),
            (Auction, "extra") => texts(events, part, 60, |event, out| model.cut(draw(14, event), 20, 80, out)),
            (Person, "id") => numbers(events, part, |event| event / TOTAL + FIRST_ID),
            (Person, "name") => texts(events, part, 12, |event, out| {
                let (first, last) = name(draw(15, event));
                put(out, format_args!("{first} {last}"));
            }),
            (Person, "emailAddress") => texts(events, part, 32, |event, out| {
                let (first, last) = name(draw(15, event));
                let id = event / TOTAL + FIRST_ID;
                put(out, format_args!("{}.{}{id}@mail.example", first.to_lowercase(), last.to_lowercase()));
            }),
            (Person, "creditCard") => texts(events, part, 19, |event, out| {
                let bits = draw(16, event);
                let group = |i: u64| below(bits.rotate_left(16 * i as u32), 10_000);
                put(out, format_args!("{:04} {:04} {:04} {:04}", group(0), group(1), group(2), group(3)));
            }),
            (Person, "city") => texts(events, part, 8, |event, out| {
                let bits = draw(17, event);
                let cities = STATES[below(bits, 6) as usize].1;
                out.extend_from_slice(cities[below(bits.rotate_left(32), 3) as usize].as_bytes());
            }),
            (Person, "state") => texts(events, part, 2, |event, out| {
                out.extend_from_slice(STATES[below(draw(17, event), 6) as usize].0.as_bytes());
            }),
            (Person, "extra") => texts(events, part, 50, |event, out| model.cut(draw(18, event), 20, 60, out)),
            _ => return Err(unknown(field)),
        })
    }

    #[inline(always)]
    fn time(&self, event: u64) -> i64 {
        // Avoid division where possible: it takes as long as the rest of the row.
        let offset = match event.checked_mul(1000) {
            Some(millis) => {
                // The product with the reciprocal is the quotient, or one less.
                let estimate = below(millis, self.rate_reciprocal);
                (estimate + u64::from(millis - estimate * self.rate >= self.rate)) as i64
            }
            None => (event as u128 * 1000 / self.rate as u128) as i64,
        };
        let late = if self.disorder_ms == 0 { 0 } else { below(random(self.seed ^ 99, event), self.disorder_ms + 1) };
        self.base_time_ms + offset - late as i64
    }

    #[inline(always)]
    fn bid_auction(&self, bits: u64, event: u64) -> u64 {
        let newest = newest_auction(event);
        let low = newest.saturating_sub(INFLIGHT_AUCTIONS);
        let cold = low + below(bits, newest - low + 1 + LEAD);
        select_unpredictable(bits & 1 == 1, newest / HOT_EVERY * HOT_EVERY, cold) + FIRST_ID
    }

    /// A log-uniform price, interpolated from a table.
    #[inline(always)]
    fn price(&self, bits: u64) -> u64 {
        let at = unit(bits) * PRICES as f64;
        // Conversions between floats and signed integers take fewer instructions.
        let entry = at as i32;
        let low = self.prices[entry as usize];
        let high = self.prices[entry as usize + 1];
        (low + (high - low) * (at - f64::from(entry)) + 0.5) as i32 as u64
    }

    /// Appends a random string of `least` to `least + spread - 1` letters, without leading or trailing spaces.
    #[inline(always)]
    fn cut(&self, bits: u64, least: u64, spread: u64, out: &mut Vec<u8>) {
        let start = below(bits, (WORDS - WORD_MAX) as u64) as usize;
        let length = (least + (bits & 0xffff) % spread) as usize;
        let padded = &self.words[start..][..(least + spread - 1) as usize];
        if padded[0] != b' ' && padded[length - 1] != b' ' {
            return append_prefix(padded, length, out);
        }

        let text = padded[..length].trim_ascii();
        out.extend_from_slice(if text.is_empty() { b"x" } else { text });
    }
}

/// The index of the newest Nexmark auction created up to event number `event`; 0 before the first auction.
#[inline(always)]
fn newest_auction(event: u64) -> u64 {
    let behind_persons = (event % TOTAL).min(AUCTIONS);
    (event / TOTAL * AUCTIONS + behind_persons).saturating_sub(1)
}

/// Picks a Nexmark seller or bidder: in three of four cases the current hot (most active) person's id plus the offset
/// `hot`, else a random active or upcoming person.
#[inline(always)]
fn person_near(bits: u64, event: u64, hot: u64) -> u64 {
    let newest = event / TOTAL;
    let active = (newest + 1).min(ACTIVE_PERSONS);
    let cold = newest + 1 - active + below(bits, active + LEAD);
    select_unpredictable(bits & 3 > 0, newest / HOT_EVERY * HOT_EVERY + hot, cold) + FIRST_ID
}

fn name(bits: u64) -> (&'static str, &'static str) {
    (FIRST[below(bits, FIRST.len() as u64) as usize], LAST[below(bits.rotate_left(32), LAST.len() as u64) as usize])
}

/// Picks a Nexmark bid's channel: in half of the cases one of the hot (most used) channels, which have the highest numbers.
#[inline(always)]
fn channel(bits: u64) -> u64 {
    select_unpredictable(bits & 1 == 1, CHANNELS + (bits >> 1 & 3), below(bits, CHANNELS))
}

/// Generates the URL of a Nexmark bid channel: three path segments and, in nine of ten cases, a `channel_id` parameter.
fn url(channel: u64) -> String {
    let bits = random(0x75_72_6c, channel);
    let letter = |i: u64| (b'a' + below(random(bits, i), 26) as u8) as char;
    let mut url = String::from("https://auction.example");
    for directory in 0..3 {
        url.push('/');
        url.extend((0..3).map(|i| letter(directory * 3 + i)));
    }
    url.push_str("/item.htm?query=1");
    if channel < CHANNELS && channel % 10 != 7 {
        url.push_str(&format!("&channel_id={}", (channel * 7919 + 13) % 2_147_483_647));
    }
    url
}

fn put(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("a vector takes all bytes");
}

fn nulls(part: NestedValidity<'_>) -> Option<NullBuffer> {
    part.map(|(_, nulls)| nulls.clone())
}

#[inline(always)]
fn values<T>(events: &[u64], part: NestedValidity<'_>, value: impl Fn(u64) -> T) -> ScalarBuffer<T>
where
    T: arrow_buffer::ArrowNativeType + Default,
{
    let mut values = vec![T::default(); events.len()];
    for run in find_runs(events, part.map(|(kind, _)| kind)) {
        for (out, event) in values[run.clone()].iter_mut().zip(&events[run]) {
            *out = value(*event);
        }
    }
    ScalarBuffer::from(values)
}

#[inline(always)]
fn numbers(events: &[u64], part: NestedValidity<'_>, value: impl Fn(u64) -> u64) -> ArrayRef {
    Arc::new(Int64Array::new(values(events, part, |event| value(event) as i64), nulls(part)))
}

#[inline(always)]
fn times(events: &[u64], part: NestedValidity<'_>, value: impl Fn(u64) -> i64) -> ArrayRef {
    Arc::new(TimestampMillisecondArray::new(values(events, part, value), nulls(part)))
}

/// Builds a string column. `about`: the expected length of a value in bytes.
#[inline(always)]
fn texts(
    events: &[u64],
    part: NestedValidity<'_>,
    about: usize,
    mut append: impl FnMut(u64, &mut Vec<u8>),
) -> ArrayRef {
    let value_count = events.len() - part.map_or(0, |(_, nulls)| nulls.null_count());
    let mut bytes: Vec<u8> = Vec::with_capacity(value_count * (about + 4) + WORD_MAX);
    let mut offsets: Vec<i32> = Vec::with_capacity(events.len() + 1);
    for run in find_runs(events, part.map(|(kind, _)| kind)) {
        offsets.resize(run.start + 1, bytes.len() as i32);
        for event in &events[run] {
            append(*event, &mut bytes);
            offsets.push(bytes.len() as i32);
        }
    }
    offsets.resize(events.len() + 1, bytes.len() as i32);

    let offsets = OffsetBuffer::new(ScalarBuffer::from(offsets));
    // SAFETY: only ASCII is appended, whole values between offsets that grow.
    Arc::new(unsafe { StringArray::new_unchecked(offsets, Buffer::from_vec(bytes), nulls(part)) })
}

#[cfg(test)]
mod tests;
