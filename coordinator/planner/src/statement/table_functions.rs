//! The table functions, which take a table and are called only as `TABLE(…)` in FROM. Each has one entry with its name,
//! parameters and result.

use crate::text::interval;
use ParameterKind::*;
use datafusion_sql::sqlparser::ast::Expr;
use ef_proto::plan::WindowKind;

/// The name and kind of a table function's parameter.
pub type TableFunctionParameter = (&'static str, ParameterKind);

// The parameters of window functions.
const DATA: TableFunctionParameter = ("DATA", Table);
const TIMECOL: TableFunctionParameter = ("TIMECOL", Descriptor);
const OFFSET: TableFunctionParameter = ("OFFSET", OptionalNumber(interval::parse_interval_millis));
const INTERVAL: ParameterKind = Number(interval::parse_interval_millis);

// The parameters of the model functions.
const INPUT: TableFunctionParameter = ("INPUT", Table);
const MODEL: TableFunctionParameter = ("MODEL", Model);
const ARGS: TableFunctionParameter = ("ARGS", Descriptor);
const CONFIG: TableFunctionParameter = ("CONFIG", OptionalStringMap);

/// The signature of a built-in table function, such as TUMBLE or ML_PREDICT.
pub struct TableFunction {
    pub name: &'static str,
    pub parameters: &'static [TableFunctionParameter],
    pub usage: &'static str,
    pub output: TableFunctionOutput,
}

/// The kind of result that a table function produces.
#[derive(Clone, Copy)]
pub enum TableFunctionOutput {
    /// The input rows with window columns added. The function pointer builds the window definition from the call's
    /// intervals, in parameter order; a missing offset is 0.
    Windows(fn([i64; 3]) -> WindowKind),
    Model(MlFunction),
    /// A table's changes as rows with an operation column, or the reverse.
    Changelog,
    /// A time series at regular steps.
    Resampled,
    /// The input rows with another column as their event time.
    EventTime,
    /// Objects detected in video frames, followed from frame to frame.
    Tracks,
    /// The events of tracked objects crossing a counting line in the image.
    Crossings,
    Recommendations,
}

/// A built-in machine learning table function, such as `ML_PREDICT`.
#[derive(Clone, Copy)]
pub enum MlFunction {
    Predict,
    Learn,
    Evaluate,
    Drift,
    Change,
}

/// A function pointer that parses a table function's literal argument as a number, or returns an error message.
type LiteralParser = fn(&Expr) -> Result<i64, String>;

/// The kind of argument that a table function's parameter accepts.
#[derive(Clone, Copy)]
pub enum ParameterKind {
    Table,
    /// A table that may have a `PARTITION BY`.
    KeyedTable,
    Descriptor,
    Number(LiteralParser),
    OptionalNumber(LiteralParser),
    OptionalDescriptor,
    OptionalStringMap,
    OptionalText,
    /// A string literal, or a DESCRIPTOR of the column that has the string.
    TextOrDescriptor,
    Model,
}

impl ParameterKind {
    pub const fn is_optional(self) -> bool {
        matches!(self, OptionalNumber(_) | OptionalDescriptor | OptionalStringMap | OptionalText)
    }
}

const ALL: &[TableFunction] = &[
    TableFunction {
        name: "TUMBLE",
        parameters: &[DATA, TIMECOL, ("SIZE", INTERVAL), OFFSET],
        usage: "accepted: TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND [, offset])",
        output: TableFunctionOutput::Windows(|[size_ms, offset_ms, _]| WindowKind::Tumble { size_ms, offset_ms }),
    },
    TableFunction {
        name: "HOP",
        parameters: &[DATA, TIMECOL, ("SLIDE", INTERVAL), ("SIZE", INTERVAL), OFFSET],
        usage: "accepted: HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '2' SECOND (slide), INTERVAL '10' SECOND (size) [, \
                offset])",
        output: TableFunctionOutput::Windows(|[slide_ms, size_ms, offset_ms]| WindowKind::Hop {
            size_ms,
            slide_ms,
            offset_ms,
        }),
    },
    TableFunction {
        name: "CUMULATE",
        parameters: &[DATA, TIMECOL, ("STEP", INTERVAL), ("SIZE", INTERVAL), OFFSET],
        usage: "accepted: CUMULATE(TABLE t, DESCRIPTOR(ts), INTERVAL '2' MINUTE (step), INTERVAL '10' MINUTE (size) \
                [, offset])",
        output: TableFunctionOutput::Windows(|[step_ms, max_ms, offset_ms]| WindowKind::Cumulate {
            max_ms,
            step_ms,
            offset_ms,
        }),
    },
    TableFunction {
        name: "SESSION",
        parameters: &[("DATA", KeyedTable), TIMECOL, ("GAP", INTERVAL)],
        usage: "accepted: SESSION(TABLE t PARTITION BY key, DESCRIPTOR(ts), INTERVAL '5' MINUTE (gap))",
        output: TableFunctionOutput::Windows(|[gap_ms, ..]| WindowKind::Session { gap_ms }),
    },
    TableFunction {
        name: "RESAMPLE",
        parameters: &[
            ("DATA", KeyedTable),
            TIMECOL,
            ("STEP", INTERVAL),
            ("MAX_AGE", OptionalNumber(interval::parse_interval_millis)),
            ("LINEAR", OptionalDescriptor),
            ("FORGET_AFTER", OptionalNumber(interval::parse_interval_millis)),
        ],
        usage: "accepted: RESAMPLE(TABLE t PARTITION BY key, DESCRIPTOR(ts), INTERVAL '1' MINUTE [, max_age => \
                INTERVAL '1' HOUR] [, linear => DESCRIPTOR(column, …)] [, forget_after => INTERVAL '7' DAY])",
        output: TableFunctionOutput::Resampled,
    },
    TableFunction {
        name: "SET_EVENT_TIME",
        parameters: &[DATA, TIMECOL, ("DELAY", INTERVAL)],
        usage: "accepted: SET_EVENT_TIME(TABLE t, DESCRIPTOR(ts), INTERVAL '10' MINUTE (delay))",
        output: TableFunctionOutput::EventTime,
    },
    TableFunction {
        name: "TRACK",
        parameters: &[("DATA", KeyedTable), TIMECOL, ("OBJECTS", Descriptor), CONFIG],
        usage: "accepted: TRACK(TABLE t PARTITION BY camera, DESCRIPTOR(ts), DESCRIPTOR(objects) [, MAP['keep', '2 \
                s']])",
        output: TableFunctionOutput::Tracks,
    },
    TableFunction {
        name: "CROSSINGS",
        parameters: &[("DATA", KeyedTable), TIMECOL, ("POSITION", Descriptor), ("LINE", TextOrDescriptor), CONFIG],
        usage: "accepted: CROSSINGS(TABLE t PARTITION BY (camera, track), DESCRIPTOR(ts), DESCRIPTOR(x, y), '0.2,0.6 \
                0.8,0.6' or DESCRIPTOR(line) [, MAP['margin', '0.03']])",
        output: TableFunctionOutput::Crossings,
    },
    TableFunction {
        name: "ML_PREDICT",
        parameters: &[INPUT, MODEL, ARGS, CONFIG],
        usage: "accepted: ML_PREDICT(TABLE t, MODEL m, DESCRIPTOR(column, …) [, MAP['split-key', 'device']])",
        output: TableFunctionOutput::Model(MlFunction::Predict),
    },
    TableFunction {
        name: "ML_LEARN",
        // ML_LEARN has two optional DESCRIPTOR parameters, for the label and the inputs. If only one is given, it names
        // the inputs.
        parameters: &[
            ("INPUT", KeyedTable),
            MODEL,
            ("LABEL", OptionalDescriptor),
            ("ARGS", OptionalDescriptor),
            CONFIG,
        ],
        usage: "accepted: ML_LEARN(TABLE t [PARTITION BY key], MODEL m, [DESCRIPTOR(label),] DESCRIPTOR(column, …) \
                [, MAP['reset', 'column']])",
        output: TableFunctionOutput::Model(MlFunction::Learn),
    },
    TableFunction {
        name: "ML_RECOMMEND",
        parameters: &[("INPUT", KeyedTable), ("ITEM", Descriptor), CONFIG],
        usage: "accepted: ML_RECOMMEND(TABLE clicks PARTITION BY customer, DESCRIPTOR(item) [, MAP['count', '10']])",
        output: TableFunctionOutput::Recommendations,
    },
    TableFunction {
        name: "ML_EVALUATE",
        parameters: &[INPUT, MODEL, ("LABEL", Descriptor), ARGS, ("TASK", OptionalText), CONFIG],
        usage: "accepted: ML_EVALUATE(TABLE t, MODEL m, DESCRIPTOR(label), DESCRIPTOR(column, …) [, 'classification'])",
        output: TableFunctionOutput::Model(MlFunction::Evaluate),
    },
    TableFunction {
        name: "ML_DRIFT",
        parameters: &[INPUT, MODEL, ARGS, ("SIZE", INTERVAL)],
        usage: "accepted: ML_DRIFT(TABLE t, MODEL m, DESCRIPTOR(column, …), INTERVAL '1' HOUR)",
        output: TableFunctionOutput::Model(MlFunction::Drift),
    },
    TableFunction {
        name: "ML_CHANGE",
        parameters: &[("INPUT", KeyedTable), ARGS, ("DETECTOR", OptionalText), CONFIG],
        usage: "accepted: ML_CHANGE(TABLE t [PARTITION BY key], DESCRIPTOR(value) [, 'adwin'] [, MAP['delta', \
                '0.002']])",
        output: TableFunctionOutput::Model(MlFunction::Change),
    },
    TableFunction {
        name: "TO_CHANGELOG",
        parameters: &[("INPUT", Table), ("OP", OptionalDescriptor), ("OP_MAPPING", OptionalStringMap)],
        usage: "accepted: TO_CHANGELOG(input => TABLE t [, op => DESCRIPTOR(op)] [, op_mapping => MAP['INSERT, \
                UPDATE_AFTER', 'upsert']])",
        output: TableFunctionOutput::Changelog,
    },
    TableFunction {
        name: "FROM_CHANGELOG",
        parameters: &[("INPUT", Table), ("OP", OptionalDescriptor), ("OP_MAPPING", OptionalStringMap)],
        usage: "accepted: FROM_CHANGELOG(input => TABLE t [, op => DESCRIPTOR(op)] [, op_mapping => MAP['c, r', \
                'INSERT', 'd', 'DELETE']])",
        output: TableFunctionOutput::Changelog,
    },
];

/// The names of all table functions.
pub const TABLE_FUNCTIONS: [&str; ALL.len()] = {
    let mut names = [""; ALL.len()];
    let mut index = 0;
    while index < names.len() {
        names[index] = ALL[index].name;
        index += 1;
    }
    names
};

impl TableFunction {
    pub fn by_name(name: &str) -> Option<&'static TableFunction> {
        ALL.iter().find(|function| function.name == name)
    }
}
