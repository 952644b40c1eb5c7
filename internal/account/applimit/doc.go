// Package applimit defines the limits that can be set on an application account, such as disk space and connections.
//
// They are listed in one table, [All], which drives the command flags, the entries in nodes.env, the nats-server
// configuration and its checks, migration from plain NATS, the metrics and the warnings.
package applimit
