//! Requests that administer partitions and the cluster.
