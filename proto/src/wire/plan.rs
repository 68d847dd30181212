//! Encodes and decodes a whole plan.
//!
//! A reader never runs only part of what the writer meant. Protobuf skips unknown fields, so a plan is accepted only if
//! it re-encodes to the same bytes. A newer coordinator's plan therefore runs on an older worker exactly if it uses
//! nothing new. The version number is for changes in the meaning of existing fields.

use super::enumeration::{enumeration, known};
use super::fault::{Fault, chosen, columns, list, narrow, nested, required, widen};
use super::frame::Frame;
use super::generated::plan as wire;
use super::generated::plan::exchange;
use super::message::message;
use crate::connector::Given;
use crate::error::Error;
use crate::ids::OperatorId;
use crate::plan::{Edge, Exchange, Heir, Output, Plan};

pub(super) const FRAME: Frame = Frame { what: "plan", magic: "EFPL", version: 1 };

/// Maximum size of a plan. Most are a few kilobytes; one with thousands of columns per operator is a few megabytes.
pub const BYTES_MAX: usize = 16 << 20;

impl Plan {
    pub fn encode(&self) -> Vec<u8> {
        FRAME.seal(&wire::Plan::from(self))
    }

    /// Decodes and validates a plan.
    pub fn decode(bytes: &[u8]) -> Result<Plan, Error> {
        if bytes.len() > BYTES_MAX {
            return Err(Error::invalid(format!("a plan of {} bytes; at most {BYTES_MAX} are read", bytes.len())));
        }
        let message: wire::Plan = FRAME.open(bytes).map_err(Error::invalid)?;
        let plan = Plan::try_from(message).map_err(|fault| Error::invalid(format!("plan.{fault}")))?;
        if plan.encode() != bytes {
            return Err(Error::invalid(
                "the plan holds what this version of EdgeFlow does not know; a newer version has written it",
            ));
        }
        plan.validate().map_err(|e| Error::invalid(format!("the plan is not valid: {e}")))?;
        Ok(plan)
    }
}

enumeration!(Output: Main, Late, Errors);

impl From<&Plan> for wire::Plan {
    fn from(plan: &Plan) -> wire::Plan {
        wire::Plan {
            name: plan.name.clone(),
            operators: plan.operators.iter().map(Into::into).collect(),
            edges: plan.edges.iter().map(Into::into).collect(),
            max_parallelism: widen(plan.max_parallelism),
            config: plan.config.clone(),
            modules: plan.modules.clone(),
            given: plan.given.iter().map(Into::into).collect(),
            heirs: plan.heirs.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::Plan> for Plan {
    type Error = Fault;

    fn try_from(plan: wire::Plan) -> Result<Plan, Fault> {
        Ok(Plan {
            name: plan.name,
            operators: list(plan.operators, "operators")?,
            edges: list(plan.edges, "edges")?,
            max_parallelism: narrow(plan.max_parallelism, "max_parallelism")?,
            config: plan.config,
            modules: plan.modules,
            given: list(plan.given, "given")?,
            heirs: list(plan.heirs, "heirs")?,
            earlier: Vec::new(),
        })
    }
}

message!(Given {
    operator: id(OperatorId),
    table,
    options,
    revealed,
    physical: required,
    primary_key,
    changelog,
    keep: columns,
});
message!(Heir {
    old: id(OperatorId),
    new: id(OperatorId),
    written: list,
    from: columns,
    kept,
    fresh,
    gone,
    refiltered,
});
message!(Edge {
    from: id(OperatorId),
    output: known,
    to: id(OperatorId),
    input: narrow,
    exchange: required,
    changelog,
});
message!(columns: Vec<usize> => Columns { columns: columns });

impl From<&Exchange> for wire::Exchange {
    fn from(exchange: &Exchange) -> wire::Exchange {
        use exchange::Kind;
        let kind = match exchange {
            Exchange::Forward => Kind::Forward(wire::Nothing {}),
            Exchange::Hash(columns) => Kind::Hash(columns.into()),
            Exchange::Rebalance => Kind::Rebalance(wire::Nothing {}),
            Exchange::Gather => Kind::Gather(wire::Nothing {}),
            Exchange::Broadcast => Kind::Broadcast(wire::Nothing {}),
        };
        wire::Exchange { kind: Some(kind) }
    }
}

impl TryFrom<wire::Exchange> for Exchange {
    type Error = Fault;

    fn try_from(exchange: wire::Exchange) -> Result<Exchange, Fault> {
        use exchange::Kind;
        Ok(match chosen(exchange.kind, "kind", "forward, hash, rebalance, gather, broadcast")? {
            Kind::Forward(_) => Exchange::Forward,
            Kind::Hash(columns) => Exchange::Hash(nested(columns, "hash")?),
            Kind::Rebalance(_) => Exchange::Rebalance,
            Kind::Gather(_) => Exchange::Gather,
            Kind::Broadcast(_) => Exchange::Broadcast,
        })
    }
}
