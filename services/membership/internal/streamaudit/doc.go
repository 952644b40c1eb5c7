// Package streamaudit writes into the audit log who asks to delete or purge a stream of an application account.
//
// nats-server passes every JetStream call on to account SYS, with a header that names the caller. accounts.conf exports copies of
// these two calls to CTRL. With an older accounts.conf none arrive, until it is rendered again and reloaded.
//
// A server exports only the calls that reach it over a route. So each request is seen by all nodes but the one whose server has
// received it (feed.go, request.go), and they fold its repetitions (fold.go). The first of them by name writes the entry, and then
// tells the others, who write it themselves if they do not hear of that (recorder.go). So a request is recorded once, and twice only
// if a node fails or stalls between those two steps.
//
// The nodes see no response: a request may have failed. The body of a purge can name a key of a bucket, and is never recorded.
package streamaudit
