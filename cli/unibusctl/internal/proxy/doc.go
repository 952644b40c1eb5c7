// Package proxy lets NATS clients without TLS or credentials connect to unibus. All clients of a proxy act as the same
// user in one application account.
//
// For each client, the proxy opens a separate connection to a node, called a link. The proxy sends its own CONNECT in
// place of the client's, and hides the nodes' addresses from the client. It forwards nothing else from the client until
// the node has confirmed that the link is logged in to the right account. The proxy never answers a client's PING
// itself. It never resends a message either, except for a stream or consumer request that the node rejected.
//
// When a link breaks, the proxy closes the client's connection so that the client library notices. The exception is a
// client that only publishes and can't have lost a message. That client stays connected while the proxy opens a new
// link.
//
// If a login fails, the proxy logs the reason and closes the socket without sending an error. The client can't fix the
// proxy's credential, and most libraries stop reconnecting permanently after two rejections.
package proxy
