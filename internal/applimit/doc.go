// Package applimit describes the limits of application accounts in one table, [All]. The flags, the inventory's rows, the servers'
// configuration and its checks, the move from plain NATS, the metrics and the warnings all follow that table.
package applimit
