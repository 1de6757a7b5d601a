# Input for `promtool test rules`, which promtool.rs expands. Series use promtool's notation, with one sample per minute:
# `1x40` is 1 for 40 minutes, and `0+5x40` grows by 5 a minute. Zero is `0+0x40`, because `0x40` is read as hexadecimal.
# BROKER_0 and the like stand for the labels of a target.

# A busy cluster. No alert may even be pending.
healthy:
  up{BROKER_0}: 1x70
  up{BROKER_1}: 1x70
  pubsub_registered{BROKER_0}: 1x70
  pubsub_registered{BROKER_1}: 1x70
  pubsub_is_controller{BROKER_0}: 1x70
  pubsub_is_controller{BROKER_1}: 0+0x70
  pubsub_partitions_below_min_isr{BROKER_0}: 0+0x70
  pubsub_partitions_without_leader{BROKER_0}: 0+0x70
  pubsub_brokers_down{BROKER_0}: 0+0x70
  pubsub_brokers_without_vote{BROKER_0}: 0+0x70
  pubsub_voters_sharing_node{BROKER_0}: 0+0x70
  pubsub_certificate_expiring{BROKER_0, certificate="ca.crt"}: 0+0x70
  pubsub_group_pending_dead_letters{BROKER_0, group="senders", topic="orders"}: 0+0x70
  # Only the controller's view counts.
  pubsub_partitions_without_leader{BROKER_1}: 1x70
  pubsub_brokers_down{BROKER_1}: 1x70
  pubsub_brokers_without_vote{BROKER_1}: 1x70
  pubsub_broker_fault{BROKER_1, broker="1", cause="unreachable"}: 1x70
  pubsub_broker_fault{BROKER_1, broker="1", cause="link_down", peer="3"}: 1x70
  # 200,000 records per second, of which those of 25 ms are in flight.
  pubsub_isr_size{BROKER_0, topic="busy", partition="0"}: 3x70
  pubsub_log_end{BROKER_0, topic="busy", partition="0"}: 5000+12000000x70
  pubsub_high_watermark{BROKER_0, topic="busy", partition="0"}: 0+12000000x70
  # A follower learns the high watermark late.
  pubsub_isr_size{BROKER_0, topic="orders", partition="0"}: 3x70
  pubsub_log_end{BROKER_0, topic="orders", partition="0"}: 9000+600x70
  pubsub_high_watermark{BROKER_0, topic="orders", partition="0"}: 9000+600x70
  pubsub_log_end{BROKER_1, topic="orders", partition="0"}: 9000+600x70
  pubsub_high_watermark{BROKER_1, topic="orders", partition="0"}: 0+600x70
  pubsub_publish_batches_total{BROKER_0, outcome="acked"}: 0+1000x70
  pubsub_publish_batches_total{BROKER_0, outcome="refused"}: 0+10x70
  pubsub_group_lag{BROKER_0, group="current", topic="orders"}: 0+0x70
  pubsub_group_lag{BROKER_0, group="catching-up", topic="orders"}: 9000-100x70
  pubsub_group_lag{BROKER_0, group="paused", topic="orders"}: 100+600x70
  pubsub_group_paused{BROKER_0, group="paused", topic="orders"}: 1x70
  # One short transaction after the other.
  pubsub_last_stable_offset{BROKER_0, topic="orders", partition="0"}: 9000+600x70
  pubsub_store_free_bytes{BROKER_0}: 5000x70
  pubsub_store_free_bytes_min{BROKER_0}: 500x70
  pubsub_tenant_usage{BROKER_0, tenant="shop", quota="stored_bytes"}: 800x70
  pubsub_tenant_usage{BROKER_1, tenant="shop", quota="stored_bytes"}: 800x70
  pubsub_tenant_quota{BROKER_0, tenant="shop", quota="stored_bytes"}: 1000x70
  pubsub_tenant_quota{BROKER_1, tenant="shop", quota="stored_bytes"}: 1000x70
  pubsub_tenant_usage{BROKER_0, tenant="shop", quota="partitions"}: 9x70
  pubsub_tenant_quota{BROKER_0, tenant="shop", quota="partitions"}: 10x70
  pubsub_tenant_usage{BROKER_0, tenant="unlimited", quota="stored_bytes"}: 9000x70
  pubsub_pool_usage{BROKER_0, pool="record_streams"}: 100x70
  pubsub_pool_limit{BROKER_0, pool="record_streams"}: 256x70
  # Idle producers are forgotten only to make room.
  pubsub_pool_usage{BROKER_0, pool="idempotent_producers"}: 250000x70
  pubsub_pool_limit{BROKER_0, pool="idempotent_producers"}: 250000x70
  pubsub_pool_usage{BROKER_0, pool="transactional_ids"}: 20000x70
  pubsub_pool_limit{BROKER_0, pool="transactional_ids"}: 20000x70
  # A broker that has not yet seen the latest metadata.
  pubsub_rebalance_waiting{BROKER_0}: 0+0x70
  pubsub_rebalance_waiting{BROKER_1}: 1x70
  # A current mirror that missed records long ago, and a broker with old metadata.
  pubsub_mirror_snapshot_age_seconds{BROKER_0, topic="orders"}: 4x70
  pubsub_mirror_snapshot_age_seconds{BROKER_1, topic="orders"}: 4+60x70
  pubsub_mirror_expired_records_total{BROKER_0, topic="orders"}: 7x70
  # A backup every 15 minutes, where 20 are allowed.
  pubsub_backup_last_success_timestamp_seconds{BROKER_0}: 1x14 900x14 1800x14 2700x14 3600x14
  pubsub_operator_leading{OPERATOR_0}: 1x70
  pubsub_operator_leading{OPERATOR_1}: 0+0x70
  pubsub_operator_topics{OPERATOR_0, ready="True"}: 5x70
  pubsub_operator_topics{OPERATOR_0, ready="False"}: 0+0x70
  pubsub_operator_scaling_blocked{OPERATOR_0}: 0+0x70

# Each case replaces or adds series. Nothing fires a minute before `minute`; then exactly the alerts in `fires` do, with these labels.
faults:
  an invariant is broken:
    series:
      pubsub_alarms_total{BROKER_1, invariant="R5"}: _x5 1x65
    minute: 6
    fires: {PubsubInvariantBroken: {pod: broker-1, invariant: R5}}
  a disk is slow:
    series:
      pubsub_broker_fault{BROKER_0, broker="2", cause="disk_slow"}: _x5 1x65
    minute: 7
    fires: {PubsubBrokerFault: {broker: "2", cause: disk_slow}}
  a link is down:
    series:
      pubsub_broker_fault{BROKER_0, broker="2", cause="link_down", peer="3"}: _x5 1x65
    minute: 7
    fires: {PubsubLinkDown: {broker: "2", peer: "3"}}
  a disk has lost records:
    series:
      pubsub_replica_losses_total{BROKER_1, broker="3"}: _x5 1x65
    minute: 6
    fires: {PubsubReplicaLostRecords: {broker: "3"}}
  a corrupt volume was replaced:
    series:
      pubsub_quarantined_volumes{BROKER_1}: 0+0x4 1x65
    minute: 6
    fires: {PubsubVolumeReplaced: {pod: broker-1}}
  connections are refused:
    series:
      pubsub_client_connections_refused_total{BROKER_1}: 0+0x4 10+10x65
    minute: 6
    fires: {PubsubConnectionsRefused: {pod: broker-1}}
  a partition has too few replicas:
    series:
      pubsub_partitions_below_min_isr{BROKER_0}: 0+0x4 2x65
    minute: 6
    fires: {PubsubPartitionBelowMinIsr: {pod: broker-0}}
  a partition has no leader:
    series:
      pubsub_partitions_without_leader{BROKER_0}: 0+0x4 1x65
    minute: 6
    fires: {PubsubPartitionWithoutLeader: {}}
  a partition has no leader while a pod is scraped twice:
    series:
      pubsub_partitions_without_leader{BROKER_0}: 0+0x4 1x65
      pubsub_is_controller{BROKER_1, endpoint="second"}: 0+0x70
    minute: 6
    fires: {PubsubPartitionWithoutLeader: {}}
  no election succeeds:
    series:
      pubsub_is_controller{BROKER_0}: 1x4 0+0x65
    minute: 6
    fires: {PubsubNoController: {}}
  all pods are gone:
    series:
      pubsub_is_controller{BROKER_0}: 1x4 stale
      pubsub_is_controller{BROKER_1}: 0+0x4 stale
    minute: 6
    fires: {PubsubNoController: {}}
  two brokers claim to be the controller:
    series:
      pubsub_is_controller{BROKER_1}: 0+0x4 1x65
      pubsub_partitions_without_leader{BROKER_1}: 0+0x70
      pubsub_broker_fault{BROKER_1, broker="1", cause="unreachable"}: 0+0x70
      pubsub_broker_fault{BROKER_1, broker="1", cause="link_down", peer="3"}: 0+0x70
    minute: 7
    fires: {PubsubSeveralControllers: {}}
  a broker does not respond:
    series:
      up{BROKER_1}: 1x4 0+0x65
    minute: 7
    fires: {PubsubBrokerDown: {job: pubsub-broker, pod: broker-1}}
  a broker has no pod:
    series:
      up{BROKER_1}: 1x4 stale
      pubsub_brokers_down{BROKER_0}: 0+0x4 1x65
    minute: 10
    fires: {PubsubBrokerMissing: {}}
  a voter has no vote:
    series:
      pubsub_brokers_without_vote{BROKER_0}: 0+0x4 1x65
    minute: 10
    fires: {PubsubVoteMissing: {}}
  voters share a node:
    series:
      pubsub_voters_sharing_node{BROKER_0}: 0+0x4 2x65
    minute: 20
    fires: {PubsubVotersShareNode: {}}
  a certificate expires:
    series:
      pubsub_certificate_expiring{BROKER_0, certificate="tls.crt"}: 0+0x4 1x65
    minute: 20
    fires: {PubsubCertificateExpiring: {certificate: tls.crt}}
  a broker cannot register:
    series:
      pubsub_registered{BROKER_1}: 1x4 0+0x65
    minute: 7
    fires: {PubsubBrokerNotRegistered: {pod: broker-1}}
  a follower is minutes behind:
    series:
      pubsub_high_watermark{BROKER_0, topic="orders", partition="0"}: 9000+600x4 10500+600x65
    minute: 11
    fires: {PubsubFollowerBehind: {topic: orders, partition: "0"}}
  half of the publishes have an unknown outcome:
    series:
      pubsub_publish_batches_total{BROKER_0, outcome="ambiguous"}: 0+0x4 1000+1000x65
    minute: 10
    fires: {PubsubPublishesFail: {}}
  a group has stopped and its coordinator changes:
    series:
      pubsub_group_lag{BROKER_0, group="stopped", topic="orders"}: 100+600x19 stale
      pubsub_group_lag{BROKER_1, group="stopped", topic="orders"}: _x20 12100+600x50
      pubsub_group_paused{BROKER_1, group="stopped", topic="orders"}: _x20 0x50
    minute: 30
    fires: {PubsubGroupBehind: {group: stopped, topic: orders}}
  dead letters are pending while their coordinator changes:
    series:
      pubsub_group_pending_dead_letters{BROKER_0, group="mailers", topic="orders"}: 140x7 stale
      pubsub_group_pending_dead_letters{BROKER_1, group="mailers", topic="orders"}: _x10 140x60
    minute: 15
    fires: {PubsubDeadLettersPending: {group: mailers, topic: orders}}
  a transaction stays open:
    series:
      pubsub_last_stable_offset{BROKER_0, topic="orders", partition="0"}: 9000x70
    minute: 17
    fires: {PubsubTransactionStuck: {topic: orders, partition: "0"}}
  a volume fills up:
    series:
      pubsub_store_free_bytes{BROKER_0}: 5000x4 900x65
    minute: 10
    fires: {PubsubVolumeNearlyFull: {pod: broker-0}}
  a tenant fills its quota:
    series:
      pubsub_tenant_usage{BROKER_0, tenant="shop", quota="stored_bytes"}: 800x4 950x65
      pubsub_tenant_usage{BROKER_1, tenant="shop", quota="stored_bytes"}: 800x4 950x65
    minute: 15
    fires: {PubsubTenantStorageNearQuota: {tenant: shop}}
  a tenant nears its partition quota:
    series:
      pubsub_tenant_usage{BROKER_0, tenant="shop", quota="partitions"}: 9x4 10x65
    minute: 15
    fires: {PubsubTenantNearQuota: {tenant: shop, quota: partitions}}
  a pool fills up:
    series:
      pubsub_pool_usage{BROKER_0, pool="record_streams"}: 100x4 205x65
    minute: 15
    fires: {PubsubPoolNearlyFull: {pod: broker-0, pool: record_streams}}
  connections run short:
    series:
      pubsub_client_connections{BROKER_0}: 100x4 900x65
      pubsub_client_connections_max{BROKER_0}: 1000x70
    minute: 15
    fires: {PubsubPoolNearlyFull: {pod: broker-0, pool: connections}}
  a rebalance waits:
    series:
      pubsub_rebalance_waiting{BROKER_0}: 0+0x4 1x65
    minute: 65
    fires: {PubsubRebalanceWaiting: {}}
  the worker of a mirror dies:
    series:
      pubsub_mirror_snapshot_age_seconds{BROKER_0, topic="orders"}: 4+60x70
    minute: 6
    fires: {PubsubMirrorStale: {topic: orders}}
  records expire before they are mirrored:
    series:
      pubsub_mirror_expired_records_total{BROKER_0, topic="orders"}: 7x4 500x65
    minute: 6
    fires: {PubsubMirrorMissedRecords: {topic: orders}}
  backups stop:
    series:
      pubsub_backup_last_success_timestamp_seconds{BROKER_0}: 1x70
    minute: 26
    fires: {PubsubBackupStale: {}}
  the first backup never succeeds:
    series:
      pubsub_backup_last_success_timestamp_seconds{BROKER_0}: 0+0x70
    minute: 20
    fires: {PubsubBackupMissing: {}}
  no operator takes the Lease:
    series:
      pubsub_operator_leading{OPERATOR_0}: 1x4 0+0x65
    minute: 10
    fires: {PubsubOperatorIdle: {}}
  no operator runs:
    series:
      pubsub_operator_leading{OPERATOR_0}: 1x4 stale
      pubsub_operator_leading{OPERATOR_1}: 0+0x4 stale
    minute: 10
    fires: {PubsubOperatorIdle: {}}
  a Topic is not ready:
    series:
      pubsub_operator_topics{OPERATOR_0, ready="False"}: 0+0x4 1x65
    minute: 15
    fires: {PubsubTopicNotReady: {}}
  scaling is blocked:
    series:
      pubsub_operator_scaling_blocked{OPERATOR_0}: 0+0x4 1x65
    minute: 20
    fires: {PubsubScalingBlocked: {}}
