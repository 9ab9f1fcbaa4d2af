//! Runs the phases of the scenario `swarm`, one after the other.

use chancery_api::chancery::swarm::v1::Kind;

use super::progress::Progress;
use super::session::Session;
use super::{FAILURE, Failure};
use crate::event::Event;
use crate::fleet::Fleet;
use crate::limit::SignatureLimit;
use crate::report::{Report, phase_name};
use crate::scenario::{Operation, Scenario};
use crate::subject::Subject;
use crate::target::uses_pkcs11;

/// Measures the signature limit and all phases. The first one begins at `start_at`, if that is
/// given. Commands run during the phase `swarm`.
pub(super) async fn measure(
    session: &Session,
    subject: &Subject,
    scenario: &Scenario,
    events: &[Event],
    mut start_at: Option<i64>,
    progress: &Progress,
) -> Result<Report, Failure> {
    let [fleet] = subject.fleets() else {
        return Err(Failure::new(FAILURE, "a swarm needs exactly one cluster"));
    };
    let pkcs11 = uses_pkcs11(&fleet.target).await;
    progress.step("measurements of the signature limit", 0, 1);
    let limit = SignatureLimit::measure(scenario.limit_duration).await;
    let (limit, busy) = limit.map_err(|status| Failure::new(FAILURE, status.message()))?;
    let (mut reports, mut skipped) = (Vec::new(), Vec::new());
    for phase in scenario.phases() {
        let name = phase_name(&phase);
        if let Some(settings) = missing_settings(fleet, phase.operation) {
            skipped.push(format!(
                "{name}: skipped, because the servers do not issue them; set {settings}"
            ));
            continue;
        }
        progress.name(name);
        let events = match phase.operation {
            Operation::Swarm => events,
            _ => &[],
        };
        let measured = session.measure(subject, &phase, events, start_at.take(), progress);
        match measured.await {
            Err(_) if session.stop.is_cancelled() && !reports.is_empty() => break,
            measured => reports.push(measured?.0),
        }
    }
    progress.name("");
    let report = Report::of_swarm(limit, pkcs11, &reports);
    let mut report = report.ok_or_else(|| Failure::new(FAILURE, "no phase was measured"))?;
    report
        .verdict
        .warnings
        .extend(busy.into_iter().chain(skipped));
    Ok(report)
}

/// What the servers' configuration lacks for a phase.
fn missing_settings(fleet: &Fleet, operation: Operation) -> Option<&'static str> {
    let (kind, settings) = match operation {
        Operation::MintWit => (Kind::Wit, "issuance.enable_wit_svids"),
        Operation::MintWag => (Kind::Wag, "issuance.enable_wags and issuance.jwt_issuer"),
        _ => return None,
    };
    (!fleet.swarm.as_ref()?.kinds.contains(&kind)).then_some(settings)
}
