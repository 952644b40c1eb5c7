// Package appwatch caches statistics for the streams and consumers in application accounts, and detects problems such
// as a stalled consumer or a full stream.
//
// An account's statistics can be arbitrarily large and nats-server can't paginate them, so API requests and scrapes
// never wait for a server. Instead, each node polls its own server in the background, and limits the size of the
// response. It sends the other nodes the results for the streams and consumers that it leads. Requests are answered
// from these combined results, along with their age.
//
// Each cached record includes the history needed to evaluate the next poll. All nodes therefore report the same
// problems, even after a leader change or a node restart. Nothing is stored on disk.
//
// The same reports give each remote site a status: see the files named site_*.go.
//
// Subjects, filters and descriptions are never decoded, so they can't leak into a response. The same goes for metadata,
// apart from unibus's own keys (intent.go).
package appwatch
