//! `efctl sample` for a server: lists its variables in a short session without a subscription, and declares a table.

use super::binary::{BinaryReader, EncodedValue, name_status};
use super::browse::select_nodes;
use super::channel::OpcUaChannel;
use super::discovery::discover_endpoint;
use super::identity::{SessionCredentials, encode_pem};
use super::services::{format_value, read_server_facts, read_values};
use super::session::{SessionRequest, close_session, open_session, read_server_certificate};
use super::stored::MonitoredNode;
use crate::error::{Error, ErrorContext, Result};
use crate::opcua::options::{BROWSE, NODES, OpcUaOptions, SERVER_CERTIFICATE, SubscriptionOptions};
use crate::sample::{SampleRequest, SampledColumn, SampledTable, SuggestedWatermark};
use ef_proto::connector::{CommonTableOptions, TableOptions};
use ef_proto::schema::{DataType, TimestampUnit};
use opcua_crypto::X509;

const SESSION_TIMEOUT_MS: u64 = 15_000;
/// After this many, a request has one node and one reference.
const HALVINGS_MAX: u32 = 9;
const WATERMARK_DELAY_SECONDS: u64 = 5;
const VALUE_CHARS_MAX: usize = 40;

/// Declares a table for the nodes that the request selects, or for all. Its notes list them with their values.
pub fn sample_server(request: &SampleRequest) -> Result<SampledTable> {
    let name = request.context.table.clone();
    let mut table = SampledTable { name, options: request.options.clone(), ..SampledTable::default() };
    if !table.options.contains_key(NODES.name) {
        table.options.entry(BROWSE.name.into()).or_insert_with(|| "**".into());
    }

    let mut given = TableOptions::new(&table.name, table.options.clone());
    given.take("connector");
    CommonTableOptions::parse(&mut given)?;
    let options = OpcUaOptions::parse(&mut given)?;
    given.finish()?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let sampled =
        runtime.unavailable(|| "cannot start a runtime".into())?.block_on(fill_table(&mut table, request, &options));
    sampled.map_err(|error| error.with_message(format!("server {}: {}", options.server.address.url, error.message)))?;
    Ok(table)
}

async fn fill_table(table: &mut SampledTable, request: &SampleRequest, options: &OpcUaOptions) -> Result<()> {
    let unverified =
        if options.server.lacks_certificate() { Some(pin_certificate(table, options).await?) } else { None };
    let mut credentials = SessionCredentials::load(&options.server, &request.context.secrets, None)?;
    credentials.pinned.extend(unverified);

    let mut halvings = 0;
    let value_type = loop {
        let session = SessionRequest {
            options: &options.server,
            credentials: &credentials,
            name: "efctl sample",
            timeout_ms: SESSION_TIMEOUT_MS,
            previous: None,
        };
        let mut channel = open_session(session).await?.channel;
        let value_type = list_nodes(table, &mut channel, &options.subscription, request.limit as usize, halvings).await;
        let may_succeed_smaller = channel.has_exceeded_limit && halvings < HALVINGS_MAX;
        close_session(channel, true).await;

        if !may_succeed_smaller {
            break value_type;
        }
        halvings += 1;
    };

    declare_columns(table, value_type?);
    Ok(())
}

async fn pin_certificate(table: &mut SampledTable, options: &OpcUaOptions) -> Result<X509> {
    let certificate = read_server_certificate(&discover_endpoint(&options.server, None).await?.description)?;
    let pem = encode_pem("CERTIFICATE", certificate.as_byte_string().as_ref());
    let thumbprint = certificate.thumbprint().as_hex_string();
    if options.server.login.is_some() {
        return Err(Error::invalid(format!(
            "a password is only sent to a verified server; if its certificate has the thumbprint {thumbprint}, add \
             --with 'server.cert.pem={}'",
            pem.trim_end().replace('\n', " ")
        )));
    }

    table.notes.push(format!("The table pins the certificate of {}.", certificate.subject_name()));
    table.notes.push(format!("It is not verified: check at the server that its thumbprint is {thumbprint}."));
    table.options.insert(SERVER_CERTIFICATE.name.into(), pem.trim_end().into());
    Ok(certificate)
}

/// Returns a type that holds the values of all selected nodes.
async fn list_nodes(
    table: &mut SampledTable,
    channel: &mut OpcUaChannel,
    options: &SubscriptionOptions,
    limit: usize,
    halvings: u32,
) -> Result<DataType> {
    let facts = read_server_facts(channel, halvings).await?;
    let selected = select_nodes(channel, &facts, options).await?;
    if selected.count_found() == 0 {
        return Err(Error::invalid("no variable was found; without 'nodes' and 'browse', all are listed"));
    }

    let positions: Vec<usize> = (0..selected.nodes.len().min(limit)).collect();
    let mut types = Vec::new();
    for (position, encoded) in read_values(channel, &facts, &selected.nodes, &positions).await?.values {
        let Some(value) = BinaryReader::new(&encoded).read_data_value() else { continue };
        table.notes.push(describe_node(&selected.nodes[position], value));
        table.rows += 1;
        types.extend(choose_column_type(value));
    }

    table.notes.extend(selected.unmatched.iter().map(|pattern| format!("No variable matches '{pattern}'.")));
    let unlisted = selected.nodes.len() as u64 - table.rows;
    if unlisted > 0 {
        table.notes.push(format!("{unlisted} more nodes are not listed; narrow 'browse', or raise --limit."));
        types.push(DataType::String);
    }
    Ok(types.into_iter().reduce(merge_types).unwrap_or(DataType::String))
}

fn describe_node(node: &MonitoredNode, value: EncodedValue) -> String {
    let mut text = format_value(value.bytes);
    if let Some((end, _)) = text.char_indices().nth(VALUE_CHARS_MAX) {
        text.replace_range(end.., "…");
    }

    let status = node.refusal.map_or(value.derive_status(), Into::into);
    let state = match value.type_name() {
        Some(name) if status.is_good() => format!("{name}{} {text}", if value.is_array() { "[]" } else { "" }),
        _ => name_status(status).into(),
    };
    if node.path.is_empty() {
        format!("{}: {state}", node.name)
    } else {
        format!("{} ({}): {state}", node.path, node.name)
    }
}

/// None: the node has no value.
fn choose_column_type(value: EncodedValue) -> Option<DataType> {
    let element = match value.type_name()? {
        "Boolean" => DataType::Boolean,
        "SByte" | "Byte" | "Int16" | "UInt16" | "Int32" => DataType::Int32,
        "UInt32" | "Float" | "Double" => DataType::Float64,
        "Int64" => DataType::Int64,
        "Structure" => return None,
        _ => return Some(DataType::String),
    };
    Some(if value.is_array() { DataType::Array(Box::new(element)) } else { element })
}

fn merge_types(first: DataType, second: DataType) -> DataType {
    use DataType::{Boolean, Float64, Int32, Int64};

    match (first, second) {
        (first, second) if first == second => first,
        (Boolean | Int32 | Float64, Boolean | Int32 | Float64) => Float64,
        (Boolean | Int32 | Int64, Boolean | Int32 | Int64) => Int64,
        _ => DataType::String,
    }
}

fn declare_columns(table: &mut SampledTable, value_type: DataType) {
    let comment =
        (value_type == DataType::String).then(|| "holds values of every type; for numbers, use DOUBLE".into());
    table.columns = vec![
        SampledColumn::new("node_id", DataType::String),
        SampledColumn::new("path", DataType::String),
        SampledColumn { comment, ..SampledColumn::new("value", value_type) },
        SampledColumn::new("status", DataType::String),
        SampledColumn::new("timestamp", DataType::TimestampLtz(TimestampUnit::Milli)),
    ];
    table.watermark = Some(SuggestedWatermark {
        column: "timestamp".into(),
        delay_seconds: WATERMARK_DELAY_SECONDS,
        comment: "by the server's clock".into(),
    });
}
