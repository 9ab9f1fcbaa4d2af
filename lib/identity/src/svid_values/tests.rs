use proptest::prelude::*;

use super::*;

const TAGS: &str = "https://aws.amazon.com/tags";

fn list(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn texts<T: ToString>(values: Vec<T>) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

#[test]
fn parse_claims_other_spellings_give_the_canonical_form() {
    let given = [
        r#"tags={ "b": ["1"], "a": "2" }"#,
        r#"policy="readonly""#,
        r#"odd="[text""#,
        "level=3",
    ];
    let canonical = [
        "level=3",
        r#"odd="[text""#,
        "policy=readonly",
        r#"tags={"a":"2","b":["1"]}"#,
    ];
    assert_eq!(texts(parse_claims(&list(&given)).unwrap()), canonical);
}

#[test]
fn parse_claims_invalid_claim_is_refused_with_its_reason() {
    let half = "x".repeat(CLAIMS_BYTES_MAX / 2);
    let (first, second) = (format!("a={half}"), format!("b={half}"));
    for (given, reason) in [
        (&["sub=x"][..], "RFC 7519"),
        (&["Aud=x"], "RFC 7519"),
        (&["nbf=1"], "RFC 7519"),
        (&["scope=admin"], "Chancery's verifiers"),
        (&["client_id=x"], "Chancery's verifiers"),
        (&[r#"cnf={"a":"b"}"#], "Chancery's verifiers"),
        (&["Chancery_Swarm=x"], "Chancery's verifiers"),
        (&["\u{17f}ub=x"], "a name must have"),
        (&["=x"], "a name must have"),
        (&["groups"], "NAME=VALUE"),
        (&["groups="], "is empty"),
        (&["groups=[]"], "is empty"),
        (&["groups=[a,b]"], "must be JSON"),
        (&["groups=[1]"], "must be text"),
        (&["a=b\nc"], "control character"),
        (&["a=b\u{202e}c"], "invisible"),
        (&[r#"a=[[[[["x"]]]]]"#], "nested"),
        (&["a=1", "A=2"], "twice"),
        (&[first.as_str(), second.as_str()], "at most 4096 bytes"),
    ] {
        let error = parse_claims(&list(given)).unwrap_err();
        assert!(error.contains(reason), "{given:?}: {error}");
    }
}

#[test]
fn claim_is_allowed_only_if_rules_cover_every_value() {
    let tags = |inner: &str| format!(r#"{TAGS}={{"principal_tags":{inner}}}"#);
    let rules = list(&[
        "groups=ops",
        r#"groups=["pay-*"]"#,
        "note=*",
        r#"grant={"role":"admin","in":"test"}"#,
        r#"grant={"role":"view","in":"*"}"#,
        &tags(r#"{"team":["pay"]}"#),
    ]);
    for (claim, is_allowed) in [
        ("groups=ops", true),
        (r#"groups=["ops","pay-eu"]"#, true),
        (r#"note={"any":["thing at all"]}"#, true),
        (r#"grant=[{"role":"view","in":"prod"}]"#, true),
        (&tags(r#"{"team":["pay"]}"#), true),
        (r#"groups=["ops","root"]"#, false),
        ("groups=pay-eu,root", false),
        ("groups=pay-eu root", false),
        ("groups=pay-*", false),
        ("Groups=ops", false),
        ("policy=ops", false),
        (r#"groups={"ops":"ops"}"#, false),
        (r#"grant={"role":"admin","in":"prod"}"#, false),
        (r#"grant={"role":"admin"}"#, false),
        (&tags(r#"{"team":["pay"],"root":["yes"]}"#), false),
    ] {
        let parsed = Claim::parse(claim).unwrap();
        assert_eq!(parsed.is_allowed_by(&rules), is_allowed, "{claim}");
        assert!(!parsed.is_allowed_by(&[]), "{claim}");
    }
    assert!(Claim::parse_rule(r#"groups=["*-admins"]"#).is_err());
}

#[test]
fn parse_subject_sorts_valid_fields_and_refuses_others() {
    let parsed = parse_subject(&list(&["cn=orders", "OU=b", "OU=a", "C=DE", "OU=a"]));
    assert_eq!(
        texts(parsed.unwrap()),
        ["C=DE", "OU=a", "OU=b", "CN=orders"]
    );
    let long = format!("CN={}", "x".repeat(COMMON_NAME_CHARS_MAX + 1));
    for (given, reason) in [
        (&["UID=spiffe://example.org/other"][..], "its type"),
        (&["CN=a,OU=b"], "each field on its own"),
        (&["CN=a", "CN=b"], "several values"),
        (&["C=de"], "two capital letters"),
        (&["O= a"], "space"),
        (&["O=a\0"], "control character"),
        (&[long.as_str()], "at most 64"),
    ] {
        let error = parse_subject(&list(given)).unwrap_err();
        assert!(error.contains(reason), "{given:?}: {error}");
    }
}

#[test]
fn subject_field_is_allowed_only_by_a_rule_of_its_type() {
    let rules = list(&["OU=payments", "CN=pay-*"]);
    let allowed = [
        "OU=payments",
        "CN=pay-eu",
        "O=payments",
        "CN=pay-eu,x",
        "CN=x",
    ]
    .map(|text| SubjectField::parse(text).unwrap().is_allowed_by(&rules));
    assert_eq!(allowed, [true, true, false, false, false]);
}

#[test]
fn parse_addresses_gives_one_form_and_refuses_others() {
    let parsed = parse_addresses(&list(&["FD00:0::1", "::ffff:10.0.0.1", "10.0.0.1"]));
    assert_eq!(texts(parsed.unwrap()), ["10.0.0.1", "fd00::1"]);
    for text in ["10.0.0.0/8", "010.0.0.1", "host", "0.0.0.0", "ff02::1", ""] {
        assert!(parse_addresses(&list(&[text])).is_err(), "{text}");
    }
    let many = Vec::from_iter((0..=ADDRESSES_MAX).map(|last| format!("10.0.1.{last}")));
    assert!(parse_addresses(&many).is_err());
}

#[test]
fn ip_range_is_allowed_only_within_a_rule() {
    for (rule, range, is_allowed) in [
        ("10.1.0.0/16", "10.1.255.255", true),
        ("10.1.0.0/16", "10.1.2.0/24", true),
        ("10.1.0.0/16", "10.2.0.0", false),
        ("10.0.0.0/16", "10.0.0.0/8", false),
        ("10.1.2.3", "10.1.2.3", true),
        ("10.1.2.3", "10.1.2.2", false),
        ("0.0.0.0/0", "192.0.2.1", true),
        ("0.0.0.0/0", "::1", false),
        ("::/0", "fd00::1", true),
        ("::/0", "192.0.2.1", false),
    ] {
        let found = IpRange::parse(range).unwrap().is_allowed_by(&list(&[rule]));
        assert_eq!(found, is_allowed, "{range} in {rule}");
    }
    for text in [
        "10.1.2.3/8",
        "10.0.0.0/33",
        "::ffff:10.0.0.0/104",
        "10.0.0.0/",
    ] {
        assert!(IpRange::parse(text).is_err(), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        cases: 2_000,
        ..ProptestConfig::default()
    })]

    #[test]
    fn parse_canonical_form_returns_the_same_value(
        text in r#"(a|OU|cn)=(["\[\]{}:,*a \\]{0,8}|\["[a*"\\\[]{1,3}"\]|.{0,4})|[01:./]{0,9}"#,
    ) {
        if let Ok(claim) = Claim::parse(&text) {
            prop_assert_eq!(Claim::parse(&claim.to_string()), Ok(claim));
        }
        if let Ok(field) = SubjectField::parse(&text) {
            prop_assert_eq!(SubjectField::parse(&field.to_string()), Ok(field));
        }
        if let Ok(range) = IpRange::parse(&text) {
            prop_assert_eq!(IpRange::parse(&range.to_string()), Ok(range));
        }
    }
}
