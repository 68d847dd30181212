"""Expressions over one row: casts, numbers, texts, times, arrays, maps and JSON, each with values at the edges of their types.

An expression grows from a template of its kind. In a template `{text}` is an expression of that kind, and `{1|2|3}` one of these.
What docs/reference/sql.md names under "Values at the edges" is left out where Flink does not follow its own manual. So are
- a FLOAT before a DOUBLE, whose result is a FLOAT in Flink, and a DOUBLE the other way round;
- `EXTRACT(EPOCH …)` of an instant, to which Flink adds the offset of the session's zone;
- `TRY_CAST(… AS DECIMAL(p, s))` of a text that is no number inside another expression, where it is 0 in Flink;
- a literal that is cast to FLOAT, which keeps the digits of a DOUBLE in Flink;
- hours, minutes and seconds of times before 1970, which Flink rounds up;
- TRUNCATE of a DOUBLE, which fails in Flink where that is NULL;
- CEIL of a time with microseconds, which Flink overlooks;
- arrays with a NULL inside, which are unequal in Flink, but for `a = a`;
- months from a later time to an earlier one, which Flink counts otherwise than the other way round;
- the text of a MAP, whose entries have no order;
- texts of some FLOATs and DOUBLEs, of which Java before 19 writes more digits than they need.
"""

import datetime
import random
import re

from compare import Query, expressions
from readings import lines

__all__ = ["TABLES", "files", "query"]

TABLES = """CREATE TABLE t (id INT, k STRING, s STRING, js STRING, i1 TINYINT, i2 SMALLINT, v INT, w BIGINT, f FLOAT, d DOUBLE,
  m DECIMAL(10, 2), big DECIMAL(38, 18), b BOOLEAN, dt DATE, tm TIME, ts TIMESTAMP(3), fine TIMESTAMP(6), lz TIMESTAMP_LTZ(3),
  ar ARRAY<INT>, names ARRAY<STRING>, mp MAP<STRING, INT>)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
"""

#: Columns and literals of each kind.
LEAVES = {
    "text": ["s", "s", "k", "'a,b,,c'", "''", "' 12 '"],
    "int": ["v", "v", "id", "0", "3", "-2"],
    "long": ["w", "w", "CAST(v AS BIGINT)"],
    "decimal": ["m", "m", "big", "1.50", "0.333", "CAST(v AS DECIMAL(12, 3))"],
    "double": ["d", "d", "CAST(f AS DOUBLE)", "CAST(m AS DOUBLE)", "1E0"],
    "bool": ["b", "(v > 3)", "(s IS NULL)"],
    "date": ["dt", "dt", "DATE '2024-02-29'"],
    "clock": ["tm", "TIME '12:30:45'"],
    "time": ["ts", "ts", "fine", "TIMESTAMP '2024-02-29 23:59:59.999'", "TIMESTAMP '2025-12-31 00:00:00'"],
    "instant": ["lz", "lz", "CAST(ts AS TIMESTAMP_LTZ(3))", "TO_TIMESTAMP_LTZ(1774749600, 0)"],
    "array": ["ar", "ar", "ARRAY[1, 2, 2, CAST(NULL AS INT)]", "ARRAY[v, id]"],
    "texts": ["names", "names", "ARRAY[s, k]", "SPLIT(s, ',')"],
}

#: Flink fails where it rounds NaN or makes a decimal of it.
LEAVES["finite"] = ["d", "d * 3", "CAST(f AS DOUBLE)", "CAST(m AS DOUBLE)"]

#: What makes an expression of one kind from others.
TEMPLATES = {
    "text": """
        UPPER({text})
        LOWER({text})
        TRIM({text})
        TRIM({LEADING|TRAILING|BOTH} {'a'|' '|'0'} FROM {text})
        {L|R}TRIM({text})
        BTRIM({text}, 'a1 ')
        SUBSTRING({text} FROM {-3|-1|0|1|2|20})
        SUBSTRING({text} FROM {-3|-1|0|1|2} FOR {0|1|3|50})
        SUBSTR({text}, {int}, {0|2|50})
        LEFT({text}, {-1|0|1|3|20})
        RIGHT({text}, {-1|0|1|3|20})
        {L|R}PAD({text}, {-1|0|1|3|20}, {'*'|'xy'})
        REPLACE({text}, {'a'|' '|'1'|''}, {''|'-'})
        TRANSLATE({text}, 'abc1', 'xy')
        {text} || {text}
        CONCAT({text}, {text})
        CONCAT_WS({'-'|''}, {text}, {text}, {text})
        SPLIT_INDEX({text}, {','|' '|'.'|'-'}, {0|1|2|-1})
        REVERSE({text})
        REPEAT({text}, {-1|0|2})
        OVERLAY({text} PLACING 'ZZ' FROM {1|2|5} FOR {0|1|3})
        REGEXP_REPLACE({text}, {'[0-9]+'|'[ab]'|'[ ,]+'}, {''|'#'})
        REGEXP_EXTRACT({text}, '([a-z]+)([0-9]*)', {0|1|2})
        REGEXP_SUBSTR({text}, '[0-9]+')
        ELT({0|1|2|3}, {text}, {text})
        CAST({int} AS STRING)
        CAST({long} AS STRING)
        CAST({decimal} AS STRING)
        CAST({finite} AS STRING)
        CAST({bool} AS STRING)
        CAST({date} AS STRING)
        CAST({clock} AS STRING)
        CAST({time} AS STRING)
        CAST({instant} AS STRING)
        CAST({array} AS STRING)
        CAST({texts} AS STRING)
        CAST({f|CAST(m AS FLOAT)} AS STRING)
        CAST(CAST({time} AS TIMESTAMP({0|1|2|3|4|5|6|7|9})) AS STRING)
        CAST(CAST({time} AS TIME) AS STRING)
        CAST({finite} * {1000000|12345678|0.0001} AS STRING)
        CAST({decimal} {+|-|*} {decimal} AS STRING)
        CAST({decimal} {/|%} NULLIF({m|big}, 0) AS STRING)
        CAST({decimal} {+|-|*} {int} AS STRING)
        CAST({int} AS VARCHAR({1|4|12}))
        CAST({time} AS VARCHAR({4|12}))
        CAST({text} AS CHAR({2|6}))
        DATE_FORMAT({time}, {'yyyy-MM-dd'|'HH:mm'|'yyyy-MM-dd HH:mm:ss.SSS'|'dd.MM.yy'|'EEE'|'yyyyMMddHH'|'D'|'h a'|'MMM d'})
        DATE_FORMAT({instant}, 'yyyy-MM-dd HH:mm:ss')
        FROM_UNIXTIME({int})
        FROM_UNIXTIME({int}, 'yyyy-MM-dd HH')
        CONVERT_TZ(DATE_FORMAT({time}, 'yyyy-MM-dd HH:mm:ss'), 'UTC', {'Europe/Berlin'|'America/New_York'|'Asia/Kolkata'})
        ARRAY_JOIN({texts}, ',')
        ARRAY_JOIN({texts}, ', ', '?')
        ARRAY_JOIN(ARRAY_SORT(MAP_KEYS(mp)), '-')
        {texts}[{1|2|9}]
        ARRAY_{MAX|MIN}({texts})
        MD5({text})
        SHA2({text}, {224|256|512})
        HEX({text})
        HEX({long})
        CHR({int})
        BIN({long})
        TO_BASE64({text})
        FROM_BASE64(TO_BASE64({text}))
        URL_ENCODE({text})
        URL_DECODE({text})
        PARSE_URL('http://user@host:80/a/b?x=1&y=2#end', {'HOST'|'PATH'|'QUERY'|'REF'|'PROTOCOL'|'FILE'|'AUTHORITY'|'USERINFO'})
        JSON_VALUE({js|js|s}, {'$.a'|'$.b'|'$.c[1]'|'$.c'|'$.x.y'|'lax $.a'|'strict $.zz'})
        JSON_VALUE(js, {'$.a'|'$.x'|'$.zz'} DEFAULT 'none' ON EMPTY DEFAULT 'bad' ON ERROR)
        JSON_QUERY(js, {'$.a'|'$.c'|'$.x'|'$'})
        JSON_QUERY(js, {'$.a'|'$.c'|'$.x'|'$.c[*]'} {WITH WRAPPER|WITH CONDITIONAL WRAPPER|WITHOUT WRAPPER})
        JSON_STRING({int})
        JSON_STRING({text})
        JSON_STRING({array})
        JSON_OBJECT('a' VALUE {int}, 'b' VALUE {text} {NULL|ABSENT} ON NULL)
        JSON_ARRAY({int}, {text}, {bool} {NULL|ABSENT} ON NULL)
        JSON_QUOTE({text})
        JSON_UNQUOTE({text})
        PRINTF('%s-%s', {text}, {int})
        CASE {text} WHEN 'a' THEN 'first' WHEN '' THEN 'empty' ELSE 'longer' END
    """,
    "int": """
        {int} {+|-|*} {int}
        {int} / NULLIF({v|id}, 0)
        MOD({int}, NULLIF({v|id}, 0))
        {int} % 3
        ABS({int})
        - ({int})
        SIGN({int})
        ROUND({int}, {-1|0|1})
        TRUNCATE({int}, {-1|0})
        CHAR_LENGTH({text})
        ASCII({text})
        POSITION({'a'|','|''|'1'} IN {text})
        INSTR({text}, {'a'|'1'|''})
        INSTR({text}, {'a'|'1'}, {-2|-1|0|1|2|9})
        INSTR({text}, {'a'|'1'}, {-1|1|2}, {1|2|3})
        LOCATE('a', {text}, {1|2|4})
        REGEXP_COUNT({text}, '[a-z]')
        REGEXP_INSTR({text}, '[0-9]+')
        CAST({long} AS INT)
        CAST({decimal} AS INT)
        CAST({double} AS INT)
        CAST({bool} AS INT)
        TRY_CAST({text} AS INT)
        CAST({i1|i2} {+|-|*} {i1|i2} AS INT)
        CAST(CAST({int} AS {TINYINT|SMALLINT}) AS INT)
        CAST(CAST({decimal} AS {TINYINT|SMALLINT}) AS INT)
        CAST(CAST({double} AS {TINYINT|SMALLINT}) AS INT)
        CAST(TRY_CAST({text} AS {TINYINT|SMALLINT}) AS INT)
        TIMESTAMPDIFF({SECOND|MINUTE|HOUR|DAY}, {time}, {time})
        TIMESTAMPDIFF({MINUTE|HOUR|DAY}, {instant}, {instant})
        TIMESTAMPDIFF({MONTH|QUARTER|YEAR}, TIMESTAMP '1990-05-31 08:00:00', {time})
        TIMESTAMPDIFF({DAY|MONTH|YEAR}, {date}, {date})
        CARDINALITY({array})
        CARDINALITY({texts})
        CARDINALITY(mp)
        {array}[{1|2|9}]
        mp[{'a'|'x'}]
        ARRAY_{MAX|MIN}({array})
        ARRAY_POSITION({array}, {int})
        RAND_INTEGER({int}, 100)
        HASH_CODE({text})
    """,
    "long": """
        {long} {+|-|*} {long}
        {long} {+|-|*} {int}
        {long} / {7|-3}
        MOD({long}, {7|-3})
        ABS({long})
        CAST({int} AS BIGINT)
        CAST({decimal} AS BIGINT)
        CAST({double} AS BIGINT)
        TRY_CAST({text} AS BIGINT)
        EXTRACT({YEAR|QUARTER|MONTH|WEEK|DAY|DOY|DOW|HOUR|MINUTE|SECOND|MILLISECOND|EPOCH|CENTURY|DECADE|ISODOW|ISOYEAR} FROM {time})
        EXTRACT({YEAR|QUARTER|MONTH|WEEK|DAY|DOY|DOW|CENTURY|DECADE|ISODOW|ISOYEAR} FROM {date})
        EXTRACT({DAY|HOUR|DOW|DOY} FROM {instant})
        EXTRACT({HOUR|MINUTE|SECOND} FROM {clock})
        EXTRACT({DAY|HOUR|MINUTE|SECOND|MILLISECOND} FROM INTERVAL '{0|1|-2} 03:04:05.678' DAY TO SECOND)
        EXTRACT({YEAR|MONTH} FROM INTERVAL '{0-11|1-2|-3-4}' YEAR TO MONTH)
        {YEAR|QUARTER|MONTH|WEEK|DAYOFYEAR|DAYOFMONTH|DAYOFWEEK|HOUR|MINUTE|SECOND}({time})
        {YEAR|MONTH|DAYOFMONTH|HOUR|MINUTE|DAYOFWEEK|WEEK}({instant})
        UNIX_TIMESTAMP(DATE_FORMAT({time}, 'yyyy-MM-dd HH:mm:ss'))
        UNIX_TIMESTAMP(DATE_FORMAT({time}, 'dd.MM.yyyy'), 'dd.MM.yyyy')
        INET_ATON({'10.0.5.9'|'1.2'|'x'})
    """,
    "decimal": """
        {decimal} {+|-|*} {decimal}
        {decimal} {+|-|*} {int}
        {decimal} {+|-|*} {long}
        {decimal} / NULLIF({m|big}, 0)
        {decimal} / NULLIF({v|id}, 0)
        {int} / NULLIF({m|big}, 0)
        MOD({decimal}, {3|1.5|0.07})
        ROUND({decimal}, {-1|0|1|5})
        TRUNCATE({decimal}, {-1|0|1})
        {FLOOR|CEIL|ABS|SIGN|-}({decimal})
        CAST({int} AS DECIMAL({6, 1|10, 0|38, 18|5, 3|1, 1}))
        CAST({long} AS DECIMAL({19, 0|20, 2|5, 3}))
        CAST({decimal} AS DECIMAL({6, 1|10, 0|38, 18|5, 3|38, 38}))
        CAST({finite} AS DECIMAL({6, 1|10, 0|38, 18|5, 3}))
        TRY_CAST(CAST({m|id} AS STRING) AS DECIMAL({12, 2|38, 10}))
    """,
    "double": """
        {double} {+|-|*|/} {double}
        {double} {+|-|*|/} {decimal}
        {double} {+|-|*} {int}
        ROUND({finite}, {0|1|2|-1})
        {FLOOR|CEIL|ABS|SIGN|-|SQRT|EXP|LN|LOG10|LOG2|SIN|COS|TAN|ATAN|TANH|DEGREES|RADIANS}({double})
        {SQRT|LN|LOG10|COT}({int})
        SQRT({decimal})
        POWER({double}, {2|0.5|-1})
        POWER({int}, {int})
        LOG(2, {double})
        ATAN2({double}, {double})
        TRY_CAST({text} AS DOUBLE)
        CAST({int} AS DOUBLE)
        CAST({long} AS DOUBLE)
        CAST({decimal} AS DOUBLE)
        CAST(CAST({w|v} AS FLOAT) AS DOUBLE)
        CAST(CAST({m|big} AS FLOAT) AS DOUBLE)
        CAST(f {+|-|*} {int} AS DOUBLE)
        CAST(CAST({double} AS FLOAT) AS DOUBLE)
        RAND({int})
        PI() * {int}
        PI
    """,
    "bool": """
        {int} {=|<>|<|>=} {long}
        {int} {=|<>|<|>=} {decimal}
        {decimal} {=|<>|<|>=|IS DISTINCT FROM} {decimal}
        {double} {=|<>|<|>=} {int}
        {text} {=|<>|<|>=|IS DISTINCT FROM|IS NOT DISTINCT FROM} {text}
        {time} {=|<>|<|>=|IS DISTINCT FROM} {time}
        {instant} {=|<|>=} {instant}
        {date} {=|<>|<|>=} {date}
        {time} {<|>=|=} {'2026-03-15'|'2026-03-15 00:00:10'|'2024-02-29 12:30:45.678'}
        {date} {<|=|>=} '2026-03-15'
        {clock} {<|>=} TIME '12:30:00'
        {text} {LIKE|NOT LIKE} {'a%'|'%1'|'_b%'|'%'|''}
        {text} LIKE {'%,%'|'a!%%'|'%.5_'|'A%'} ESCAPE '!'
        {text} SIMILAR TO '[a-c]+'
        REGEXP({text}, '^[0-9. ]+$')
        {IS_DIGIT|IS_ALPHA|IS_DECIMAL}({text})
        {STARTSWITH|ENDSWITH}({text}, {text})
        {int} {BETWEEN|NOT BETWEEN|BETWEEN SYMMETRIC} {int} AND {int}
        {time} BETWEEN {time} AND {time}
        {int} {IN|NOT IN} (1, 3, {5|CAST(NULL AS INT)})
        {text} {IN|NOT IN} ('a', 'B', 'abc')
        ({bool} {AND|OR} {bool})
        NOT ({bool})
        ({bool}) IS {TRUE|NOT TRUE|FALSE|NOT FALSE|UNKNOWN|NOT NULL}
        {bool} = {bool}
        CAST({int} AS BOOLEAN)
        TRY_CAST({text} AS BOOLEAN)
        JSON_EXISTS(js, {'$.a'|'$.c[2]'|'$.x.y'})
        js IS {JSON|JSON OBJECT|JSON ARRAY|JSON SCALAR|NOT JSON}
        ARRAY_CONTAINS({array}, {int})
        ({time}, {time}) OVERLAPS ({time}, {time})
        ({time}, INTERVAL '{1|-1}' {DAY|MONTH}) OVERLAPS ({time}, INTERVAL '1' HOUR)
        ({date}, INTERVAL '1' DAY) OVERLAPS ({date}, {date})
    """,
    "date": """
        CAST({time} AS DATE)
        CAST({instant} AS DATE)
        TRY_CAST(CAST({date} AS STRING) AS DATE)
        TO_DATE(CAST({date} AS STRING))
        TO_DATE(DATE_FORMAT({time}, 'dd/MM/yyyy'), 'dd/MM/yyyy')
        ({date} {+|-} INTERVAL '{1|13}' {DAY|MONTH|YEAR})
        {FLOOR|CEIL}({date} TO {MONTH|YEAR|QUARTER})
        TIMESTAMPADD({DAY|MONTH|YEAR}, {int} % 1000, {date})
    """,
    "clock": """
        CAST({time} AS TIME)
        CAST(CAST({time} AS TIME(3)) AS TIME)
        CAST({instant} AS TIME)
        ({clock} {+|-} INTERVAL '{1|90}' {SECOND|MINUTE|HOUR})
        TRY_CAST(CAST({clock} AS STRING) AS TIME)
    """,
    "time": """
        CAST({instant} AS TIMESTAMP(3))
        CAST({date} AS TIMESTAMP(3))
        CAST({time} AS TIMESTAMP({0|1|2|3|4|5|6|7|8|9}))
        ({time} {+|-} INTERVAL '{1|90}' {SECOND|MINUTE|HOUR|DAY})
        ({time} {+|-} INTERVAL '{1|13}' {MONTH|YEAR})
        ({time} {+|-} INTERVAL '1 02:03:04' DAY TO SECOND)
        FLOOR({time} TO {SECOND|MINUTE|HOUR|DAY|WEEK|MONTH|QUARTER|YEAR|DECADE|CENTURY})
        CEIL(CAST({time} AS TIMESTAMP(3)) TO {SECOND|MINUTE|HOUR|MONTH|YEAR})
        TIMESTAMPADD({SECOND|MINUTE|HOUR|DAY|WEEK|MONTH|QUARTER|YEAR}, {-13|1|100}, {time})
        TIMESTAMPADD({SECOND|HOUR|MONTH}, {int} % 100, {time})
        TO_TIMESTAMP(DATE_FORMAT({time}, 'yyyy-MM-dd HH:mm:ss'))
        TO_TIMESTAMP(DATE_FORMAT({time}, 'dd/MM/yyyy HH:mm'), 'dd/MM/yyyy HH:mm')
        TRY_CAST(CAST({time} AS STRING) AS TIMESTAMP({0|3|6}))
    """,
    "instant": """
        CAST({time} AS TIMESTAMP_LTZ(3))
        CAST({date} AS TIMESTAMP_LTZ(3))
        CAST(CAST({instant} AS STRING) AS TIMESTAMP_LTZ(3))
        ({instant} {+|-} INTERVAL '1' {SECOND|HOUR|DAY|MONTH|YEAR})
        FLOOR({instant} TO {SECOND|MINUTE|HOUR|DAY|MONTH|YEAR})
        TIMESTAMPADD({SECOND|HOUR|DAY|MONTH}, {1|-5}, {instant})
        TO_TIMESTAMP_LTZ({id * 100000|1774749600}, {0|3})
        TO_TIMESTAMP_LTZ(id * {1.5|0.25}E0, 3)
    """,
    "array": """
        ARRAY_{DISTINCT|REVERSE|SORT}({array})
        ARRAY_{CONCAT|UNION|INTERSECT|EXCEPT}({array}, {array})
        ARRAY_{APPEND|PREPEND|REMOVE}({array}, {int})
        ARRAY_SLICE({array}, {-2|0|1|2}, {-1|1|3|9})
        ARRAY_SORT({array}, {TRUE|FALSE}, {TRUE|FALSE})
        ARRAY_SORT(MAP_VALUES(mp))
        ARRAY[{int}, {int}, {int}]
    """,
    "texts": """
        ARRAY_{DISTINCT|REVERSE|SORT}({texts})
        ARRAY_{CONCAT|UNION|EXCEPT}({texts}, {texts})
        ARRAY_APPEND({names|SPLIT(s, ',')}, {text})
        SPLIT({text}, {','|' '|''})
        REGEXP_EXTRACT_ALL({text}, '[a-z]')
        ARRAY_SORT(MAP_KEYS(mp))
        ARRAY[{text}, {text}]
    """,
}

#: For expressions of every kind `same`, and one for those that are no arrays.
ANY = """
    CASE WHEN {bool} THEN {same} ELSE {same} END
    CASE WHEN {bool} THEN {same} END
    CASE {int} WHEN 1 THEN {same} WHEN 3 THEN {same} ELSE {same} END
    COALESCE({same}, {same})
    NULLIF({same}, {same})
"""
IF = "IF({bool}, {same}, {same})"

ZONES = ["Europe/Berlin", "America/New_York", "Asia/Kolkata", "UTC"]


def choices(templates: str) -> list[str]:
    return [line.strip() for line in templates.strip().splitlines()]


GROWING = {kind: choices(templates) for kind, templates in TEMPLATES.items()}


def expression(r: random.Random, kind: str, depth: int) -> str:
    if depth == 0 or kind not in GROWING or r.random() < 0.1:
        return r.choice(LEAVES[kind])
    common = choices(ANY) if kind in ("array", "texts") else [IF, *choices(ANY)]
    template = r.choice(common if r.random() < 0.08 else GROWING[kind]).replace("{same}", f"{{{kind}}}")

    def filled(hole: re.Match[str]) -> str:
        name = hole.group(1)
        return expression(r, name, depth - 1) if name in LEAVES else r.choice(name.split("|"))

    made = re.sub(r"\{([^{}]+)\}", filled, template)
    return f"({made})" if re.match(r"\{\w+\} |- |NOT ", template) else made


def query(r: random.Random) -> Query:
    columns = tuple(expression(r, kind, r.choice([1, 1, 2, 2, 3])) for kind in r.choices(list(GROWING), k=30))
    return expressions(columns, options=f"SET 'table.local-time-zone' = '{r.choice(ZONES)}';\n")


def row(r: random.Random, number: int) -> dict[str, object]:
    def maybe(value: object) -> object:
        return None if r.random() < 0.15 else value

    def whole(bits: int) -> int:
        return r.choice([r.randrange(7), r.randrange(7), -1, 2 ** (bits - 1) - 1, -(2 ** (bits - 1)), r.randrange(100)])

    start = r.choice([datetime.datetime(2026, 3, 14, 23, 59, 30), datetime.datetime(2024, 2, 29, 12, 30, 45)])
    time = start + datetime.timedelta(milliseconds=r.choice([0, 678, 30_000, 31 * 86_400_000]))
    texts = ["a", "b", "B", "", "ab", "a1b22", " x ", "3", "-7.50", "1e3", "true", "a,b", "äß€", "2024-02-29", "300"]
    documents = ['{"a":1,"b":"x","c":[1,2,3],"x":{"y":null}}', '{"a":1.50,"c":[]}', "[1]", "no", '{"a":"q\\"","x":true}']
    return {
        "id": number,
        "k": maybe(r.choice("aabc")),
        "s": maybe(r.choice(texts)),
        "js": maybe(r.choice(documents)),
        "i1": maybe(whole(8)),
        "i2": maybe(whole(16)),
        "v": maybe(whole(32)),
        "w": maybe(r.choice([whole(64), 1774749600, 1774749600000])),
        "f": maybe(r.choice([0.1, 2.5, -3.75, 1e10, 16777216.0])),
        "d": maybe(r.choice([0.0, 0.1, 2.5, -3.5, 1e-5, 123456.789, 1e20, 5e9])),
        "m": maybe(r.choice([0, 0.25, 12.34, -99999999.99, 10.1])),
        "big": maybe(r.choice(["0.000000000000000001", "12345678901234567890.5", "-2.5", "3"])),
        "b": maybe(r.random() < 0.5),
        "dt": maybe(r.choice(["2024-02-29", "2026-03-31", "1999-12-31", "2000-01-01"])),
        "tm": maybe(r.choice(["00:00:00", "12:30:45", "23:59:59"])),
        "ts": maybe(time.isoformat(" ", "milliseconds")),
        "fine": maybe(time.isoformat(" ", "milliseconds") + "789"),
        "lz": maybe(r.choice(["2026-03-29 00:59:59.5Z", "2026-03-29 01:00:00Z", "2026-10-25 00:30:00Z", "2024-02-29 23:00:00Z"])),
        "ar": maybe([maybe(r.randrange(5)) for _ in range(r.randrange(5))]),
        "names": maybe([maybe(r.choice(["a", "b", "", "a b"])) for _ in range(r.randrange(4))]),
        "mp": maybe({name: maybe(r.randrange(5)) for name in "abc" if r.random() < 0.6}),
    }


def files(r: random.Random) -> dict[str, str]:
    return {"input.ndjson": lines([row(r, number + 1) for number in range(6)])}
