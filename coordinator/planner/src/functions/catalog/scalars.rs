//! The scalar functions, by section of the manual.

use super::entry::{FunctionEntry, functions};

pub const FUNCTIONS: &[FunctionEntry] = functions! {
    "strings" {
        "UPPER(s), UCASE(s)": "Converts to uppercase", "UPPER('pump')" => "PUMP";
        "LOWER(s), LCASE(s)": "Converts to lowercase", "LOWER('Pump')" => "pump";
        "INITCAP(s)": "Capitalizes each word", "INITCAP('north hall')" => "North Hall";
        "TRIM(s), BTRIM(s [, characters])": "Removes leading and trailing spaces; also `TRIM(LEADING 'x' FROM s)`",
            "TRIM('  a ')" => "a";
        "LTRIM(s [, characters])": "Removes leading spaces or `characters`", "LTRIM('  a')" => "a";
        "RTRIM(s [, characters])": "Removes trailing spaces or `characters`", "RTRIM('a  ')" => "a";
        "LPAD(s, length, pad)": "Left-pads or truncates to the length", "LPAD('7', 3, '0')" => "007";
        "RPAD(s, length, pad)": "Right-pads or truncates to the length", "RPAD('ab', 4, '.')" => "ab..";
        "LEFT(s, length)": "The leftmost characters", "LEFT('line-3', 4)" => "line";
        "RIGHT(s, length)": "The rightmost characters", "RIGHT('line-3', 1)" => "3";
        "SUBSTRING(s, start [, length]), SUBSTR(s, start [, length])":
            "A substring; a negative start counts from the end. Also `SUBSTRING(s FROM 2 FOR 3)`",
            "SUBSTRING('line-3', 6)" => "3";
        "OVERLAY(s PLACING new FROM start [FOR length])": "Replaces the substring at a position",
            "OVERLAY('line-3' PLACING '4' FROM 6)" => "line-4";
        "REPLACE(s, old, new)":
            "Replaces all occurrences of `old`. An empty `old` occurs before and after every character",
            "REPLACE('a-b-c', '-', '/')" => "a/b/c";
        "TRANSLATE(s, from, to)": "Replaces each character in `from` with the corresponding character in `to`",
            "TRANSLATE('1.234,5', '.,', ',.')" => "1,234.5";
        "REVERSE(s)": "Reverses the string", "REVERSE('abc')" => "cba";
        "REPEAT(s, n)": "Repeats the string n times", "REPEAT('ab', 3)" => "ababab";
        "CONCAT(s, …)": "Concatenates strings; NULL if any argument is NULL. Also `a || b`",
            "CONCAT('a', 'b', 'c')" => "abc";
        "CONCAT_WS(separator, s, …)": "Concatenates with a separator, skipping NULLs",
            "CONCAT_WS('/', 'plant-a', NULL, 'line-3')" => "plant-a/line-3";
        "SPLIT_INDEX(s, delimiter, n)": "Splits and returns part n (zero-based); NULL if out of range",
            "SPLIT_INDEX('plant-a/line-3', '/', 1)" => "line-3";
        "SPLIT(s, delimiter)": "Splits into an array", "SPLIT('a;b;c', ';')" => r#"["a","b","c"]"#;
        "STR_TO_MAP(s [, pairs, keys])":
            "Parses key-value pairs into a map. The regular expression `pairs` (default `,`) separates pairs; `keys` \
             (default `=`) separates a key from its value", "STR_TO_MAP('a=1,b=2')" => r#"{"a":"1","b":"2"}"#;
        "ELT(n, s, …)": "The nth string argument", "ELT(2, 'off', 'on')" => "on";
        "INSTR(s, part [, from [, which]])":
            "Position of a substring, with optional start position and occurrence number",
            "INSTR('a-b-c', '-', 1, 2)" => "4";
        "LOCATE(part, s [, from])": "Position of a substring, with optional start position",
            "LOCATE('-', 'line-3')" => "5";
        "STARTSWITH(s, start)": "Tests for a prefix", "STARTSWITH('line-3', 'line')" => "TRUE";
        "ENDSWITH(s, end)": "Tests for a suffix", "ENDSWITH('a.csv', '.csv')" => "TRUE";
        "CHAR_LENGTH(s), CHARACTER_LENGTH(s)": "Number of characters", "CHAR_LENGTH('21 °C')" => "5";
        "ASCII(s)": "Numeric code of the first character", "ASCII('A')" => "65";
        "CHR(n)": "The character with code n modulo 256", "CHR(65)" => "A";
        "IS_ALPHA(s)": "Whether the string contains only letters", "IS_ALPHA('abc')" => "TRUE";
        "IS_DIGIT(s)": "Whether the string contains only digits", "IS_DIGIT('12a')" => "FALSE";
        "IS_DECIMAL(s)": "Whether the string is a number", "IS_DECIMAL('12.5')" => "TRUE";
        "PRINTF(format, value, …)": "Formats values like Java's Formatter", "PRINTF('%05.1f °C', 21.456)" => "021.5 °C";
    }

    "regular expressions" {
        "REGEXP(s, pattern)": "Whether any substring matches", "REGEXP('line-3', '[0-9]')" => "TRUE";
        "REGEXP_EXTRACT(s, pattern [, group])": "The first match or one of its capture groups; NULL if nothing matches",
            "REGEXP_EXTRACT('plant=a,line=3', 'line=([0-9]+)', 1)" => "3";
        "REGEXP_EXTRACT_ALL(s, pattern [, group])":
            "A capture group (default 1) from every match; 0 selects the entire match",
            "REGEXP_EXTRACT_ALL('3 of 12', '[0-9]+', 0)" => r#"["3","12"]"#;
        "REGEXP_REPLACE(s, pattern, new)": "Replaces all matches", "REGEXP_REPLACE('a1b22', '[0-9]+', '#')" => "a#b#";
        "REGEXP_SUBSTR(s, pattern)": "The first matching substring", "REGEXP_SUBSTR('pump 12', '[0-9]+')" => "12";
        "REGEXP_COUNT(s, pattern)": "Number of matches", "REGEXP_COUNT('a1b22', '[0-9]+')" => "2";
        "REGEXP_INSTR(s, pattern)": "Position of the first match; 0 if nothing matches",
            "REGEXP_INSTR('pump 12', '[0-9]+')" => "6";
    }

    "arithmetic" {
        "ABS(x)": "Absolute value", "ABS(-1.5)" => "1.5";
        "SIGN(x)": "The sign: -1, 0 or 1", "SIGN(-1.5)" => "-1.0";
        "MOD(a, b)": "Remainder of `a / b`", "MOD(17, 5)" => "2";
        "ROUND(x [, digits])": "Rounds to the nearest value; ties round to the larger absolute value",
            "ROUND(21.456, 1)" => "21.5";
        "TRUNCATE(x [, digits])": "Truncates toward zero", "TRUNCATE(21.456, 1)" => "21.4";
        "FLOOR(x)": "Rounds down to an integer", "FLOOR(-1.5)" => "-2";
        "CEIL(x), CEILING(x)": "Rounds up to an integer", "CEIL(1.2)" => "2";
        "SQRT(x)": "Square root", "SQRT(9)" => "3.0";
        "POWER(x, y)": "x to the power of y", "POWER(2, 10)" => "1024.0";
        "EXP(x)": "e to the power of x", "EXP(0)" => "1.0";
        "LN(x)": "Natural logarithm", "LN(1)" => "0.0";
        "LOG(x), LOG(base, x)": "Natural logarithm, or logarithm to the given base", "LOG(2, 8)" => "3.0";
        "LOG2(x)": "Base-2 logarithm", "LOG2(8)" => "3.0";
        "LOG10(x)": "Base-10 logarithm", "LOG10(1000)" => "3.0";
        "E()": "Euler's number, 2.718…", "ROUND(E(), 3)" => "2.718";
        "PI()": "Pi, 3.141…", "ROUND(PI(), 3)" => "3.142";
        "SIN(x)": "Sine; angles are in radians", "SIN(0)" => "0.0";
        "COS(x)": "Cosine", "COS(0)" => "1.0";
        "TAN(x)": "Tangent", "TAN(0)" => "0.0";
        "COT(x)": "Cotangent", "ROUND(COT(1), 3)" => "0.642";
        "SINH(x)": "Hyperbolic sine", "SINH(0)" => "0.0";
        "COSH(x)": "Hyperbolic cosine", "COSH(0)" => "1.0";
        "TANH(x)": "Hyperbolic tangent", "TANH(0)" => "0.0";
        "ASIN(x)": "Arc sine", "ASIN(0)" => "0.0";
        "ACOS(x)": "Arc cosine", "ACOS(1)" => "0.0";
        "ATAN(x)": "Arc tangent", "ATAN(0)" => "0.0";
        "ATAN2(y, x)": "Angle of the point (x, y)", "ROUND(ATAN2(1, 1), 3)" => "0.785";
        "DEGREES(x)": "Converts radians to degrees", "ROUND(DEGREES(PI()), 0)" => "180.0";
        "RADIANS(x)": "Converts degrees to radians", "ROUND(RADIANS(180), 3)" => "3.142";
        "RAND([seed])": "A random number between 0 and 1; a seed makes the sequence repeatable";
        "RAND_INTEGER([seed,] bound)": "A random integer from 0 to the bound (exclusive)";
    }

    "conditionals and casts" {
        "IF(condition, a, b)": "`a` if the condition is true, otherwise `b`", "IF(90 > 80, 'hot', 'fine')" => "hot";
        "COALESCE(a, b, …)": "The first non-NULL argument", "COALESCE(NULL, 'none')" => "none";
        "IFNULL(a, b), NVL(a, b)": "`b` if `a` is NULL, otherwise `a`", "IFNULL(CAST(NULL AS INT), 0)" => "0";
        "NULLIF(a, b)": "NULL if the arguments are equal, otherwise `a`", "NULLIF(-999, -999)" => "NULL";
        "GREATEST(a, b, …)": "The largest argument; NULL if any argument is NULL", "GREATEST(3, 7, 5)" => "7";
        "LEAST(a, b, …)": "The smallest argument; NULL if any argument is NULL", "LEAST(3, 7, 5)" => "3";
        "BETWEEN SYMMETRIC": "`x BETWEEN SYMMETRIC a AND b` accepts the bounds in either order",
            "5 BETWEEN SYMMETRIC 9 AND 1" => "TRUE";
        "TYPEOF(x)": "Name of the argument's type", "TYPEOF(1.5)" => "DECIMAL(2, 1) NOT NULL";
    }

    "date and time" {
        "TO_TIMESTAMP(s [, pattern])": "Parses a TIMESTAMP; NULL if invalid",
            "TO_TIMESTAMP('14.03.2026 07:00', 'dd.MM.yyyy HH:mm')" => "2026-03-14 07:00:00.000";
        "TO_TIMESTAMP_LTZ(n [, digits])": "Converts epoch seconds (`digits` 0) or milliseconds (3); warns of mix-ups",
            "TO_TIMESTAMP_LTZ(1773471600, 0)" => "2026-03-14 07:00:00.000Z";
        "TO_TIMESTAMP_LTZ(s [, pattern [, zone]])":
            "Parses a TIMESTAMP_LTZ; NULL if invalid. A string without its own time zone is in `zone`, by default UTC",
            "TO_TIMESTAMP_LTZ('14/Mar/2026:08:00:00 +0100', 'dd/MMM/yyyy:HH:mm:ss Z')" => "2026-03-14 07:00:00.000Z";
        "TO_DATE(s [, pattern])": "Parses a DATE; NULL if invalid", "TO_DATE('2026-03-14')" => "2026-03-14";
        "DATE_FORMAT(ts, pattern)": "Formats a timestamp as a string",
            "DATE_FORMAT(TIMESTAMP '2026-03-14 07:05:00', 'HH:mm')" => "07:05";
        "UNIX_TIMESTAMP([ts], [s, pattern])":
            "Epoch seconds of the timestamp `ts`, or of the string `s` parsed with `pattern`; without arguments, of \
             the current time", "UNIX_TIMESTAMP('2026-03-14 07:00:00')" => "1773471600";
        "FROM_UNIXTIME(seconds [, pattern])": "Formats epoch seconds as local time",
            "FROM_UNIXTIME(1773471600)" => "2026-03-14 07:00:00";
        "CONVERT_TZ(s, from, to)": "Converts a timestamp string between time zones",
            "CONVERT_TZ('2026-03-14 07:00:00', 'UTC', 'Europe/Oslo')" => "2026-03-14 08:00:00";
        "YEAR(ts)": "The year", "YEAR(DATE '2026-03-14')" => "2026";
        "QUARTER(ts)": "Quarter, 1 to 4", "QUARTER(DATE '2026-03-14')" => "1";
        "MONTH(ts)": "Month, 1 to 12", "MONTH(DATE '2026-03-14')" => "3";
        "WEEK(ts)": "ISO 8601 week number", "WEEK(DATE '2026-03-14')" => "11";
        "DAYOFYEAR(ts)": "Day of the year, 1 to 366", "DAYOFYEAR(DATE '2026-03-14')" => "73";
        "DAYOFMONTH(ts)": "Day of the month, 1 to 31", "DAYOFMONTH(DATE '2026-03-14')" => "14";
        "DAYOFWEEK(ts)": "Weekday, 1 (Sunday) to 7", "DAYOFWEEK(DATE '2026-03-14')" => "7";
        "HOUR(ts)": "Hour, 0 to 23", "HOUR(TIMESTAMP '2026-03-14 07:05:09')" => "7";
        "MINUTE(ts)": "Minute, 0 to 59", "MINUTE(TIMESTAMP '2026-03-14 07:05:09')" => "5";
        "SECOND(ts)": "Second, 0 to 59", "SECOND(TIMESTAMP '2026-03-14 07:05:09')" => "9";
        "FLOOR(ts TO unit)": "Rounds down to the unit",
            "FLOOR(TIMESTAMP '2026-03-14 07:05:09' TO HOUR)" => "2026-03-14 07:00:00.000";
        "CEIL(ts TO unit)": "Rounds up to the unit",
            "CEIL(TIMESTAMP '2026-03-14 07:05:09' TO HOUR)" => "2026-03-14 08:00:00.000";
        "TIMESTAMPADD(unit, n, ts)": "Adds n units to a timestamp",
            "TIMESTAMPADD(DAY, 2, TIMESTAMP '2026-03-14 07:00:00')" => "2026-03-16 07:00:00.000";
        "TIMESTAMPDIFF(unit, a, b)":
            "Number of complete units from `a` to `b`, as an INT, which overflows at 24.8 days in milliseconds. \
             From SECOND up, fractions of a millisecond are ignored",
            "TIMESTAMPDIFF(MINUTE, TIMESTAMP '2026-03-14 07:00:00', TIMESTAMP '2026-03-14 08:30:00')" => "90";
        "CURRENT_WATERMARK(ts)": "The current [watermark](../guides/event-time.md); NULL before the first watermark";
        "CURRENT_TIMESTAMP, CURRENT_ROW_TIMESTAMP(), NOW()": "The current time, as TIMESTAMP_LTZ";
        "PROCTIME()": "The current time; as a computed column, declares a processing-time attribute";
        "LOCALTIMESTAMP, LOCALTIME, CURRENT_TIME, CURRENT_DATE":
            "The current time or date in the [local time zone](../guides/event-time.md#time-zones)";
    }

    "json" {
        "JSON_VALUE(s, path)":
            "Extracts a scalar as a string. Supports `RETURNING INT`, and `NULL`, `ERROR` or `DEFAULT x` with `ON \
             EMPTY` and `ON ERROR`", r#"JSON_VALUE('{"t": 21.5}', '$.t')"# => "21.5";
        "JSON_QUERY(s, path)":
            "Extracts an object or array as JSON. `WITH WRAPPER` wraps the result in an array. `RETURNING \
             ARRAY<STRING>` returns the items, for `UNNEST`", r#"JSON_QUERY('{"a": [1, 2]}', '$.a')"# => "[1,2]";
        "JSON_EXISTS(s, path)": "Whether the path exists", r#"JSON_EXISTS('{"a": 1}', '$.b')"# => "FALSE";
        "IS JSON": "Validates JSON: `s IS JSON`, `IS JSON OBJECT`, `ARRAY`, `SCALAR`, and `IS NOT JSON`",
            r#"'{"a": 1}' IS JSON OBJECT"# => "TRUE";
        "JSON_OBJECT(key VALUE x, …)":
            "Builds a JSON object; `NULL ON NULL` keeps NULL values, `ABSENT ON NULL` omits them",
            "JSON_OBJECT('pump' VALUE 7, 'hot' VALUE TRUE)" => r#"{"hot":true,"pump":7}"#;
        "JSON_ARRAY(x, …)": "Builds a JSON array; omits NULLs unless `NULL ON NULL` is specified",
            "JSON_ARRAY(1, 'a')" => r#"[1,"a"]"#;
        "JSON_STRING(x)": "Serializes a value as JSON", "JSON_STRING(ARRAY[1, 2])" => "[1,2]";
        "JSON(s)": "Embeds a string as raw JSON in JSON_OBJECT or JSON_ARRAY",
            r#"JSON_ARRAY(JSON('{"a": 1}'))"# => r#"[{"a":1}]"#;
        "JSON_QUOTE(s)": "Quotes and escapes a string as JSON", r#"JSON_QUOTE('a"b')"# => r#""a\"b""#;
        "JSON_UNQUOTE(s)": "Unquotes and unescapes a JSON string", r#"JSON_UNQUOTE('"a"')"# => "a";
        "PARSE_JSON(s)": "Parses a VARIANT, accessed as `v['key']` or `v[1]`. Fails on invalid JSON",
            r#"PARSE_JSON('{"a": [5, 6]}')['a'][1]"# => "5";
        "TRY_PARSE_JSON(s)": "Parses JSON into a VARIANT; returns NULL for invalid JSON",
            "TRY_PARSE_JSON('{')" => "NULL";
    }

    "encoding, hashes and urls" {
        "HEX(x)": "Encodes an integer, string or bytes as hexadecimal", "HEX(255)" => "FF";
        "UNHEX(s)": "Decodes hexadecimal digits to bytes", "DECODE(UNHEX('6162'), 'UTF-8')" => "ab";
        "BIN(n)": "Binary representation of an integer", "BIN(5)" => "101";
        "TO_BASE64(s)": "Encodes a string or bytes as Base64", "TO_BASE64('abc')" => "YWJj";
        "FROM_BASE64(s)": "Decodes Base64 to a string", "FROM_BASE64('YWJj')" => "abc";
        "ENCODE(s, charset)": "Encodes a string as bytes",
            "HEX(DECODE(ENCODE('é', 'UTF-8'), 'ISO-8859-1'))" => "C383C2A9";
        "DECODE(bytes, charset)": "Decodes bytes to a string", "DECODE(x'616263', 'UTF-8')" => "abc";
        "MD5(s)": "MD5 hash, in hexadecimal", "MD5('a')" => "0cc175b9c0f1b6a831c399e269772661";
        "SHA1(s)": "SHA-1 hash, in hexadecimal", "SHA1('a')" => "86f7e437faa5a7fce15d1ddcb9eaeaea377667b8";
        "SHA2(s, bits)": "SHA-2 hash with 224, 256, 384 or 512 bits", "LEFT(SHA2('a', 256), 16)" => "ca978112ca1bbdca";
        "SHA224(s), SHA256(s), SHA384(s), SHA512(s)": "SHA-2 hash of the named length",
            "LEFT(SHA256('a'), 16)" => "ca978112ca1bbdca";
        "HASH_CODE(s)": "Deterministic integer hash of a string", "HASH_CODE('a')" => "97";
        "UUID()": "A random UUID";
        "INET_ATON(s)": "Converts an IPv4 address to a number", "INET_ATON('10.0.0.1')" => "167772161";
        "INET_NTOA(n)": "Converts a number to an IPv4 address", "INET_NTOA(167772161)" => "10.0.0.1";
        "PARSE_URL(url, part [, key])":
            "Extracts `HOST`, `PATH`, `QUERY`, `REF`, `PROTOCOL`, `FILE`, `AUTHORITY` or `USERINFO`; `key` selects \
             one query parameter", "PARSE_URL('http://a.example/x?line=3', 'QUERY', 'line')" => "3";
        "URL_ENCODE(s)": "URL-encodes a string", "URL_ENCODE('a b/c')" => "a+b%2Fc";
        "URL_DECODE(s)": "Decodes a URL-encoded string", "URL_DECODE('a+b%2Fc')" => "a b/c";
    }

    "arrays" {
        "CARDINALITY(a)": "Number of elements in an array or map", "CARDINALITY(ARRAY[5, 6, 7])" => "3";
        "ELEMENT(a)": "The array's only element; fails if there are several", "ELEMENT(ARRAY[5])" => "5";
        "ARRAY_CONTAINS(a, x)": "Whether the array contains x", "ARRAY_CONTAINS(ARRAY[1, 2], 2)" => "TRUE";
        "ARRAY_POSITION(a, x)": "Position of x; 0 if not found", "ARRAY_POSITION(ARRAY['a', 'b'], 'b')" => "2";
        "ARRAY_APPEND(a, x)": "Appends x", "ARRAY_APPEND(ARRAY[1, 2], 3)" => "[1,2,3]";
        "ARRAY_PREPEND(a, x)": "Prepends x", "ARRAY_PREPEND(ARRAY[1, 2], 0)" => "[0,1,2]";
        "ARRAY_REMOVE(a, x)": "Removes all occurrences of x", "ARRAY_REMOVE(ARRAY[1, 2, 1], 1)" => "[2]";
        "ARRAY_CONCAT(a, b, …)": "Concatenates arrays", "ARRAY_CONCAT(ARRAY[1], ARRAY[2, 3])" => "[1,2,3]";
        "ARRAY_DISTINCT(a)": "Removes duplicates", "ARRAY_DISTINCT(ARRAY[1, 2, 1])" => "[1,2]";
        "ARRAY_UNION(a, b)": "Elements in either array, without duplicates",
            "ARRAY_UNION(ARRAY[1, 2], ARRAY[2, 3])" => "[1,2,3]";
        "ARRAY_INTERSECT(a, b)": "Elements in both arrays", "ARRAY_INTERSECT(ARRAY[1, 2], ARRAY[2, 3])" => "[2]";
        "ARRAY_EXCEPT(a, b)": "Elements only in the first array", "ARRAY_EXCEPT(ARRAY[1, 2], ARRAY[2, 3])" => "[1]";
        "ARRAY_JOIN(a, delimiter [, null])":
            "Joins the elements into a string; skips NULLs unless a replacement is given",
            "ARRAY_JOIN(ARRAY['a', 'b'], ', ')" => "a, b";
        "ARRAY_MAX(a)": "The largest element", "ARRAY_MAX(ARRAY[3, 7, 5])" => "7";
        "ARRAY_MIN(a)": "The smallest element", "ARRAY_MIN(ARRAY[3, 7, 5])" => "3";
        "ARRAY_REVERSE(a)": "Reverses the array", "ARRAY_REVERSE(ARRAY[1, 2, 3])" => "[3,2,1]";
        "ARRAY_SLICE(a, from [, to])": "A subarray; negative positions count from the end",
            "ARRAY_SLICE(ARRAY[1, 2, 3, 4], 2, 3)" => "[2,3]";
        "ARRAY_SORT(a [, ascending [, nulls first]])": "Sorts the array", "ARRAY_SORT(ARRAY[3, 1, 2])" => "[1,2,3]";
    }

    "waveforms" {
        "SAMPLES(bytes, encoding)": "Decodes bytes into an unscaled `ARRAY<FLOAT>`; NULL if bytes are left over",
            "SAMPLES(FROM_HEX('FEFF0100'), 's16le')" => "[-2.0,1.0]";
        "ARRAY_SUM(a)": "Sum", "ARRAY_SUM(ARRAY[1, 2])" => "3.0";
        "ARRAY_AVG(a)": "Mean", "ARRAY_AVG(ARRAY[1, 2])" => "1.5";
        "ARRAY_RMS(a)": "Root mean square, including the mean", "ARRAY_RMS(ARRAY[1, 7])" => "5.0";
        "ARRAY_STDDEV_POP(a)": "Population standard deviation: the RMS around the mean",
            "ARRAY_STDDEV_POP(ARRAY[1, 7])" => "3.0";
        "ARRAY_STDDEV_SAMP(a)": "Sample standard deviation", "ARRAY_STDDEV_SAMP(ARRAY[1, 2, 3])" => "1.0";
        "ARRAY_SKEWNESS(a)": "Skewness, without a correction for samples", "ARRAY_SKEWNESS(ARRAY[1, 7])" => "0.0";
        "ARRAY_KURTOSIS(a)": "Excess kurtosis, without a correction for samples: 0 for normal noise",
            "ARRAY_KURTOSIS(ARRAY[1, 7])" => "-2.0";
        "FFT_MAGNITUDE(a)": "The amplitudes of the bins 0 to n/2, without a window: a sine wave of amplitude 1 gives 1",
            "FFT_MAGNITUDE(ARRAY[4, 2])" => "[3.0,1.0]";
        "BAND_RMS(a, rate, from, to)": "RMS of a band in Hz, without the mean; Hann window, corrected for power",
            "ROUND(BAND_RMS(ARRAY[0, 1, 0, -1, 0, 1, 0, -1], 8, 1, 3), 3)" => "0.707";
        "ENVELOPE(a, rate, from, to)":
            "The envelope of a band, by the Hilbert transform: a waveform of the same length",
            "ENVELOPE(ARRAY[0, 1, 0, -1], 4, 1, 1)" => "[1.0,1.0,1.0,1.0]";
        "PEAK_FREQUENCY(a, rate [, from, to])": "Frequency of the strongest bin, without the mean; Hann window",
            "PEAK_FREQUENCY(ARRAY[0, 1, 0, -1, 0, 1, 0, -1], 800)" => "200.0";
    }

    "geometries" {
        "ST_POINT(lon, lat)": "A point; NULL beyond ±180 or ±90", "ST_POINT(13.4, 99) IS NULL" => "TRUE";
        "ST_GEOMFROMGEOJSON(s)": "Parses a geometry, a feature or a feature collection; invalid GeoJSON fails the job",
            r#"ST_GEOMFROMGEOJSON('{"type": "Point", "coordinates": [1, 2]}') = ST_POINT(1, 2)"# => "TRUE";
        "ST_CONTAINS(area, g)": "Whether g is inside the area. A point on the boundary is not",
            "ST_CONTAINS(ST_GEOMFROMGEOJSON('{\"type\": \"Polygon\", \"coordinates\": [[[0, 0], [2, 0], [0, 2], [0, \
             0]]]}'), ST_POINT(0.5, 0.5))" => "TRUE";
        "ST_DISTANCE(a, b)": "Shortest distance in metres on a sphere, within 0.6% of that on the ellipsoid",
            "ROUND(ST_DISTANCE(ST_POINT(0, 0), ST_POINT(1, 0)))" => "111195.0";
    }

    "images" {
        "IMAGE_WIDTH(image)": "The width in pixels", "IMAGE_WIDTH(ENCODE('P6 2 1 255 abcdef', 'UTF-8'))" => "2";
        "IMAGE_HEIGHT(image)": "The height in pixels", "IMAGE_HEIGHT(ENCODE('P6 2 1 255 abcdef', 'UTF-8'))" => "1";
        "IMAGE_JPEG(image [, quality])": "The image as a JPEG; the default quality is 85",
            "LEFT(HEX(IMAGE_JPEG(ENCODE('P6 2 1 255 abcdef', 'UTF-8'))), 4)" => "FFD8";
        "IMAGE_CROP(image, x1, y1, x2, y2)": "A part of the image",
            "IMAGE_WIDTH(IMAGE_CROP(ENCODE('P6 2 1 255 abcdef', 'UTF-8'), 0.5, 0, 1, 1))" => "1";
        "IMAGE_RANGE(image [, black, white])":
            "Reduces a [16-bit image](../guides/image-models.md#16-bit-and-flat-images) to 8 bits, from this range \
             or else its own", "RIGHT(HEX(IMAGE_RANGE(ENCODE('P5 2 1 65535 aaab', 'UTF-8'))), 12)" => "000000FFFFFF";
        "IMAGE_DRAW(image, objects)": "Draws the boxes and labels of `DETECTIONS`",
            "IMAGE_DRAW(CAST(NULL AS BYTES), CAST(NULL AS DETECTIONS)) IS NULL" => "TRUE";
        "IMAGE_BLUR(image, objects)": "Replaces each box and a margin with coarse blocks; NULL if the objects are NULL",
            "IMAGE_BLUR(ENCODE('P6 2 1 255 abcdef', 'UTF-8'), CAST(NULL AS DETECTIONS)) IS NULL" => "TRUE";
        "TO_GROUND(x, y, points)":
            "Maps an image position to `ROW(x, y)` on a plane, given four pairs of image and plane positions; NULL \
             above the horizon", "ROUND(TO_GROUND(0.5, 0.5, '0,0:0,0 1,0:6,0 1,1:6,4 0,1:0,4').x)" => "3.0";
    }

    "features of models" {
        "ML_FEATURE_HASH(n, column, …)":
            "[Hashes](../guides/learning.md#categories-arrays-and-words) the columns into an `ARRAY<FLOAT>` of n \
             values", "(SELECT ML_FEATURE_HASH(1000, kind)[456] FROM (VALUES ('L')) AS parts (kind))" => "1.0";
    }

    "maps and rows" {
        "MAP_KEYS(m)": "Array of the keys", "MAP_KEYS(MAP['a', 1, 'b', 2])" => r#"["a","b"]"#;
        "MAP_VALUES(m)": "Array of the values", "MAP_VALUES(MAP['a', 1, 'b', 2])" => "[1,2]";
        "MAP_ENTRIES(m)": "Array of key-value rows", "CARDINALITY(MAP_ENTRIES(MAP['a', 1, 'b', 2]))" => "2";
        "MAP_FROM_ARRAYS(keys, values)": "Builds a map from two arrays",
            "MAP_FROM_ARRAYS(ARRAY['a', 'b'], ARRAY[1, 2])" => r#"{"a":1,"b":2}"#;
        "MAP_UNION(m, …)": "Merges maps; the last value per key wins",
            "MAP_UNION(MAP['a', 1], MAP['a', 2, 'b', 3])" => r#"{"a":2,"b":3}"#;
        "ROW(x, …)": "Builds a row", "ROW(1, 'a')" => r#"{"EXPR$0":1,"EXPR$1":"a"}"#;
        "OBJECT_OF(class, name, x, …)": "Builds a row with named fields", "OBJECT_OF('Pump', 'id', 7)" => r#"{"id":7}"#;
        "OBJECT_UPDATE(r, name, x, …)": "Replaces the values of the named fields",
            "OBJECT_UPDATE(OBJECT_OF('Pump', 'id', 7), 'id', 8)" => r#"{"id":8}"#;
    }

    "bits and bytes" {
        "BITAND(a, b)": "Bitwise AND", "BITAND(12, 10)" => "8";
        "BITOR(a, b)": "Bitwise OR", "BITOR(12, 10)" => "14";
        "BITXOR(a, b)": "Bitwise XOR", "BITXOR(12, 10)" => "6";
        "BITNOT(a)": "Bitwise NOT", "BITNOT(0)" => "-1";
        "BITCOUNT(a), BIT_COUNT(a)": "Number of set bits", "BITCOUNT(7)" => "3";
        "BIT_GET(a, position), GETBIT(a, position)": "The bit at a position; 0 is the least significant",
            "BIT_GET(4, 2)" => "1";
        "SHIFTLEFT(a, bits)": "Left shift", "SHIFTLEFT(1, 40)" => "1099511627776";
        "SHIFTRIGHT(a, bits)": "Arithmetic right shift (rounds down)", "SHIFTRIGHT(-7, 1)" => "-4";
        "CONV(digits, from, to)": "Converts an unsigned 64-bit number between bases 2 to 36",
            "CONV('ff', 16, 10)" => "255";
        "FROM_HEX(s)": "Decodes hexadecimal digits to bytes, ignoring `0x`, spaces, `:`, `-` and `,`",
            "HEX(FROM_HEX('0x0a 0x1b'))" => "0A1B";
        "UNBASE64(s)": "Decodes Base64 to bytes", "HEX(UNBASE64('AQDA'))" => "0100C0";
        "OCTET_LENGTH(x)": "Length in bytes", "OCTET_LENGTH(x'0100')" => "2";
        "READ_INT(bytes, offset, bits [, order])": "Reads a signed integer of 1 to 64 bits",
            "READ_INT(x'01FFCC', 8, 16)" => "-52";
        "READ_UINT(bytes, offset, bits [, order])": "Reads an unsigned integer",
            "READ_UINT(x'30F2', 4, 12, 'intel')" => "3875";
        "READ_FLOAT(bytes, offset, bits [, order])": "Reads a floating-point number of 16, 32 or 64 bits",
            "READ_FLOAT(ARRAY[32768, 17254], 0, 32, 'swapped')" => "230.5";
    }

    "bitmaps" {
        "BITMAP_BUILD(a)": "Builds a bitmap from an INT array",
            "BITMAP_TO_STRING(BITMAP_BUILD(ARRAY[3, 1, 3]))" => "{1,3}";
        "BITMAP_TO_STRING(b)": "The bitmap's values as a string", "BITMAP_TO_STRING(BITMAP_BUILD(ARRAY[5]))" => "{5}";
        "BITMAP_TO_ARRAY(b)": "The bitmap's values as an array",
            "BITMAP_TO_ARRAY(BITMAP_BUILD(ARRAY[3, 1]))" => "[1,3]";
        "BITMAP_CARDINALITY(b)": "Number of values in the bitmap",
            "BITMAP_CARDINALITY(BITMAP_BUILD(ARRAY[3, 1, 3]))" => "2";
        "BITMAP_OR(a, b)": "Union of two bitmaps",
            "BITMAP_TO_STRING(BITMAP_OR(BITMAP_BUILD(ARRAY[1]), BITMAP_BUILD(ARRAY[2])))" => "{1,2}";
        "BITMAP_AND(a, b)": "Intersection of two bitmaps",
            "BITMAP_CARDINALITY(BITMAP_AND(BITMAP_BUILD(ARRAY[1, 2]), BITMAP_BUILD(ARRAY[2])))" => "1";
        "BITMAP_XOR(a, b)": "Symmetric difference of two bitmaps",
            "BITMAP_CARDINALITY(BITMAP_XOR(BITMAP_BUILD(ARRAY[1, 2]), BITMAP_BUILD(ARRAY[2])))" => "1";
        "BITMAP_ANDNOT(a, b)": "Values only in the first bitmap",
            "BITMAP_TO_STRING(BITMAP_ANDNOT(BITMAP_BUILD(ARRAY[1, 2]), BITMAP_BUILD(ARRAY[2])))" => "{1}";
        "BITMAP_TO_BYTES(b)": "Serializes a bitmap for other applications",
            "BITMAP_CARDINALITY(BITMAP_FROM_BYTES(BITMAP_TO_BYTES(BITMAP_BUILD(ARRAY[1, 2]))))" => "2";
        "BITMAP_FROM_BYTES(bytes)": "Deserializes a bitmap",
            "BITMAP_CARDINALITY(BITMAP_FROM_BYTES(BITMAP_TO_BYTES(BITMAP_BUILD(ARRAY[1, 2]))))" => "2";
    }
};
