//! Tests on the real store and on a model of it.

#[cfg(test)]
mod apply;
#[cfg(test)]
mod authorized;
#[cfg(test)]
mod backup;
#[cfg(test)]
mod corruption;
#[cfg(test)]
#[cfg(feature = "faults")]
mod crash;
#[cfg(test)]
mod department_model;
#[cfg(test)]
mod directory;
#[cfg(test)]
mod durability;
#[cfg(test)]
mod entry_encoding;
#[cfg(test)]
mod high_water;
#[cfg(test)]
mod journal;
#[cfg(test)]
mod migrate;
#[cfg(test)]
mod recorded_logs;
#[cfg(test)]
mod replay;
#[cfg(test)]
mod sampled_agents;
#[cfg(test)]
mod sampled_commands;
#[cfg(test)]
mod sampled_departments;
#[cfg(test)]
mod sampled_faults;
#[cfg(test)]
mod sampled_hosts;
#[cfg(test)]
mod sampled_invitations;
#[cfg(test)]
mod sampled_locks;
#[cfg(test)]
mod sampled_origins;
#[cfg(test)]
mod sampled_records;
#[cfg(test)]
mod sampled_returns;
#[cfg(test)]
mod sampled_revocations;
#[cfg(test)]
mod sampled_rotations;
#[cfg(test)]
mod sampled_sets;
#[cfg(test)]
mod sampled_signing_requests;
#[cfg(test)]
mod sampled_swarms;
#[cfg(test)]
mod samples;
#[cfg(test)]
mod snapshot;
#[cfg(test)]
mod suite;
#[cfg(test)]
mod support;
