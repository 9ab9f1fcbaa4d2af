//! Names the identities of this process, if it lacks the one that a flag has requested.

use std::time::Duration;

use chancery_base::printable;
use chancery_client::workload::{Client, ClientError};
use tonic::Code;

/// Identities that one error names.
const NAMED_MAX: usize = 20;
/// Longest wait for the list, which only adds to an error.
const LIMIT: Duration = Duration::from_secs(5);

/// The text of the error. Each item of `own` is a SPIFFE ID and its hint.
pub(super) fn not_among<'a>(
    spiffe_id: Option<&str>,
    hint: Option<&str>,
    own: impl ExactSizeIterator<Item = [&'a str; 2]>,
) -> String {
    let wanted = [("SPIFFE ID", spiffe_id), ("hint", hint)];
    let wanted = wanted.map(|(what, value)| Some(format!(" with the {what} {:?}", value?)));
    let wanted = Vec::from_iter(wanted.into_iter().flatten()).join(" and");
    let more = own.len().saturating_sub(NAMED_MAX);
    let named = own.take(NAMED_MAX).map(|names| match names {
        [id, ""] => id.to_owned(),
        [id, hint] => format!("{id} (hint {hint:?})"),
    });
    let named = named.chain((more > 0).then(|| format!("{more} more")));
    let named = Vec::from_iter(named).join(", ");
    let named = if named.is_empty() { "none" } else { &named };
    format!(
        "this process has no identity{wanted}; it has {}",
        printable(named)
    )
}

/// Adds the identities of this process to the agent's refusal of `spiffe_id`, if that is not among them.
pub(super) async fn add_to(
    error: anyhow::Error,
    client: &mut Client,
    spiffe_id: Option<&str>,
) -> anyhow::Error {
    let is_refusal = matches!(
        error.downcast_ref(),
        Some(ClientError::Refused(status))
            if matches!(status.code(), Code::PermissionDenied | Code::InvalidArgument)
    );
    // Scripts for SPIRE's command line may compare its errors.
    let is_wanted = |id: &&str| is_refusal && !id.is_empty() && !super::is_spire_agent();
    let Some(id) = spiffe_id.filter(is_wanted) else {
        return error;
    };
    match tokio::time::timeout(LIMIT, client.x509_svids()).await {
        Ok(Ok(own)) if own.svids.iter().all(|svid| svid.spiffe_id != id) => {
            let own = own.svids.iter();
            let own = own.map(|svid| [svid.spiffe_id.as_str(), svid.hint.as_str()]);
            error.context(not_among(spiffe_id, None, own))
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_among_names_the_request_and_a_bounded_list() {
        let own = [["a", ""], ["b", "db"]];
        assert_eq!(
            not_among(Some("c"), Some("web"), own.into_iter()),
            r#"this process has no identity with the SPIFFE ID "c" and with the hint "web"; it has a, b (hint "db")"#
        );
        let many = std::iter::repeat_n(["a", ""], NAMED_MAX + 3);
        assert!(not_among(Some("c"), None, many).ends_with("a, 3 more"));
    }
}
