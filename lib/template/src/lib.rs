//! Templates: a [`Template`] creates an agent's path from a node's certificate, a [`PodTemplate`] the
//! fields of a registration entry from a pod.
//!
//! SPIRE uses Go's `text/template` with sprig functions. This is the subset that is useful for
//! paths: fields of the certificate, pipelines, variables, `if` and `else`, `index`, comparisons,
//! and functions for strings, lists, hashes and regular expressions. An accepted template has the
//! same result as in SPIRE. Everything else is an error when the configuration is checked.
//! Rendering can still fail for a certificate (an index out of range, a missing selector); then the
//! attestation fails.
//!
//! Rendering is pure and bounded: size, depth, steps, values and regular expressions have limits.
//! Strings are always UTF-8, so a function that would split a character fails.

mod agent_path;
mod data;
mod functions;
mod lex;
mod parse;
mod pod;
mod run;
mod value;

pub use agent_path::{AgentPath, Method};
pub use data::Data;
pub use pod::{PodData, PodTemplate};

/// Largest source, in bytes.
pub const SOURCE_BYTES_MAX: usize = 4096;
/// Largest result, in bytes, which is the longest valid path.
pub const OUTPUT_BYTES_MAX: usize = 2048;

/// Why a template is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(String);

/// Why a template cannot be rendered for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("template: agent-path: {0}")]
pub struct RenderError(String);

/// A parsed template.
#[derive(Clone, PartialEq)]
pub struct Template {
    source: String,
    nodes: Vec<parse::Node>,
}

/// The fields that a kind of template may use.
#[derive(Clone, Copy)]
struct Fields {
    /// Checks a chain of fields from the root.
    check: fn(&[String]) -> Result<(), String>,
    /// Checks a field of a value that is unknown until the template is rendered.
    check_member: fn(&str) -> Result<(), String>,
}

// Templates with the same source are equal.
impl Eq for Template {}

impl std::fmt::Debug for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Template").field(&self.source).finish()
    }
}

impl Template {
    /// Parses a template, and checks all its functions and fields.
    ///
    /// # Errors
    /// [`TemplateError`], which names the unsupported part.
    pub fn parse(source: &str) -> Result<Self, TemplateError> {
        Self::with_fields(
            source,
            Fields {
                check: data::check,
                check_member: data::check_member,
            },
        )
    }

    fn with_fields(source: &str, known: Fields) -> Result<Self, TemplateError> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(TemplateError(format!(
                "is longer than {SOURCE_BYTES_MAX} bytes"
            )));
        }
        let pieces = lex::pieces(source).map_err(TemplateError)?;
        let nodes = parse::nodes(pieces, known).map_err(TemplateError)?;
        Ok(Self {
            source: source.to_owned(),
            nodes,
        })
    }

    /// The source text.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Renders the template for a certificate. The caller checks whether the result is a valid
    /// path.
    ///
    /// # Errors
    /// [`RenderError`].
    pub fn render(&self, data: &Data<'_>) -> Result<String, RenderError> {
        run::run(&self.nodes, data).map_err(RenderError)
    }
}

#[cfg(test)]
mod tests;
