//! Subjects with fields.

use outbox::{IntegrationEvent, error::PublishErrorKind};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.orders.placed", key = tenant)]
struct Placed {
    tenant: String,
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{type}.{r#ref}.{order.tenant}.{region()}", key = r#type)]
struct Many {
    r#type: u8,
    r#ref: char,
    order: Placed,
}

impl Many {
    fn region(&self) -> String {
        format!("eu-{}", self.r#type)
    }
}

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{0}.{0}", type = "twice")]
struct Tuple(i8);

#[derive(Serialize, Deserialize, IntegrationEvent)]
#[event(subject = "shop.{tenant}.orders.changed")]
enum Changed {
    Paid { tenant: String, cents: u64 },
    Cancelled { tenant: u32 },
}

macro_rules! event {
    ($name:ident, $subject:literal) => {
        #[derive(Serialize, Deserialize, IntegrationEvent)]
        #[event(subject = $subject)]
        struct $name {
            id: u8,
        }
    };
}

event!(ByMacro, "shop.{id}");

#[test]
fn fields_fill_the_subject_and_leave_the_type() {
    fn names<E: IntegrationEvent>(event: &E) -> String {
        let subject = event.subject().unwrap();
        [&subject, E::SUBJECT, E::SUBJECT_TEMPLATE, E::TYPE].join(" ")
    }
    let tenant = || "acme".to_owned();
    let order = Placed { tenant: tenant() };
    assert_eq!(
        names(&order),
        "shop.acme.orders.placed shop.*.orders.placed shop.{tenant}.orders.placed shop.orders.placed"
    );
    let (r#type, r#ref) = (7, 'x');
    assert_eq!(
        names(&Many {
            r#type,
            r#ref,
            order
        }),
        "shop.7.x.acme.eu-7 shop.*.*.*.* shop.{type}.{ref}.{order_tenant}.{region} shop"
    );
    assert_eq!(names(&Tuple(-1)), "shop.-1.-1 shop.*.* shop.{0}.{0} twice");
    assert_eq!(names(&ByMacro { id: 1 }), "shop.1 shop.* shop.{id} shop");
    let (tenant, cents) = (tenant(), 1);
    assert!(names(&Changed::Paid { tenant, cents }).starts_with("shop.acme.orders.changed "));
    assert!(names(&Changed::Cancelled { tenant: 3 }).starts_with("shop.3.orders.changed "));
}

#[test]
fn a_value_that_is_no_token_is_refused_by_the_name_of_its_field() {
    let long = "secret".repeat(43);
    for (value, why) in [
        ("", "is empty"),
        ("secret.x", "a dot"),
        ("*", "a wildcard"),
        ("secret>", "a wildcard"),
        ("secret x", "a blank"),
        ("secret\r\n", "a blank"),
        ("secret\0", "printable ASCII"),
        ("secretä", "printable ASCII"),
        (&long, "255 bytes"),
    ] {
        let tenant = value.to_owned();
        let error = Placed { tenant }.subject().unwrap_err();
        assert_eq!(error.kind(), PublishErrorKind::Subject);
        let text = format!("{error:?}");
        assert!(
            text.contains("field `tenant`") && text.contains(why),
            "{text}"
        );
        assert!(!text.contains("secret"), "{text}");
    }
}
