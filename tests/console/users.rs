//! The list of users, and who may see it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::scene::{Console, text_of};
use crate::mqadmin::support::runtime;
use crate::mqadmin::users::with_users;
use minimq_client::{Client, Credentials};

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

#[test]
fn a_user_with_few_rights_sees_a_sound_cluster_its_clients_and_commands_for_its_context() {
    let (lab, runtime) = (with_users(1, 1), runtime());
    for line in [
        "topic create Orders",
        "user create app -p app-hidden",
        "user grant app Pub,Sub Topic:Orders Group:billing",
    ] {
        lab.ok(&format!(
            "{line} --access-key root --secret-key root-hidden"
        ));
    }
    let _member = runtime.block_on(async {
        let builder = Client::builder().name_servers(lab.name_server());
        let client = builder
            .credentials(Credentials::new("app", "app-hidden"))
            .build()
            .await
            .unwrap();
        let member = client.push_consumer("billing").subscribe("Orders", "*");
        (member.run(|_| async {}).await.unwrap(), client)
    });
    let console = Console::start(
        lab.name_server(),
        &["--access-key", "app", "--secret-key", "app-hidden"],
    );
    let basic = format!("Basic {}", STANDARD.encode("app:app-hidden"));
    let login = [("Authorization", basic.as_str())];
    let page = |path: &str| runtime.block_on(console.ask(&format!("GET {path}"), &login, ""));
    runtime.block_on(console.until_well(&login));
    page("/clients").says("app 127.0.0.1");
    let confirmation = page("/send-message?topic=Orders&body=hello");
    assert!(
        confirmation.body.contains("whose context is this cluster"),
        "{confirmation:?}"
    );
    assert!(!confirmation.body.contains(" -n 127"), "{confirmation:?}");
}
