//! A sign-in lasts only as long as the provider's settings that admitted it.

use aws_lc_rs::digest::{SHA256, digest};

use crate::{Kind, Provider, Settings};

impl Provider {
    /// A digest of the settings that decide who may sign in, and under which name.
    pub fn rules(&self) -> Vec<u8> {
        let (claims, naming) = match &self.kind {
            Kind::People {
                username_claim,
                groups_claim,
                ..
            } => (&self.options.claims, vec![username_claim, groups_claim]),
            Kind::Jobs { claims } => (claims, Vec::new()),
        };
        let rules = serde_json::json!([self.issuer, self.audience, claims, naming]);
        digest(&SHA256, rules.to_string().as_bytes())
            .as_ref()
            .to_vec()
    }
}

impl Settings {
    /// Whether the provider of `subject` still exists, and has these [`Provider::rules`] unless they are empty.
    pub fn still_admit(&self, subject: &str, rules: &[u8]) -> bool {
        let provider = subject
            .split(':')
            .nth(1)
            .and_then(|name| self.provider(name));
        provider.is_some_and(|provider| rules.is_empty() || provider.rules() == rules)
    }
}
