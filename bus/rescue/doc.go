// Package rescue takes snapshots of the records of account CTRL and restores them, and
// repairs their streams.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
package rescue
