//! The rule that no request destroys input or state, or repeats output, without consent. No I/O.
//!
//! A request's checks collect all its [`ExpectedLoss`]es, and one refusal lists them. Each has a code, which accepts that
//! loss for that request and nothing else. Counts are not part of a code, because they change while a job runs.

use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::keys::hash_bytes;
use ef_proto::state_loss::{StateLoss, left as count_affected_state};
use ef_proto::wire::generated::control::{ListedLoss, SubmitRequest, SubmitResponse};

/// A longer list would be cut on its way through a gRPC status.
const REFUSAL_BYTES_MAX: usize = 3_500;

/// Decides which flag, besides the loss's own code, accepts a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossKind {
    /// An operator's state is dropped, or gives results that lack earlier rows.
    OperatorState,
    /// Finished rows are deleted while they wait at sites.
    UnsentRows,
    /// A job that starts from scratch writes the rows of an ended job again.
    Rerun,
    /// A job writes rows that another job writes too, or has written since the state that it starts from.
    DoubledOutput,
}

/// Something that a request destroys, spoils or repeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedLoss {
    pub kind: LossKind,
    /// Identifies the loss for as long as the request stays the same.
    pub key: String,
    pub text: String,
}

impl ExpectedLoss {
    /// A loss whose description does not change with time.
    pub fn new(kind: LossKind, text: String) -> ExpectedLoss {
        ExpectedLoss { kind, key: format!("{:016x}", hash_bytes(text.as_bytes())), text }
    }
}

/// What the sender of a request has agreed to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consent {
    /// A hash of the request, so that a code which stays in a script or file accepts nothing for a later request.
    request: u64,
    codes: Vec<String>,
    /// The kinds of which every loss is accepted.
    kinds: Vec<LossKind>,
}

impl Consent {
    /// `request` describes what is asked for.
    pub fn new(request: &str, codes: &[String]) -> Consent {
        Consent { request: hash_bytes(request.as_bytes()), codes: codes.to_vec(), kinds: Vec::new() }
    }

    /// `basis` names the state that the request starts from, such as a job's revision or a savepoint.
    pub fn from_submission(request: &SubmitRequest, basis: &str) -> Consent {
        // The coordinator that the user has submitted to has obtained the consent for all of its sites.
        let is_decided_by_parent = request.part.is_some() && request.allow_non_restored_state;

        Consent::new(&format!("{basis} {} {:?}", request.sql, request.vars), &request.accept_losses)
            .with_kind_if(request.allow_non_restored_state, LossKind::OperatorState)
            .with_kind_if(is_decided_by_parent, LossKind::UnsentRows)
            .with_kind_if(request.fresh, LossKind::Rerun)
    }

    pub fn with_kind_if(mut self, is_accepted: bool, kind: LossKind) -> Consent {
        self.kinds.extend(is_accepted.then_some(kind));
        self
    }

    pub fn codes(&self) -> &[String] {
        &self.codes
    }

    /// Gives each loss its code, and marks the accepted ones.
    pub fn list_losses(&self, losses: &[ExpectedLoss]) -> Vec<ListedLoss> {
        let list = |loss: &ExpectedLoss| {
            let code = format!("{:08x}", hash_bytes(format!("{} {}", self.request, loss.key).as_bytes()) as u32);
            let accepted = self.kinds.contains(&loss.kind) || self.codes.contains(&code);
            ListedLoss {
                text: loss.text.clone(),
                code,
                accepted,
                is_operator_state: loss.kind == LossKind::OperatorState,
            }
        };
        losses.iter().map(list).collect()
    }
}

pub fn are_all_accepted(losses: &[ListedLoss]) -> bool {
    losses.iter().all(|loss| loss.accepted)
}

/// The codes that accept all of these losses, separated by commas.
pub fn join_codes(losses: &[ListedLoss]) -> String {
    losses.iter().map(|loss| loss.code.as_str()).collect::<Vec<_>>().join(",")
}

/// Refuses a submission unless all its losses are accepted. The error includes how much state is affected.
pub fn check_submission_accepted(response: &SubmitResponse) -> Result<(), Error> {
    check_losses_accepted(&response.losses, &count_losses(response), ErrorCode::Invalid)
}

/// One sentence for each operator whose state a submission drops or changes.
pub fn count_losses(response: &SubmitResponse) -> Vec<String> {
    let StateLoss { lost, changed } = count_affected_state(&[&response.mapping[..], &response.at_sites].concat());
    [lost, changed].concat()
}

/// Refuses a request unless all its losses are accepted.
pub fn check_losses_accepted(losses: &[ListedLoss], counts: &[String], code: ErrorCode) -> Result<(), Error> {
    if are_all_accepted(losses) {
        return Ok(());
    }

    let mut message = describe_losses(losses.iter().map(|loss| &loss.text), counts);
    if message.len() > REFUSAL_BYTES_MAX {
        message = format!("this needs your consent to {} losses, which --dry-run lists", losses.len());
    } else {
        if losses.iter().all(|loss| loss.is_operator_state) {
            message += "\n--allow-non-restored-state accepts any loss of operator state.";
        }
        message += &format!("\nTo accept exactly this, pass --accept-loss {}", join_codes(losses));
    }
    Err(Error::new(code, message).or_kind(ErrorKind::StateLoss))
}

/// The list that a refusal starts with.
pub fn describe_losses<'a>(losses: impl Iterator<Item = &'a String>, counts: &[String]) -> String {
    let mut text = String::from("this needs your consent:");
    for loss in losses {
        text += &format!("\n- {loss}");
    }
    if !counts.is_empty() {
        text += &format!("\nBy the last counts, {}.", counts.join("; "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_losses() -> [ExpectedLoss; 2] {
        [
            ExpectedLoss::new(LossKind::OperatorState, "windows are lost".into()),
            ExpectedLoss::new(LossKind::UnsentRows, "alarms are lost".into()),
        ]
    }

    fn list_accepted(request: &SubmitRequest, basis: &str) -> Vec<bool> {
        let listed = Consent::from_submission(request, basis).list_losses(&build_losses());
        listed.iter().map(|loss| loss.accepted).collect()
    }

    #[test]
    fn code_accepts_one_loss_of_one_request() {
        let request = SubmitRequest { sql: "new".into(), ..SubmitRequest::default() };
        let listed = Consent::from_submission(&request, "revision 1").list_losses(&build_losses());
        let request = SubmitRequest { accept_losses: vec![listed[1].code.clone()], ..request };

        assert_eq!(list_accepted(&request, "revision 1"), [false, true]);
        assert_eq!(list_accepted(&request, "revision 2"), [false, false]);
        assert_eq!(list_accepted(&SubmitRequest { sql: "other".into(), ..request }, "revision 1"), [false, false]);
    }

    #[test]
    fn consent_to_losing_state_does_not_cover_finished_rows() {
        let request = SubmitRequest { allow_non_restored_state: true, fresh: true, ..SubmitRequest::default() };
        assert_eq!(list_accepted(&request, ""), [true, false]);
    }

    #[test]
    fn refusal_offers_codes_only_for_a_complete_list() {
        let listed = Consent::default().list_losses(&build_losses());
        let message = check_losses_accepted(&listed, &[], ErrorCode::Invalid).expect_err("no consent").message;
        assert!(message.contains("\n- windows are lost\n- alarms are lost\n"), "{message}");
        assert!(message.ends_with(&format!("--accept-loss {},{}", listed[0].code, listed[1].code)), "{message}");

        let many = vec![listed[0].clone(); 500];
        let message = check_losses_accepted(&many, &[], ErrorCode::Invalid).expect_err("no consent").message;
        assert_eq!(message, "this needs your consent to 500 losses, which --dry-run lists");
    }
}
