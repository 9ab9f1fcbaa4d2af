use super::reference::whole_sample;
use super::*;

const GOOD: &str = "trust_domain = 'example.org'\nservers = ['127.0.0.1:8081']\n\
    trust_bundle_path = '/b.pem'\ndata_dir = '/d'\nsocket_path = '/s/api.sock'\n";

fn parse(text: &str) -> Result<Config, String> {
    let config = Config::parse(Path::new("agent.toml"), text, &Overrides::default());
    config.map_err(|error| error.to_string())
}

fn problems(text: &str) -> String {
    parse(text).expect_err("is refused")
}

#[test]
fn parse_of_the_shortest_file_has_the_defaults_of_spire() {
    let config = parse(GOOD).expect("is good");
    assert_eq!(config.servers, ["127.0.0.1:8081"]);
    assert_eq!(config.keys, Keys::Disk);
    assert_eq!(config.sync_interval, Duration::from_secs(5));
    assert_eq!(config.rebootstrap.mode, RebootstrapMode::Never);
    assert_eq!(config.rebootstrap.delay, Duration::from_secs(600));
    assert_eq!(config.x509pop, None);
    assert!(!config.unix.unwrap().discover_workload_path);
    assert_eq!(config.limits, Limits::default());
    assert_eq!(config.cache.x509_svids, 1_000);
}

#[test]
fn parse_with_the_file_of_another_program_names_that_program() {
    for (text, expected) in [
        ("agent { a = 1 }", "`chancery-agent migrate config"),
        ("server { a = 1 }", "`chancery migrate config"),
        ("trust_domain = 'a'\n[cluster]\n", "`chancery server run"),
    ] {
        let error = problems(text);
        assert!(error.contains(expected) && !error.contains('\n'), "{error}");
    }
}

#[test]
fn parse_with_problems_shows_a_line_for_each_and_escapes_names() {
    let text = format!(
        "{GOOD}\"a\\nb\" = 1\n[metrics]\naddress = '127.0.0.1:9'\n[health]\naddress = '0.0.0.0:9'\n"
    );
    assert_eq!(
        problems(&text),
        "agent.toml: 2 problems\n  health.address: overlaps with metrics.address (127.0.0.1:9); use another port\n  a\\nb: unknown key"
    );
}

#[test]
fn parse_kubernetes_sections_enables_and_checks_them() {
    assert!(parse(GOOD).unwrap().k8s.is_none());
    let section = format!("{GOOD}[workload_attestor.k8s]\n");
    assert!(parse(&section).unwrap().k8s.is_some());
    for (keys, expected) in [
        (
            "source = 'api_server'\nnode_name = 'a&b'",
            "needs the name of this node",
        ),
        ("certificate_path = '/c'", "set both or neither"),
        (
            "kubelet_secure_port = 1\nkubelet_read_only_port = 2",
            "remove one",
        ),
        ("[node_attestor.k8s_psat]", "k8s_psat.cluster: is required"),
    ] {
        let problems = problems(&format!("{section}{keys}"));
        assert!(problems.contains(expected), "{problems}");
    }
}

#[test]
fn parse_with_several_problems_reports_all() {
    let bad = GOOD
        .replace("'example.org'", "'Exa mple'")
        .replace(":8081", "")
        .replace("'/d'", "'d'")
        + "insecure_bootstrap = true\nadmin_socket_path = '/s/x/admin.sock'\nsync_intervall = '5s'\n\
           [node_attestor.x509pop]\nprivate_key_path = '/k'\n[rebootstrap]\nmode = 'on'\n";
    let problems = problems(&bad);
    for part in [
        "trust_domain: ",
        "servers: \"127.0.0.1\" is not \"host:port\"",
        "trust_bundle_path: set one",
        "data_dir: \"d\" is not absolute",
        "admin_socket_path: is in the folder",
        "sync_intervall: unknown key; did you mean `sync_interval`?",
        "node_attestor.x509pop.certificate_path: is required",
        "rebootstrap.mode: must be \"never\" or \"auto\" or \"always\"",
    ] {
        assert!(problems.contains(part), "{part} is not in {problems}");
    }
}

#[test]
fn parse_with_unsafe_or_incomplete_integrations_names_the_key() {
    let broker =
        "[broker]\nbind_address = '127.0.0.1:1'\n[[broker.brokers]]\nid = 'spiffe://a/b'\n";
    let types = |list: &str| format!("{broker}allowed_reference_types = [{list}]\n");
    let any = types("{type_url = '*'}");
    assert!(parse(&format!("{GOOD}{any}")).is_ok());
    let vault = "[svid_store.vault_kv]\ntoken_file = '/t'\naddress = ";
    for (keys, expected) in [
        (
            "authorized_delegates = ['spiffe://example.org/a']".into(),
            "needs admin_socket_path",
        ),
        (
            "admin_socket_path = '/a/s'\nauthorized_delegates = ['spiffe://other.org/a']".into(),
            "authorized_delegates: ",
        ),
        (
            "enable_proof_tokens = true".into(),
            "enable_proof_tokens: needs enable_wit_svids",
        ),
        ("[sds]\ndefault_svid_name = 'ALL'".into(), "must differ"),
        (
            "[broker]\nsocket_path = '/s/b'".to_owned(),
            "broker.socket_path: is in the folder",
        ),
        ("[broker]".into(), "broker.brokers: needs at least one"),
        (types(""), "allowed_reference_types must have"),
        (
            types("{type_url = 'WorkloadPIDReference'}"),
            "allowed_reference_types must have",
        ),
        (types("{type_url = '*', tcp = true}"), "unknown field `tcp`"),
        (
            format!("{any}[workload_attestor.k8s]"),
            "broker.access_policy: is required",
        ),
        (
            "[workload_attestor.docker]\ndocker_socket_path = 'tcp://a:1'".into(),
            "Unix socket",
        ),
        (
            "[workload_attestor.systemd]\nbus_address = 'tcp:host=a,port=1'".into(),
            "bus_address: ",
        ),
        ("[svid_store.file]".into(), "directory: is required"),
        (
            format!("{vault}'http://vault:8200'"),
            "http only for a loopback",
        ),
        (
            format!("{vault}'https://me:secret@vault'"),
            "must be https://HOST:PORT",
        ),
        (
            format!("{vault}'https://vault'\nprefix = 'a/../b'"),
            "prefix: must be names",
        ),
        (
            "[health]\nready_path = 'ready'".into(),
            "health.ready_path: ",
        ),
    ] {
        let problems = problems(&format!("{GOOD}{keys}"));
        assert!(problems.contains(expected), "{keys}: {problems}");
    }
}

#[test]
fn servers_accepts_a_single_name() {
    let one = GOOD.replace("['127.0.0.1:8081']", "'chancery.example:8081'");
    assert_eq!(parse(&one).expect("is good").servers.len(), 1);
    let six = GOOD.replace("127.0.0.1:8081", "[::1]:8081");
    assert!(parse(&six).is_ok());
    for wrong in ["", ":1", "a", "a:0", "a:x", "a b:1", "::1:8081", "a:70000"] {
        let text = GOOD.replace("127.0.0.1:8081", wrong);
        assert!(problems(&text).contains("servers: "), "{wrong}");
    }
    assert!(problems(&GOOD.replace("'127.0.0.1:8081'", "")).contains("must have 1 to 64"));
}

#[test]
fn parse_needs_one_bootstrap_method_and_prefers_the_command_line() {
    let with = |line: &str| GOOD.replace("trust_bundle_path = '/b.pem'", line);
    let url = parse(&with("trust_bundle_url = 'https://a.example/b'"));
    assert!(matches!(
        url.expect("is good").bootstrap,
        Bootstrap::Url(..)
    ));
    let plain = problems(&with("trust_bundle_url = 'http://a.example/b'"));
    assert!(plain.ends_with("begins with https://"), "{plain}");
    let secret = problems(&with("trust_bundle_url = 'https://me:secret@a.example/b'"));
    assert!(
        secret.contains("a password") && !secret.contains("secret"),
        "{secret}"
    );
    assert!(problems(&with("")).contains("set one of"));
    assert!(problems(&with("insecure_bootstrap = false")).contains("set one of"));

    let insecure = with("insecure_bootstrap = true");
    let config = parse(&insecure).expect("is good");
    assert!(matches!(config.bootstrap, Bootstrap::Insecure));
    let rebootstrap = format!("{insecure}[rebootstrap]\nmode = 'auto'\n");
    assert!(problems(&rebootstrap).contains("rebootstrap.mode: must be \"never\" with"));

    let overrides = Overrides {
        trust_bundle_path: Some("/given".into()),
        keys: Vec::new(),
    };
    let given = Config::parse(Path::new("agent.toml"), &rebootstrap, &overrides).expect("is good");
    let Bootstrap::File(path, BundleFormat::Pem) = given.bootstrap else {
        panic!("{given:?}");
    };
    assert_eq!(path, Path::new("/given"));
}

#[test]
fn sample_comments_show_the_defaults() {
    let short = parse(include_str!("../../../deploy/agent.example.toml")).expect("is good");
    let whole = parse(&whole_sample()).expect("is good with everything in it");
    assert_eq!(whole.limits, short.limits);
    let sizes = |cache: &Cache| (cache.x509_svids, cache.jwt_svids, cache.wit_svids);
    assert_eq!(sizes(&whole.cache), sizes(&short.cache));
    assert_eq!(whole.unix, short.unix);
    assert_eq!(whole.sds, short.sds);
    assert_eq!(whole.keys, short.keys);
    assert_eq!(whole.rebootstrap, short.rebootstrap);
    assert_eq!(whole.sync_interval, short.sync_interval);
    assert!(whole.x509pop.is_some() && whole.admin_socket_path.is_some());
}

#[test]
fn every_key_is_in_the_sample() {
    let sample: toml::Table = whole_sample().parse().expect("is TOML");
    let mut file = ConfigFile::new(sample.clone());
    read::config(&mut file, &Overrides::default()).expect("is good");
    assert!(file.keys().len() > 25, "{:?}", file.keys());
    // The sample is for hosts; in Kubernetes the Helm chart writes the file.
    for path in file
        .keys()
        .iter()
        .map(|key| key.path)
        .filter(|path| !path.contains(".k8s"))
        // It has no effect.
        .filter(|path| *path != "watch_revocations")
        // An agent has one node attestor; docs/reference/node-attestation.md shows the others.
        .filter(|path| !path.starts_with("node_attestor.") || path.contains(".x509pop."))
    {
        // The sample shows one of the three bootstrap methods.
        let mut found = Some(toml::Value::Table(sample.clone()));
        for part in path.split('.') {
            found = found.and_then(|value| value.get(part).cloned());
        }
        let is_shown = found.is_some();
        let is_other_way = ["trust_bundle_url", "insecure_bootstrap"].contains(&path);
        assert!(is_shown != is_other_way, "{path}: in the sample or not");
    }
}
