//! Shows the table of all consumers.

use axum::response::Response;
use maud::html;

use crate::dashboard::{
    components::consumers,
    frame::{Frame, Page, Section},
    state::App,
    text::counted,
};

pub(in crate::dashboard) async fn get(app: App, frame: Frame) -> Response {
    let load = async {
        let overview = &frame.overview;
        let activity = app.admin.activity().await?;
        let causes = consumers::causes(&app.admin, overview).await;
        // An error is ignored here, because the top of every page already warns if the broker does not answer.
        let unconsumed = app
            .admin
            .subjects_without_consumer()
            .await
            .unwrap_or_default();
        let title = counted(overview.consumers.len() as u64, "consumer");
        let main = html! {
            section.verdict {
                h1 { (title) }
                p { "Pending messages wait in the broker. Messages in flight are being handled, or wait for a retry." }
            }
            (consumers::table(frame.urls(), overview, Some(&activity), causes.as_deref()))
            @if !unconsumed.is_empty() { p { "Published subjects without a consumer: " (unconsumed.join(", ")) } }
        };
        Ok(Page::new(Section::Consumers, title, main))
    };
    frame.show(load).await
}
