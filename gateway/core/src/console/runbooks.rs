//! The operator's pages of the manual, embedded in the program, so that a finding's runbook opens without a network, and fits the
//! release that has made the finding. Pure.

use super::elements;

/// The folder of the pages, with which the `runbook` of a finding begins.
const FOLDER: &str = "shared/manual/operate/";
/// Begins a page that only links to its new place.
const MOVED: &str = "# This page has moved";

macro_rules! embed {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../../../shared/manual/operate/", $name)))),*]
    };
}

const PAGES: &[(&str, &str)] = embed!(
    "access.md",
    "all-nodes-lost.md",
    "autoscaling.md",
    "backup.md",
    "certificates.md",
    "chart-refusals.md",
    "compare-replicas.md",
    "configuration.md",
    "copies.md",
    "crashing-message.md",
    "damaged-disk.md",
    "deploy-from-git.md",
    "deploy-kinds.md",
    "endpoints.md",
    "erased-data.md",
    "failed-requests.md",
    "full-disk.md",
    "kubernetes.md",
    "lost-quorum.md",
    "machines.md",
    "monitoring.md",
    "object-storage.md",
    "old-disk-copy.md",
    "optimized-builds.md",
    "overload.md",
    "parked-messages.md",
    "proxies.md",
    "refolded-states.md",
    "refused-restore.md",
    "regions-on-kubernetes.md",
    "regions.md",
    "restore.md",
    "roll-out-a-release.md",
    "runbooks.md",
    "scaling.md",
    "security.md",
    "service-meshes.md",
    "several-timelines.md",
    "sizing.md",
    "slow-scripts.md",
    "stop-a-node.md",
    "stretched-cluster.md",
    "stuck-rollout.md",
    "switch-on-security.md",
    "token-keys.md",
    "uneven-load.md",
    "unreachable.md",
    "upgrades.md",
    "wrong-clock.md",
);

/// The Markdown that the `runbook` of a finding names: a page, or one of its sections.
pub fn runbook(path: &str) -> Option<&'static str> {
    let text = linked(path.strip_prefix(FOLDER)?)?;
    match text.strip_prefix(MOVED) {
        Some(pointer) => linked(pointer.split_once("](")?.1.split_once(')')?.0),
        None => Some(text),
    }
}

/// Served at `/console/runbooks/NAME.json`: the elements of the page `NAME.md`.
pub(super) fn json(file: &str) -> Option<String> {
    let name = file.strip_suffix(".json")?;
    let (_, page) = PAGES.iter().find(|(known, _)| known.strip_suffix(".md") == Some(name))?;
    Some(elements::tree(page).to_string())
}

/// The target of a link such as `sizing.md#overload`.
fn linked(link: &str) -> Option<&'static str> {
    let (name, anchor) = link.split_once('#').unwrap_or((link, ""));
    let (_, page) = PAGES.iter().find(|(known, _)| *known == name)?;
    if anchor.is_empty() {
        return Some(page);
    }

    let mut headings = elements::headings(page).into_iter().skip_while(|heading| heading.anchor != anchor);
    let first = headings.next()?;
    let end = headings.find(|heading| heading.level <= first.level).map_or(page.len(), |heading| heading.start);
    Some(&page[first.start..end])
}

#[cfg(test)]
mod tests {
    use berth_shared::views::finding::Code;

    use super::*;

    #[test]
    fn every_finding_has_its_runbook() {
        for code in Code::ALL {
            let text = runbook(code.runbook()).unwrap_or_else(|| panic!("{} is not embedded", code.runbook()));
            assert!(text.starts_with('#') && !text.starts_with(MOVED), "{}", code.runbook());
        }
    }

    #[test]
    fn a_section_ends_at_the_next_one() {
        let text = runbook(Code::NodeGivesWay.runbook()).unwrap();
        assert!(text.starts_with("## A node gives way\n"), "{text}");
        let text = runbook(Code::JobStalled.runbook()).unwrap();
        assert!(text.contains("`job-stalled`") && !text.contains("\n## "), "{text}");
    }

    #[test]
    fn every_linked_page_of_the_folder_is_embedded() {
        for (name, page) in PAGES {
            let links = page.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
            for link in links.filter(|link| !link.is_empty() && !link.contains('/')) {
                assert!(linked(link).is_some(), "{name} links to {link}; add it to this file");
            }
        }
    }
}
