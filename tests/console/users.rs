//! The list of users, and who may see it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::scene::{Console, text_of};
use crate::mqadmin::support::runtime;
use crate::mqadmin::users::with_users;

#[test]
fn users_are_listed_with_their_rights_for_those_who_may_list_them() {
    let lab = with_users(2, 1);
    for line in [
        "user create <script> -p other-hidden",
        "user create app -p app-hidden",
        "user grant app Pub,Sub Topic:Orders",
    ] {
        lab.ok(&format!(
            "{line} --access-key root --secret-key root-hidden"
        ));
    }
    let page_for = |user: &str| {
        let password = format!("{user}-hidden");
        let console = Console::start(
            lab.name_server(),
            &["--access-key", user, "--secret-key", &password],
        );
        let basic = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        runtime().block_on(console.ask("GET /users", &[("Authorization", &basic)], ""))
    };
    let page = page_for("root");
    page.says("app enabled Allow Pub, Sub on Topic:Orders");
    page.says("&lt;script&gt; enabled None");
    page.says("root enabled All, as a Super user");
    assert!(!page.body.contains("-hidden"), "{page:?}");
    let refused = page_for("app");
    assert!(
        refused.status == 403 && !text_of(&refused.body).contains("root"),
        "{refused:?}"
    );
}
