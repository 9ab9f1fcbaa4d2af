//! Valid tokens that people outside the company can obtain, although the claims look like an insider's.

use crate::claims::{Claims, text, values};

/// The claim of GitHub Actions with the event that started a workflow.
pub const EVENT_CLAIM: &str = "event_name";

/// The common events that need write access. Others, such as `check_run` and `deployment_status`, can follow
/// from a fork's pull request, and still have the `ref` of the default branch.
const SAFE_EVENTS: &str = "push release schedule workflow_dispatch merge_group";

/// The claim of GitLab that is `false` in the pipeline of a fork's merge request.
pub const PROTECTED_CLAIM: &str = "ref_protected";

/// Claims of GitLab that contain the name of a branch or tag.
const REF_CLAIMS: &str = "ref ref_path sub ci_config_ref_uri";

/// Sources of GitLab's pipelines that always run a branch or tag of the project itself.
const OWN_SOURCES: &str = "push web api schedule trigger";

const EVENT_BYTES_MAX: usize = 64;

const GOOGLE: &str = "https://accounts.google.com";

/// Endings of the addresses that Google assigns itself.
const GOOGLE_ADDRESSES: [&str; 3] = ["@gmail.com", "@googlemail.com", ".gserviceaccount.com"];

/// Whether only rules that name this event may match. Other issuers than GitHub have their own events.
pub fn must_be_named(event: &str, is_github: bool) -> bool {
    matches!(event, "pull_request_target" | "workflow_run")
        || (is_github && !SAFE_EVENTS.split(' ').any(|safe| safe == event))
}

/// The token's event, if it [`must_be_named`]. GitHub is recognized by the `repository` claim, because
/// each GitHub Enterprise Server has its own issuer.
pub fn event(claims: &Claims) -> Option<&str> {
    let event = text(claims, EVENT_CLAIM).ok()?;
    let is_name =
        (1..=EVENT_BYTES_MAX).contains(&event.len()) && event.chars().all(|c| c.is_ascii_graphic());
    let event = if is_name { event } else { "unknown" };
    must_be_named(event, claims.contains_key("repository")).then_some(event)
}

/// Whether the token's ref may be a fork's. Before GitLab 18.2.2, the pipeline of a fork's merge request has
/// the ID of the target project and the name of the fork's branch, and so have its child pipelines.
pub fn may_have_forks_ref(claims: &Claims) -> bool {
    let has = |claim, wanted: &str| {
        values(claims.get(claim)).any(|value| wanted.split(' ').any(|one| one == value))
    };
    let is_gitlab = claims.contains_key("project_id") || claims.contains_key("project_path");
    is_gitlab
        && claims.contains_key("pipeline_source")
        && !has("pipeline_source", OWN_SOURCES)
        && !has(PROTECTED_CLAIM, "true")
}

/// Whether a rule with these claims names a ref, and does not say whether that is protected. It must not
/// match a token that [`may_have_forks_ref`].
pub fn relies_on_ref<'a>(claims: impl IntoIterator<Item = &'a str>) -> bool {
    let claims = Vec::from_iter(claims);
    let is_ref = |claim: &&str| REF_CLAIMS.split(' ').any(|one| one == *claim);
    claims.iter().any(is_ref) && !claims.contains(&PROTECTED_CLAIM)
}

/// Anybody who could once read the mail of an address can keep a private Google account with it. Its
/// tokens have `email_verified`, but no `hd` (hosted domain).
pub(crate) fn check_google_address(claims: &Claims) -> Result<(), String> {
    let address = text(claims, "email")
        .unwrap_or_default()
        .to_ascii_lowercase();
    let is_managed = text(claims, "hd").is_ok_and(|domain| !domain.is_empty())
        || GOOGLE_ADDRESSES.iter().any(|end| address.ends_with(end));
    if text(claims, "iss")? == GOOGLE && !is_managed {
        return Err(
            "it belongs to a private Google account (no `hd` claim), which may no longer own its email \
             address; use your organization's account"
                .into(),
        );
    }
    Ok(())
}
