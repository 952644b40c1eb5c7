// Package localcmd defines the command local, which runs a cluster on one host.
package localcmd
