//! The holders of an authority: agents and others whose unexpired SVIDs it signed.
//!
//! Chancery's servers keep them in a ledger. SPIRE's have none, so there authorities are shown and
//! revoked without holders.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Session, request};
use chancery_admin_client::{output, text};
use chancery_api::chancery::ledger::v1::ledger_client::LedgerClient;
use chancery_api::chancery::ledger::v1::{AuthorityHolders, GetHoldersRequest, GetHoldersResponse};
use prost::Message;
use serde_json::Value;
use tonic::Code;

use super::Words;

/// Holders that are named when a revocation is refused.
const NAMED: u32 = 5;
/// Holders of each authority that are named in JSON.
const NAMED_JSON: u32 = 1_000;

/// The holders of all authorities of a kind, or of the one named. `None` if the server has no
/// ledger.
async fn get_holders(
    session: &mut Session<'_, '_>,
    words: &Words,
    authority_id: &str,
    names: u32,
) -> Result<Option<GetHoldersResponse>, CliError> {
    let message = GetHoldersRequest {
        kind: words.kind.to_owned(),
        authority_id: authority_id.to_owned(),
        names,
        after: String::new(),
    };
    let channel = session.channel().await?;
    let mut client = LedgerClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    match session.call(client.get_holders(request(message))).await {
        Ok(answer) => Ok(Some(answer)),
        Err(CliError::Refused(status)) if status.code() == Code::Unimplemented => Ok(None),
        Err(error) => Err(CliError::during("could not get holders")(error)),
    }
}

/// The holders of all authorities of a kind; `None` from a SPIRE server, which has no ledger.
pub(super) struct Holders(Option<GetHoldersResponse>);

impl Holders {
    /// Reads them from the server. If a node may have issued SVIDs that are not in the ledger,
    /// prints a warning.
    pub(super) async fn of(session: &mut Session<'_, '_>, words: &Words) -> Result<Self, CliError> {
        let names = if session.is_json() { NAMED_JSON } else { 0 };
        let answer = get_holders(session, words, "", names).await?;
        if let Some(unheard) = answer.as_ref().and_then(unheard_nodes) {
            session.err(&format!("warning: {unheard}\n"))?;
        }
        Ok(Self(answer))
    }

    /// The line below an authority; empty if nothing is known of it.
    pub(super) fn line(&self, authority_id: &str, signs: bool) -> String {
        let Some(found) = self
            .0
            .iter()
            .flat_map(|a| &a.authorities)
            .find(|a| a.authority_id == authority_id)
        else {
            return String::new();
        };
        let left = if signs { "" } else { " left" };
        match count(found, left) {
            Some(count) => format!("  {count}, until {}\n", text::date(found.until)),
            None => format!("  No holders{left}\n"),
        }
    }

    /// One line of JSON: `message` with an additional field `holders`.
    pub(super) fn json(&self, full_name: &str, message: &impl Message) -> Result<String, CliError> {
        let Some(answer) = &self.0 else {
            return output::message_json(full_name, message);
        };
        let read =
            |line: String| serde_json::from_str(&line).map_err(|e| CliError::Answer(e.to_string()));
        let mut value: Value = read(output::message_json(full_name, message)?)?;
        let holders = read(output::message_json(
            "chancery.ledger.v1.GetHoldersResponse",
            answer,
        )?)?;
        if let Some(members) = value.as_object_mut() {
            members.insert("holders".to_owned(), holders);
        }
        output::value_json(&value)
    }
}

/// Holders that an authority may still have.
pub(super) struct Left {
    /// Who they are, or which nodes have not reported theirs.
    pub(super) who: String,
    /// What to do before the authority is revoked.
    pub(super) advice: String,
}

/// The holders of an authority; `None` if there are none, or if the server has no ledger.
pub(super) async fn left(
    session: &mut Session<'_, '_>,
    words: &Words,
    authority_id: &str,
) -> Result<Option<Left>, CliError> {
    let Some(answer) = get_holders(session, words, authority_id, NAMED).await? else {
        return Ok(None);
    };
    let held = answer.authorities.iter().find_map(|found| {
        let count = count(found, "")?;
        let mut names = found.display_names.clone();
        if found.holders > names.len() as u64 && !names.is_empty() {
            names.push("…".to_owned());
        }
        let names = match names.is_empty() {
            true => String::new(),
            false => format!(" ({})", names.join(", ")),
        };
        let verb = if found.holders == 1 && !found.unnamed { "has" } else { "have" };
        Some(Left {
            who: format!(
                "{count}{names} still {verb} {} of authority {authority_id}, until {}",
                words.credentials,
                text::date(found.until)
            ),
            advice: format!(
                "wait until `chancery localauthority {} show` prints `No holders left`, or use -force to invalidate \
                 their SVIDs",
                words.kind
            ),
        })
    });
    Ok(held.or_else(|| {
        let advice = "start it, remove it with `chancery cluster remove`, or use -force";
        Some(Left {
            who: unheard_nodes(&answer)?,
            advice: advice.to_owned(),
        })
    }))
}

/// The number of holders as text; `None` without any.
fn count(found: &AuthorityHolders, left: &str) -> Option<String> {
    let known = match found.holders {
        0 => String::new(),
        1 => format!("1 holder{left}"),
        n => format!("{n} holders{left}"),
    };
    match (found.unnamed, known.is_empty()) {
        (false, true) => None,
        (false, false) => Some(known),
        (true, true) => Some(format!("An unknown number of holders{left}")),
        (true, false) => Some(format!("{known} and others who are not known")),
    }
}

fn unheard_nodes(answer: &GetHoldersResponse) -> Option<String> {
    let nodes = match answer.unheard.as_slice() {
        [] => return None,
        [one] => format!("node {one}"),
        several => format!("nodes {}", several.join(", ")),
    };
    Some(format!(
        "{nodes} may have issued SVIDs that are not recorded yet: no connection, or no quorum"
    ))
}
