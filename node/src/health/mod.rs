//! Watches a node's disk, clock and replicas, and reports what it finds as findings and gauges.

pub(crate) mod broken_links;
pub(crate) mod capacity;
pub(crate) mod clocks;
pub(crate) mod conflicts;
pub(crate) mod disk_faults;
pub(crate) mod disk_space;
pub(crate) mod disk_trend;
pub(crate) mod free_pages;
pub(crate) mod gather;
pub(crate) mod journal_marks;
pub(crate) mod load;
pub(crate) mod messages;
pub(crate) mod notices;
pub(crate) mod observe;
pub(crate) mod open_files;
pub(crate) mod overload;
pub(crate) mod pressure;
pub(crate) mod refolds;
pub(crate) mod round_trips;
pub(crate) mod shard_sizes;
pub(crate) mod shortage;
pub(crate) mod stored_size;
pub(crate) mod thresholds;
pub(crate) mod unique_values;
