//! Waits until the downstream clusters have dropped a stolen root.

use std::sync::Arc;
use std::time::Duration;

use chancery_inspect::HolderNames;
use chancery_issuance::authority::trusting_revoked_root;
use chancery_raft_store::command::{AuthorityName, Command, FEATURE_LEVEL};
use chancery_raft_store::directory::Trusting;
use chancery_raft_store::model::Authority;
use chancery_raft_store::model::AuthorityStatus::Revoked;
use tokio::time::Instant;
use tonic::Status;

use crate::{Pass, Stage, list};

/// Time for a connected cluster to drop a root and report that, before `-force` names it.
const REPORT_LIMIT: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Pass<'_> {
    pub(crate) async fn wait_for_downstream_to_drop(&mut self) -> Result<(), Status> {
        let until = Instant::now() + REPORT_LIMIT;
        let mut roots = self.trusted_roots();
        while self.request.force
            && roots.iter().any(|(_, by)| !by.unconfirmed.is_empty())
            && Instant::now() < until
        {
            tokio::time::sleep(CHECK_INTERVAL).await;
            roots = self.trusted_roots();
        }
        let level = self
            .service
            .state
            .consensus()
            .check_feature_level(FEATURE_LEVEL);
        let mut all = Trusting::default();
        for (root, by) in roots {
            if self.request.force && level.is_ok() && !by.cannot_report.is_empty() {
                self.waive(&root).await?;
            }
            all.unconfirmed.extend(by.unconfirmed);
            all.cannot_report.extend(by.cannot_report);
        }
        let upgrade = level.err().filter(|_| !all.cannot_report.is_empty());
        for (paths, what) in [
            (
                all.unconfirmed,
                "have not confirmed that they dropped the stolen root",
            ),
            (
                all.cannot_report,
                "cannot confirm that they dropped the stolen root; check `bundle show` there",
            ),
        ] {
            if paths.is_empty() {
                continue;
            }
            let line = {
                let directory = self.service.state.local();
                let names = HolderNames::new(&directory);
                let names = list(paths.iter().map(|path| names.of(path)));
                format!("these downstream clusters {what}: {names}")
            };
            match self.request.force {
                true => self.progress.missing.push(line),
                false => self.waits(Stage::Replacing, line),
            }
        }
        self.progress.missing.extend(upgrade.map(|upgrade| {
            format!(
                "authority_compromised stays at least until this cluster's upgrade is finished, because confirmations \
                 and -force cannot be recorded before: {upgrade}"
            )
        }));
        Ok(())
    }

    /// The revoked authorities, each with those who may still trust it.
    fn trusted_roots(&self) -> Vec<(Arc<Authority>, Trusting)> {
        let (revoked, state) = (self.replaced(&[Revoked]), &self.service.state);
        let now = state.earlier_clock();
        let directory = state.local();
        let with_trusting = |root: Arc<Authority>| {
            let trusting = trusting_revoked_root(&directory, &root, now);
            (root, trusting)
        };
        revoked.into_iter().map(with_trusting).collect()
    }

    async fn waive(&self, root: &Authority) -> Result<(), Status> {
        let command = Command::WaiveDownstream(AuthorityName {
            kind: root.kind,
            id: root.id.clone(),
        });
        self.service.state.write(self.actor, command).await?;
        Ok(())
    }
}
