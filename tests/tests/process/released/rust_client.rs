//! Checks that programs written for released versions of the Rust client still compile. This module
//! includes the unchanged examples and guide programs of each release, and generated programs that
//! use every public item of that release's client.

// The included programs are only compiled, never called. They must stay exactly as they were
// released, so lints and deprecation warnings are disabled for them.
#![allow(dead_code, deprecated, clippy::all, clippy::print_stdout)]

#[rustfmt::skip]
#[path = "../../../golden/released/0.2.0/rust/example_consume.rs"]
mod example_consume;
#[rustfmt::skip]
#[path = "../../../golden/released/0.2.0/rust/example_publish.rs"]
mod example_publish;
#[rustfmt::skip]
#[path = "../../../golden/released/0.2.0/rust/guide_consume.rs"]
mod guide_consume;
#[rustfmt::skip]
#[path = "../../../golden/released/0.2.0/rust/guide_publish.rs"]
mod guide_publish;
#[rustfmt::skip]
#[path = "../../../golden/released/0.2.0/rust/guide_work.rs"]
mod guide_work;

#[rustfmt::skip]
#[path = "../../../golden/released/0.3.0/rust/example_consume.rs"]
mod example_consume_0_3_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.3.0/rust/example_publish.rs"]
mod example_publish_0_3_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.3.0/rust/guide_consume.rs"]
mod guide_consume_0_3_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.3.0/rust/guide_publish.rs"]
mod guide_publish_0_3_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.3.0/rust/guide_work.rs"]
mod guide_work_0_3_0;

#[rustfmt::skip]
#[path = "../../../golden/released/0.4.0/rust/example_consume.rs"]
mod example_consume_0_4_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.4.0/rust/example_publish.rs"]
mod example_publish_0_4_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.4.0/rust/guide_consume.rs"]
mod guide_consume_0_4_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.4.0/rust/guide_publish.rs"]
mod guide_publish_0_4_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.4.0/rust/guide_work.rs"]
mod guide_work_0_4_0;

#[rustfmt::skip]
#[path = "../../../golden/released/0.1.0/rust/items.rs"]
mod items_0_1_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.2.0/rust/items.rs"]
mod items_0_2_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.3.0/rust/items.rs"]
mod items_0_3_0;
#[rustfmt::skip]
#[path = "../../../golden/released/0.4.0/rust/items.rs"]
mod items_0_4_0;
