//! Verbs that this crate parses and another carries out.

use anyhow::{Context as _, anyhow};

use crate::testing::run_with;

#[test]
fn run_local_verb_is_handed_over_with_its_flags() {
    for (line, verb) in [
        ("run -config a", "ServerRun(ServerFlags { config: \"a\""),
        (
            "server run",
            "ServerRun(ServerFlags { config: \"conf/server/server.conf\"",
        ),
        ("validate -config a", "ServerValidate("),
        ("server validate -config a", "ServerValidate("),
        ("cluster init -config a", "ClusterInit("),
        (
            "cluster rejoin -config a -yes",
            "ClusterRejoin(ClusterRejoin { config: \"a\", yes: true",
        ),
        ("cluster recover -config a -dryRun", "ClusterRecover("),
        (
            "backup inspect -file a",
            "BackupInspect(BackupFile { file: \"a\", output: Pretty",
        ),
        (
            "backup verify -file a -output json",
            "BackupVerify(BackupVerify { backup: BackupFile { file: \"a\", output: Json",
        ),
        ("backup restore -config a -file b", "BackupRestore("),
        ("hsm init -config a -soPinFile b", "HsmInit("),
        ("hsm check -config a", "HsmCheck("),
        ("k8s validate -config a", "K8sValidate("),
        ("k8s create-secret a/b", "K8sCreateSecret("),
        ("hsm bench -config a -keyType ec-p256,rsa-2048", "HsmBench("),
        ("migrate config a", "MigrateConfig("),
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let outcome = run_with(
            &words,
            "",
            &|verb, host| Ok(host.out(&format!("{verb:?}"))?),
        );
        assert!(outcome.out.starts_with(verb), "{line}: {outcome:?}");
        assert!(outcome.success, "{line}");
    }
}

#[test]
fn run_local_verb_fails_prints_the_causes() {
    let outcome = run_with(&["hsm", "check", "-config", "a"], "", &|_, _| {
        Err(anyhow!("permission denied")).context("cannot read a")
    });
    assert_eq!(outcome.code, 1);
    assert_eq!(outcome.err, "Error: cannot read a: permission denied\n");
}
