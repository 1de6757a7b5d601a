//! The routes of the API. To add a route, give its handler an OpenAPI annotation and list the
//! handler here. The router, the middleware's checks and the OpenAPI document are all derived from
//! this list.

use super::openapi::answers::one_or_many;
use super::route::{Route, route};
use super::{
    access, admin, backup, delayed, groups, mirror, ops, publish, read, redrive, tokens, work,
};
use crate::service::access::authorization::Requires;

/// Returns every route of the API, except the routes that serve its documentation.
pub(super) fn all() -> Vec<Route> {
    let sections = [
        records(),
        consumers(),
        group_administration(),
        backups(),
        mirrors(),
        topic_administration(),
        cluster_administration(),
        transaction_administration(),
        operations(),
    ];
    sections.into_iter().flatten().collect()
}

fn records() -> Vec<Route> {
    vec![
        route!(publish::publish => Publish)
            .selects_partition()
            .adds_to_tenant()
            .amend_changes(one_or_many),
        route!(
            delayed::list_delayed => Consume,
            delayed::cancel_all_delayed => ManageTopic,
        )
        .returns_records()
        .audited()
        .ignores_body(),
        route!(delayed::cancel_delayed => Publish).ignores_body(),
        route!(read::records::records => Consume)
            .returns_records()
            .serves_end_users()
            .selects_partition(),
        route!(read::stream::stream => Consume)
            .returns_records()
            .serves_end_users()
            .selects_partition(),
        route!(read::stream::stream_topics => Token).returns_records(),
        route!(read::poll::poll => Consume)
            .returns_records()
            .serves_end_users(),
        route!(tokens::issue_token => Consume),
        route!(read::key::look_up => Consume)
            .returns_records()
            .serves_end_users(),
        // The empty key needs its own route, because `{key}` does not match an empty segment.
        Route::get(
            "/topics/{topic}/keys/",
            read::key::look_up,
            Requires::Consume,
        ),
        route!(admin::describe::replicas => DescribeTopic),
        route!(admin::describe::metadata => Token),
    ]
}

/// Returns the routes for consumers and workers. Their URLs name no topic or group, so the
/// middleware checks only the token, and the operation itself checks the permissions.
fn consumers() -> Vec<Route> {
    vec![
        route!(groups::subscribe => Token),
        route!(groups::unsubscribe => Token),
        route!(groups::commit => Token),
        route!(work::take => Token),
        route!(work::ack => Token),
        route!(groups::list => Token),
    ]
}

fn group_administration() -> Vec<Route> {
    let routes = [
        route!(
            work::settings::configure => ManageGroup,
            groups::describe => DescribeGroup,
            groups::remove => ManageGroup,
        )
        .ignores_body(),
        route!(groups::lag::group_lag => DescribeGroup),
        route!(groups::reset::reset => ManageGroup),
        route!(work::jobs::list_jobs => Consume),
        route!(work::jobs::find_job => Consume).returns_records(),
        route!(work::jobs::retry_jobs => ManageGroup),
        route!(work::jobs::cancel_jobs => ManageGroup),
        route!(redrive::list_dead_letters => Consume).returns_records(),
        route!(redrive::redrive => Consume).adds_to_tenant(),
        route!(redrive::discard_dead_letters => ManageGroup),
    ];
    routes.map(Route::audited).into()
}

fn backups() -> Vec<Route> {
    vec![
        route!(backup::export_records => Consume).selects_partition(),
        route!(backup::export_transactions => Consume).selects_partition(),
        route!(backup::export_progress => Token),
        route!(backup::export_delayed => Token),
        route!(backup::import_records => Import)
            .selects_partition()
            .adds_to_tenant(),
        route!(backup::import_progress => ImportProgress).selects_partition(),
        route!(backup::import_delayed => Import)
            .selects_partition()
            .adds_to_tenant(),
    ]
}

fn mirrors() -> Vec<Route> {
    vec![
        route!(mirror::export_to_mirror => Token),
        route!(mirror::import_to_mirror => Administrator),
        route!(mirror::replace_mirror_state => Administrator),
        route!(admin::mirrors::settle_modes => Administrator),
    ]
}

/// Returns the routes that act on one existing topic.
fn topic_administration() -> Vec<Route> {
    let routes = [
        route!(
            admin::describe::topic => DescribeTopic,
            admin::alter => ManageTopic,
            admin::remove::remove => ManageTopic,
        )
        .adds_to_tenant(),
        route!(admin::purge::purge => ManageTopic),
        route!(admin::replicas::add_replica => ManageTopic),
        route!(
            admin::replicas::add_replica_on => ManageTopic,
            admin::replicas::remove_replica => ManageTopic,
        ),
        route!(
            admin::replicas::reassign => ManageTopic,
            admin::replicas::cancel => ManageTopic,
        ),
        route!(admin::rebalance::unpin => ManageTopic),
        route!(admin::brokers::elect => ManageTopic),
    ];
    let in_common = |route: Route| {
        route
            .audited()
            .changed_by_controller()
            .checks_owner()
            .other_methods(Requires::ManageTopic)
    };
    routes.map(in_common).into()
}

fn cluster_administration() -> Vec<Route> {
    let routes = [
        route!(
            admin::describe::topics => Token,
            admin::create::create => Token,
        )
        .checks_owner()
        .adds_to_tenant(),
        route!(admin::batch::create_many => Token),
        route!(admin::preview::preview => Token).checks_owner(),
        route!(admin::preview::confirm => Token).checks_owner(),
        route!(admin::describe::controller => Token).local(),
        route!(admin::describe::isr => Token),
        route!(admin::describe::brokers => Token),
        route!(admin::overview::overview => Monitor),
        route!(admin::overview::load => Monitor),
        route!(admin::events::events => Monitor).local(),
        route!(
            admin::brokers::drain => Administrator,
            admin::brokers::cancel_drain => Administrator,
        ),
        route!(admin::brokers::discard_corrupt_data => Administrator),
        route!(admin::rebalance::forget_broker => Administrator),
        Route::described(vec![(admin::found_anew::routes(), Requires::Administrator)]),
        route!(
            admin::rebalance::rebalance_plan => Monitor,
            admin::rebalance::start_rebalance => Administrator,
            admin::rebalance::cancel_rebalance => Administrator,
        ),
        route!(admin::tenants::list_tenants => Token),
        route!(
            admin::tenants::describe_tenant => Token,
            admin::tenants::set_tenant => Administrator,
            admin::tenants::delete_tenant => Administrator,
        ),
        route!(admin::grants::list => Administrator),
        route!(
            admin::grants::put => Administrator,
            admin::grants::remove => Administrator,
        ),
        route!(
            admin::grants::account_keys => Administrator,
            admin::grants::put_account_keys => Administrator,
        ),
        route!(
            admin::mirrors::list_mirrors => Token,
            admin::mirrors::change_mirrors => Administrator,
        ),
        route!(admin::backups::record_backup => Administrator),
    ];
    let in_common = |route: Route| route.audited().changed_by_controller();
    routes.map(in_common).into()
}

/// Returns the admin routes for transactions. Unlike other admin changes, these are handled by the
/// transaction's coordinator instead of the controller.
fn transaction_administration() -> Vec<Route> {
    let routes = [
        route!(admin::transactions::list_transactions => Token),
        route!(admin::transactions::abort_transaction => Token).ignores_body(),
        route!(admin::transactions::abort_hanging_transaction => Token),
    ];
    let in_common = |route: Route| route.audited().other_methods(Requires::Token);
    routes.map(in_common).into()
}

fn operations() -> Vec<Route> {
    vec![
        route!(
            access::session::session => Token,
            access::session::begin => Token,
        )
        .audited()
        .local()
        .ignores_body(),
        route!(tokens::sqs_credentials => Token).ignores_body(),
        route!(ops::stats => Monitor).local(),
        route!(ops::metrics => Monitor)
            .local()
            .probe()
            .on_probe_port(),
        route!(ops::livez => Nothing)
            .local()
            .probe()
            .on_probe_port(),
        route!(ops::readyz => Nothing)
            .local()
            .probe()
            .on_probe_port(),
        route!(ops::cluster_health => Monitor).probe(),
    ]
}
