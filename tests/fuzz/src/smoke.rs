//! Runs the fuzz targets on their corpora and on seeded mutations.
//!
//! `docs/contributing/testing.md` describes longer, coverage-guided runs.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use crate::{Target, targets};

/// Mutated inputs per target; a long run has 50 times as many.
const MUTATIONS: u64 = 2_000;
/// Maximum length of a mutated input, in bytes.
const BYTES_MAX: usize = 8 << 10;

/// Tests run in the folder of their package. A path from build time would be wrong, because
/// checkouts share their build output.
fn root() -> &'static Path {
    Path::new("../..")
}

/// Files under `tests/fuzz/`, sorted by name.
fn files(folder: impl AsRef<Path>) -> anyhow::Result<Vec<PathBuf>> {
    let folder = root().join("tests/fuzz").join(folder);
    let listed = std::fs::read_dir(&folder).with_context(|| folder.display().to_string())?;
    let mut files: Vec<PathBuf> = listed
        .map(|file| file.map(|file| file.path()))
        .collect::<Result<_, _>>()?;
    files.sort();
    Ok(files)
}

/// xorshift64*: a seed gives the same mutations on every machine.
struct Random(u64);

impl Random {
    fn new(seed: u64) -> Self {
        // xorshift never leaves a zero state.
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn below(&mut self, bound: usize) -> usize {
        let high = self.next() >> 32;
        usize::try_from(high).expect("32 bits fit") % bound.max(1)
    }
}

/// Applies one to eight mutations to `input`; some copy bytes from `other`.
fn mutate(input: &[u8], other: &[u8], seed: u64) -> Vec<u8> {
    /// Boundary values of lengths, signs and characters.
    const BOUNDARY_BYTES: &[u8] = &[
        0x00, 0x01, 0x02, 0x30, 0x7f, 0x80, 0x81, 0x82, 0x84, 0xff, b'.', b'/', b':', b'"', b'{',
        b'*', b'-', b'9', b'\n',
    ];
    let mut random = Random::new(seed);
    let mut bytes = input.to_vec();
    for _ in 0..=random.below(8) {
        let at = random.below(bytes.len());
        let to = at + random.below(bytes.len() - at.min(bytes.len())).min(64);
        match random.below(7) {
            0 if !bytes.is_empty() => bytes[at] ^= 1 << random.below(8),
            1 if !bytes.is_empty() => {
                bytes[at] = BOUNDARY_BYTES[random.below(BOUNDARY_BYTES.len())]
            }
            2 => bytes.insert(at, BOUNDARY_BYTES[random.below(BOUNDARY_BYTES.len())]),
            3 => drop(bytes.drain(at..to)),
            4 => {
                let again = bytes[at..to].to_vec();
                bytes.splice(at..at, again);
            }
            5 => {
                let from = random.below(other.len());
                let length = random.below(64).min(other.len() - from);
                bytes.splice(at..to, other[from..from + length].iter().copied());
            }
            6 if random.below(8) == 0 => bytes.truncate(at),
            // If this byte is a length prefix, the value no longer matches it.
            _ if !bytes.is_empty() => bytes[at] = bytes[at].wrapping_add(1),
            _ => {}
        }
    }
    bytes.truncate(BYTES_MAX);
    bytes
}

fn run(body: fn(&[u8]), input: &[u8], what: &str) -> anyhow::Result<()> {
    let survived = catch_unwind(AssertUnwindSafe(|| body(input)));
    ensure!(survived.is_ok(), "{what}: input {}", hex::encode(input));
    Ok(())
}

/// Runs one target; an error names the target, the file and the seed.
fn replay((name, body): &Target) -> anyhow::Result<()> {
    let files = files(Path::new("corpus").join(name))?;
    ensure!(!files.is_empty(), "{name} has no corpus");
    let corpus: Vec<Vec<u8>> = files.iter().map(std::fs::read).collect::<Result<_, _>>()?;
    for (file, input) in files.iter().zip(&corpus) {
        run(*body, input, &format!("{name}, {}", file.display()))?;
    }
    let long = std::env::var_os("CHANCERY_TEST_LONG").is_some();
    let changes = if long { MUTATIONS * 50 } else { MUTATIONS };
    for seed in 1..=changes {
        let mut random = Random::new(seed.rotate_left(32));
        let at = random.below(corpus.len());
        let other = &corpus[random.below(corpus.len())];
        let input = mutate(&corpus[at], other, seed);
        let what = format!("{name}, {} with seed {seed}", files[at].display());
        run(*body, &input, &what)?;
    }
    Ok(())
}

#[test]
fn fuzz_targets_survive_corpus_and_mutations() -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let running: Vec<_> = targets()
            .map(|target| scope.spawn(move || replay(target)))
            .collect();
        let mut failures = Vec::new();
        for thread in running {
            match thread.join() {
                Ok(result) => failures.extend(result.err().map(|error| format!("{error:#}"))),
                Err(_) => failures.push("a target's thread itself panicked".to_owned()),
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    })
}

#[test]
fn fuzz_targets_have_corpus_and_documentation() -> anyhow::Result<()> {
    let stem = |path: &PathBuf| Some(path.file_stem()?.to_str()?.to_owned());
    let named = |folder| -> anyhow::Result<BTreeSet<String>> {
        Ok(files(folder)?.iter().filter_map(stem).collect())
    };
    let bodies: BTreeSet<String> = targets().map(|(name, _)| (*name).to_owned()).collect();
    ensure!(named("corpus")? == bodies, "tests/fuzz/corpus");
    let page = std::fs::read_to_string(root().join("docs/contributing/testing.md"))?;
    for name in bodies {
        ensure!(
            page.contains(&format!("| `{name}` |")),
            "docs/contributing/testing.md has no row for the fuzz target {name}"
        );
    }
    Ok(())
}

#[test]
fn fuzz_failure_names_file_and_seed() {
    fn breaks(input: &[u8]) {
        assert!(input.len() < 8, "on purpose");
    }
    let failure = replay(&("duration", breaks)).expect_err("a corpus file is longer");
    let failure = failure.to_string();
    assert!(
        failure.contains("duration, ") && failure.contains("corpus/duration/"),
        "{failure}"
    );

    let (one, other) = (b"spiffe://example.org/a", b"other");
    assert_eq!(mutate(one, other, 7), mutate(one, other, 7));
    assert!((1..100).any(|seed| mutate(one, other, seed) != one));
    // Mutating an empty input must not panic.
    assert!((1..1000).all(|seed| mutate(b"", b"", seed).len() < 16));
}
