// Package proxy lets NATS clients without TLS or credentials connect to unibus. All clients of a proxy act as the same
// user in one application account.
//
// For each client, the proxy opens a separate connection to a node, called a link. It replaces the client's CONNECT and
// hides the nodes' addresses. Nothing else from the client is forwarded until the node has confirmed the account. The
// proxy never answers a client's PING itself. It never resends a message either, except for a stream or consumer
// request that the node rejected.
//
// When a link breaks, the proxy closes the client's connection so that the client library notices. As an exception, a
// publisher that can't have lost anything stays connected while the proxy logs in again on a new link.
//
// If a login fails, the proxy logs the reason and closes the socket without sending an error. The client can't fix the
// proxy's credential, and most libraries stop reconnecting permanently after two rejections.
package proxy
