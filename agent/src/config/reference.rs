//! The table of keys in the manual.

use chancery_config::ConfigFile;

use super::{Overrides, read};

/// All keys, in Markdown. A key is declared when it is read, so this reads the sample.
pub(crate) fn keys() -> String {
    let mut file = ConfigFile::new(whole_sample().parse().expect("the sample is TOML"));
    read::config(&mut file, &Overrides::default()).expect("the sample is valid");
    // The links in the descriptions are relative to `docs`.
    chancery_config::manual(file.keys()).replace("](", "](../")
}

/// The sample configuration, with the keys that it shows as comments.
pub(super) fn whole_sample() -> String {
    let sample = include_str!("../../../deploy/agent.example.toml");
    let lines = sample.lines().map(|line| {
        let key = line.strip_prefix('#').filter(|rest| !rest.starts_with(' '));
        format!("{}\n", key.unwrap_or(line))
    });
    lines.collect()
}
