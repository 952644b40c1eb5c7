// Package natsperm models nats-server's subject permissions. It turns a grant into the permissions of a connection,
// compares and intersects grants, and predicts what the server allows. It does no I/O, and test/patterns compares it
// with a real server.
package natsperm
