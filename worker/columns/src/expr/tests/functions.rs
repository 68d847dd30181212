//! Scalar functions, value by value.

use super::*;
use Builtin::*;

#[test]
fn strings() {
    check(call(Concat, vec![text("a"), text("b")]), "ab");
    check(call(Concat, vec![text("a"), null(DataType::String)]), "NULL");
    check(call(ConcatWs, vec![text("-"), text("a"), null(DataType::String), text("c")]), "a-c");
    check(call(CharLength, vec![text("grün")]), "4");
    check(call(HashCode, vec![text("hello")]), "99162322");
    check(call(SplitIndex, vec![text("a,b,,c"), text(","), int(3)]), "c");
    check(call(SplitIndex, vec![text("a,b"), text(","), int(2)]), "NULL");
    check(call(SplitIndex, vec![text("a,b"), text(","), int(-1)]), "NULL");
    check(call(SplitIndex, vec![text(""), text(","), int(0)]), "NULL");
    check(call(SplitIndex, vec![text("a,b"), int(44), int(1)]), "b");
    check(call(SplitIndex, vec![text("a,b"), int(300), int(0)]), "NULL");
    check(call(HashCode, vec![text("FFFFFFF")]), "228409850");
    for (start, length, expected) in
        [(2, Some(2), "üß"), (0, Some(1), "g"), (-2, None, "ße"), (-9, None, ""), (9, None, ""), (1, Some(-1), "NULL")]
    {
        let args = [Some(text("güße")), Some(int(start)), length.map(int)];
        check(call(Substring, args.into_iter().flatten().collect()), expected);
    }
    let json = r#"{"a": {"b": [1, "x", true, null]}}"#;
    for (path, expected) in
        [("$.a.b[1]", "x"), ("$.a['b'][0]", "1"), ("lax $.a.b[2]", "true"), ("$.a.b[3]", "NULL"), ("$.a", "NULL")]
    {
        check(call(JsonValue, vec![text(json), text(path)]), expected);
    }
    check(call(JsonValue, vec![text("{"), text("$.a")]), "NULL");
    check_fails(call(JsonValue, vec![text("{}"), text("a.b")]), "JSON path");
}

/// Calls each built-in function with all argument types that its declaration accepts: the kernel never panics, and some
/// calls return a value or NULL.
#[test]
#[cfg(all(feature = "geo", feature = "spectra", feature = "vision"))]
fn each_function_accepts_its_declared_arguments() {
    use ef_proto::function::kinds;
    use rand::rngs::SmallRng;
    use rand::seq::IteratorRandom;
    use rand::{RngExt, SeedableRng};

    let array = |items: Vec<Expr>| call(MakeArray, items);
    let map = |key: Expr, value: Expr| call(MapFromArrays, vec![array(vec![key]), array(vec![value])]);
    let mut pool = vec![null(DataType::Null), int(1), int(-7), float(0.5), decimal(150, 6, 2), boolean(true)];
    pool.extend(["DAY", "UTC", "$", "NULL", "7", "EXPR$0", "yyyy", "UTF-8", "2026-03-14"].map(text));
    pool.extend([
        timestamp("2026-03-14"),
        null(DataType::TimestampLtz(TimestampUnit::Milli)),
        null(DataType::Interval),
    ]);
    pool.extend([
        array(vec![int(3), int(1)]),
        array(vec![text(r#"{"a":1}"#)]),
        array(vec![float(0.5)]),
        array(vec![Expr::literal(LiteralValue::Int(2), DataType::Int32)]),
        call(MakeRow, vec![int(1)]),
    ]);
    pool.extend([map(text("a"), int(1)), map(int(1), Expr::literal(LiteralValue::Int(2), DataType::Int32))]);
    pool.extend([Expr::literal(LiteralValue::Bytes(vec![1; 4]), DataType::Bytes), null(DataType::Null)]);
    let (schema, rows) =
        batch(vec![(&DataType::Int64, column(&DataType::Int64, &[LiteralValue::Int(1), LiteralValue::Int(2)]))]);
    let image = Expr::literal(LiteralValue::Bytes(b"P6 2 1 255 abcdef".into()), DataType::Bytes);
    let image_pool = [image, int(1), float(0.5), null(DataType::detections()), text("0,0:0,0 1,0:6,0 1,1:6,4 0,1:0,4")];
    let mut rng = SmallRng::seed_from_u64(7);
    for function in Builtin::ALL {
        let (mut evaluated, is_of_images) = (0, function.family() == ef_proto::function::Family::Images);
        let (pool, most) = if is_of_images { (&image_pool[..], 6) } else { (&pool[..], 5) };
        for _ in 0..2_000 {
            let mut args: Vec<Expr> = Vec::new();
            for place in 0..rng.random_range(0..most) {
                let takes = |arg: &&Expr| function.kind(place) & kinds::of(&arg.ty) != 0;
                // Half of the time, reuse the first argument, because operators need two arguments of the same type.
                let again = args.first().filter(|_| rng.random_bool(0.5)).filter(takes).cloned();
                let Some(arg) = again.or_else(|| pool.iter().filter(takes).choose(&mut rng).cloned()) else { break };
                args.push(arg);
            }
            let types: Vec<DataType> = args.iter().map(|arg| arg.ty.clone()).collect();
            if let Ok(ty) = function.result(&types) {
                let expr = Expr { kind: ExprKind::Call { function: function.name().into(), args }, ty };
                evaluated += usize::from(evaluate(&expr, &schema, &rows).is_ok());
            }
        }
        assert!(evaluated > 0, "{} has no value for anything that it takes", function.name());
    }
}

#[test]
fn a_constant_seed_gives_each_row_another_number() {
    let ty = DataType::Int32;
    let (schema, rows) = batch(vec![(&ty, column(&ty, &[LiteralValue::Int(1), LiteralValue::Int(2)]))]);
    let numbers = |seed: Expr| {
        let drawn = evaluate(&call(RandInteger, vec![seed, int(100)]), &schema, &rows).expect("two numbers");
        shown(&drawn, &ty)
    };
    assert_eq!(numbers(int(5)), ["87", "92"]);
    assert_eq!(numbers(Expr::column(0, ty.clone())), ["85", "8"]);
}

#[test]
fn substrings() {
    let t = |name: Builtin, s: &str, n| call(name, vec![text(s), int(n)]);
    check(t(Left, "grün", 3), "grü");
    check(t(Left, "hello", -1), "");
    check(t(Right, "grün", 2), "ün");
    check(t(Right, "hello", -1), "");
    check(t(Right, "hello", 9), "hello");
    let pad = |name: Builtin, n, with| call(name, vec![text("hi"), int(n), text(with)]);
    check(pad(Lpad, 5, "?!"), "?!?hi");
    check(pad(Rpad, 5, "?!"), "hi?!?");
    check(pad(Lpad, 1, "?"), "h");
    check(pad(Lpad, -1, "?"), "NULL");
    check(pad(Rpad, -1, "?"), "NULL");
    check(pad(Lpad, 5, ""), "NULL");
    check_fails(pad(Lpad, 2_000_000_000, "x"), "longer than the 16 MiB");
    check(t(Repeat, "ab", 3), "ababab");
    check(t(Repeat, "ab", -1), "");
    check_fails(t(Repeat, "a", 1_000_000_000), "longer than the 16 MiB");
    for (code, expected) in [(97, "a"), (353, "a"), (-1, ""), (228, "ä")] {
        check(call(Chr, vec![int(code)]), expected);
    }
    let over = |start, length: Option<i64>| {
        let args = [Some(text("hello world")), Some(text("XX")), Some(int(start)), length.map(int)];
        call(Overlay, args.into_iter().flatten().collect())
    };
    check(over(2, None), "hXXlo world");
    check(over(2, Some(4)), "hXX world");
    check(over(2, Some(0)), "hXX");
    check(over(0, None), "hello world");
    check(over(99, None), "hello world");
    let find = |part, from| call(Locate, vec![text(part), text("grüße grüße"), int(from)]);
    check(find("ß", 1), "4");
    check(find("ß", 5), "10");
    check(find("ß", 11), "0");
    check(find("ß", 0), "4");
    check(find("", 1), "1");
    let instr = |part, from, which| call(Instr, vec![text("abcabcß"), text(part), int(from), int(which)]);
    for (part, from, which, expected) in [
        ("b", 1, 1, "2"),
        ("b", 3, 1, "5"),
        ("b", 1, 2, "5"),
        ("b", 1, 3, "0"),
        ("b", 0, 1, "0"),
        ("b", -1, 2, "2"),
        ("ca", -4, 1, "3"),
        ("ca", -6, 1, "0"),
        ("ß", -1, 1, "7"),
        ("", 2, 1, "1"),
        ("", 0, 1, "0"),
        ("", -1, 1, "8"),
    ] {
        check(instr(part, from, which), expected);
    }
    check_fails(instr("b", 1, 0), "occurrence 0");
    check(call(Elt, vec![int(2), text("a"), text("b")]), "b");
    check(call(Elt, vec![int(3), text("a"), text("b")]), "NULL");
    for (function, yes, no) in [
        (IsAlpha, vec!["ab", "ü"], vec!["a1", ""]),
        (IsDigit, vec!["12"], vec!["1.2", "", "-1"]),
        (IsDecimal, vec!["1", "-1.5e3", ".5", "1d", "NaN"], vec!["", "e5", "1x", "--1", "."]),
    ] {
        yes.iter().for_each(|s| check(call(function, vec![text(s)]), "TRUE"));
        no.iter().for_each(|s| check(call(function, vec![text(s)]), "FALSE"));
        check(call(function, vec![null(DataType::String)]), "FALSE");
    }
}

#[test]
fn string_encodings() {
    for (plain, coded) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")] {
        check(call(ToBase64, vec![text(plain)]), coded);
        check(call(FromBase64, vec![text(coded)]), plain);
    }
    check_fails(call(FromBase64, vec![text("Zg=")]), "is not base 64");
    check(call(Sha1, vec![text("abc")]), "a9993e364706816aba3e25717850c26c9cd0d89d");
    check(call(Sha1, vec![text("")]), "da39a3ee5e6b4b0d3255bfef95601890afd80709");
    let long = "abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq";
    check(call(Sha1, vec![text(long)]), "84983e441c3bd26ebaae4aa1f95129e5e54670f1");
    for charset in ["UTF-8", "utf-16", "UTF-16LE", "UTF-16BE", "ISO-8859-1"] {
        let bytes = call(Encode, vec![text("grün"), text(charset)]);
        check(call(Decode, vec![bytes, text(charset)]), "grün");
    }
    let ascii = call(Encode, vec![text("grün"), text("US-ASCII")]);
    check(call(Decode, vec![ascii, text("US-ASCII")]), "gr?n");
    check_fails(call(Encode, vec![text("a"), text("KOI8")]), "charset 'KOI8' is not known");
    let url = "https://user:pw@example.com:8080/a/b?k=v&Q2=x#ref";
    for (part, expected) in [
        ("PROTOCOL", "https"),
        ("HOST", "example.com"),
        ("PATH", "/a/b"),
        ("QUERY", "k=v&Q2=x"),
        ("REF", "ref"),
        ("FILE", "/a/b?k=v&Q2=x"),
        ("AUTHORITY", "user:pw@example.com:8080"),
        ("USERINFO", "user:pw"),
        ("PORT", "NULL"),
    ] {
        check(call(ParseUrl, vec![text(url), text(part)]), expected);
    }
    check(call(ParseUrl, vec![text(url), text("QUERY"), text("Q2")]), "x");
    check(call(ParseUrl, vec![text(url), text("QUERY"), text("q")]), "NULL");
    check(call(ParseUrl, vec![text("no url"), text("HOST")]), "NULL");
    let json = r#"{"a": [1, null]}"#;
    for (path, expected) in [("$.a[0]", "TRUE"), ("$.a[1]", "FALSE"), ("$.a[2]", "FALSE"), ("$.b", "FALSE")] {
        check(call(JsonExists, vec![text(json), text(path)]), expected);
    }
    check(call(JsonExists, vec![text("{"), text("$.a")]), "FALSE");
    let json = r#"{"o": {"b": 1, "a": [1.0, "x", null, true]}}"#;
    check(call(JsonQuery, vec![text(json), text("$.o")]), r#"{"b":1,"a":[1.0,"x",null,true]}"#);
    check(call(JsonQuery, vec![text(json), text("$.o.a")]), r#"[1.0,"x",null,true]"#);
    check(call(JsonQuery, vec![text(json), text("$.o.b")]), "NULL");
    check(call(JsonQuery, vec![text("{"), text("$")]), "NULL");
}

#[test]
fn numbers() {
    let dec = |v| decimal(v, 6, 2);
    check(call(Abs, vec![int(-5)]), "5");
    check(call(Floor, vec![float(-1.5)]), "-2.0");
    check(call(Ceil, vec![dec(-150)]), "-1");
    check(call(Floor, vec![dec(-150)]), "-2");
    check(call(Round, vec![float(1.005), int(2)]), "1.01");
    check(call(Round, vec![float(-2.5)]), "-3.0");
    check(call(Round, vec![float(5.0), int(-200)]), "0.0");
    check(call(Round, vec![float(1e300), int(-200)]), "1.0E300");
    check(call(Round, vec![dec(12345), int(1)]), "123.50");
    check(call(Round, vec![decimal(9999, 4, 2), int(1)]), "NULL");
    check(call(Round, vec![int(-155), int(-1)]), "-160");
    check(call(Truncate, vec![float(4.35), int(2)]), "4.35");
    check(call(Truncate, vec![float(1.13), int(2)]), "1.13");
    check(call(Truncate, vec![float(-1.999), int(2)]), "-1.99");
    check(call(Truncate, vec![float(1e-7), int(3)]), "0.0");
    check(call(Truncate, vec![dec(-12399), int(1)]), "-123.90");
    check(call(Truncate, vec![int(-159), int(-1)]), "-150");
    check(call(Sign, vec![dec(-150)]), "-1.00");
    check(call(Sign, vec![int(7)]), "1");
    check(call(Sign, vec![float(-0.5)]), "-1.0");
    check(call(Bin, vec![int(10)]), "1010");
    check(call(Hex, vec![int(255)]), "FF");
    check(call(Hex, vec![text("aß")]), "61C39F");
    check(call(Sqrt, vec![int(9)]), "3.0");
    check(call(Power, vec![int(2), float(0.5)]), "1.4142135623730951");
    check(call(Exp, vec![float(0.0)]), "1.0");
    check(call(Ln, vec![float(1.0)]), "0.0");
    check(call(Greatest, vec![int(1), int(3), int(2)]), "3");
    check(call(Least, vec![text("b"), text("a")]), "a");
    check(call(Greatest, vec![int(1), null(DataType::Int64)]), "NULL");
}

#[test]
fn times() {
    let ts = || timestamp("2026-03-14 06:59:07.089");
    check(call(ToTimestampLtz, vec![int(1_000)]), "1970-01-01 00:00:01.000");
    check(call(ToTimestampLtz, vec![int(1), int(0)]), "1970-01-01 00:00:01.000");
    check(call(ToTimestamp, vec![text("2026-03-14 06:59:07")]), "2026-03-14 06:59:07.000");
    check(call(ToTimestamp, vec![text("14/03/26 6.59 PM"), text("dd/MM/yy h.mm a")]), "2026-03-14 18:59:00.000");
    check(call(ToTimestamp, vec![text("nonsense")]), "NULL");
    check(call(DateFormat, vec![ts(), text("E dd MMM yyyy 'at' HH:mm:ss.SSS")]), "Sat 14 Mar 2026 at 06:59:07.089");
    check(call(DateFormat, vec![text("2026-03-14"), text("yyyyMMdd")]), "20260314");
    check_fails(call(DateFormat, vec![ts(), text("bb")]), "date pattern 'bb'");
    check(call(UnixTimestamp, vec![text("1970-01-02 00:00:01")]), "86401");
    check(call(UnixTimestamp, vec![text("02.01.1970"), text("dd.MM.yyyy")]), "86400");
    check(call(ToDate, vec![text("14/03/2026"), text("dd/MM/yyyy")]), "2026-03-14");
    check(call(ToDate, vec![text("2026-03-14 06:59:07")]), "2026-03-14");
    check(call(ToDate, vec![text("tomorrow")]), "NULL");
    check(call(ToDate, vec![text("31/02/2026"), text("dd/MM/yyyy")]), "NULL");
    let zones = |at, from, to| call(ConvertTz, vec![text(at), text(from), text(to)]);
    check(zones("1970-01-01 00:00:00", "UTC", "America/Los_Angeles"), "1969-12-31 16:00:00");
    check(zones("2026-07-01 12:00:00", "Europe/Berlin", "GMT+05:30"), "2026-07-01 15:30:00");
    // This local time does not exist in Berlin, because daylight saving skips the hour.
    check(zones("2026-03-29 02:30:00", "Europe/Berlin", "UTC"), "2026-03-29 01:30:00");
    check(zones("noon", "UTC", "UTC"), "NULL");
    check_fails(zones("1970-01-01 00:00:00", "UTC", "Mars"), "time zone 'Mars' is not known");
    check(call(FromUnixtime, vec![int(86_401)]), "1970-01-02 00:00:01");
    for (unit, extracted, floor, ceil) in [
        ("YEAR", "2026", "2026-01-01 00:00:00.000", "2027-01-01 00:00:00.000"),
        ("QUARTER", "1", "2026-01-01 00:00:00.000", "2026-04-01 00:00:00.000"),
        ("MONTH", "3", "2026-03-01 00:00:00.000", "2026-04-01 00:00:00.000"),
        ("WEEK", "11", "2026-03-08 00:00:00.000", "2026-03-15 00:00:00.000"),
        ("DAY", "14", "2026-03-14 00:00:00.000", "2026-03-15 00:00:00.000"),
        ("HOUR", "6", "2026-03-14 06:00:00.000", "2026-03-14 07:00:00.000"),
        ("MINUTE", "59", "2026-03-14 06:59:00.000", "2026-03-14 07:00:00.000"),
        ("SECOND", "7", "2026-03-14 06:59:07.000", "2026-03-14 06:59:08.000"),
    ] {
        check(call(Extract, vec![text(unit), ts()]), extracted);
        check(call(FloorTime, vec![text(unit), ts()]), floor);
        check(call(CeilTime, vec![text(unit), ts()]), ceil);
    }
    check(call(Extract, vec![text("DOW"), ts()]), "7");
    check(call(Extract, vec![text("DOY"), ts()]), "73");
    check_fails(call(Extract, vec![text("FORTNIGHT"), ts()]), "FORTNIGHT");
    check(call(FloorTime, vec![text("SECOND(2)"), timestamp("2026-03-14 06:59:07.129")]), "2026-03-14 06:59:07.120");
    let interval = |months, nanos| Expr::literal(LiteralValue::Interval { months, days: 0, nanos }, DataType::Interval);
    let hours = |n: i64| n * 3_600_000_000_000;
    for (unit, months, nanos, expected) in [
        ("YEAR", -14, 0, "-1"),
        ("MONTH", -14, 0, "-2"),
        ("DAY", 0, hours(49), "2"),
        ("HOUR", 0, hours(-49), "-1"),
        ("MILLISECOND", 0, 90_250_000_000, "250"),
    ] {
        check(call(Extract, vec![text(unit), interval(months, nanos)]), expected);
    }
    check_fails(call(Extract, vec![text("WEEK"), interval(0, 1)]), "cannot be extracted from an interval");
    check(interval(-14, 0).cast(DataType::String), "-1-02");
    check(interval(0, -90_000_000_000).cast(DataType::String), "-0 00:01:30.000");
    let diff = |unit, a, b| call(TimestampDiff, vec![text(unit), timestamp(a), timestamp(b)]);
    check(diff("DAY", "2026-03-14", "2026-03-15 23:00:00"), "1");
    check(diff("MONTH", "2026-01-31", "2026-02-28"), "1");
    check(diff("MONTH", "2026-01-31", "2026-02-27"), "0");
    check(diff("MONTH", "2024-01-31 12:00:00", "2024-03-31 11:59:59.999"), "1");
    check(diff("YEAR", "2024-02-29 12:00:00", "2025-02-28 12:00:00"), "1");
    check(diff("MONTH", "2026-02-28", "2026-01-28"), "-1");
    check(diff("SECOND", "2026-01-01 00:00:01", "2026-01-01"), "-1");
    let micros = |at: &str| text(at).cast(DataType::Timestamp(ef_proto::schema::TimestampUnit::Micro));
    let almost = |unit| vec![text(unit), micros("2026-01-01 00:00:01.0001"), micros("2026-01-01 00:00:00.0009")];
    check(call(TimestampDiff, almost("SECOND")), "-1");
    check(call(TimestampDiff, almost("MICROSECOND")), "-999200");
    check(call(CurrentTimestamp, vec![]), "2026-03-14 06:59:00.123");
}

#[test]
fn nested() {
    let array = || call(MakeArray, vec![int(7), null(DataType::Int64), int(9)]);
    check(array(), "[7, NULL, 9]");
    check(call(ElementAt, vec![array(), int(3)]), "9");
    check(call(ElementAt, vec![array(), int(4)]), "NULL");
    check(call(ElementAt, vec![array(), int(0)]), "NULL");
    check(call(Cardinality, vec![array()]), "3");
    check(call(ArrayContains, vec![array(), int(9)]), "TRUE");
    check(call(ArrayContains, vec![array(), int(8)]), "FALSE");
    check(call(ArrayContains, vec![array(), null(DataType::Int64)]), "TRUE");
    check(call(ArrayContains, vec![call(MakeArray, vec![int(1)]), null(DataType::Int64)]), "FALSE");
    check(call(MakeRow, vec![int(1), text("x")]), "(1, x)");
    let between = |a, b| call(BetweenSymmetric, vec![int(3), a, b]);
    check(between(int(5), int(1)), "TRUE");
    check(between(int(3), int(9)), "TRUE");
    check(between(int(5), int(4)), "FALSE");
    check(between(int(5), null(DataType::Int64)), "NULL");
}

#[test]
fn arrays() {
    let of = |items: &[Option<i64>]| {
        call(MakeArray, items.iter().map(|item| item.map_or_else(|| null(DataType::Int64), int)).collect())
    };
    let (a, b) = (|| of(&[Some(3), None, Some(2), Some(2), None]), || of(&[Some(2), Some(5), Some(5)]));
    let nothing = || null(DataType::Array(Box::new(DataType::Int64)));
    for (function, more, expected) in [
        (ArrayAppend, vec![int(9)], "[3, NULL, 2, 2, NULL, 9]"),
        (ArrayPrepend, vec![null(DataType::Int64)], "[NULL, 3, NULL, 2, 2, NULL]"),
        (ArrayRemove, vec![int(2)], "[3, NULL, NULL]"),
        (ArrayRemove, vec![null(DataType::Int64)], "[3, 2, 2]"),
        (ArrayConcat, vec![b(), b()], "[3, NULL, 2, 2, NULL, 2, 5, 5, 2, 5, 5]"),
        (ArrayUnion, vec![b()], "[3, NULL, 2, 5]"),
        (ArrayExcept, vec![b()], "[3, NULL]"),
        (ArrayIntersect, vec![b()], "[2]"),
        (ArrayIntersect, vec![nothing()], "NULL"),
        (ArrayDistinct, vec![], "[3, NULL, 2]"),
        (ArrayReverse, vec![], "[NULL, 2, 2, NULL, 3]"),
        (ArraySort, vec![], "[NULL, NULL, 2, 2, 3]"),
        (ArraySort, vec![boolean(false)], "[3, 2, 2, NULL, NULL]"),
        (ArraySort, vec![boolean(true), boolean(false)], "[2, 2, 3, NULL, NULL]"),
        (ArraySlice, vec![int(2), int(3)], "[NULL, 2]"),
        (ArraySlice, vec![int(-2)], "[2, NULL]"),
        (ArraySlice, vec![int(0), int(-4)], "[3, NULL]"),
        (ArraySlice, vec![int(4), int(2)], "[]"),
        (ArraySlice, vec![int(9)], "[]"),
        (ArrayMax, vec![], "3"),
        (ArrayMin, vec![], "2"),
        (ArrayPosition, vec![int(2)], "3"),
        (ArrayPosition, vec![int(7)], "0"),
        (ArrayPosition, vec![null(DataType::Int64)], "NULL"),
    ] {
        check(call(function, [vec![a()], more.clone()].concat()), expected);
        check(call(function, [vec![nothing()], more].concat()), "NULL");
    }
    check(call(ArrayMax, vec![of(&[None])]), "NULL");
    check(call(Element, vec![of(&[Some(7)])]), "7");
    check(call(Element, vec![of(&[None])]), "NULL");
    check_fails(call(Element, vec![a()]), "ELEMENT takes an array of one item, found 5");
    let texts = || call(MakeArray, vec![text("x"), null(DataType::String), text("y")]);
    check(call(ArrayJoin, vec![texts(), text("-")]), "x-y");
    check(call(ArrayJoin, vec![texts(), text("-"), text("?")]), "x-?-y");
}

#[test]
fn json() {
    let value = |json: &str, path: &str, clauses: [&str; 4]| {
        call(JsonValue, [vec![text(json), text(path)], clauses.map(text).to_vec()].concat())
    };
    let defaults = ["DEFAULT", "empty", "DEFAULT", "error"];
    for (path, expected) in
        [("lax $.a", "1"), ("lax $.b", "empty"), ("$.b", "error"), ("lax $", "empty"), ("$", "error")]
    {
        check(value(r#"{"a": 1}"#, path, defaults), expected);
    }
    check(value("no json", "lax $.a", defaults), "empty");
    check(value("no json", "strict $.a", defaults), "error");
    check_fails(value("{}", "$.a", ["NULL", "", "ERROR", ""]), "there is no scalar value at '$.a' of {}");
    let query = |path: &str, clauses: [&str; 3]| {
        let json = text(r#"{"l": [{"n": 1}, {"n": 2.50}], "s": "x"}"#);
        call(JsonQuery, [vec![json, text(path)], clauses.map(text).to_vec()].concat())
    };
    for (path, wrapper, expected) in [
        ("$.l[*].n", "WITHOUT", "[1,2.50]"),
        ("$.s", "WITHOUT", "{}"),
        ("lax $.s", "WITHOUT", "[]"),
        ("$.s", "CONDITIONAL", r#"["x"]"#),
        ("$.l[0]", "CONDITIONAL", r#"[{"n":1}]"#),
        ("$.l", "CONDITIONAL", r#"[{"n":1},{"n":2.50}]"#),
        ("$.l[0].n", "UNCONDITIONAL", "[1]"),
    ] {
        check(query(path, [wrapper, "EMPTY ARRAY", "EMPTY OBJECT"]), expected);
    }
    let exists =
        |path: &str, on_error: &str| call(JsonExists, vec![text(r#"{"a": null}"#), text(path), text(on_error)]);
    check(exists("$.a", "TRUE"), "FALSE");
    check(exists("$.b", "TRUE"), "TRUE");
    check(exists("lax $.b", "TRUE"), "FALSE");
    check(exists("$.b", "UNKNOWN"), "NULL");
    for (json, kinds) in [("{}", "VALUE OBJECT"), ("[1]", "VALUE ARRAY"), (" 7", "VALUE SCALAR"), ("x", ""), ("", "")] {
        for kind in ["VALUE", "OBJECT", "ARRAY", "SCALAR"] {
            let expected = if kinds.contains(kind) { "TRUE" } else { "FALSE" };
            check(call(IsJson, vec![text(json), text(kind)]), expected);
        }
    }
    check(call(IsJson, vec![null(DataType::String), text("VALUE")]), "FALSE");
    check(call(JsonQuote, vec![text("a/\"é\n😀")]), r#""a\/\"\u00e9\n\ud83d\ude00""#);
    check(call(JsonUnquote, vec![text(r#""a\/\"\u00e9\n\ud83d\ude00""#)]), "a/\"é\n😀");
    check(call(JsonUnquote, vec![text("\"a")]), "\"a");
}

#[test]
fn forms_of_urls() {
    for (plain, coded) in [("a b+ü*~", "a+b%2B%C3%BC*%7E"), ("", "")] {
        check(call(UrlEncode, vec![text(plain)]), coded);
        check(call(UrlDecode, vec![text(coded)]), plain);
    }
    for wrong in ["%", "%4", "%zz"] {
        check(call(UrlDecode, vec![text(wrong)]), "NULL");
    }
}

#[cfg(not(feature = "functions"))]
#[test]
fn without_the_library_a_call_names_the_function_and_the_feature() {
    let expr =
        Expr { kind: ExprKind::Call { function: "soundex".into(), args: vec![text("a")] }, ty: DataType::String };
    check_fails(expr.clone(), "`soundex`");
    check_fails(expr, "cargo feature `functions`");
}

#[cfg(not(feature = "regex"))]
#[test]
fn without_regular_expressions_a_call_names_the_feature() {
    check_fails(call(Regexp, vec![text("a"), text("a")]), "cargo feature `regex`");
}

#[cfg(feature = "regex")]
#[test]
fn regular_expressions() {
    check(call(Regexp, vec![text("pump-12"), text("\\d+")]), "TRUE");
    check(call(RegexpExtract, vec![text("pump-12"), text("(\\w+)-(\\d+)"), int(2)]), "12");
    check(call(RegexpExtract, vec![text("pump"), text("\\d")]), "NULL");
    check(call(Regexp, vec![text("a"), text("")]), "FALSE");
    check_fails(call(Regexp, vec![text("a"), text("(")]), "regular expression '('");
    check(call(RegexpReplace, vec![text("foo"), text("(o)"), text("$1a")]), "f$1a$1a");
    check(call(RegexpReplace, vec![text("a1b22"), text("\\d+"), text("")]), "ab");
    check(call(RegexpReplace, vec![text("a"), null(DataType::String), text("")]), "NULL");
    let numbers = |function, pattern: &str| call(function, vec![text("pümp-12-7"), text(pattern)]);
    check(numbers(RegexpCount, "\\d"), "3");
    check(numbers(RegexpInstr, "\\d+"), "6");
    check(numbers(RegexpInstr, "x"), "0");
    check(numbers(RegexpSubstr, "\\d+"), "12");
    check(numbers(RegexpSubstr, "x"), "NULL");
    check(numbers(RegexpExtractAll, "-(\\d+)"), "[12, 7]");
    check(call(RegexpExtractAll, vec![text("a1"), text("\\d"), int(0)]), "[1]");
    check(call(RegexpExtractAll, vec![text("a1"), text("\\d"), int(1)]), "NULL");
    check_fails(call(Regexp, vec![text(&"a".repeat(40)), text("^(a|a)*(?!a)\\1b$")]), "regular expression: ");
}

#[cfg(feature = "functions")]
#[test]
fn library_functions_take_and_give_the_closed_set() {
    let library = |name: &str, args, ty| Expr { kind: ExprKind::Call { function: name.into(), args }, ty };
    check(library("upper", vec![text("a")], DataType::String), "A");
    check(library("btrim", vec![text("  a ")], DataType::String), "a");
    check(library("lpad", vec![text("7"), int(3), text("0")], DataType::String), "007");
    check(library("replace", vec![text("abc"), text("b"), text("x")], DataType::String), "axc");
    check(library("log10", vec![int(1000)], DataType::Float64), "3.0");
    check(library("upper", vec![null(DataType::String)], DataType::String), "NULL");
    check_fails(library("no_such", vec![text("a")], DataType::String), "no_such");
}
