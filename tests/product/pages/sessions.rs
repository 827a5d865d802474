//! Tests how long a browser stays signed in, and where.

use serde_json::{Value, json};
use windlass_tests::api::text;

use super::visitor::Visitor;
use crate::workflows::ApiServer;

fn is_signed_in(visitor: &Visitor, url: &str) -> bool {
    visitor.open(url).url == url
}

fn restart(api: &mut ApiServer) {
    api.server.stop().expect("the server stops");
    api.server.restart().expect("the server starts");
}

#[test]
fn session_survives_a_restart_unless_it_was_ended_or_its_token_was() {
    let dir = tempfile::tempdir().unwrap();
    let (file, root) = (dir.path().join("token"), "the-first-admin-token");
    std::fs::write(&file, root).unwrap();
    let mut api = ApiServer::with(&["--admin-token-file", file.to_str().unwrap()]);
    let admin = api.with_token(root);
    let token = |name| admin.ok("POST /tokens", &json!({"name": name, "role": "viewer"}))["secret"].take();
    let tokens = [json!(root), token("kept"), token("revoked"), token("left")];
    let visitors = tokens.map(|token| {
        let visitor = Visitor::new(api.server.http);
        visitor.sign_in("", text(&token));
        visitor
    });
    admin.ok("DELETE /tokens/revoked", &Value::Null);
    let stolen = visitors[3].cookies.borrow().clone();
    visitors[3].send("POST", "/logout", &[], "");
    visitors[3].cookies.replace(stolen);
    restart(&mut api);
    assert_eq!(visitors.each_ref().map(|it| is_signed_in(it, "/queues")), [true, true, false, false]);
    assert_eq!(visitors[1].open("/tokens").status, 403, "a session has the rights of its token");
    std::fs::write(&file, "the-second-admin-token").unwrap();
    restart(&mut api);
    assert!(!is_signed_in(&visitors[0], "/queues"));
}

#[test]
fn signing_out_ends_the_sessions_of_all_namespaces() {
    let api = ApiServer::with(&[]);
    let secret = api.ok("POST /tokens", &json!({"name": "a", "role": "admin"}))["secret"].take();
    let admin = api.with_token(text(&secret));
    admin.ok("PUT /namespaces/shop", &json!({}));
    let all = admin.ok("POST /cluster/tokens", &json!({"name": "all", "role": "admin"}));
    let shop = api.with_token(text(&all["secret"])).in_namespace("shop");
    let shop = shop.ok("POST /tokens", &json!({"name": "v", "role": "viewer"}));
    let visitor = Visitor::new(api.server.http);
    visitor.sign_in("", text(&secret));
    visitor.sign_in("/n/shop", text(&secret)).assert_says("Only a token of the namespace shop");
    visitor.sign_in("/n/shop", text(&shop["secret"]));
    assert_eq!(["/queues", "/n/shop/queues"].map(|url| is_signed_in(&visitor, url)), [true; 2]);
    let stolen = visitor.cookies.borrow().clone();
    visitor.send("POST", "/logout", &[], "");
    assert!(visitor.cookies.replace(stolen).is_empty());
    assert_eq!(["/queues", "/n/shop/queues"].map(|url| is_signed_in(&visitor, url)), [false; 2]);
}

#[test]
fn other_site_can_link_to_a_page_but_can_neither_post_a_form_nor_use_the_api() {
    let api = ApiServer::new();
    let visitor = Visitor::new(api.server.http);
    visitor.sign_in("", text(&api.ok("POST /tokens", &json!({"name": "a", "role": "admin"}))["secret"]));
    let foreign = |method, url, body| visitor.send(method, url, &[("Sec-Fetch-Site", "cross-site")], body);
    assert_eq!(foreign("GET", "/queues", "").url, "/queues");
    assert_eq!(foreign("GET", "/api/v1/backup", "").status, 401);
    assert_eq!(foreign("POST", "/enqueue", "kind=k").status, 403);
}
