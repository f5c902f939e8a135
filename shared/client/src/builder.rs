//! Builds a client from addresses, a credential and limits.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;

use crate::address::Addresses;
use crate::client::{Client, Shared};
use crate::error::Error;
use crate::network::Network;
use crate::queue::Queues;
use crate::transport::{self, Transport};

const DEADLINE_DEFAULT: Duration = Duration::from_secs(30);

/// What a client is made of. Every setting has a default but the first address.
///
/// ```
/// use std::time::Duration;
///
/// # fn main() -> Result<(), berth_client::Error> {
/// let client = berth_client::Client::builder("http://gateway-a:8080")
///     .address("http://gateway-b:8080")
///     .bearer("the API key or token")
///     .deadline(Duration::from_secs(10))
///     .build()?;
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct Builder {
    addresses: Vec<String>,
    bearer: Option<String>,
    roots: Vec<u8>,
    deadline: Option<Duration>,
    attempt: Duration,
    attempts_max: Option<u32>,
    is_ordered: bool,
    is_queued: bool,
}

impl Builder {
    pub(crate) fn new(address: String) -> Self {
        Self {
            addresses: vec![address],
            bearer: None,
            roots: Vec::new(),
            deadline: None,
            attempt: Duration::from_secs(5),
            attempts_max: None,
            is_ordered: false,
            is_queued: true,
        }
    }

    /// Another gateway of the same cluster. The first address is used until it fails, then the next, and so on in a circle. A
    /// name that stands for several gateways needs no second address.
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.addresses.push(address.into());
        self
    }

    /// An API key or token, sent with every request.
    pub fn bearer(mut self, credential: impl Into<String>) -> Self {
        self.bearer = Some(credential.into());
        self
    }

    /// Certificates, in PEM, of the authorities that `https://` gateways must have theirs from, instead of those that the
    /// system trusts. On a system without any, the client trusts Mozilla's list, which is built in.
    #[cfg(feature = "tls")]
    pub fn root_certificates(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.roots.extend_from_slice(pem.as_ref());
        self.roots.push(b'\n');
        self
    }

    /// How long a call may take with all its attempts: 30 s unless set here or at the call. Beyond 256 requests at once, calls
    /// wait in a queue. That wait does not count towards this deadline while earlier calls are being answered.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// How long a gateway has for one attempt, which it is told in whole seconds, from 1 to 30: 5 s unless set here. A second
    /// later the attempt counts as lost, and the next address is tried.
    pub fn attempt(mut self, attempt: Duration) -> Self {
        self.attempt = attempt;
        self
    }

    /// How often a request is sent at most, the first time included. 1 is no retry at all. The default is 16, or no limit for a
    /// client or call that sets its own deadline.
    pub fn attempts_max(mut self, attempts_max: u32) -> Self {
        self.attempts_max = Some(attempts_max);
        self
    }

    /// Makes the commands and deletions of one entity take effect in the order of the calls, through retries and outages. It is
    /// off by default, and covers this client, its clones and its sessions.
    ///
    /// A write takes its place when it is awaited or turned [`into_future`](IntoFuture::into_future), and is sent once all earlier
    /// ones have ended. That wait counts towards its deadline. If a write ends with [`Error::UnknownOutcome`], or is dropped after
    /// it was sent, those waiting behind it fail with [`Error::NotSent`]. Later calls are sent again, so settle that outcome first.
    pub fn ordered(mut self, is_ordered: bool) -> Self {
        self.is_ordered = is_ordered;
        self
    }

    /// For the connector, whose flows each have a limit, and must not hold each other up.
    #[doc(hidden)]
    pub fn unqueued(mut self) -> Self {
        self.is_queued = false;
        self
    }

    pub fn build(self) -> Result<Client, Error> {
        let transport = self.transport()?;
        self.build_with(transport)
    }

    #[doc(hidden)]
    pub fn build_on(self, network: Arc<dyn Network>) -> Result<Client, Error> {
        self.build_with(Box::new(network))
    }

    /// With something else in the place of connections.
    pub(crate) fn build_with(self, transport: Box<dyn Transport>) -> Result<Client, Error> {
        let addresses = self.parsed()?;
        if self.attempts_max == Some(0) || self.deadline == Some(Duration::ZERO) || self.attempt.is_zero() {
            return Err(Error::Invalid("time limits and the number of attempts must be greater than zero".to_owned()));
        }
        let bearer = self
            .bearer
            .map(|credential| HeaderValue::try_from(format!("Bearer {credential}").into_bytes()))
            .transpose();
        let mut bearer = bearer.map_err(|_| {
            Error::Invalid("the bearer credential contains characters that a header cannot carry".to_owned())
        })?;
        if let Some(bearer) = &mut bearer {
            bearer.set_sensitive(true);
        }
        let attempts_max = self.attempts_max.or(self.deadline.map(|_| u32::MAX));
        let (deadline, attempt) = (self.deadline.unwrap_or(DEADLINE_DEFAULT), self.attempt);
        let order = self.is_ordered.then(Arc::default);
        let queues = self.is_queued.then(Queues::default);
        let silence = parking_lot::Mutex::default();
        let shared = Shared { addresses, transport, bearer, deadline, attempt, attempts_max, order, queues, silence };
        Ok(Client { shared: Arc::new(shared), session: Arc::default() })
    }

    fn parsed(&self) -> Result<Addresses, Error> {
        Addresses::new(&self.addresses).map_err(|error| Error::Invalid(error.to_string()))
    }

    #[cfg(feature = "tls")]
    fn transport(&self) -> Result<Box<dyn Transport>, Error> {
        if self.parsed()?.need_tls() {
            transport::with_tls(&self.roots).map_err(Error::Invalid)
        } else {
            Ok(transport::plain())
        }
    }

    #[cfg(not(feature = "tls"))]
    #[expect(clippy::unnecessary_wraps, reason = "with TLS there is something that fails")]
    fn transport(&self) -> Result<Box<dyn Transport>, Error> {
        let _ = &self.roots;
        Ok(transport::plain())
    }
}

/// Without the credential.
impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { addresses, deadline, attempt, attempts_max, .. } = self;
        f.debug_struct("Builder")
            .field("addresses", addresses)
            .field("deadline", deadline)
            .field("attempt", attempt)
            .field("attempts_max", attempts_max)
            .finish_non_exhaustive()
    }
}
