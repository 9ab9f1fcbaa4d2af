//! Results of batches of federated bundles.

#![allow(clippy::unwrap_used)]

use super::*;

fn bundle() -> FederatedBundle {
    FederatedBundle {
        trust_domain: "other.test".into(),
        refresh_hint: 5,
        ..FederatedBundle::default()
    }
}

fn result(refusal: Refusal) -> FederatedBundleResult {
    FederatedBundleResult {
        refusal: refusal.into(),
        entries: 2,
        more: false,
    }
}

fn parts(status: Option<types::Status>) -> (i32, String) {
    // Stock agents read the status without a nil check.
    let status = status.unwrap();
    (status.code, status.message)
}

#[test]
fn created_each_result_returns_spire_status() {
    let outcome = |refusal| {
        let outcome = created(Ok((bundle(), result(refusal))), None);
        (
            parts(outcome.status),
            outcome.bundle.map(|b| b.refresh_hint),
        )
    };
    assert_eq!(outcome(Refusal::None), ((0, "OK".into()), Some(5)));
    assert_eq!(
        outcome(Refusal::AlreadyExists),
        ((6, "bundle already exists".into()), None)
    );
    let mask = types::BundleMask::default();
    let outcome = created(Ok((bundle(), result(Refusal::None))), Some(&mask));
    assert_eq!(outcome.bundle.unwrap().refresh_hint, 0);
    let outcome = created(Err(Status::unavailable("no quorum")), None);
    assert_eq!((parts(outcome.status).0, outcome.bundle), (14, None));
}

#[test]
fn was_set_success_returns_ok_and_bundle() {
    let outcome = was_set(Ok((bundle(), result(Refusal::None))), None);
    assert_eq!(parts(outcome.status), (0, "OK".into()));
    assert_eq!(outcome.bundle.unwrap().trust_domain, "other.test");
}

#[test]
fn updated_each_result_returns_spire_status() {
    let outcome = |refusal| {
        let stored = |_: &str| Some(types::Bundle::default());
        let outcome = updated(Ok((bundle(), result(refusal))), stored);
        (parts(outcome.status), outcome.bundle.is_some())
    };
    assert_eq!(outcome(Refusal::None), ((0, "OK".into()), true));
    assert_eq!(
        outcome(Refusal::NotFound),
        ((5, "bundle not found".into()), false)
    );
}

#[test]
fn deleted_each_result_returns_requested_name_and_status() {
    let sent = "spiffe://other.test";
    let outcome = |refusal| {
        let done = Ok(("other.test".into(), result(refusal)));
        let outcome = deleted(sent.into(), done, DeleteMode::Restrict);
        assert_eq!(outcome.trust_domain, sent);
        parts(outcome.status)
    };
    assert_eq!(outcome(Refusal::None), (0, "OK".into()));
    assert_eq!(outcome(Refusal::NotFound), (5, "bundle not found".into()));
    let text = "failed to delete federated bundle: datastore-sql: cannot delete bundle; federated \
                with 2 registration entries";
    assert_eq!(outcome(Refusal::FederatedWith), (9, text.into()));
}

#[test]
fn apply_step_continues_until_no_entry_federates() {
    let step = |entries, more| FederatedBundleResult {
        entries,
        more,
        ..result(Refusal::None)
    };
    let named = |name: &str, result| Ok((name.to_owned(), result));
    let unfinished_results = || {
        vec![
            named("a.test", step(1000, true)),
            Err(Status::not_found("b")),
            named("c.test", step(3, false)),
            named("d.test", step(0, true)),
        ]
    };
    let mut results = unfinished_results();
    let remaining = unfinished(&results);
    assert_eq!(remaining, [(0, "a.test".into()), (3, "d.test".into())]);
    apply_step(
        &mut results,
        &remaining,
        Ok(vec![step(500, false), step(500, true)]),
    );
    let remaining = unfinished(&results);
    assert_eq!(remaining, [(3, "d.test".into())]);
    apply_step(&mut results, &remaining, Ok(vec![step(700, false)]));
    assert_eq!(unfinished(&results), []);
    let entries = results.iter().flatten().map(|(_, r)| r.entries);
    assert_eq!(entries.collect::<Vec<_>>(), [1500, 3, 1200]);

    // Interrupted: unfinished bundles get an error and are not tried again.
    let mut results = unfinished_results();
    let remaining = unfinished(&results);
    apply_step(
        &mut results,
        &remaining,
        Err(Status::deadline_exceeded("deadline exceeded")),
    );
    assert_eq!(unfinished(&results), []);
    let status = results[0].as_ref().unwrap_err();
    assert_eq!(status.code(), Code::DeadlineExceeded);
    assert_eq!(
        status.message(),
        "failed to delete federated bundle: deadline exceeded; 1000 registration entries no \
         longer federate with it, but others do, so the bundle still exists; delete it again to \
         continue"
    );
    assert!(results[2].is_ok() && results[3].is_err());
}

#[test]
fn delete_mode_matches_request_numbers() {
    let modes = [0, 1, 2].map(|mode| delete_mode(mode).unwrap());
    assert_eq!(
        modes,
        [
            DeleteMode::Restrict,
            DeleteMode::Delete,
            DeleteMode::Dissociate
        ]
    );
    let status = delete_mode(3).unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert_eq!(
        status.message(),
        "failed to parse deletion mode: unhandled delete mode \"3\""
    );
}

#[test]
fn fields_without_mask_selects_all() {
    let all = fields(None);
    assert!(all.x509_authorities && all.jwt_authorities);
    assert!(all.refresh_hint && all.sequence_number);
    let mask = types::BundleMask {
        jwt_authorities: true,
        wit_authorities: true,
        ..types::BundleMask::default()
    };
    let some = BundleFields {
        jwt_authorities: true,
        wit_authorities: true,
        ..BundleFields::default()
    };
    assert_eq!(fields(Some(&mask)), some);
}

#[test]
fn foreign_bundle_own_trust_domain_is_rejected_first() {
    let own = TrustDomain::parse("example.org").unwrap();
    let refused = |name: &str| {
        let bundle = types::Bundle {
            trust_domain: name.into(),
            x509_authorities: vec![types::X509Certificate::default()],
            ..types::Bundle::default()
        };
        let status = foreign_bundle(&own, bundle, "not allowed").unwrap_err();
        (status.code(), status.message().to_owned())
    };
    for name in ["example.org", "spiffe://example.org/x"] {
        assert_eq!(refused(name), (Code::InvalidArgument, "not allowed".into()));
    }
    assert_eq!(
        refused("").1,
        "trust domain argument is not valid: trust domain is missing"
    );
    assert_eq!(
        refused("other.test").1,
        "failed to convert bundle: unable to parse X.509 authority: x509: malformed certificate"
    );
}
