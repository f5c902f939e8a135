//! Computes with the paths of source files, without looking at the disk. Pure.

use std::path::{Component, Path, PathBuf};

/// `path` as seen from `base`, without `.` and `..`. `None` if it leaves a relative `base`.
pub(super) fn joined(base: &Path, path: &str) -> Option<PathBuf> {
    let mut joined = base.to_owned();
    for step in Path::new(path).components() {
        match step {
            Component::CurDir => {}
            Component::ParentDir => joined.pop().then_some(())?,
            step => joined.push(step),
        }
    }
    Some(joined)
}

/// The way from `base` to `path`, which are both absolute.
pub(super) fn relative(base: &Path, path: &Path) -> String {
    let common = base.components().zip(path.components()).take_while(|(one, other)| one == other).count();
    let rest: PathBuf = path.components().skip(common).collect();
    format!("{}{}", "../".repeat(base.components().count() - common), rest.display())
}

/// For a file of a package: the package's name, and the file's path from that name on. Both are the same with every package
/// manager.
pub(super) fn in_package(file: &str) -> Option<(&str, &str)> {
    let (_, path) = file.rsplit_once("node_modules/")?;
    let end = path.match_indices('/').nth(path.starts_with('@').into()).map_or(path.len(), |(at, _)| at);
    Some((&path[..end], path))
}

pub(super) fn package_folder(file: &str) -> Option<&str> {
    in_package(file).map(|(name, path)| &file[..file.len() - path.len() + name.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_do_not_depend_on_the_machine() {
        let file = joined(Path::new("/tmp/out"), "../../repo/./packages/a.ts").unwrap();
        assert_eq!(relative(Path::new("/repo/apps/kinds"), &file), "../../packages/a.ts");
        assert_eq!(joined(Path::new("lib"), "../../a.ts"), None);
        assert_eq!(in_package("../node_modules/.pnpm/@a+b@1/node_modules/@a/b/c.js"), Some(("@a/b", "@a/b/c.js")));
        assert_eq!(in_package("../node_modules/zod/v4/a.js"), Some(("zod", "zod/v4/a.js")));
    }
}
