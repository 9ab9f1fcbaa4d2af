//! Converts SPIRE's `server.conf` to Chancery's configuration: text in, text and remarks out.
//! `chancery_config::spire` has the parts that the agent uses too.

mod spire;

pub use chancery_config::spire::{Remark, expand};
pub use spire::{
    Datastore, Invalid, SingleNode, Translation, single_node, translate, translate_source, validate,
};
