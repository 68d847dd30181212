//! The built-in functions, one row each:
//!
//! - its id in this code, its name in stored plans, which never changes, and its names in SQL;
//! - its arguments, described for error messages, and as [`kinds`](super::kinds);
//! - its result type after `->`, or after `=>` a function of the argument types that returns `None` to reject them;
//! - its [`marks`](super::marks), if it has any.
//!
//! The groups are named after the kernel files in `worker/columns/src/expr/functions`. To add a function, add a row and a kernel.

use super::decimal::{PrecisionAndScale, digits, is_integer, product, quotient, remainder, sum};
use super::kinds::*;
use super::marks::*;
use crate::schema::DataType::{self, *};
use crate::schema::{Field, TimestampUnit::Milli};

functions! {
    Text {
        CharLength "ef_char_length" ["CHAR_LENGTH", "CHARACTER_LENGTH"] "(string)" [TEXT] -> Int32;
        // The absolute value of Java's String.hashCode.
        HashCode "ef_hash_code" ["HASH_CODE"] "(string)" [TEXT] -> Int32;
        // The delimiter of SPLIT_INDEX may also be an integer, which is taken as a character code.
        SplitIndex "ef_split_index" ["SPLIT_INDEX"] "(string, delimiter, index)" [TEXT, TEXT | WHOLE, WHOLE] -> String;
        Substring "ef_substring" ["SUBSTRING", "SUBSTR"] "(string, start [, length])" [TEXT, WHOLE, OPT | WHOLE] -> String;
        // The result is NULL if any argument is NULL, unlike with DataFusion's `concat`.
        Concat "ef_concat" ["CONCAT"] "(string, …)" [WORDS, MANY | WORDS] -> String;
        ConcatWs "ef_concat_ws" ["CONCAT_WS"] "(separator, string, …)" [WORDS, WORDS, MANY | WORDS] -> String;
        IsAlpha "ef_is_alpha" ["IS_ALPHA"] "(string)" [TEXT] -> Boolean;
        IsDigit "ef_is_digit" ["IS_DIGIT"] "(string)" [TEXT] -> Boolean;
        IsDecimal "ef_is_decimal" ["IS_DECIMAL"] "(string)" [TEXT] -> Boolean;
    }
    Pieces {
        Left "ef_left" ["LEFT"] "(string, length)" [DIGITS, WHOLE] -> String;
        Right "ef_right" ["RIGHT"] "(string, length)" [DIGITS, WHOLE] -> String;
        Lpad "ef_lpad" ["LPAD"] "(string, length, pad)" [DIGITS, WHOLE, DIGITS] -> String;
        Rpad "ef_rpad" ["RPAD"] "(string, length, pad)" [DIGITS, WHOLE, DIGITS] -> String;
        Repeat "ef_repeat" ["REPEAT"] "(string, times)" [DIGITS, WHOLE] -> String;
        // An empty search string matches before and after every character, unlike in DataFusion's `replace`.
        Replace "ef_replace" ["REPLACE"] "(string, old, new)" [WORDS, WORDS, WORDS] -> String, INNER;
        // The character with the number's lowest byte as its code; empty for a negative number.
        Chr "ef_chr" ["CHR"] "(integer)" [WHOLE] -> String;
        Overlay "ef_overlay" ["OVERLAY"] "(string, replacement, start [, length])" [TEXT, TEXT, WHOLE, OPT | WHOLE] -> String;
        Locate "ef_locate" ["LOCATE"] "(substring, string [, start position])" [TEXT, TEXT, OPT | WHOLE] -> Int32;
        // The planner maps INSTR with two arguments to DataFusion's `strpos`; this function handles the longer forms.
        Instr "ef_instr" [] "(string, substring [, start position [, occurrence]])"
            [TEXT, TEXT, WHOLE, OPT | WHOLE] -> Int32;
        Elt "ef_elt" ["ELT"] "(index, string, …)" [WHOLE, TEXT, MANY | TEXT] -> String;
    }
    Codec {
        ToBase64 "ef_to_base64" ["TO_BASE64"] "(string or bytes)" [TEXT | BYTES] -> String;
        FromBase64 "ef_from_base64" ["FROM_BASE64"] "(string)" [TEXT] -> String;
        Sha1 "ef_sha1" ["SHA1"] "(string)" [TEXT] -> String;
        Hex "ef_hex" ["HEX"] "(integer, string or bytes)" [TEXT | WHOLE | BYTES] -> String;
        Unhex "ef_unhex" ["UNHEX"] "(string)" [TEXT] -> Bytes, LATER;
        Encode "ef_encode" ["ENCODE"] "(string, charset)" [TEXT, TEXT] -> Bytes;
        Decode "ef_decode" ["DECODE"] "(bytes, charset)" [BYTES, TEXT] -> String;
        InetAton "ef_inet_aton" ["INET_ATON"] "(string)" [TEXT] -> Int64, LATER;
        InetNtoa "ef_inet_ntoa" ["INET_NTOA"] "(integer)" [WHOLE] -> String, LATER;
    }
    // The bit functions treat all integers as BIGINT.
    Bits {
        BitAnd "ef_bitand" ["BITAND"] "(integer, integer)" [WHOLE, WHOLE] -> Int64, LATER;
        BitOr "ef_bitor" ["BITOR"] "(integer, integer)" [WHOLE, WHOLE] -> Int64, LATER;
        BitXor "ef_bitxor" ["BITXOR"] "(integer, integer)" [WHOLE, WHOLE] -> Int64, LATER;
        BitNot "ef_bitnot" ["BITNOT"] "(integer)" [WHOLE] -> Int64, LATER;
        BitCount "ef_bitcount" ["BITCOUNT", "BIT_COUNT"] "(integer)" [WHOLE] -> Int64, LATER;
        BitGet "ef_bit_get" ["BIT_GET", "GETBIT"] "(integer, position)" [WHOLE, WHOLE] -> Int64, LATER;
        ShiftLeft "ef_shiftleft" ["SHIFTLEFT"] "(integer, bits)" [WHOLE, WHOLE] -> Int64, LATER;
        ShiftRight "ef_shiftright" ["SHIFTRIGHT"] "(integer, bits)" [WHOLE, WHOLE] -> Int64, LATER;
        Conv "ef_conv" ["CONV"] "(digits, from base, to base)" [DIGITS, WHOLE, WHOLE] -> String, LATER;
        FromHex "ef_from_hex" ["FROM_HEX"] "(string)" [TEXT] -> Bytes, LATER;
        Unbase64 "ef_unbase64" ["UNBASE64"] "(string)" [TEXT] -> Bytes, LATER;
        OctetLength "ef_octet_length" ["OCTET_LENGTH"] "(bytes or string)" [TEXT | BYTES] -> Int32, LATER;
        ReadInt "ef_read_int" ["READ_INT"] FIELD [BYTES | ARRAY, WHOLE, WHOLE, OPT | TEXT] => |a| field(a, Int64), LATER;
        ReadUint "ef_read_uint" ["READ_UINT"] FIELD [BYTES | ARRAY, WHOLE, WHOLE, OPT | TEXT] => |a| field(a, Int64), LATER;
        ReadFloat "ef_read_float" ["READ_FLOAT"] FIELD [BYTES | ARRAY, WHOLE, WHOLE, OPT | TEXT] => |a| field(a, Float64), LATER;
    }
    Url {
        ParseUrl "ef_parse_url" ["PARSE_URL"] "(url, part [, key])" [TEXT, TEXT, OPT | TEXT] -> String;
        UrlEncode "ef_url_encode" ["URL_ENCODE"] "(string)" [TEXT] -> String;
        UrlDecode "ef_url_decode" ["URL_DECODE"] "(string)" [TEXT] -> String;
    }
    Printf {
        Printf "ef_printf" ["PRINTF"] "(string, value, …)" [TEXT, MANY | ANY] -> String, LATER;
    }
    Regex {
        Regexp "ef_regexp" ["REGEXP"] "(string, pattern)" [TEXT, REGEX] -> Boolean;
        RegexpExtract "ef_regexp_extract" ["REGEXP_EXTRACT"] "(string, pattern [, group])" [TEXT, REGEX, OPT | WHOLE] -> String;
        RegexpExtractAll "ef_regexp_extract_all" ["REGEXP_EXTRACT_ALL"]
            "(string, pattern [, group])" [TEXT, REGEX, OPT | WHOLE] -> Array(Box::new(String));
        // The pattern is declared as plain text so that it is not validated in advance: an invalid one gives NULL for its row.
        RegexpReplace "ef_regexp_replace" ["REGEXP_REPLACE"] "(string, pattern, replacement)" [TEXT, TEXT, TEXT] -> String;
        RegexpCount "ef_regexp_count" ["REGEXP_COUNT"] "(string, pattern)" [TEXT, REGEX] -> Int32;
        RegexpInstr "ef_regexp_instr" ["REGEXP_INSTR"] "(string, pattern)" [TEXT, REGEX] -> Int32;
        RegexpSubstr "ef_regexp_substr" ["REGEXP_SUBSTR"] "(string, pattern)" [TEXT, REGEX] -> String;
        Split "ef_split" ["SPLIT"] "(string, delimiter)" [TEXT, TEXT] -> Array(Box::new(String)), LATER;
        StrToMap "ef_str_to_map" ["STR_TO_MAP"] "(string [, pair delimiter pattern, key-value delimiter pattern])"
            [TEXT, OPT | REGEX, OPT | REGEX] => |a| (a.len() != 2).then(|| Map(Box::new(String), Box::new(String))), LATER;
    }
    Json {
        // With ON EMPTY or ON ERROR clauses, the arguments are (string, path, ON EMPTY mode, its default, ON ERROR
        // mode, its default). A mode is NULL, ERROR or DEFAULT.
        JsonValue "ef_json_value" ["JSON_VALUE"] "(string, path)" [TEXT, TEXT, OPT | TEXT, OPT | TEXT, OPT | TEXT, OPT | TEXT]
            => |a| matches!(a.len(), 2 | 6).then_some(String);
        // The optional ON ERROR clause is passed as TRUE, FALSE, UNKNOWN or ERROR.
        JsonExists "ef_json_exists" ["JSON_EXISTS"] "(string, path)" [TEXT, TEXT, OPT | TEXT] -> Boolean;
        // Returns a JSON object or array. Clauses are passed as further arguments: the wrapper (WITHOUT, CONDITIONAL or
        // UNCONDITIONAL), then ON EMPTY and ON ERROR (NULL, EMPTY ARRAY, EMPTY OBJECT or ERROR).
        JsonQuery "ef_json_query" ["JSON_QUERY"] "(string, path)" [TEXT, TEXT, OPT | TEXT, OPT | TEXT, OPT | TEXT]
            => |a| matches!(a.len(), 2 | 5).then_some(String);
        // The last step of `JSON_QUERY(… RETURNING ARRAY<…>)`: the items of a JSON array as strings.
        JsonItems "ef_json_items" ["JSON_QUERY"] "(string, path)" [TEXT] -> Array(Box::new(String)), INNER;
        // `s IS JSON kind`: VALUE, SCALAR, ARRAY or OBJECT. FALSE for NULL.
        IsJson "ef_is_json" ["IS JSON"] "(string, kind)" [TEXT, TEXT] -> Boolean;
        JsonQuote "ef_json_quote" ["JSON_QUOTE"] "(string)" [TEXT] -> String;
        JsonUnquote "ef_json_unquote" ["JSON_UNQUOTE"] "(string)" [TEXT] -> String;
        // The planner encodes the SQL clauses in the first argument: the ON NULL mode (NULL or ABSENT), a space, and
        // one character per value: `+` if the value is JSON to embed without quoting, otherwise `-`.
        JsonObject "ef_json_object" ["JSON_OBJECT"] "([KEY] string VALUE value, …)" [TEXT, MANY | TEXT, MANY | JSON] -> String,
            LATER | JSON_TEXT;
        JsonArray "ef_json_array" ["JSON_ARRAY"] "(value, …)" [TEXT, MANY | JSON] -> String, LATER | JSON_TEXT;
        JsonString "ef_json_string" ["JSON_STRING"] "(value)" [JSON] -> String, LATER;
        // Normalizes a JSON string to the form that the other JSON functions write.
        Json "ef_json" ["JSON"] "(string)" [TEXT] -> String, LATER | JSON_TEXT;
        // The final step of JSON_ARRAYAGG and JSON_OBJECTAGG. Its argument is the ARRAY of JSON strings that the
        // aggregation has collected: array items, or objects with one key each.
        JsonArrayAgg "ef_json_arrayagg" ["JSON_ARRAYAGG"] "(value)" [TEXTS] -> String, LATER;
        JsonObjectAgg "ef_json_objectagg" ["JSON_OBJECTAGG"] "([KEY] string VALUE value)" [TEXTS] -> String, LATER;
        ParseJson "ef_parse_json" ["PARSE_JSON"] "(string [, whether keys may be repeated])" [TEXT, OPT | BOOLEAN] -> String,
            LATER | VARIANT;
        TryParseJson "ef_try_parse_json" ["TRY_PARSE_JSON"] "(string [, whether keys may be repeated])"
            [TEXT, OPT | BOOLEAN] -> String, LATER | VARIANT;
    }
    // Numeric functions. FLOOR, CEIL and ROUND of a decimal return the scale that the planner chose.
    Math {
        Abs "ef_abs" ["ABS"] "(number)" [NUMBER] => first;
        // The result type gets an integer digit if the argument has none, because DECIMAL(2, 2) cannot hold 1.
        Sign "ef_sign" ["SIGN"] "(number)" [NUMBER] => |a| match a[0] {
            Decimal { precision, scale } if scale as u8 == precision && precision < 38 => {
                Some(Decimal { precision: precision + 1, scale })
            }
            _ => first(a),
        };
        Floor "ef_floor" ["FLOOR"] "(number)" [NUMBER] => whole;
        Ceil "ef_ceil" ["CEIL", "CEILING"] "(number)" [NUMBER] => whole;
        Round "ef_round" ["ROUND"] "(number [, digits])" [NUMBER, OPT | WHOLE] => first;
        // Truncates towards zero. A float is truncated as it is written in decimal, not by its exact binary value.
        Truncate "ef_truncate" ["TRUNCATE"] "(number [, digits])" [NUMBER, OPT | WHOLE] => first;
        Sqrt "ef_sqrt" ["SQRT"] "(number)" [NUMBER] -> Float64;
        Power "ef_power" ["POWER"] "(number, number)" [NUMBER, NUMBER] -> Float64;
        Exp "ef_exp" ["EXP"] "(number)" [NUMBER] -> Float64;
        Ln "ef_ln" ["LN"] "(number)" [NUMBER] -> Float64;
        Bin "ef_bin" ["BIN"] "(integer)" [WHOLE] -> String;
    }
    // The arithmetic operators, such as `a + b`, for which Flink's result type differs from DataFusion's. A decimal
    // overflow gives NULL.
    Operators {
        Plus "ef_plus" [] OPERANDS [EXACT, EXACT] => |a| match a {
            [Interval, Date | Time] => Some(a[1].clone()),
            _ => moved(a).or_else(|| exact(a, sum)),
        };
        Minus "ef_minus" [] OPERANDS [EXACT, EXACT] => |a| moved(a).or_else(|| exact(a, sum));
        Times "ef_times" [] OPERANDS [EXACT, EXACT] => |a| match a {
            [Interval, by] | [by, Interval] if is_integer(by) => Some(Interval),
            _ => exact(a, product),
        };
        Divide "ef_divide" [] OPERANDS [EXACT, EXACT] => |a| exact(a, quotient);
        Modulo "ef_modulo" [] OPERANDS [EXACT, EXACT] => |a| exact(a, remainder);
    }
    // Random functions with a seed, which use Java's generator. With a constant seed, successive rows get successive
    // numbers; with a seed column, each row gets the first number for its own seed.
    Random {
        Rand "ef_rand" [] "(seed)" [WHOLE] -> Float64, VOLATILE;
        RandInteger "ef_rand_integer" ["RAND_INTEGER"] "(seed, bound)" [WHOLE, WHOLE] -> Int32, VOLATILE;
    }
    Nested {
        // NULL if any argument is NULL.
        Greatest "ef_greatest" ["GREATEST"] ONE_TYPE [SAME, MANY | SAME] => common;
        Least "ef_least" ["LEAST"] ONE_TYPE [SAME, MANY | SAME] => common;
        BetweenSymmetric "ef_between_symmetric" ["BETWEEN SYMMETRIC"] ONE_TYPE [SAME, SAME, SAME] -> Boolean;
        MakeArray "ef_make_array" ["ARRAY"] ONE_TYPE [SAME, MANY | SAME] => |a| Some(Array(Box::new(common(a)?))), INNER;
        MakeRow "ef_make_row" ["ROW"] "(value, …)" [MANY | ANY] => |a| Some(row(a.iter()));
        // `array[i]` (from 1), `map[key]`, `variant[i]` and `variant[key]`; NULL out of range.
        ElementAt "ef_element_at" ["array[i]"] "(array, position) or (map, key)" [ANY, KEY | WHOLE] => |a| match (&a[0], &a[1]) {
            (Array(item), by) if is_position(by) => Some((**item).clone()),
            (Map(key, value), by) if **key == *by => Some((**value).clone()),
            (String, by) if *by == String || is_position(by) => Some(String),
            _ => None,
        }, INNER;
        Cardinality "ef_cardinality" ["CARDINALITY"] "(array or map)" [ARRAY | MAP] -> Int32;
        // NULL is matched like any other value.
        ArrayContains "ef_array_contains" ["ARRAY_CONTAINS"] "(array, value of the array's element type)"
            [ARRAY, ITEM] -> Boolean;
        // The planner replaces the call with the type's name.
        TypeOf "ef_typeof" ["TYPEOF"] "(value)" [ANY, OPT | BOOLEAN] -> String, LATER;
    }
    Arrays {
        ArrayAppend "ef_array_append" ["ARRAY_APPEND"] "(array, value of the array's element type)"
            [ARRAY, ITEM] => first;
        ArrayPrepend "ef_array_prepend" ["ARRAY_PREPEND"] "(array, value of the array's element type)"
            [ARRAY, ITEM] => first;
        ArrayRemove "ef_array_remove" ["ARRAY_REMOVE"] "(array, value of the array's element type)"
            [ARRAY, ITEM] => first;
        // The position, starting at 1; 0 if the value is not found.
        ArrayPosition "ef_array_position" ["ARRAY_POSITION"] "(array, value of the array's element type)"
            [ARRAY, ITEM] -> Int32;
        ArrayConcat "ef_array_concat" ["ARRAY_CONCAT"] "(array, …), all of one type"
            [SAME_ARRAYS, MANY | SAME_ARRAYS] => first;
        ArrayUnion "ef_array_union" ["ARRAY_UNION"] TWO_ARRAYS [SAME_ARRAYS, SAME_ARRAYS] => first;
        ArrayExcept "ef_array_except" ["ARRAY_EXCEPT"] TWO_ARRAYS [SAME_ARRAYS, SAME_ARRAYS] => first;
        ArrayIntersect "ef_array_intersect" ["ARRAY_INTERSECT"] TWO_ARRAYS [SAME_ARRAYS, SAME_ARRAYS] => first;
        ArrayDistinct "ef_array_distinct" ["ARRAY_DISTINCT"] "(array)" [ARRAY] => first;
        ArrayReverse "ef_array_reverse" ["ARRAY_REVERSE"] "(array)" [ARRAY] => first;
        ArraySort "ef_array_sort" ["ARRAY_SORT"] "(array [, ascending [, nulls first]])"
            [ARRAY, OPT | BOOLEAN, OPT | BOOLEAN] => first;
        // Positions from 1; negative ones count from the end.
        ArraySlice "ef_array_slice" ["ARRAY_SLICE"] "(array, start position [, end position])"
            [ARRAY, WHOLE, OPT | WHOLE] => first;
        ArrayMax "ef_array_max" ["ARRAY_MAX"] SINGLE_ITEMS [ARRAY] => |a| item(a).filter(|item| !item.is_nested());
        ArrayMin "ef_array_min" ["ARRAY_MIN"] SINGLE_ITEMS [ARRAY] => |a| item(a).filter(|item| !item.is_nested());
        // Returns the only item of an array.
        Element "ef_element" ["ELEMENT"] "(array)" [ARRAY] => item;
        ArrayJoin "ef_array_join" ["ARRAY_JOIN"] "(array of strings, delimiter [, text for NULL])"
            [TEXTS, TEXT, OPT | TEXT] -> String;
    }
    // Statistics of the numbers in an array. They skip NULL items.
    Waveforms {
        Samples "ef_samples" ["SAMPLES"] "(bytes, encoding such as 's16le')" [BYTES, TEXT] -> Array(Box::new(Float32)), LATER;
        ArraySum "ef_array_sum" ["ARRAY_SUM"] NUMBERS [WAVEFORM] -> Float64, LATER;
        ArrayAvg "ef_array_avg" ["ARRAY_AVG"] NUMBERS [WAVEFORM] -> Float64, LATER;
        ArrayRms "ef_array_rms" ["ARRAY_RMS"] NUMBERS [WAVEFORM] -> Float64, LATER;
        ArrayStddevPop "ef_array_stddev_pop" ["ARRAY_STDDEV_POP"] NUMBERS [WAVEFORM] -> Float64, LATER;
        ArrayStddevSamp "ef_array_stddev_samp" ["ARRAY_STDDEV_SAMP"] NUMBERS [WAVEFORM] -> Float64, LATER;
        ArraySkewness "ef_array_skewness" ["ARRAY_SKEWNESS"] NUMBERS [WAVEFORM] -> Float64, LATER;
        ArrayKurtosis "ef_array_kurtosis" ["ARRAY_KURTOSIS"] NUMBERS [WAVEFORM] -> Float64, LATER;
    }
    Spectra {
        FftMagnitude "ef_fft_magnitude" ["FFT_MAGNITUDE"] NUMBERS [WAVEFORM] -> Array(Box::new(Float64)), LATER;
        BandRms "ef_band_rms" ["BAND_RMS"] BAND [WAVEFORM, DOUBLE, DOUBLE, DOUBLE] -> Float64, LATER;
        Envelope "ef_envelope" ["ENVELOPE"] BAND [WAVEFORM, DOUBLE, DOUBLE, DOUBLE] -> Array(Box::new(Float64)), LATER;
        PeakFrequency "ef_peak_frequency" ["PEAK_FREQUENCY"] "(array of numbers, sample rate [, from Hz, to Hz])"
            [WAVEFORM, DOUBLE, OPT | DOUBLE, OPT | DOUBLE] => |a| (a.len() != 3).then_some(Float64), LATER;
    }
    // A geometry is BYTES in the Well-Known Binary format, with longitudes and latitudes in degrees.
    Geo {
        StPoint "ef_st_point" ["ST_POINT"] "(longitude, latitude)" [DOUBLE, DOUBLE] -> Bytes, LATER;
        StGeomFromGeoJson "ef_st_geomfromgeojson" ["ST_GEOMFROMGEOJSON"] "(string)" [TEXT] -> Bytes, LATER;
        StContains "ef_st_contains" ["ST_CONTAINS"] GEOMETRIES [BYTES, BYTES] -> Boolean, LATER;
        StDistance "ef_st_distance" ["ST_DISTANCE"] GEOMETRIES [BYTES, BYTES] -> Float64, LATER;
    }
    Images {
        ImageWidth "ef_image_width" ["IMAGE_WIDTH"] "(image)" [BYTES] -> Int32, LATER;
        ImageHeight "ef_image_height" ["IMAGE_HEIGHT"] "(image)" [BYTES] -> Int32, LATER;
        ImageJpeg "ef_image_jpeg" ["IMAGE_JPEG"] "(image [, quality])" [BYTES, OPT | DOUBLE] -> Bytes, LATER;
        ImageCrop "ef_image_crop" ["IMAGE_CROP"] "(image, x1, y1, x2, y2)" [BYTES, DOUBLE, DOUBLE, DOUBLE, DOUBLE] -> Bytes, LATER;
        ImageRange "ef_image_range" ["IMAGE_RANGE"] "(image [, black, white])"
            [BYTES, OPT | DOUBLE, OPT | DOUBLE] => |a| (a.len() != 2).then_some(Bytes), LATER;
        ImageDraw "ef_image_draw" ["IMAGE_DRAW"] ANNOTATED [BYTES, ARRAY] => |a| a[1].is_detections().then_some(Bytes), LATER;
        ImageBlur "ef_image_blur" ["IMAGE_BLUR"] ANNOTATED [BYTES, ARRAY] => |a| a[1].is_detections().then_some(Bytes), LATER;
        ToGround "ef_to_ground" ["TO_GROUND"] "(x, y, four known points)" [DOUBLE, DOUBLE, TEXT]
            -> Row(vec![Field::new("x", Float64, true), Field::new("y", Float64, true)]), LATER;
    }
    Maps {
        MapFromArrays "ef_map_from_arrays" ["MAP_FROM_ARRAYS"] "(array of keys, array of values)" [ARRAY, ARRAY]
            => |a| Some(Map(Box::new(item(a)?), Box::new(item(&a[1..])?))), LATER;
        MapUnion "ef_map_union" ["MAP_UNION"] "(map, …), all of one type" [SAME_MAPS, MANY | SAME_MAPS] => first, LATER;
    }
    // Functions that build a ROW with named fields. The names cannot be derived from the argument types, so the planner
    // fills them in.
    Objects {
        ObjectOf "ef_object_of" ["OBJECT_OF"] "(class name, field name, value, …)" [TEXT, MANY | TEXT, MANY | ANY]
            => |a| Some(row(a[1..].iter().skip(1).step_by(2))), LATER;
        ObjectUpdate "ef_object_update" ["OBJECT_UPDATE"] "(row, field name, value, …)"
            [ROW, MANY | TEXT, MANY | ANY] => first, LATER;
    }
    Percentile {
        // The final step of the aggregate PERCENTILE. Its argument is a MAP from the aggregated values to their frequencies.
        Percentile "ef_percentile" ["PERCENTILE"] "(number, fraction from 0 to 1 or an array of fractions [, frequency])"
            [MAP, SHARES]
            => |a| match &a[0] {
                Map(value, times) if **times == Int32 && (value.is_numeric() || **value == Bytes) => Some(a[1].clone()),
                _ => None,
            }, LATER;
        // An internal helper of PERCENTILE, which packs a value and its frequency into one value. NULL for a frequency below 1.
        Weighted "ef_weighted" ["PERCENTILE"] "a number with an integer as its frequency" [NUMBER, WHOLE]
            => |a| (!a.contains(&Null)).then_some(Bytes), INNER;
    }
    // BITMAP is BYTES in the portable format of Roaring bitmaps.
    Bitmaps {
        BitmapBuild "ef_bitmap_build" ["BITMAP_BUILD"] "(array of INT)" [ARRAY]
            => |a| matches!(item(a)?, Int8 | Int16 | Int32 | Null).then_some(Bytes), LATER | BITMAP;
        BitmapFromBytes "ef_bitmap_from_bytes" ["BITMAP_FROM_BYTES"] "(bytes)" [BYTES] -> Bytes, LATER | BITMAP;
        BitmapToBytes "ef_bitmap_to_bytes" ["BITMAP_TO_BYTES"] "(bytes)" [BYTES] -> Bytes, LATER;
        BitmapAnd "ef_bitmap_and" ["BITMAP_AND"] "(bitmap, bitmap)" [BYTES, BYTES] -> Bytes, LATER | BITMAP;
        BitmapOr "ef_bitmap_or" ["BITMAP_OR"] "(bitmap, bitmap)" [BYTES, BYTES] -> Bytes, LATER | BITMAP;
        BitmapXor "ef_bitmap_xor" ["BITMAP_XOR"] "(bitmap, bitmap)" [BYTES, BYTES] -> Bytes, LATER | BITMAP;
        BitmapAndNot "ef_bitmap_andnot" ["BITMAP_ANDNOT"] "(bitmap, bitmap)" [BYTES, BYTES] -> Bytes, LATER | BITMAP;
        BitmapCardinality "ef_bitmap_cardinality" ["BITMAP_CARDINALITY"] "(bitmap)" [BYTES] -> Int64, LATER;
        BitmapToArray "ef_bitmap_to_array" ["BITMAP_TO_ARRAY"] "(bitmap)" [BYTES] -> Array(Box::new(Int32)), LATER;
        BitmapToString "ef_bitmap_to_string" ["BITMAP_TO_STRING"] "(bitmap)" [BYTES] -> String, LATER;
    }
    // Internal functions from which the planner builds ML_ACCURACY and the other model metrics. Their first argument is
    // the metric's SQL name.
    Metrics {
        // The loss of one row's prediction. Each of the listed model metrics is computed from the mean of these losses.
        MlLoss "ef_ml_loss" ["ML_ACCURACY", "ML_LOG_LOSS", "ML_MAE", "ML_RMSE"] JUDGED [TEXT, ANY, ANY]
            => |a| are_judged(&a[1..]).then_some(Float64), INNER;
        // Encodes a row's label and prediction as one integer, whose occurrences the aggregate ML_COUNTS counts.
        MlCell "ef_ml_cell" ["ML_PRECISION", "ML_RECALL", "ML_F1", "ML_ROC_AUC"] JUDGED [TEXT, ANY, ANY]
            => |a| are_judged(&a[1..]).then_some(Int64), INNER;
        MlMetric "ef_ml_metric" [] "(metric, counts, average)" [TEXT, BYTES, TEXT] -> Float64;
        // Computes a drift metric: the population stability index (PSI), or the share of missing values.
        MlDrift "ef_ml_drift" [] "(metric, counts, shares)" [TEXT, BYTES, BYTES] -> Float64;
    }
    Hashing {
        // The planner passes each column's name before its value.
        MlFeatureHash "ef_ml_feature_hash" ["ML_FEATURE_HASH"] "(length, column, …) with strings, numbers, booleans or arrays of strings"
            [WHOLE, MANY | TEXT, MANY | TEXT | NUMBER | BOOLEAN | TEXTS] -> Array(Box::new(Float32)), LATER;
    }
    Time {
        // The zone applies to strings that do not name their own.
        ToTimestampLtz "ef_to_timestamp_ltz" ["TO_TIMESTAMP_LTZ"] "(number [, 0 or 3]) or (string [, pattern [, zone]])"
            [NUMBER | TEXT, OPT | WHOLE | DATES, OPT | TEXT] => |a| {
                let are = |kinds: u32| a.iter().all(|ty| of(ty) & kinds != 0);
                (are(TEXT) || (are(NUMBER) && a.len() < 3)).then_some(TimestampLtz(Milli))
            };
        // NULL if the string cannot be parsed, or if the pattern reads an offset other than zero.
        ToTimestamp "ef_to_timestamp" ["TO_TIMESTAMP"] "(string [, pattern])" [TEXT, OPT | DATES] -> Timestamp(Milli);
        // TO_TIMESTAMP with a pattern that may have a time zone. As in Flink, the result is the local time as written.
        ToLocalTimestamp "ef_to_local_timestamp" ["TO_TIMESTAMP"] "(string [, pattern])" [TEXT, DATES] -> Timestamp(Milli), INNER;
        ToDate "ef_to_date" ["TO_DATE"] "(string [, pattern])" [TEXT, OPT | DATES] -> Date;
        // The planner may add the session's time zone, here and in FROM_UNIXTIME.
        DateFormat "ef_date_format" ["DATE_FORMAT"] "(timestamp or string, pattern)" [TEXT | TIME, DATES, OPT | TEXT] -> String;
        // The planner may add a pattern (empty for none) and the string's time zone. An ambiguous local time means its
        // second occurrence, unlike in casts.
        UnixTimestamp "ef_unix_timestamp" ["UNIX_TIMESTAMP"] "(timestamp) or (string [, pattern])"
            [TEXT | TIME, OPT | DATES, OPT | TEXT] => |a| (a.len() == 1 || of(&a[0]) & TEXT != 0).then_some(Int64);
        FromUnixtime "ef_from_unixtime" ["FROM_UNIXTIME"] "(seconds [, pattern])" [WHOLE, OPT | DATES, OPT | TEXT] -> String;
        ConvertTz "ef_convert_tz" ["CONVERT_TZ"] "(string, from zone, to zone)" [TEXT, TEXT, TEXT] -> String;
        // EXTRACT(unit FROM t), YEAR(t)…
        Extract "ef_extract" [] "(time unit, value), where the value is a date, time, timestamp or interval"
            [TEXT, TIME | INTERVAL] -> Int64;
        // FLOOR and CEIL of a time to a unit, such as HOUR. With a time zone, the local time is rounded and then
        // converted back to an instant, as in Flink.
        FloorTime "ef_floor_time" ["FLOOR"] "(time unit, value), where the value is a date, time or timestamp"
            [TEXT, TIME, OPT | TEXT] => |a| first(&a[1..]), INNER;
        CeilTime "ef_ceil_time" ["CEIL"] "(time unit, value), where the value is a date, time or timestamp"
            [TEXT, TIME, OPT | TEXT] => |a| first(&a[1..]), INNER;
        TimestampDiff "ef_timestamp_diff" ["TIMESTAMPDIFF"] "(unit, timestamp, timestamp)" [TEXT, TIME, TIME] -> Int32;
        // The clock is read once per batch.
        CurrentTimestamp "ef_current_timestamp" ["CURRENT_TIMESTAMP", "CURRENT_ROW_TIMESTAMP", "NOW", "PROCTIME"]
            "()" [] -> TimestampLtz(Milli), VOLATILE;
        // The watermark when the row arrives; NULL until the first watermark.
        CurrentWatermark "ef_current_watermark" ["CURRENT_WATERMARK"] "(a time column that has a watermark)"
            [TIME] => |a| match a[0] {
            Timestamp(_) => Some(Timestamp(Milli)),
            TimestampLtz(_) => Some(TimestampLtz(Milli)),
            _ => None,
        }, VOLATILE;
        // Converts an instant to local time in a zone. The planner inserts this conversion, and its inverse, into casts
        // and function calls if `table.local-time-zone` is not UTC.
        ToWall "ef_to_wall" [] "(instant, zone)" [TIME, TEXT]
            => |a| if let TimestampLtz(unit) = a[0] { Some(Timestamp(unit)) } else { None };
        // Converts a local time in a zone to an instant. The optional third argument is the string that the timestamp
        // was parsed from: if that has a UTC offset, no conversion is needed.
        ToInstant "ef_to_instant" [] "(timestamp, zone [, text])" [TIME, TEXT, OPT | TEXT]
            => |a| if let Timestamp(unit) = a[0] { Some(TimestampLtz(unit)) } else { None };
    }
}

const NUMBERS: &str = "(array of numbers)";
const BAND: &str = "(array of numbers, sample rate, from Hz, to Hz)";
const GEOMETRIES: &str = "(geometry, geometry), as ST_POINT and ST_GEOMFROMGEOJSON return them";
const ANNOTATED: &str = "(image, DETECTIONS)";
const ONE_TYPE: &str = "(values of one type)";
const OPERANDS: &str = "exact numbers, times with intervals, or intervals with integers";
const SINGLE_ITEMS: &str = "(array of numbers, strings, booleans, dates or times)";
const TWO_ARRAYS: &str = "(array, array), both of one type";

const FIELD: &str =
    "(bytes or an array of 16-bit device (Modbus) registers as INT, offset in bits, length in bits [, byte order])";

fn field(args: &[DataType], number: DataType) -> Option<DataType> {
    item(args).is_none_or(|item| item == Int32).then_some(number)
}

const JUDGED: &str = "(label, prediction): numbers or booleans, or two strings";

fn are_judged(args: &[DataType]) -> bool {
    args.iter().all(|ty| of(ty) & (NUMBER | BOOLEAN) != 0) || args.iter().all(|ty| of(ty) & TEXT != 0)
}

fn first(args: &[DataType]) -> Option<DataType> {
    args.first().cloned()
}

/// The common type of arguments that all have the same type or are NULL.
fn common(args: &[DataType]) -> Option<DataType> {
    args.iter().find(|ty| **ty != Null).or(args.first()).cloned()
}

/// The item type of the first argument, an array.
fn item(args: &[DataType]) -> Option<DataType> {
    if let Some(Array(item)) = args.first() { Some((**item).clone()) } else { None }
}

fn row<'a>(values: impl Iterator<Item = &'a DataType>) -> DataType {
    Row(values.enumerate().map(|(i, ty)| Field::new(format!("EXPR${i}"), ty.clone(), true)).collect())
}

/// The first argument's numeric type without fractional digits: a decimal gets the scale 0.
fn whole(args: &[DataType]) -> Option<DataType> {
    if let Decimal { precision, .. } = args[0] { Some(Decimal { precision, scale: 0 }) } else { first(args) }
}

fn is_position(ty: &DataType) -> bool {
    of(ty) & WHOLE != 0
}

/// The result type of a date or time plus or minus an interval.
fn moved(args: &[DataType]) -> Option<DataType> {
    if let [Date | Time, Interval] = args { first(args) } else { None }
}

/// The result type of an arithmetic operator on integers or decimals.
fn exact(args: &[DataType], rule: fn(PrecisionAndScale, PrecisionAndScale) -> DataType) -> Option<DataType> {
    let wide = |ty| digits(ty).map(|(precision, scale)| (precision.into(), scale.into()));
    Some(rule(wide(&args[0])?, wide(&args[1])?))
}
