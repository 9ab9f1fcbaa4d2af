//! Conditions of authorities, their keys, and upstream and downstream clusters.

kinds! {}
