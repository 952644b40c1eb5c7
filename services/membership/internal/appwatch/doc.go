// Package appwatch keeps a copy of the figures of the streams and consumers of application accounts, and judges them.
//
// nats-server cannot page these figures within an account, and programs choose how large they are. So no request ever waits for a
// server. Each node reads its own server in the background, with a bound on size, and sends what it leads to the other nodes.
// Requests and scrapes use the merged copy, which says how old it is.
//
// The record of a stream or consumer contains what is needed to judge its next reading. So all nodes show the same verdict, and it
// survives a change of the leader and the restart of a node. Nothing is stored on disk.
//
// Subjects, filters and descriptions are never decoded, and of the metadata only unibus's keys (intent.go), so no response can contain
// them.
package appwatch
