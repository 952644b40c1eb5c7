// Package watchcmd implements the unibusctl commands for monitoring and troubleshooting a running cluster, such as
// status, doctor, stream, consumer and conn. It also provides the command that starts the web UI.
package watchcmd
