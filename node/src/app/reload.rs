//! Passes reloaded settings to the parts that use them.

use std::sync::Arc;

use chancery_admission::gate::LocalGate;
use chancery_admission::ratelimit::RateLimits;
use chancery_issuance::authority::copy_foreign_roots;
use chancery_sign_in::Verifier;
use chancery_spire_services::watch::AdminPaths;

use super::parts::Parts;
use super::settings::lifetimes;

/// Lets `config reload` change these parts from now on.
pub(super) fn allow(parts: &Parts, gate: Arc<LocalGate>, limits: RateLimits, verifier: Verifier) {
    let (state, issuer, tls) = (
        parts.cluster.state.clone(),
        parts.issuance.issuer.clone(),
        Arc::clone(&parts.issuance.tls),
    );
    let platforms = parts.platforms.clone();
    let weak_defaults = parts.health.weak_defaults.clone();
    let watches = parts.watches.clone();
    let admin_ids = parts.admin_ids.clone();
    parts.settings.own.on_reload(move |config, changed| {
        let has_changed = |section| changed.iter().any(|key| key.starts_with(section));
        // First, because only these two can fail.
        let new = has_changed("sign_in.").then(|| Verifier::new(config.sign_in.clone()));
        let new = new.transpose()?;
        if has_changed("platforms") {
            platforms.replace(&config.platforms)?;
        }
        new.iter().for_each(|new| verifier.replace(new));
        platforms.set_admin_ids(&config.admin_ids);
        if has_changed("ratelimit.") {
            limits.replace(config.ratelimit.clone());
        }
        gate.set_admin_ids(config.admin_ids.clone());
        watches.set_admin_paths(&AdminPaths::new(&config.trust_domain, &config.admin_ids));
        if has_changed("admin_ids") {
            admin_ids.send_replace(config.admin_ids.clone());
        }
        tls.set_admins(config.admin_ids.clone());
        copy_foreign_roots(&state.local(), &tls);
        issuer.set_lifetimes(lifetimes(config));
        weak_defaults.send_replace(config.weak_defaults());
        Ok(())
    });
}
