//! The decisions before and after signing. Tests with a whole node cover the signatures.

#![allow(clippy::unwrap_used)]

use chancery_raft_store::Directory;
use chancery_raft_store::model::Agent;
use chancery_raft_store::view::Table;

use super::*;
use prost::Message;

fn agent() -> SpiffeId {
    SpiffeId::parse("spiffe://example.org/spire/agent/a").unwrap()
}

fn entry(id: &str, parent: &str) -> Arc<Entry> {
    Arc::new(Entry {
        id: id.into(),
        spiffe_path: format!("/{id}").into(),
        parent_path: parent.into(),
        ..Entry::default()
    })
}

fn directory(serial: Option<&str>, entries: &[Arc<Entry>]) -> Directory {
    let mut directory = Directory::default();
    if let Some(serial) = serial {
        let record = Agent {
            path: agent().path().into(),
            serial: serial.into(),
            ..Agent::default()
        };
        let key = Table::Agents.key(record.path.as_bytes());
        directory
            .absorb_row(&key, Some(&record.encode_to_vec()))
            .unwrap();
    }
    for entry in entries {
        let key = Table::Entries.key(entry.id.as_bytes());
        directory
            .absorb_row(&key, Some(&entry.encode_to_vec()))
            .unwrap();
    }
    directory
}

fn ids_and_codes(results: Vec<Result<Arc<Entry>, Status>>) -> Vec<Result<String, Code>> {
    results
        .into_iter()
        .map(|r| r.map(|e| e.id.to_string()).map_err(|s| s.code()))
        .collect()
}

fn lookups(entries: &[Option<&str>]) -> Vec<Lookup> {
    let one =
        |id: &Option<&str>| id.map_or(Lookup::Missing, |id| Lookup::Authorized(entry(id, "/p")));
    entries.iter().map(one).collect()
}

#[test]
fn look_up_entry_after_its_expiry_is_missing() {
    let entry = Entry {
        expires_at: 100,
        ..Entry::clone(&entry("job", agent().path()))
    };
    let directory = directory(Some("1"), &[Arc::new(entry)]);
    let look = |now| look_up_entry(&mut directory.authorization(agent().path()), "job", now);
    assert!(matches!(look(100), Lookup::Authorized(_)));
    assert!(matches!(look(101), Lookup::Missing));
}

#[test]
fn look_up_entry_of_another_agent_is_missing() {
    let mine = entry("mine", agent().path());
    let other = entry("other", "/spire/agent/b");
    let directory = directory(Some("1"), &[mine, other]);
    let look = |id: &str| look_up_entry(&mut directory.authorization(agent().path()), id, 0);
    assert!(matches!(look("mine"), Lookup::Authorized(e) if e.id == "mine"));
    assert!(matches!(look("other"), Lookup::Missing));
    assert!(matches!(look("nobody"), Lookup::Missing));
    // An invalid ID needs no barrier.
    for id in ["", "a/b", &"x".repeat(256)] {
        assert!(matches!(look(id), Lookup::Invalid));
    }
}

#[test]
fn merge_lookups_missing_entry_uses_state_after_barrier() {
    let here = lookups(&[Some("a"), None, None]);
    let newer = lookups(&[None, Some("b"), None]);
    assert_eq!(
        ids_and_codes(merge_lookups(here, Some(Ok(newer)))),
        [Ok("a".into()), Ok("b".into()), Err(Code::NotFound)]
    );
}

#[test]
fn merge_lookups_failed_barrier_fails_only_missing_entries() {
    let here = lookups(&[Some("a"), None]);
    let refused = merge_lookups(here, Some(Err(Status::unavailable("no quorum"))));
    assert_eq!(
        ids_and_codes(refused),
        [Ok("a".into()), Err(Code::Unavailable)]
    );
}

#[test]
fn merge_lookups_invalid_id_is_not_found_without_barrier() {
    let results = merge_lookups(vec![Lookup::Invalid], None);
    assert_eq!(
        results[0].as_ref().unwrap_err().message(),
        "entry not found or not authorized"
    );
}

#[test]
fn error_of_call_nothing_signed_returns_temporary_error() {
    let unavailable = || Err(Status::unavailable("no key"));
    let code = |items: &[Result<(), Status>]| error_of_call(items).map(|s| s.code());
    assert_eq!(
        code(&[unavailable(), Err(Status::not_found("x"))]),
        Some(Code::Unavailable)
    );
    assert_eq!(
        code(&[Err(Status::resource_exhausted("busy"))]),
        Some(Code::ResourceExhausted)
    );
    assert_eq!(code(&[unavailable(), Ok(())]), None);
    assert_eq!(code(&[Err(Status::not_found("x"))]), None);
}

#[test]
fn signing_error_busy_signer_keeps_retry_pushback() {
    let pause = std::time::Duration::from_millis(40);
    let busy = chancery_hsm::SignerError::Busy { retry_after: pause };
    let failed = IssueFailed::Issue(chancery_issuance::issue::IssueError::Signer(busy));
    let item: Result<(), _> = Err(signing_error("X509-SVID", failed));
    let status = error_of_call(&[item]).unwrap();
    assert_eq!(chancery_transport::pushback::told(&status), Some(pause));
}

#[test]
fn check_audience_empty_or_too_long_is_refused() {
    let check = |names: &[&str]| {
        let names: Vec<_> = names.iter().map(|n| (*n).to_owned()).collect();
        check_audience(names).map_err(|s| (s.code(), s.message().to_owned()))
    };
    let none = "at least one audience is required";
    assert_eq!(check(&[]), Err((Code::InvalidArgument, none.into())));
    let empty = "failed to sign JWT-SVID: invalid JWT-SVID audience: cannot be empty";
    assert_eq!(check(&["", ""]), Err((Code::Internal, empty.into())));
    assert_eq!(check(&["a", "", "b"]), Ok(vec!["a".into(), "b".into()]));
    assert!(check(&[&"x".repeat(AUDIENCE_BYTES_MAX)]).is_ok());
    assert!(check(&[&"x".repeat(AUDIENCE_BYTES_MAX), "y"]).is_err());
}

#[test]
fn check_workload_reserved_path_is_refused() {
    let domain = TrustDomain::parse("example.org").unwrap();
    let id = |path| SpiffeId::new(&domain, path).unwrap();
    assert!(check_workload(&domain, &id("/web")).is_ok());
    let status = check_workload(&domain, &id("/spire/agent/x")).unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert_eq!(
        status.message(),
        "invalid SPIFFE ID: \"spiffe://example.org/spire/agent/x\" is not a workload in trust \
         domain \"example.org\"; path is in the reserved namespace"
    );
}

#[test]
fn signing_error_keeps_code_and_names_the_svid() {
    let status = signing_error("X509-SVID", IssueFailed::NoAuthority("X.509"));
    assert_eq!(status.code(), Code::Unavailable);
    assert_eq!(
        status.message(),
        "failed to sign X509-SVID: no X.509 authority can sign on this node now; try another node"
    );
}
