//! The list of consumers.

use axum::response::Response;
use maud::html;

use crate::{
    Broker,
    dashboard::{
        components::consumers,
        frame::{Frame, Page, Section},
        state::App,
        text::counted,
    },
};

pub(in crate::dashboard) async fn get<B: Broker>(app: App<B>, frame: Frame) -> Response {
    let load = async {
        let overview = &frame.overview;
        let activity = app.admin.activity().await?;
        let causes = consumers::causes(&app.admin, overview).await;
        let title = counted(overview.consumers.len() as u64, "consumer");
        let main = html! {
            section.verdict {
                h1 { (title) }
                p { "Pending messages wait in the broker. Messages in flight are being handled, or wait for a retry." }
            }
            (consumers::table(frame.urls(), overview, Some(&activity), causes.as_deref()))
        };
        Ok(Page::new(Section::Consumers, title, main))
    };
    frame.show(load).await
}
