// Package stream defines the JetStream streams of account CTRL: their names, subjects
// and settings. It creates them, reads them in order, and checks their health. The
// packages lease, audit and files build on it.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// Three promises depend on the settings: an acknowledged write is on the disks of a
// majority, nobody can remove a record of access, and no lagging replica answers a read. So
// [Verify] compares every setting. If a stream differs, the error is bus.Conflict;
// the package never changes the stream.
//
// A [Reader] delivers messages in order and without a gap, or ends with an error. It
// never skips a message.
//
// If the servers do not answer in time, the error is bus.Unavailable. An unanswered
// write may have been stored; only [IsConflict] proves that it was not.
package stream
