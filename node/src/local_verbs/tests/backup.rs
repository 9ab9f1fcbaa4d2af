//! `backup` and `cluster recover`, with real files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use chancery_api::chancery::backup::v1::{ConfirmResponse, SaveRequest, SaveResponse};
use chancery_commands::testing::{Answer, FakeServer, Outcome};
use chancery_raft_store::{codec, snapshot};

use super::{run, run_at};

const SAVE: &str = "/chancery.backup.v1.Backup/Save";

/// A stored backup.
fn sample() -> Vec<u8> {
    let text = include_str!("../../../../raft-store/tests/samples/backup.hex");
    hex::decode(text.split_whitespace().collect::<String>()).unwrap()
}

fn sent(chunk: Vec<u8>) -> Answer {
    Answer::ok(SAVE, &SaveResponse { chunk })
}

fn confirmed() -> Answer {
    Answer::ok("/chancery.backup.v1.Backup/Confirm", &ConfirmResponse {})
}

fn names(folder: &Path) -> Vec<String> {
    let mut names: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|item| item.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn backup_save_file_exists_needs_force() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c.backup");
    let server = FakeServer::start([sent(sample()), confirmed(), sent(sample()), confirmed()]);
    let line = format!("backup save -file {}", file.display());
    let outcome = run_at(&server, &line);
    assert!(outcome.success, "{}", outcome.err);
    assert!(
        outcome.out.contains("Holds         : 2 entries, 1 agent, "),
        "{}",
        outcome.out
    );
    assert!(outcome.out.contains("every checksum and every row"));
    assert_eq!(fs::read(&file).unwrap(), sample());
    let mode = fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(names(folder.path()), ["c.backup"]);

    let outcome = run_at(&server, &line);
    let wanted = format!(
        "Error: {} exists: choose another -file, or replace it with -force\n",
        file.display()
    );
    assert_eq!((outcome.err, outcome.success), (wanted, false));
    let outcome = run_at(&server, &format!("{line} -force -staleOK -output json"));
    let report: serde_json::Value = serde_json::from_str(&outcome.out).unwrap();
    assert_eq!(report["counts"]["entries"], 2);
    assert_eq!(report["cluster_id"], "c");
    assert_eq!(report["verified"], true);
    assert!(report["stale_ms"].is_null());
    let asked = [0, 2].map(|at| server.request::<SaveRequest>(at).stale_ok);
    assert_eq!(asked, [false, true]);
    server.all_answered();
}

#[test]
fn backup_save_incomplete_stream_leaves_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c.backup");
    let mut flipped = sample();
    *flipped.last_mut().unwrap() ^= 1;
    let mut short = sample();
    short.truncate(100);
    for (answer, said) in [
        (sent(flipped), "c.backup.part is not a complete backup: "),
        (
            sent(short),
            "c.backup.part is not a complete backup: ends before",
        ),
        (
            sent(Vec::new()),
            "c.backup.part is not a complete backup: ends before its header",
        ),
        (
            Answer::refusal(SAVE, 14, "no quorum"),
            "no quorum (Unavailable)",
        ),
    ] {
        let server = FakeServer::start([answer]);
        let outcome = run_at(&server, &format!("backup save -file {}", file.display()));
        assert!(
            !outcome.success && outcome.err.contains(said),
            "{}",
            outcome.err
        );
        assert!(names(folder.path()).is_empty(), "{said}");
    }
    fs::write(&file, "of before").unwrap();
    let server = FakeServer::start([sent(vec![1])]);
    let outcome = run_at(
        &server,
        &format!("backup save -force -file {}", file.display()),
    );
    assert!(!outcome.success);
    assert_eq!(fs::read(&file).unwrap(), b"of before");
}

#[test]
fn backup_copy_to_directory_deletes_only_old_backups_of_its_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let (from, directory) = (folder.path().join("from"), folder.path().join("all"));
    fs::create_dir(&directory).unwrap();
    let copy = |keep: &str| {
        let (from, directory) = (from.to_str().unwrap(), directory.to_str().unwrap());
        run(
            &[
                "backup",
                "copy",
                "-from",
                from,
                "-directory",
                directory,
                "-keep",
                keep,
            ],
            "",
        )
    };
    let written = "chancery-20270115T080000Z-c.backup";
    let [
        other_cluster,
        oldest,
        old,
        by_hand,
        later,
        abandoned,
        in_use,
    ] = [
        "chancery-20200101T000000Z-d.backup",
        "chancery-20260101T000000Z-c.backup",
        "chancery-20260102T000000Z-c.backup",
        "chancery-before-c.backup",
        "chancery-20990101T000000Z-c.backup",
        "chancery-incoming.01.part",
        "chancery-incoming.02.part",
    ];
    for name in [
        other_cluster,
        oldest,
        old,
        by_hand,
        later,
        abandoned,
        in_use,
    ] {
        let file = fs::File::create(directory.join(name)).unwrap();
        if name == abandoned {
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
        }
    }
    let before = names(&directory);
    fs::write(&from, &sample()[..500]).unwrap();
    assert!(!copy("1").success);
    assert_eq!(names(&directory), before, "a failed backup deletes nothing");

    fs::write(&from, sample()).unwrap();
    let outcome = copy("3");
    assert!(outcome.out.contains(written), "{outcome:?}");
    assert!(outcome.err.contains(oldest), "{outcome:?}");
    assert_eq!(
        names(&directory),
        [other_cluster, old, written, later, by_hand, in_use]
    );
    assert!(copy("1").success);
    assert_eq!(names(&directory), [other_cluster, written, by_hand, in_use]);
    assert_eq!(fs::read(directory.join(written)).unwrap(), sample());
}

#[test]
fn backup_copy_after_a_wrong_date_keeps_the_newest_backups() {
    // In the order in which they were saved.
    for years in [[2024, 2025, 1970], [2024, 2099, 2025]] {
        let folder = tempfile::tempdir().unwrap();
        let files = years.map(|year| {
            folder
                .path()
                .join(format!("chancery-{year}0101T000000Z-c.backup"))
        });
        let mut survey = snapshot::inspect(&sample()[..]).unwrap();
        for (index, file) in (1..).zip(&files) {
            survey.applied.index = index;
            survey.header.applied = codec::encode_log_id(&survey.applied);
            let encoder = snapshot::Encoder::new(Vec::new(), survey.header.clone()).unwrap();
            fs::write(file, encoder.finish().unwrap()).unwrap();
        }
        let directory = folder.path().to_str().unwrap();
        let from = format!("{directory}/from");
        fs::write(&from, sample()).unwrap();
        let outcome = run(
            &[
                "backup",
                "copy",
                "-from",
                &from,
                "-directory",
                directory,
                "-keep",
                "2",
            ],
            "",
        );
        assert_eq!(
            files.map(|file| file.exists()),
            [false, true, true],
            "{outcome:?}"
        );
    }
}

fn run_on(verb: &str, file: &Path, more: &[&str]) -> Outcome {
    let file = file.display().to_string();
    let words = [&["backup", verb, "-file", &file], more].concat();
    run(&words, "")
}

#[test]
fn backup_inspect_and_verify_report_on_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c.backup");
    fs::write(&file, sample()).unwrap();
    let inspected = run_on("inspect", &file, &[]);
    assert!(
        inspected.out.starts_with("Backup        : "),
        "{}",
        inspected.out
    );
    for line in [
        "Cluster       : c of trust domain example.org\n",
        "Log position  : 17 (term 1)\n",
        "Made          : 2027-01-15T08:00:00Z by node 2, version 0.1.0\n",
        "chancery backup verify also reads every row\n",
    ] {
        assert!(inspected.out.contains(line), "{line}: {}", inspected.out);
    }
    let verified = run_on("verify", &file, &["-output", "json"]);
    let report: serde_json::Value = serde_json::from_str(&verified.out).unwrap();
    assert_eq!((&report["format"], &report["term"]), (&1.into(), &1.into()));
    assert_eq!(report["created_at"], "2027-01-15T08:00:00Z");

    fs::write(&file, &sample()[..500]).unwrap();
    for verb in ["inspect", "verify"] {
        let outcome = run_on(verb, &file, &["-output", "json"]);
        let wanted = format!(
            "Error: {} is not a complete backup: ends before its trailer\n",
            file.display()
        );
        assert_eq!((outcome.out, outcome.err), (String::new(), wanted));
    }
    let nothing = run_on("verify", &folder.path().join("none"), &[]);
    assert!(nothing.err.contains("cannot read"), "{}", nothing.err);
    let is_folder = run_on("verify", folder.path(), &[]);
    assert!(
        is_folder.err.contains("is a directory"),
        "{}",
        is_folder.err
    );
}

/// A configuration with its data directory in `folder`.
fn config(folder: &Path, trust_domain: &str) -> String {
    let file = folder.join("chancery.toml");
    let data = folder.join("data");
    let text = format!(
        "trust_domain = \"{trust_domain}\"\ndata_dir = \"{}\"\n[api]\naddress = \"127.0.0.1:8081\"\n\
         [peer]\naddress = \"127.0.0.1:8082\"\n",
        data.display()
    );
    fs::write(&file, text).unwrap();
    file.display().to_string()
}

#[test]
fn backup_restore_needs_same_trust_domain_and_empty_directory() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c.backup");
    fs::write(&file, sample()).unwrap();
    let restore = |trust_domain: &str, more: &[&str]| {
        let config = config(folder.path(), trust_domain);
        run_on("restore", &file, &[&["-config", &config], more].concat())
    };
    let data = folder.path().join("data");

    let other = restore("other.org", &[]);
    assert!(
        other.err.contains(
            "is a backup of trust domain example.org, the configuration is for other.org"
        ),
        "{}",
        other.err
    );
    assert_eq!(names(&data), ["lock"], "nothing but whose it is");
    fs::write(data.join("notes"), "of somebody").unwrap();
    let taken = restore("example.org", &[]);
    assert!(
        taken.err.contains("is not empty, it holds notes"),
        "{}",
        taken.err
    );
    fs::remove_file(data.join("notes")).unwrap();

    let done = restore(
        "example.org",
        &["-output", "json", "-acceptNewRoots", "-acceptIncompleteLog"],
    );
    let report: serde_json::Value = serde_json::from_str(&done.out).unwrap();
    assert_eq!(report["how"], "restored");
    assert_eq!(
        (&report["node_id"], &report["from_cluster_id"]),
        (&"3".into(), &"c".into())
    );
    assert!(report["kept_in"].is_null());
    assert_eq!(
        names(&data),
        [
            "identity",
            "lock",
            "restored-from",
            "restored-from.replay",
            "snapshots",
            "store"
        ]
    );
    let again = restore("example.org", &[]);
    assert!(
        again.success && again.err.contains("restored from that backup already"),
        "{}",
        again.err
    );
    let other = restore("example.org", &["-skipReplay"]);
    assert!(
        !other.success && other.err.contains("cluster rejoin"),
        "{}",
        other.err
    );
}

#[test]
fn cluster_recover_needs_a_node_and_yes() {
    let folder = tempfile::tempdir().unwrap();
    let line = |config: &str, more: &[&str]| {
        run(
            &[&["cluster", "recover", "-config", config], more].concat(),
            "",
        )
    };
    let ours = config(folder.path(), "example.org");
    let nobody = line(&ours, &["-yes"]);
    assert!(
        nobody.err.contains("has no identity record"),
        "{}",
        nobody.err
    );

    let file = folder.path().join("c.backup");
    fs::write(&file, sample()).unwrap();
    let flags = ["-config", &ours, "-acceptNewRoots", "-acceptIncompleteLog"];
    assert!(run_on("restore", &file, &flags).success);
    let before = names(&folder.path().join("data"));
    let asked = line(&ours, &["-acceptNewRoots"]);
    assert!(
        asked.err.contains("RECOVERY FROM ONE SURVIVOR: node 3"),
        "{}",
        asked.err
    );
    assert!(asked.err.contains("Error: nothing was changed; add -yes"));
    assert_eq!(names(&folder.path().join("data")), before);
    let other = line(&config(folder.path(), "other.org"), &["-yes"]);
    assert!(
        other.err.contains("belongs to trust domain example.org"),
        "{}",
        other.err
    );

    let ours = config(folder.path(), "example.org");
    let quarantine = folder.path().join("data").join("quarantine");
    fs::write(&quarantine, "it went wrong\n").unwrap();
    let doubtful = line(&ours, &["-yes"]);
    assert!(
        doubtful
            .err
            .contains("says: it went wrong; use another survivor"),
        "{}",
        doubtful.err
    );
    fs::remove_file(quarantine).unwrap();
    let done = line(&ours, &["-yes", "-output", "json", "-acceptNewRoots"]);
    assert!(done.success, "{}", done.err);
    let report: serde_json::Value = serde_json::from_str(&done.out).unwrap();
    assert_eq!(
        (&report["how"], &report["node_id"]),
        (&"recovered".into(), &"4".into())
    );
    let kept = report["kept_in"].as_str().unwrap();
    assert_eq!(
        names(Path::new(kept)),
        [
            "identity",
            "restored-from",
            "restored-from.replay",
            "snapshots",
            "store"
        ]
    );
    let lost = folder.path().join("data").join("store");
    fs::rename(&lost, folder.path().join("lost")).unwrap();
    let storeless = line(&ours, &["-yes"]);
    assert!(storeless.err.contains("has no store"), "{}", storeless.err);
}
