//! Executor, reader and residents of a shard, on a consensus group that the test controls step by step: proposals wait until
//! they are applied, refused, lost, or applied later, and leadership and lease come and go.

mod asking;
mod backlogs;
mod busy_states;
mod mailing;
mod members;
#[expect(dead_code, reason = "the tests of replication use the rest")]
mod scripted;
mod teams;
mod wards;

mod calls;
mod compared;
mod costs;
mod deleting;
mod deliveries;
mod expiry;
mod families;
mod feed;
mod incidents;
mod jobs;
mod large_groups;
mod lifecycle;
mod lifecycle_scenarios;
mod limits;
mod listing;
mod memory;
mod messages;
mod orphans;
mod overload;
mod pacing;
mod passes;
mod past;
mod pauses;
mod penalties;
mod pipelining;
mod polls;
mod proposing;
mod queries;
mod querying;
mod reads;
mod refusals;
mod releases;
mod replicated;
mod reports;
mod retries;
mod sequences;
mod shapes;
mod side_by_side;
mod split_messages;
mod split_reads;
mod terms;
mod timers;
mod under_way;
mod unknown;
mod views;
