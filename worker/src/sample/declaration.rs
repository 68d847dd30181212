//! Declares a sampled table, and opens its source without a job.

use crate::error::{Error, Result};
use crate::format::infer::{CsvInference, FormatInference, FormatOptions, InferredFormat, JsonInference, WordRows};
use ef_connectors::sample::{SampleRequest, SampledColumn, SampledTable};
use ef_connectors::{Source, find_connector, parse_source};
use ef_proto::connector::{DeferredOptions, TableOptions};
use ef_proto::plan;
use ef_proto::schema::{Field, Schema};
use ef_proto::secret::TemplateReference;

/// Plans the source of a table, isolated as in a preview: it takes no message from a job, and commits no offset.
pub(super) fn plan_source(request: &SampleRequest, table: &SampledTable) -> Result<plan::Source> {
    let fields = table.columns.iter().map(|column| Field::new(&column.name, column.ty.clone(), true));
    let keys = table.columns.iter().enumerate().filter_map(|(index, it)| Some((index, it.metadata.clone()?)));

    let mut deferred = DeferredOptions::new(&table.name, &table.options, &table.build_schema(), &[]);
    deferred.keep = (0..deferred.physical.len()).collect();
    let ((planned, _), unused) = deferred.sample(parse_source)?;
    unused.finish()?;

    let (mut connector, format) = deferred.source(&planned, &|it| resolve_reference(request, it), parse_source)?;
    find_connector(connector.name())?.isolate_source(&mut connector, &mut deferred.options).map_err(Error::invalid)?;

    Ok(plan::Source {
        table: table.name.clone(),
        connector,
        format,
        physical: Schema::new(fields.collect()),
        metadata: keys.collect(),
        project: Vec::new(),
        watermark: None,
    })
}

pub(super) fn open_source(request: &SampleRequest, table: &SampledTable) -> Result<Box<dyn Source>> {
    let clock = request.clock.clone();
    ef_connectors::source(&plan_source(request, table)?, &request.context, &[], Box::new(move || clock()))
}

pub(super) fn parse_options(request: &SampleRequest, options: &FormatOptions) -> TableOptions {
    TableOptions::new(&request.context.table, options.clone())
}

pub(super) fn add_format(request: &SampleRequest, format: &str) -> FormatOptions {
    let mut options = request.options.clone();
    options.insert("format".into(), format.into());
    options
}

pub(super) fn declare_table(request: &SampleRequest, inferred: InferredFormat) -> Result<SampledTable> {
    let InferredFormat { columns, options, notes } = inferred;
    if columns.is_empty() {
        return Err(Error::invalid("the input has no values, so there are no columns to infer"));
    }

    let columns =
        columns.into_iter().map(|it| SampledColumn { comment: it.comment, ..SampledColumn::new(&it.name, it.ty) });
    let name = request.context.table.clone();
    Ok(SampledTable { name, columns: columns.collect(), options, notes, ..SampledTable::default() })
}

fn resolve_reference(request: &SampleRequest, reference: TemplateReference<'_>) -> std::result::Result<String, String> {
    match reference {
        TemplateReference::Secret(name) => request.context.secrets.value(name).map_err(|error| error.message),
        TemplateReference::Site(name) => Err(format!("a sample has no site; give the value of the label `{name}`")),
    }
}

/// Calls `infer` with the inference for the format in `options`, and for CSV with a more cautious one if that fails.
pub(super) fn try_inferences(
    options: &FormatOptions,
    infer: &dyn Fn(&mut dyn FormatInference) -> Result<SampledTable>,
) -> Result<SampledTable> {
    match options.get("format").map_or("", String::as_str) {
        "json" => infer(&mut JsonInference::new(options)?),
        "csv" => infer(&mut CsvInference::new(options, WordRows::Skip)?)
            .or_else(|_| infer(&mut CsvInference::new(options, WordRows::Observe)?)),
        other => Err(Error::invalid(format!(
            "columns can be inferred for 'csv', 'json', 'parquet' and 'raw', but the format is '{other}'; declare a \
             table with 'format' = '{other}', or run efctl sample --with format=raw"
        ))),
    }
}
