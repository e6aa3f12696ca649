// SPDX-License-Identifier: Apache-2.0
//! The query parameters of subjects and schemas.

use ops::api::operation::Parameter;

pub const DELETED: &[Parameter] = &[Parameter::of::<bool>("deleted", "Also lists softly deleted subjects.")];
pub const PERMANENT: &[Parameter] =
    &[Parameter::of::<bool>("permanent", "Removes softly deleted versions for good. Their records no longer decode.")];
pub const VERSIONS: &[Parameter] = &[
    Parameter::of::<u32>("from", "The old version. The default is the version before `to`."),
    Parameter::of::<u32>("to", "The new version. The default is the latest version."),
];
pub const OF_SUBJECT: &[Parameter] =
    &[Parameter::of::<String>("subject", "The config of this subject. The default is the namespace's config.")];
