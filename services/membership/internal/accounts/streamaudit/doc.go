// Package streamaudit records in the audit log who asked to delete, purge or change a stream in an application
// account, or to delete a durable consumer.
//
// nats-server forwards every JetStream API call to the SYS account, with a header that identifies the caller. accounts.conf
// exports copies of these calls to CTRL, the services' account. It also exports the calls that create streams and
// consumers, from which the nodes know what a later call changes (known.go).
//
// A server only exports calls that reach it from another server. So the node that the client is connected to doesn't
// see the request, but all other nodes do (feed.go, request.go). Of those nodes, the one whose name sorts first writes
// the audit entry and then notifies the others. If no notification arrives, they write the entry themselves
// (recorder.go). An entry is duplicated only if a node fails or stalls between writing and notifying. Repeated requests
// are combined into one entry (fold.go).
//
// The nodes don't see responses, so a recorded request may have failed. The body of a purge request is never recorded,
// because it can contain a key from a key-value bucket.
package streamaudit
