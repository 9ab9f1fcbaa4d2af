//! Conditions of a node's log, disk and links to other nodes.

kinds! {}
