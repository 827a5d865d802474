//! Tests the download of a backup.

use actix_web::body::to_bytes;
use actix_web::dev::Service;
use actix_web::test::TestRequest;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_dashboard::Options;

use crate::app;
use crate::fake::Fake;

#[actix_rt::test]
async fn cluster_page_links_to_a_download_that_has_all_parts() {
    let app = app(Fake::busy(), Options::default()).await;
    assert!(app.page("/cluster").await.text.contains("href=\"/api/v1/backup\" download"));
    assert_eq!(app.get("/api/v1/backup").await.text, "onetwo");
}

#[actix_rt::test]
async fn failure_during_a_download_aborts_the_body() {
    let fake = Fake::busy();
    let app = app(fake.clone(), Options::default()).await;
    let request = TestRequest::get().uri("/api/v1/backup");
    let response = app.service.call(request.to_request()).await.unwrap();
    assert!(response.status().is_success());
    fake.data.lock().unwrap().broken = Some(ApiError::new(ErrorCode::StoreFailed, "the disk has failed"));
    assert!(to_bytes(response.into_body()).await.is_err());
}
