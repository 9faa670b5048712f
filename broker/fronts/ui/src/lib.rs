//! The web page of a cluster.
