// Package streamclient inspects a stream in an application account for the CLI and the web UI. It uses the caller's own grant,
// so even an admin needs access to the account.
//
// It never creates a consumer, which a work queue would reject and which would change what an interest stream keeps.
// [Client.Skip] is the only call that changes anything.
package streamclient
