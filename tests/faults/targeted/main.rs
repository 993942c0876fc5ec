//! Targeted tests on clusters of real processes. `make test SUITE=targeted` runs them. Random faults under load are in `tests/faults/chaos`.
//!
//! The simulation runs many more histories, but it leaves out the real binaries, their sockets, their disks and the
//! system's clock.
//!
//! | file | events |
//! |---|---|
//! | `crashes` | the scheduler is killed, or stops before the stores |
//! | `stores` | a store is added, another one is removed |
//! | `upgrade` | all servers go from the last release to this version, and back |
//! | `disk` | the disk of a store is full |
//! | `power` | all stores lose their power, and with it what they have not synced |
//! | `recover` | two of three stores are lost permanently |
//! | `monitoring` | servers are killed while Prometheus watches |
//! | `clocks` | wall clocks jump by days |
//! | `corruption` | bits flip in the files of stores, and their reads fail |
//! | `encryption` | all certificates are replaced; encryption is switched on in a running cluster |
//! | `proxy` | all servers are restarted with new certificates, and a store is added, under the load of a client without certificates |
//!
//! After each event, all acknowledged writes must exist, and all rejected writes must not. A write with an unknown
//! outcome may exist or not.

mod abuse;
mod clocks;
mod corruption;
mod crashes;
mod disk;
mod encryption;
mod load;
mod monitoring;
mod power;
mod proxy;
mod recover;
mod stores;
mod upgrade;
