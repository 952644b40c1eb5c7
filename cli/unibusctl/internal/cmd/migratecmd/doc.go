// Package migratecmd implements the unibusctl commands for moving existing systems to unibus. "migrate" converts a NATS
// installation and copies its streams, "import" loads users and rooms from a file, and "proxy" connects applications
// that can't use TLS or log in.
package migratecmd
