//! The routes of the API. Both the router and the OpenAPI document take each handler's method and
//! path from its annotation.

use super::serve::App;
use super::{access, admin, backup, delayed, groups, ops, publish, read, redrive, work};
use axum::routing::get;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

macro_rules! router {
    ($base:expr; $($($handler:ident)::+),* $(,)?) => { $base$(.routes(routes!($($handler)::+)))* };
}

/// Returns every route with its OpenAPI description, except the routes that serve the
/// documentation.
pub(super) fn all() -> OpenApiRouter<App> {
    with_administration(data())
}

/// Returns the routes for records and groups.
fn data() -> OpenApiRouter<App> {
    router![
        OpenApiRouter::new();
        publish::publish,
        delayed::list_delayed,
        delayed::cancel_delayed,
        delayed::cancel_all_delayed,
        read::records::records,
        read::key::look_up,
        read::stream::stream,
        read::poll::poll,
        groups::subscribe,
        groups::unsubscribe,
        groups::commit,
        work::take,
        work::ack,
        work::settings::configure,
        work::jobs::list_jobs,
        work::jobs::retry_jobs,
        groups::list,
        groups::describe,
        groups::lag::group_lag,
        groups::remove,
        groups::reset::reset,
        redrive::list_dead_letters,
        redrive::redrive,
        backup::export_records,
        backup::import_records,
        backup::export_progress,
        backup::import_progress,
        backup::export_delayed,
        backup::import_delayed,
    ]
}

fn with_administration(router: OpenApiRouter<App>) -> OpenApiRouter<App> {
    let router = router![
        router;
        admin::backups::record_backup,
        admin::describe::replicas,
        admin::describe::metadata,
        admin::describe::controller,
        admin::describe::isr,
        admin::describe::brokers,
        admin::overview::overview,
        admin::overview::load,
        admin::describe::topics,
        admin::events::events,
        admin::describe::topic,
        admin::create::create,
        admin::batch::create_many,
        admin::alter,
        admin::remove::remove,
        admin::purge::purge,
        admin::replicas::add_replica,
        admin::replicas::add_replica_on,
        admin::replicas::remove_replica,
        admin::replicas::reassign,
        admin::replicas::cancel,
        admin::brokers::drain,
        admin::brokers::cancel_drain,
        admin::rebalance::forget_broker,
        admin::rebalance::rebalance_plan,
        admin::rebalance::start_rebalance,
        admin::rebalance::cancel_rebalance,
        admin::rebalance::unpin,
        admin::transactions::list_transactions,
        admin::transactions::abort_transaction,
        admin::transactions::abort_hanging_transaction,
        admin::tenants::list_tenants,
        admin::tenants::describe_tenant,
        admin::tenants::set_tenant,
        admin::tenants::delete_tenant,
        admin::grants::list,
        admin::grants::put,
        admin::grants::remove,
        admin::grants::account_keys,
        admin::grants::put_account_keys,
        access::session::session,
        access::session::begin,
        admin::brokers::elect,
        ops::stats,
        ops::metrics,
        ops::livez,
        ops::readyz,
        ops::cluster_health,
    ];
    router
        .routes(admin::found_anew::routes())
        .route(read::key::EMPTY_KEY_ROUTE, get(read::key::look_up))
}
