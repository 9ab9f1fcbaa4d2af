//! The accounts whose instances may attest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chancery_identity::text::to_utf_8;
use serde_json::json;

use super::api::Api;

/// The list is read again after this many seconds.
const LIST_SECONDS: i64 = 60;
/// A page has 20 accounts.
const PAGES_MAX: usize = 1000;

pub(super) type Accounts = BTreeSet<String>;

/// Where the list of accounts comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Organization {
    /// A JSON array of account IDs.
    File(PathBuf),
    /// The active accounts of an AWS organization.
    Api {
        /// ID of the management account.
        account: String,
        /// Name of a role in it that may list the accounts.
        role: String,
    },
}

/// Reads the file of [`Organization::File`].
///
/// # Errors
/// It is missing or invalid.
pub fn read_account_list(path: &Path) -> Result<BTreeSet<String>, String> {
    let wrong = |why: String| format!("{}: {why}", path.display());
    let bytes = std::fs::read(path).map_err(|error| wrong(error.to_string()))?;
    let text = to_utf_8(&bytes);
    let accounts = serde_json::from_slice(text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text));
    let accounts: Accounts = accounts
        .map_err(|error| wrong(format!("expected a JSON array of account IDs: {error}")))?;
    match accounts
        .iter()
        .find(|id| id.len() != 12 || !id.bytes().all(|b| b.is_ascii_digit()))
    {
        Some(id) => Err(wrong(format!("{id:?} is not an account ID of 12 digits"))),
        None => Ok(accounts),
    }
}

impl Organization {
    /// The accounts, and until when the list is used.
    pub(super) async fn accounts(
        &self,
        api: &Api,
        now: i64,
    ) -> Result<(Arc<Accounts>, i64), String> {
        let accounts = match self {
            Self::File(path) => read_account_list(path)?,
            Self::Api { account, role } => list(api, (account, role), now).await?,
        };
        Ok((Arc::new(accounts), now + LIST_SECONDS))
    }
}

async fn list(api: &Api, role: (&str, &str), now: i64) -> Result<Accounts, String> {
    let credentials = api.credentials(Some(role), api.home_region(), now).await?;
    let (mut accounts, mut input) = (Accounts::new(), json!({}));
    for _ in 0..PAGES_MAX {
        let page = api
            .organizations("ListAccounts", &credentials, &input, now)
            .await?;
        let listed = page["Accounts"].as_array().into_iter().flatten();
        // `State` replaces `Status`.
        let active =
            listed.filter(|account| account.get("State").unwrap_or(&account["Status"]) == "ACTIVE");
        accounts.extend(active.filter_map(|account| account["Id"].as_str().map(str::to_owned)));
        match page["NextToken"].as_str() {
            Some(token) => input = json!({ "NextToken": token }),
            None => return Ok(accounts),
        }
    }
    Err(format!(
        "the organization has more than {PAGES_MAX} pages of accounts"
    ))
}
