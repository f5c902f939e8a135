//! The header `Berth-Served-By`, with which a one-process cluster names the shard and the node that answered a request. Other
//! clusters never send it, because their clients must not learn internal addresses.

use std::cell::RefCell;

use berth_shared::ids::ShardId;
use http::{HeaderName, HeaderValue, Response};

const HEADER: HeaderName = HeaderName::from_static("berth-served-by");

tokio::task_local! {
    /// Set only inside [`with_header`], so that no layer between the port and the attempts has to pass the answer up.
    static ANSWERS: RefCell<Answers>;
}

/// The answers that nodes have given to one request so far.
#[derive(Default)]
enum Answers {
    #[default]
    None,
    /// The shard, and the address of the node that has answered last.
    OfOneShard(ShardId, String),
    OfSeveralShards,
}

/// Notes that the node at `address` has answered the current request for `shard`.
pub(crate) fn note(shard: ShardId, address: &str) {
    let _ = ANSWERS.try_with(|answers| {
        answers.replace_with(|before| match before {
            Answers::None => Answers::OfOneShard(shard, address.to_owned()),
            Answers::OfOneShard(known, _) if *known == shard => Answers::OfOneShard(shard, address.to_owned()),
            Answers::OfOneShard(..) | Answers::OfSeveralShards => Answers::OfSeveralShards,
        })
    });
}

/// Adds the header to the response, if exactly one shard has answered for it.
pub(crate) async fn with_header<B>(response: impl Future<Output = Response<B>>) -> Response<B> {
    let answered = async { (response.await, ANSWERS.with(RefCell::take)) };
    let (mut response, answers) = ANSWERS.scope(RefCell::default(), answered).await;

    if let Answers::OfOneShard(shard, address) = answers {
        let node = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
        if let Ok(value) = HeaderValue::try_from(format!("shard={shard}, node={node}")) {
            response.headers_mut().insert(HEADER, value);
        }
    }
    response
}
