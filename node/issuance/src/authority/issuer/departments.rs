//! What departments and locks allow to be signed.

use chancery_raft_store::model::{Entry, SvidValues};
use chancery_raft_store::standing;

use super::{IssueFailed, Issuer};
use crate::issue::Subject;

impl Issuer {
    /// Checks that an SVID may have this path and these DNS names. Returns `ttl`, or the longest that is
    /// allowed.
    pub(crate) fn confine(
        &self,
        path: &str,
        dns_names: &[String],
        ttl: i64,
    ) -> Result<i64, IssueFailed> {
        let issuable = standing::may_issue(&self.inner.state.local(), path, dns_names);
        Ok(issuable.map_err(IssueFailed::Department)?.limit(ttl))
    }

    /// Checks a subject that an administrator has chosen. In a department's cluster it needs the allowance.
    pub(super) fn confine_subject(&self, subject: &Subject) -> Result<(), IssueFailed> {
        let directory = self.inner.state.local();
        let Some(own) = directory.departments().own() else {
            return Ok(());
        };
        let values = SvidValues {
            subject: subject.chosen_fields(),
            ..SvidValues::default()
        };
        own.check_svid_values(&values)
            .map_err(IssueFailed::Department)
    }

    /// As [`Self::confine`], for an SVID with the values of an entry.
    pub(super) fn confine_entry(&self, entry: &Entry, ttl: i64) -> Result<i64, IssueFailed> {
        let issuable = standing::may_issue_entry(&self.inner.state.local(), entry);
        Ok(issuable.map_err(IssueFailed::Department)?.limit(ttl))
    }
}
