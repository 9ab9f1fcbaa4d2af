use super::*;

fn read(text: &str, changes: &[&str]) -> Result<Scenario, String> {
    let changes: Vec<_> = changes.iter().map(|c| (*c).to_owned()).collect();
    Scenario::read("trial", text, &changes).map_err(|e| e.to_string())
}

#[test]
fn streams_steady_with_jwt_ttl_renews_each_kind_at_its_own_rate() {
    let rates = |jwt_ttl: &str| {
        let changes = ["agents=900", "workloads=2", "ttl=1h", jwt_ttl].map(String::from);
        Scenario::load("steady", &changes).unwrap().streams()
    };
    let expected = |jwt| {
        [
            Stream::Rate(Operation::Sign, 1.0),
            Stream::Rate(Operation::Jwt, jwt),
            Stream::Rate(Operation::Sync, 180.0),
        ]
    };
    assert_eq!(rates("jwt_ttl=5m"), expected(12.0));
    assert_eq!(rates("jwt_ttl=0s"), expected(1.0));
}

#[test]
fn load_of_every_built_in_scenario_succeeds() {
    for (name, _) in BUILT_IN {
        let scenario = Scenario::load(name, &[]).expect(name);
        assert!(!scenario.about.is_empty(), "{name}");
        assert!(!scenario.streams().is_empty(), "{name}");
    }
}

#[test]
fn read_applies_defaults_and_changes() {
    let text = "operation = 'sign'\nrate = 10\n";
    let scenario =
        read(text, &["rate=25.5", "duration=1m", "key_type = rsa-2048"]).expect("is right");
    assert_eq!(scenario.rate, 25.5);
    assert_eq!(scenario.duration, Duration::from_secs(60));
    assert_eq!(scenario.key_type, KeyType::Rsa2048);
    assert_eq!(scenario.agents, Scenario::default().agents);
}

#[test]
fn read_with_mistakes_suggests_corrections() {
    let error = |text: &str| read(text, &[]).expect_err(text);
    assert!(
        error("operation = 'sign'\nagnets = 3").contains("\"agnets\"; did you mean \"agents\"?")
    );
    assert!(error("rate = 3").contains("`operation` is required"));
    assert!(error("operation = 'sing'\nrate = 3").contains("sing"));
    assert!(
        error("operation = 'sign'\nrate = 3\nduration = 'soon'")
            .contains("\"soon\" is not a duration")
    );
    let both = error("operation = 'sign'\nrate = 0\nbatch = 501");
    assert!(
        both.contains("`rate`") && both.contains("`batch`"),
        "{both}"
    );
    assert!(error("operation = 'return'\nrate = 5").contains("set `agents`"));
    let unknown = Scenario::load("sgin", &[])
        .expect_err("is none")
        .to_string();
    assert!(unknown.contains("did you mean \"sign\"?"), "{unknown}");
    assert!(
        read("operation = 'sign'", &["rate"])
            .expect_err("is none")
            .contains("key=value")
    );
}

#[test]
fn read_with_incomplete_x509pop_settings_names_them() {
    let all = [
        "attestor=x509pop",
        "ca_cert_path=ca.pem",
        "ca_key_path=ca.key",
    ];
    let read = |changes| read("operation = 'attest'\nrate = 1", changes);
    assert_eq!(read(&all).expect("is right").attestor, Attestor::X509pop);
    for changes in [&all[..1], &all[..2], &all[1..]] {
        assert!(read(changes).expect_err("is none").contains("set together"));
    }
}

#[test]
fn streams_of_an_idle_fleet_keep_their_proportions_at_any_rate() {
    let text = "operation = 'steady'\nagents = 100\nworkloads = 10\nttl = '100s'\npoll = '5s'";
    let at_rest = read(text, &[]).expect("is right");
    let expected = [
        Stream::Rate(Operation::Sign, 20.0),
        Stream::Rate(Operation::Jwt, 20.0),
        Stream::Rate(Operation::Sync, 20.0),
    ];
    assert_eq!(at_rest.streams(), expected);
    assert_eq!(at_rest.offered(), Some(60.0));
    let faster = read(text, &["rate=600"]).expect("is right");
    assert_eq!(faster.streams()[0], Stream::Rate(Operation::Sign, 200.0));
}

#[test]
fn phases_with_length_zero_are_left_out() {
    let text = "operation = 'swarm'\nrate = 10\nwit_duration = '0s'\nbulk_batch = 7";
    let phases = read(text, &[]).expect("is right").phases();
    let phases: Vec<_> = phases.iter().map(|p| (p.streams()[0], p.batch)).collect();
    let expected = [
        (Stream::ClosedLoop(Operation::MintX509), 7),
        (Stream::ClosedLoop(Operation::MintWag), 7),
        (Stream::Rate(Operation::Swarm, 10.0), 1),
        (Stream::Rate(Operation::Revoke, 30.0), 1),
    ];
    assert_eq!(phases, expected);
}

#[test]
fn read_with_wrong_swarm_settings_names_them() {
    for (change, named) in [
        ("bulk_batch=501", "`bulk_batch`"),
        ("wag_duration=10ms", "`wag_duration`"),
        ("limit_duration=0s", "`limit_duration`"),
        ("revoke_rate=nan", "`revoke_rate`"),
        ("revoke_rate=50000", "100000 revocations"),
        ("ttl=8days", "`ttl`"),
        ("operation=mint-wit", "`rate` must not be set"),
    ] {
        let error = read("operation = 'swarm'\nrate = 10", &[change]).expect_err(change);
        assert!(error.contains(named), "{error}");
    }
}
