//! `berth-connect try`: shows the first results of a flow's sources and steps. It has no sink, takes no lease and acknowledges
//! nothing, so it can run beside the flow.

use std::io::Write;

use anyhow::bail;

use crate::driver::Source;
use crate::run::presentable;
use crate::steps::{Applied, Steps};

/// Small, because `enrich` reads an entity for each record.
const PAGE_RECORDS: usize = 100;
const READ_MAX: usize = 100_000;

/// Prints up to `limit` outputs as lines of JSON, and fails if a record fails before that.
pub(crate) async fn run(sources: &[Box<dyn Source>], steps: &Steps, limit: usize) -> anyhow::Result<()> {
    let mut readers = std::collections::VecDeque::new();
    for source in sources {
        for partition in source.partitions().await? {
            readers.push_back(source.open(&partition, None).await?);
        }
    }
    let (mut read, mut shown, mut failed) = (0, 0, 0);
    while let Some(mut reader) = readers.pop_front().filter(|_| shown + failed < limit && read < READ_MAX) {
        let page = reader.pull(PAGE_RECORDS).await?;
        read += page.records.len() + page.unreadable.len();
        let Applied { outputs, failed: failures } = steps.apply(page.records, usize::MAX).await?.unwrap_or_default();
        let unreadable = page.unreadable.into_iter().map(|bad| (bad.record, bad.cause));
        for (record, cause) in unreadable.chain(failures).take(limit - shown - failed) {
            failed += 1;
            eprintln!("{}", presentable(&format!("{}: {cause}", record.position)));
        }
        for record in outputs.into_iter().take(limit - shown - failed) {
            shown += 1;
            // JSON has line breaks only between its tokens.
            match writeln!(std::io::stdout(), "{}", record.value.get().replace(['\r', '\n'], " ")) {
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(()),
                written => written?,
            }
        }
        if !page.caught_up {
            readers.push_back(reader);
        }
    }
    if failed > 0 {
        bail!("{failed} of the first {} results are failures", shown + failed);
    }
    eprintln!("records read: {read}, results: {shown}; nothing was written");
    Ok(())
}
