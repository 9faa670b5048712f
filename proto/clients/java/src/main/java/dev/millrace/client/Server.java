package dev.millrace.client;

import io.grpc.ManagedChannel;

/**
 * The other end of a call.
 *
 * @param node null for one of the given servers
 * @param index which of the given servers it is, if it is no node
 * @param channel null if any connection to the server will do
 */
record Server(ClusterView.Node node, int index, ManagedChannel channel) {}
