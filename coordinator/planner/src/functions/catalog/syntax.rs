//! Calls that the parser or a particular clause handles. Their names are neither reserved nor suggested, so only the
//! manual needs them.

use super::entry::{FunctionEntry, functions};

pub const FUNCTIONS: &[FunctionEntry] = functions! {
    "strings" {
        "POSITION(part IN s)": "Position of a substring; 0 if not found", "POSITION('-' IN 'line-3')" => "5";
        "CURRENT_DATABASE()": "The name of Flink's default database; EdgeFlow has no others",
            "CURRENT_DATABASE()" => "default_database";
    }

    "conditionals and casts" {
        "CAST(x AS type)": "Converts to another type; fails on invalid values", "CAST('21.5' AS DOUBLE)" => "21.5";
        "TRY_CAST(x AS type)": "Converts to another type; returns NULL for invalid values",
            "TRY_CAST('off' AS DOUBLE)" => "NULL";
    }

    "date and time" {
        "EXTRACT(unit FROM ts)": "Extracts a field as a number; also `DOW`, `DOY`, `EPOCH` and others",
            "EXTRACT(HOUR FROM TIMESTAMP '2026-03-14 07:05:00')" => "7";
    }

    "maps and rows" {
        "MAP(key, value, …)": "Builds a map, like `MAP[key, value, …]`", "MAP('a', 1)" => r#"{"a":1}"#;
    }

    "over windows" {
        "ROW_NUMBER()": "Number of the row in its partition, starting at 1";
        "RANK()": "Rank of the row, with gaps after ties: 1, 1, 3";
        "DENSE_RANK()": "Rank of the row, without gaps: 1, 1, 2";
        "LAG(x [, n [, default]])":
            "The value of x in the previous row, or n rows earlier; `default` or NULL if there is no such row";
    }

    "grouping sets" {
        "GROUPING(a, …), GROUPING_ID(a, …)":
            "One bit per argument, which is 1 if the row aggregates over all values of that column";
        "GROUP_ID()": "In SELECT and HAVING, numbers the repetitions of a grouping set from 0";
    }

    "patterns" {
        "FIRST(a.v [, n])": "The value in the first row matched by `a`, or n of its rows later";
        "LAST(a.v [, n])": "The value in the last row matched by `a`, or n of its rows earlier";
        "MATCH_ROWTIME()": "Event time of the match's last row";
        "MATCH_PROCTIME()": "The current processing time";
    }
};
