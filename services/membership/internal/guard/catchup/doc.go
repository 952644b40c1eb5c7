// Package catchup runs nats-server briefly before its real start, so that it learns the current settings of its streams.
//
// A returning server replays the metadata log and the streams' logs independently. If a stream was changed in its
// absence, it can store new messages under the old settings, and drop some of them. During the catch-up run, route
// permissions let only the metadata through. The server is stopped once its metadata is current, and the real server
// then starts with the new settings. Clients and services see an ordinary stopped server, because the run listens on
// random loopback ports.
//
// The streams hear no leader during the run, and begin elections that nobody else sees. Their Raft terms are put back
// afterwards, so the run can last as long as the metadata takes.
//
// The run ends with a restart, not a reload. A reload doesn't update a route that is still in its handshake, which
// would then stay blocked while every health check passes.
//
// The run is an optional protection. Whatever its [Result], the real server starts afterwards, and package suspect
// still looks for replicas with missing messages.
package catchup
