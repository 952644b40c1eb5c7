// Package setupcmd defines the commands that set up a cluster or an operator's machine, from nothing or from a recovery
// file: cluster init and recovery.
package setupcmd
