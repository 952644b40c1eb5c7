// Package stream defines the names, subjects and settings of the JetStream streams in the control-plane account, CTRL.
// It creates these streams, reads them and checks their health, on behalf of packages such as lease, audit and files.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// The settings ensure that acknowledged writes are on disk on a majority of nodes, that access records can't be
// removed, and that lagging replicas don't answer reads. [Verify] therefore checks every setting. If one differs, it
// returns bus.Conflict and leaves the stream unchanged.
//
// A [Reader] delivers messages in order. It stops with an error rather than skip a message.
//
// Timeouts are reported as bus.Unavailable. A write that timed out may still have been stored. If [IsConflict] is true
// for a write's error, the write definitely wasn't stored. After any other error, it may have been.
package stream
