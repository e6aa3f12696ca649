// SPDX-License-Identifier: Apache-2.0
//! The files that every page loads. The binary contains them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

const FOLDER: &str = "/console/assets/";
/// Name, media type and text.
const FILES: [(&str, &str, &str); 3] = [
    ("console.css", "text/css; charset=utf-8", include_str!("../../assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_str!("../../assets/console.js")),
    ("icon.svg", "image/svg+xml", include_str!("../../assets/icon.svg")),
];

/// Returns the media type and the text of the file at `path`.
pub fn asset(path: &str) -> Option<(&'static str, &'static str)> {
    let name = path.strip_prefix(FOLDER)?;
    FILES.iter().find(|file| file.0 == name).map(|file| (file.1, file.2))
}

/// The address changes with the files, so browsers may cache the files for good.
pub fn address(name: &str) -> String {
    static VERSION: LazyLock<u64> = LazyLock::new(|| {
        let mut hasher = DefaultHasher::new();
        FILES.hash(&mut hasher);
        hasher.finish()
    });
    format!("{FOLDER}{name}?{:x}", *VERSION)
}
