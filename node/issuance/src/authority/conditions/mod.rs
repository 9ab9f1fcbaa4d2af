//! Conditions of authorities that need their own checks, because on an idle node no request fails
//! to show them.

mod chain;
mod compromised;
mod duties;
mod expired;
mod file_keys;
mod partners;
mod signing;

use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_conditions::catalogue::authorities::{
    AUTHORITIES_EXPIRED, AUTHORITY_COMPROMISED, FILE_KEYS_TRUSTED, HSM_BACKUP_MISSING,
    PARTNERS_LEARN_LATE, TAINTED_AUTHORITY_TRUSTED,
};

use self::compromised::NameHolders;
pub use self::compromised::{is_trusted, trusting_revoked_root};
use self::partners::Partners;
use super::issuer::Issuer;
use super::lasting::Lasting;

/// How often the conditions are checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the conditions of this node's authorities current. `refresh_hint` is that of the node's
/// bundle endpoint, if it has one. Never returns.
pub async fn report_conditions(issuer: Issuer, refresh_hint: Option<Duration>, name: NameHolders) {
    // Separate loops, because a check of a key may hang.
    tokio::join!(
        chain::watch(&issuer),
        chain::watch_entries(&issuer),
        signing::watch(&issuer),
        watch_state(&issuer, refresh_hint, name)
    );
}

async fn watch_state(issuer: &Issuer, refresh_hint: Option<Duration>, name: NameHolders) {
    let mut expired = Lasting::at_once(&AUTHORITIES_EXPIRED);
    let mut stolen = Lasting::at_once(&AUTHORITY_COMPROMISED);
    let mut from_files = Lasting::at_once(&FILE_KEYS_TRUSTED);
    let mut late = Lasting::at_once(&PARTNERS_LEARN_LATE);
    let mut partners = refresh_hint.map(Partners::new);
    loop {
        let (now, boottime) = (issuer.now(), issuer.state().consensus().clock().boottime());
        // One server's wrong date must not make the others report an expiry.
        let agreed = now.min(issuer.state().earlier_clock());
        let (lapse, too_new) = {
            let directory = issuer.state().local();
            let too_new = partners.as_mut().map(|of| of.late(&directory, now));
            (expired::cause(&directory, agreed), too_new)
        };
        let mut new = expired.update(boottime, lapse.map(|cause| (String::new(), cause)));
        new.extend(late.update(boottime, too_new.into_iter().flatten()));
        let unfinished = compromised::cause(&issuer.state().local(), now, name);
        new.extend(stolen.update(boottime, unfinished.map(|cause| (String::new(), cause))));
        let moving = file_keys::cause(issuer, now);
        new.extend(from_files.update(boottime, moving.map(|cause| (String::new(), cause))));
        let time = issuer.state().cluster_time();
        let running = time.running();
        HSM_BACKUP_MISSING.replace_findings(duties::hsm_backup(&issuer.state().local(), running));
        let tainted = duties::tainted(&issuer.state().local(), now, time);
        TAINTED_AUTHORITY_TRUSTED.replace_findings(tainted);
        for cause in new {
            tracing::warn!("{cause}");
        }
        next_tick(INTERVAL).await;
    }
}
