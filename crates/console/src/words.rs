// SPDX-License-Identifier: Apache-2.0
//! The viewer's language and theme, and the form of a text in both languages.
//!
//! A text stands beside its translation where a page uses the text. A missing translation is a type error.

use std::fmt;

/// A text in English and in Chinese.
pub type Words = (&'static str, &'static str);

/// Formats a whole sentence in the viewer's language. Both patterns capture variables by name.
macro_rules! say {
    ($view:expr, $english:literal, $chinese:literal) => {
        if $view.look.is_chinese { format!($chinese) } else { format!($english) }
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Theme {
    System,
    Light,
    Dark,
}

impl Theme {
    pub fn name(self) -> &'static str {
        match self {
            Theme::System => "system",
            Theme::Light => "light",
            Theme::Dark => "dark",
        }
    }
}

/// The viewer's choices. The text form, such as `zh.dark`, fits into a cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Look {
    pub(crate) is_chinese: bool,
    pub(crate) theme: Theme,
}

impl Look {
    /// Reads a stored choice. Without a choice, the first known language of `Accept-Language` decides.
    pub fn choose(stored: Option<&str>, accepted: &str) -> Look {
        let (language, theme) = stored.and_then(|text| text.split_once('.')).unwrap_or((accepted, ""));
        let mut languages = language.split(',').filter_map(|tag| tag.trim().get(..2));
        Look {
            is_chinese: languages.find(|tag| matches!(*tag, "en" | "zh")) == Some("zh"),
            theme: [Theme::Light, Theme::Dark].into_iter().find(|it| it.name() == theme).unwrap_or(Theme::System),
        }
    }

    pub(crate) fn t(self, (english, chinese): Words) -> &'static str {
        if self.is_chinese { chinese } else { english }
    }
}

impl fmt::Display for Look {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}", self.t(("en", "zh")), self.theme.name())
    }
}
