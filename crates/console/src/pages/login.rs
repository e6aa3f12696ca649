// SPDX-License-Identifier: Apache-2.0
//! The pages without a frame: the login, a login address, and a failure before any login.

use crate::parts::frame::{document, logo, look_buttons};
use crate::parts::{PROTOCOLS, failure, hidden, protocol, text};
use crate::{Fields, Look, ROOT};
use maud::html;
use ops::admin::AdminError;
use ops::docs;
use ops::text::query::encoded;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginProblem {
    Wrong,
    /// The password is right, but the user has no administrative tag.
    NoTag,
    /// A login address is used, expired or forged, or its user may not enter from here.
    Spent,
}

/// The ways to log in that the page names beside the form.
#[derive(Clone, Copy, Debug)]
pub struct LoginOffers {
    pub guest: bool,
    pub single_sign_on: bool,
}

/// The login form. `given` holds the fields `user` and `next` of the previous attempt or of the address.
pub fn login_page(look: Look, given: &Fields, offers: LoginOffers, problem: Option<LoginProblem>) -> String {
    let title = look.t(("Log in", "登录"));
    let next = given.get("next");
    let error = problem.map(|problem| match problem {
        LoginProblem::Wrong => ("The user or the password is wrong.", "用户名或密码错误。"),
        LoginProblem::NoTag => {
            ("This user needs the tag “management”, or a role.", "该用户需要 management 标签或一个角色。")
        }
        LoginProblem::Spent => (
            "This login address does not work. It works only once, within a minute.",
            "此登录地址无效。登录地址只能在一分钟内使用一次。",
        ),
    });
    let notice = match given.get("after") {
        "form" => Some(("Your login had ended, so nothing was changed.", "登录已过期，未做任何更改。")),
        "unstored-logout" => Some((
            "You are logged out here. The broker could not store that, so a copied cookie works until it expires.",
            "此浏览器已退出登录。但服务器未能保存该操作，Cookie 的副本在过期前仍然有效。",
        )),
        _ => None,
    };
    let body = html! { main.gate {
        (look_buttons(look, &format!("{ROOT}/login?next={}", encoded(next))))
        form.card.form method="post" action="/console/login" {
            div.welcome { (logo()) h1 { (look.t(("Log in to Polylog", "登录 Polylog"))) } }
            @if let Some(notice) = notice { p.notice.warn role="status" { (look.t(notice)) } }
            @if offers.single_sign_on {
                a.button.primary href={ (ROOT) "/sso?next=" (encoded(next)) } {
                    (look.t(("Log in with single sign-on", "使用单点登录")))
                }
                p.muted { (look.t(("Or use a password:", "或使用密码："))) }
            }
            (hidden(&[("next", next)]))
            div.field {
                label for="user" { (look.t(("User", "用户名"))) }
                input #user name="user" value=(given.get("user")) required autocomplete="username"
                    autocapitalize="none" autofocus[error.is_none()];
            }
            div.field {
                label for="password" { (look.t(("Password", "密码"))) }
                input #password name="password" type="password" required autocomplete="current-password"
                    autofocus[error.is_some()] aria-invalid=[error.map(|_| "true")]
                    aria-describedby=[error.map(|_| "error")];
                @if let Some(error) = error { p #error .error role="alert" { (look.t(error)) } }
            }
            button.button.primary[!offers.single_sign_on] { (title) }
            @if offers.guest {
                p.hint { (look.t((
                    "This broker still has its first user. Log in as “guest” with the password “guest”.",
                    "此服务器仍保留初始用户，可用用户名 guest、密码 guest 登录。",
                ))) }
            }
        }
        a href=(docs::LOGIN_FAILED.path()) { (look.t(("Help with logging in", "登录帮助"))) }
        p.pairs { @for (name, _) in PROTOCOLS { (protocol(name)) } }
    } };
    document(look, title, body)
}

/// The page of a login address. Only the button spends the `code`.
pub fn enter_page(look: Look, user: &str, code: &str) -> String {
    let title = look.t(("Log in", "登录"));
    let body = html! { main.gate {
        form.card.form method="post" action="/console/enter" {
            div.welcome { (logo()) h1 { (look.t(("Log in to Polylog", "登录 Polylog"))) } }
            (hidden(&[("code", code)]))
            p.hint { (look.t(("This address works once, for the user ", "此地址只能使用一次，登录的用户为 "))) (text::code(user)) }
            button.button.primary autofocus { (title) }
        }
    } };
    document(look, title, body)
}

/// The last page of `polylog login`, which listens on `port` of the browser's machine, or takes the pasted `code`.
pub fn terminal_page(look: Look, user: &str, port: u16, code: &str) -> String {
    let title = look.t(("Log your terminal in", "登录命令行"));
    let body = html! { main.gate { div.card.form {
        div.welcome { (logo()) h1 { (title) } }
        p.hint {
            (look.t((
                "Go on only if you have just run “polylog login”. The terminal will act as ",
                "仅当你刚刚运行了 polylog login 时才继续。命令行将使用的身份为 ",
            )))
            (text::code(user))
        }
        a.button.primary href={ "http://127.0.0.1:" (port) "/" (code) } { (look.t(("Continue", "继续"))) }
        div.field {
            label for="code" {
                (look.t(("If the terminal runs on another machine, paste this code there", "若命令行在另一台机器上，请在那里粘贴此代码")))
            }
            input #code readonly value=(code);
        }
    } } };
    document(look, title, body)
}

pub fn failure_page(look: Look, error: &AdminError) -> String {
    let body = html! { main.gate {
        div.welcome { (logo()) h1 { "Polylog" } }
        (failure(look, error))
        a.button href=(ROOT) { (look.t(("Open the console", "打开控制台"))) }
        a href=(docs::TROUBLESHOOTING.path()) { (look.t(("Troubleshooting", "故障排查"))) }
    } };
    document(look, look.t(("This page is not available", "此页面不可用")), body)
}
