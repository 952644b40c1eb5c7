// Package streamaudit records in the audit log who asked to delete or purge a stream in an application account.
//
// nats-server forwards every JetStream API call to the SYS account, with a header that identifies the caller. accounts.conf
// exports copies of delete and purge calls to CTRL, the services' account. An older accounts.conf must be regenerated and
// reloaded before anything is recorded.
//
// A server only exports calls that arrive over a route, so every node sees a request except the one that received it from
// the client (feed.go, request.go). Repeated requests are combined (fold.go). The first of these nodes by name writes the
// entry and notifies the others, which write it themselves if no notification arrives (recorder.go). An entry is duplicated
// only if a node fails or stalls between those two steps.
//
// The nodes don't see responses, so a recorded request may have failed. The body of a purge request is never recorded,
// because it can contain a key from a key-value bucket.
package streamaudit
