//! Converts SPIRE's `server.conf` to Chancery's configuration: text in, text and remarks out.
//!
//! Every key of the file is either in the result or in a remark with its line, so nothing is lost
//! silently. The result is valid TOML, and each value was checked by the schema. No input causes a
//! panic or unbounded work.
//!
//! | module | what it does |
//! | --- | --- |
//! | `expand` | replaces environment variables |
//! | `spire` | translates SPIRE's keys |
//! | `draft` | writes Chancery's configuration |

mod draft;
mod expand;
mod spire;

pub use expand::{Expanded, expand};
pub use spire::{Invalid, Remark, Translation, is_spire, translate, validate};
