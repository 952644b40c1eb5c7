// Package streamclient inspects a stream in an application account for the CLI and the web UI. It connects with the
// caller's own permissions, so even an admin needs access to the account.
//
// The package never creates a consumer. A work queue stream would reject an extra consumer, and on an interest stream,
// an extra consumer would change which messages are kept. [Client.Skip] is the only call that changes anything.
package streamclient
