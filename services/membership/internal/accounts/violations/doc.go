// Package violations learns which publishes and subscriptions this node's nats-server denies, and reports them to all
// nodes, where package connevents keeps them.
//
// The server mentions a violation only in its log. A local cluster's server logs to a file. Under systemd it logs to the
// journal, which the service may not read, so unibus-log.socket passes on just that server's lines.
//
// Clients can get text of their choice into the log, so a line counts only if the server confirms that the connection at
// its start belongs to the user and account at its end.
package violations
