//! Array functions, by Flink's rules. Here NULL is an ordinary item, and equal to itself.
//!
//! Results consist of existing items, so each function only selects items of its arguments for each row, and these are
//! copied column by column.

use crate::expr::value::{ColumnOrConstant, I64Reader, Kernel, build, build_texts, write_joined};
use arrow_array::cast::AsArray;
use arrow_array::types::Int32Type;
use arrow_array::{Array, ArrayRef, BooleanArray, ListArray, new_null_array};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::FieldRef;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use foldhash::HashSet;
use std::ops::Range;
use std::sync::Arc;

/// A reference to an input item that goes into an array function's result: (index of the argument, position among that
/// argument's flattened items).
type Pick = (usize, usize);

/// A callback that selects the input items which form one row's result of an array function. It returns `None` if the
/// result is NULL.
type Choose = fn(&ArrayArguments, usize, &mut Vec<Pick>) -> Option<()>;

pub(super) fn kernel(function: Builtin, types: &[DataType], ty: &DataType) -> Result<Kernel, String> {
    let DataType::Array(item) = &types[0] else { return Err(format!("{} is not an array", types[0])) };
    let form = ArrayCall { function, types: types.to_vec(), item: (**item).clone() };
    if form.compares() {
        form.converter()?;
    }

    let choose: Choose = match function {
        Builtin::ArrayAppend | Builtin::ArrayConcat => |items, row, out| {
            for argument in 0..items.sides.len() {
                out.extend(items.of(argument, row)?);
            }
            Some(())
        },
        Builtin::ArrayPrepend => |items, row, out| {
            out.extend(items.of(1, row)?.chain(items.of(0, row)?));
            Some(())
        },
        Builtin::ArrayDistinct | Builtin::ArrayUnion => |items, row, out| {
            let mut seen = HashSet::with_capacity_and_hasher(items.of(0, row)?.places.len(), Default::default());
            for argument in 0..items.sides.len() {
                out.extend(items.of(argument, row)?.filter(|pick| seen.insert(items.key(*pick))));
            }
            Some(())
        },
        Builtin::ArrayExcept => |items, row, out| {
            let mut seen: HashSet<ItemKey> = items.of(1, row)?.map(|pick| items.key(pick)).collect();
            out.extend(items.of(0, row)?.filter(|pick| seen.insert(items.key(*pick))));
            Some(())
        },
        Builtin::ArrayIntersect => |items, row, out| {
            let mut wanted: HashSet<ItemKey> = items.of(1, row)?.map(|pick| items.key(pick)).collect();
            out.extend(items.of(0, row)?.filter(|pick| wanted.remove(&items.key(*pick))));
            Some(())
        },
        Builtin::ArrayRemove => |items, row, out| {
            let unwanted = items.key((1, row));
            out.extend(items.of(0, row)?.filter(|pick| items.key(*pick) != unwanted));
            Some(())
        },
        Builtin::ArrayReverse => |items, row, out| {
            let before = out.len();
            out.extend(items.of(0, row)?);
            out[before..].reverse();
            Some(())
        },
        Builtin::ArraySlice => slice,
        Builtin::ArraySort => sort,
        Builtin::ArrayMax => |items, row, out| {
            let there = items.of(0, row)?.filter(|pick| !items.is_null(*pick));
            out.push(there.max_by_key(|pick| items.key(*pick))?);
            Some(())
        },
        Builtin::ArrayMin => |items, row, out| {
            let there = items.of(0, row)?.filter(|pick| !items.is_null(*pick));
            out.push(there.min_by_key(|pick| items.key(*pick))?);
            Some(())
        },
        Builtin::Element => |items, row, out| {
            out.extend(items.of(0, row)?);
            Some(())
        },
        Builtin::ArrayPosition => {
            return Ok(Box::new(move |args, rows| {
                let items = ArrayArguments::read(&form, args, rows)?;
                build::<Int32Type>(rows, &DataType::Int32, |row| Ok(position(&items, row)))
            }));
        }
        Builtin::ArrayJoin => return Ok(Box::new(join)),
        other => return Err(format!("{} is not an array function", other.name())),
    };

    let field = match ty.to_arrow() {
        arrow_schema::DataType::List(field)
            if !matches!(function, Builtin::ArrayMax | Builtin::ArrayMin | Builtin::Element) =>
        {
            Some(field)
        }
        _ => None,
    };

    Ok(Box::new(move |args, rows| {
        let items = ArrayArguments::read(&form, args, rows)?;
        match &field {
            Some(field) => items.lists(field, rows, choose),
            None => items.singles(rows, choose),
        }
    }))
}

/// A call of a built-in SQL array function, such as ARRAY_SORT, with the types of its arguments and items.
struct ArrayCall {
    function: Builtin,
    types: Vec<DataType>,
    item: DataType,
}

impl ArrayCall {
    fn compares(&self) -> bool {
        !matches!(
            self.function,
            Builtin::ArrayAppend
                | Builtin::ArrayPrepend
                | Builtin::ArrayConcat
                | Builtin::ArrayReverse
                | Builtin::ArraySlice
                | Builtin::ArrayJoin
                | Builtin::Element
        )
    }

    /// Whether the array function's arguments after the first are settings, such as positions or a sort direction,
    /// rather than array items.
    fn has_options(&self) -> bool {
        matches!(self.function, Builtin::ArraySlice | Builtin::ArraySort)
    }

    fn converter(&self) -> Result<RowConverter, String> {
        let converter = RowConverter::new(vec![SortField::new(self.item.to_arrow())]);
        converter.map_err(|_| format!("values of type {} cannot be compared", self.item))
    }
}

/// The flattened items of one argument of an array function, for all rows of a batch.
struct ArgumentItems {
    column: ArrayRef,
    /// The list array whose offsets assign the items to rows. `None`: the argument is not an array, but one item per row.
    list: Option<ListArray>,
    /// The array items in Arrow's row format, if the function compares them and any is longer than its head.
    keys: Option<Rows>,
    /// The [`ItemKey::head`] of each item.
    heads: Vec<u128>,
    nulls: Option<NullBuffer>,
}

/// An item in Arrow's row format, divided so that most comparisons are those of integers. No item is a prefix of another.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct ItemKey<'a> {
    /// The first 16 bytes, padded with zeros.
    head: u128,
    tail: Option<&'a [u8]>,
}

fn head_of(key: &[u8]) -> u128 {
    let mut head = [0; 16];
    let length = key.len().min(16);
    head[..length].copy_from_slice(&key[..length]);
    u128::from_be_bytes(head)
}

/// The evaluated arguments of a SQL array function for one batch of rows.
struct ArrayArguments {
    sides: Vec<ArgumentItems>,
    options: Vec<Vec<Option<i64>>>,
}

/// A contiguous range of the flattened items of one argument of a SQL array function.
struct ItemRange {
    argument: usize,
    places: Range<usize>,
}

impl Iterator for ItemRange {
    type Item = Pick;

    fn next(&mut self) -> Option<Pick> {
        self.places.next().map(|at| (self.argument, at))
    }
}

impl ArrayArguments {
    fn read(form: &ArrayCall, args: &[ColumnOrConstant], rows: usize) -> Result<ArrayArguments, String> {
        let converter = if form.compares() { Some(form.converter()?) } else { None };
        let mut sides = Vec::new();
        let mut options = Vec::new();
        for (argument, (arg, ty)) in args.iter().zip(&form.types).enumerate() {
            if argument > 0 && form.has_options() {
                options.push(match I64Reader::of(arg, ty) {
                    Some(numbers) => (0..rows).map(|row| numbers.get(row)).collect(),
                    None => {
                        let flags = arg.cells::<BooleanArray>();
                        (0..rows).map(|row| flags.get(row).map(i64::from)).collect()
                    }
                });
                continue;
            }

            let array = arg.to_array(rows);
            let list = (*ty != form.item).then(|| array.as_list::<i32>().clone());
            let column = match &list {
                None => array,
                Some(list) => {
                    let first = list.value_offsets()[0] as usize;
                    let last = list.value_offsets()[rows] as usize;
                    list.values().slice(first, last - first)
                }
            };

            let keys = converter.as_ref().map(|converter| converter.convert_columns(std::slice::from_ref(&column)));
            let keys = keys.transpose().map_err(|e| e.to_string())?;
            let heads = keys.iter().flatten().map(|key| head_of(key.data())).collect();
            let keys = keys.filter(|keys| keys.iter().any(|key| key.data().len() > 16));
            sides.push(ArgumentItems { nulls: column.nulls().cloned(), column, list, keys, heads });
        }
        Ok(ArrayArguments { sides, options })
    }

    /// The range of items that an array argument has in this row. `None`: the array is NULL.
    fn of(&self, argument: usize, row: usize) -> Option<ItemRange> {
        let places = match &self.sides[argument].list {
            None => row..row + 1,
            Some(list) if list.is_null(row) => return None,
            Some(list) => {
                let place = |row: usize| (list.value_offsets()[row] - list.value_offsets()[0]) as usize;
                place(row)..place(row + 1)
            }
        };
        Some(ItemRange { argument, places })
    }

    #[inline]
    fn key(&self, (argument, at): Pick) -> ItemKey<'_> {
        let ArgumentItems { keys, heads, .. } = &self.sides[argument];
        let tail = keys.as_ref().and_then(|keys| keys.row(at).data().get(16..)).filter(|tail| !tail.is_empty());
        ItemKey { head: heads[at], tail }
    }

    #[inline]
    fn is_null(&self, (argument, at): Pick) -> bool {
        self.sides[argument].nulls.as_ref().is_some_and(|nulls| nulls.is_null(at))
    }

    /// Builds a result with one array per row.
    fn lists(&self, field: &FieldRef, rows: usize, choose: Choose) -> Result<ArrayRef, String> {
        let mut picks = Vec::new();
        let mut lengths = Vec::with_capacity(rows);
        let mut valid = Vec::with_capacity(rows);
        for row in 0..rows {
            let before = picks.len();
            valid.push(choose(self, row, &mut picks).is_some());
            if !valid[row] {
                picks.truncate(before);
            }
            lengths.push(picks.len() - before);
        }

        if picks.len() > i32::MAX as usize {
            return Err("the arrays of one batch have more than 2^31 items".into());
        }

        let offsets = OffsetBuffer::from_lengths(lengths);
        let nulls = NullBuffer::from(valid);
        let list = ListArray::try_new(field.clone(), offsets, self.copy(&picks)?, Some(nulls));
        list.map(|list| Arc::new(list) as ArrayRef).map_err(|e| e.to_string())
    }

    /// Builds a result with one item per row.
    fn singles(&self, rows: usize, choose: Choose) -> Result<ArrayRef, String> {
        let mut picks = Vec::with_capacity(rows);
        let mut chosen = Vec::new();
        for row in 0..rows {
            chosen.clear();
            let is_there = choose(self, row, &mut chosen).is_some();
            if is_there && chosen.len() > 1 {
                return Err(format!("ELEMENT takes an array of one item, found {} items", chosen.len()));
            }
            // Record which argument column and item each result value is copied from. A NULL result refers to an extra
            // column that holds one NULL.
            picks.push(chosen.first().copied().filter(|_| is_there).unwrap_or((self.sides.len(), 0)));
        }
        self.copy(&picks)
    }

    fn copy(&self, picks: &[Pick]) -> Result<ArrayRef, String> {
        let null = new_null_array(self.sides[0].column.data_type(), 1);
        if picks.is_empty() {
            return Ok(null.slice(0, 0));
        }
        let columns = self.sides.iter().map(|side| side.column.as_ref()).chain([null.as_ref()]);
        crate::select::interleave(&columns.collect::<Vec<_>>(), picks).map_err(|e| e.to_string())
    }
}

/// ARRAY_SLICE. Positions start at 1; 0 also means 1, and negative ones count from the end.
fn slice(items: &ArrayArguments, row: usize, out: &mut Vec<Pick>) -> Option<()> {
    let all = items.of(0, row)?;
    let length = all.places.len() as i64;
    let from_start = |place: i64| if place < 0 { length + place } else { (place - 1).max(0) };
    let from = from_start(items.options[0][row]?);
    let to = match items.options.get(1) {
        Some(to) => from_start(to[row]?),
        None => length - 1,
    };
    let from = from.max(0);
    let to = to.min(length - 1);
    if from <= to {
        out.extend(all.skip(from as usize).take((to - from) as usize + 1));
    }
    Some(())
}

/// ARRAY_SORT. By default ascending with NULLs first; if descending, NULLs default to last.
fn sort(items: &ArrayArguments, row: usize, out: &mut Vec<Pick>) -> Option<()> {
    let option = |at: usize, default: bool| items.options.get(at).map_or(Some(default), |all| Some(all[row]? != 0));
    let ascending = option(0, true)?;
    let nulls_first = option(1, ascending)?;
    let before = out.len();
    out.extend(items.of(0, row)?);
    out[before..].sort_by(|a, b| {
        let nulls = items.is_null(*b).cmp(&items.is_null(*a));
        let order = items.key(*a).cmp(&items.key(*b));
        let nulls = if nulls_first { nulls } else { nulls.reverse() };
        nulls.then(if ascending { order } else { order.reverse() })
    });
    Some(())
}

/// ARRAY_POSITION. Positions start at 1; 0 if the value is not found.
fn position(items: &ArrayArguments, row: usize) -> Option<i32> {
    if items.is_null((1, row)) {
        return None;
    }
    let found = items.of(0, row)?.position(|pick| items.key(pick) == items.key((1, row)));
    Some(found.map_or(0, |at| at as i32 + 1))
}

/// ARRAY_JOIN. Concatenates the strings, skipping NULLs unless a replacement is given.
fn join(args: &[ColumnOrConstant], rows: usize) -> Result<ArrayRef, String> {
    let array = args[0].to_array(rows);
    let list = array.as_list::<i32>();
    let delimiters = args[1].texts();
    let (texts, for_null) = (list.values().as_string::<i32>(), args.get(2).map(ColumnOrConstant::texts));

    build_texts(rows, |row, out| {
        let Some(delimiter) = delimiters.get(row).filter(|_| list.is_valid(row)) else { return Ok(false) };
        let for_null = match &for_null {
            None => None,
            Some(texts) => match texts.get(row) {
                None => return Ok(false),
                text => text,
            },
        };
        let places = list.value_offsets()[row] as usize..list.value_offsets()[row + 1] as usize;
        let shown = places.filter_map(|at| if texts.is_valid(at) { Some(texts.value(at)) } else { for_null });
        write_joined(out, delimiter, shown, |text, out| out.extend_from_slice(text.as_bytes()));
        Ok(true)
    })
}
