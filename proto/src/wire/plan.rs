//! Encodes and decodes a whole plan.
//!
//! A reader never runs only part of what the writer meant. Protobuf skips unknown fields, so a plan is accepted only if
//! it re-encodes to the same bytes. A newer coordinator's plan therefore runs on an older worker exactly if it uses
//! nothing new. The version number is for changes in the meaning of existing fields.

use super::enumeration::{enumeration, known};
use super::fault::{WireError, chosen, columns, list, narrow, nested, required, widen};
use super::frame::MessageFraming;
use super::generated::plan as wire;
use super::generated::plan::exchange;
use super::message::message;
use crate::connector::DeferredOptions;
use crate::error::Error;
use crate::ids::OperatorId;
use crate::plan::{EdgeOutput, ExchangeStrategy, Plan, PlanEdge, StateInheritance};

pub(super) const FRAME: MessageFraming = MessageFraming { what: "plan", magic: "EFPL", version: 1 };

/// Maximum size of a plan. Most are a few kilobytes; one with thousands of columns per operator is a few megabytes.
pub const BYTES_MAX: usize = 16 << 20;

/// The state description travels among the options, where older workers and devices ignore it. They would reject a new field.
const STATE_DESCRIPTION: &str = "job.state-description";

impl Plan {
    pub fn encode(&self) -> Vec<u8> {
        FRAME.seal(&wire::Plan::from(self))
    }

    /// Decodes and validates a plan.
    pub fn decode(bytes: &[u8]) -> Result<Plan, Error> {
        if bytes.len() > BYTES_MAX {
            return Err(Error::invalid(format!("the plan has {} bytes; at most {BYTES_MAX} are read", bytes.len())));
        }

        let message: wire::Plan = FRAME.open(bytes).map_err(Error::invalid)?;
        let plan = Plan::try_from(message).map_err(|fault| Error::invalid(format!("plan.{fault}")))?;
        if plan.encode() != bytes {
            return Err(Error::invalid(
                "the plan contains fields that this version of EdgeFlow does not know; a newer version has \
                 written it",
            ));
        }

        plan.validate().map_err(|e| Error::invalid(format!("the plan is not valid: {e}")))?;
        Ok(plan)
    }
}

enumeration!(EdgeOutput as Output: Main, Late, Errors);

impl From<&Plan> for wire::Plan {
    fn from(plan: &Plan) -> wire::Plan {
        let mut config = plan.config.clone();
        if !plan.state_description.is_empty() {
            config.insert(STATE_DESCRIPTION.into(), plan.state_description.clone());
        }

        wire::Plan {
            name: plan.name.clone(),
            operators: plan.operators.iter().map(Into::into).collect(),
            edges: plan.edges.iter().map(Into::into).collect(),
            max_parallelism: widen(plan.max_parallelism),
            config,
            modules: plan.modules.clone(),
            given: plan.given.iter().map(Into::into).collect(),
            heirs: plan.heirs.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::Plan> for Plan {
    type Error = WireError;

    fn try_from(mut plan: wire::Plan) -> Result<Plan, WireError> {
        Ok(Plan {
            name: plan.name,
            operators: list(plan.operators, "operators")?,
            edges: list(plan.edges, "edges")?,
            max_parallelism: narrow(plan.max_parallelism, "max_parallelism")?,
            state_description: plan.config.remove(STATE_DESCRIPTION).unwrap_or_default(),
            config: plan.config,
            modules: plan.modules,
            given: list(plan.given, "given")?,
            heirs: list(plan.heirs, "heirs")?,
            earlier: Vec::new(),
        })
    }
}

message!(DeferredOptions as Given {
    operator: id(OperatorId),
    table,
    options,
    revealed,
    physical: required,
    primary_key,
    changelog,
    keep: columns,
});
message!(StateInheritance as Heir {
    old: id(OperatorId),
    new: id(OperatorId),
    written: list,
    from: columns,
    kept,
    fresh,
    gone,
    refiltered,
});
message!(PlanEdge as Edge {
    from: id(OperatorId),
    output: known,
    to: id(OperatorId),
    input: narrow,
    exchange: required,
    changelog,
});
message!(columns: Vec<usize> => Columns { columns: columns });

impl From<&ExchangeStrategy> for wire::Exchange {
    fn from(exchange: &ExchangeStrategy) -> wire::Exchange {
        use exchange::Kind;
        let kind = match exchange {
            ExchangeStrategy::Forward => Kind::Forward(wire::Nothing {}),
            ExchangeStrategy::Hash(columns) => Kind::Hash(columns.into()),
            ExchangeStrategy::Rebalance => Kind::Rebalance(wire::Nothing {}),
            ExchangeStrategy::Gather => Kind::Gather(wire::Nothing {}),
            ExchangeStrategy::Broadcast => Kind::Broadcast(wire::Nothing {}),
        };
        wire::Exchange { kind: Some(kind) }
    }
}

impl TryFrom<wire::Exchange> for ExchangeStrategy {
    type Error = WireError;

    fn try_from(exchange: wire::Exchange) -> Result<ExchangeStrategy, WireError> {
        use exchange::Kind;
        Ok(match chosen(exchange.kind, "kind", "forward, hash, rebalance, gather, broadcast")? {
            Kind::Forward(_) => ExchangeStrategy::Forward,
            Kind::Hash(columns) => ExchangeStrategy::Hash(nested(columns, "hash")?),
            Kind::Rebalance(_) => ExchangeStrategy::Rebalance,
            Kind::Gather(_) => ExchangeStrategy::Gather,
            Kind::Broadcast(_) => ExchangeStrategy::Broadcast,
        })
    }
}
