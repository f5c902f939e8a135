//! Lets an HTTP/2 connection rest after the server has refused one of its requests for lack of processor time. If requests arrive one
//! by one, each needs a read and a write of its own, so that refusing them takes most of the processor. During a rest, requests and
//! responses gather, and then share their system calls.
//!
//! A connection with many requests never rests. They already share their system calls, and it may be a proxy's, which also carries
//! quiet callers.

use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::activity::Activity;
use crate::seam::BootInstant;

const REST: Duration = Duration::from_millis(100);
/// A connection rests only if it gets at most this many requests in the time of a rest.
const REQUESTS_MAX: u32 = 32;

pub(super) struct Resting<'a> {
    activity: &'a Activity,
    rest: Option<BoxFuture<'static, ()>>,
    /// When the requests were last counted, and how many had begun by then.
    counted: (BootInstant, u64),
}

impl<'a> Resting<'a> {
    pub(super) fn new(activity: &'a Activity) -> Self {
        Self { activity, rest: None, counted: (activity.clock.now(), activity.begun()) }
    }

    /// Ready once the connection may have its next turn.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let activity = self.activity;
        // After a turn that has read all that it may, more is waiting already.
        if self.rest.is_none() && activity.take_wish_to_rest() && activity.resets.may_read() && self.has_few_requests()
        {
            self.rest = Some(activity.spawner.sleep(REST).boxed());
        }

        if let Some(rest) = &mut self.rest {
            std::task::ready!(rest.poll_unpin(context));
            self.rest = None;
            activity.take_wish_to_rest();
        }
        Poll::Ready(())
    }

    /// False also while the last count is too recent to tell.
    fn has_few_requests(&mut self) -> bool {
        let (now, begun) = (self.activity.clock.now(), self.activity.begun());
        let (time, requests) = (now.since(self.counted.0), begun - self.counted.1);
        if time < REST {
            return false;
        }

        self.counted = (now, begun);
        requests as f64 <= f64::from(REQUESTS_MAX) * time.div_duration_f64(REST)
    }
}
