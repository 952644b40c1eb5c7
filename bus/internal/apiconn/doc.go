// Package apiconn sends signed requests to a cluster's HTTPS API, and fails over between its nodes. It also batches
// requests and transfers files.
//
// A request that isn't idempotent is repeated only if it certainly had no effect. If the outcome of a write is unknown,
// the error says so.
package apiconn
