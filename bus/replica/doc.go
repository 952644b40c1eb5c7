// Package replica compares the three replicas of a stream, and reads from one the
// messages that another has lost.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// A consumer reads one replica and trusts it, and any replica may answer a direct
// read. A server silently skips a damaged record on its disk. So one flipped bit
// hides a message from everybody who reads that replica, and only the other replicas
// reveal it.
//
// [Read] reads all replicas in parallel. It returns the messages that at least one of
// them has, and reports the losses of each. [Check] only compares them. [ReadLastPerSubject]
// and [ReadRange] read a part of a stream in the same way, without reporting losses.
// [Compare] reads no messages. It
// compares the counts that the servers report, and finds a replica that has lost
// messages or a whole stream. It cannot find a flipped bit, which changes no count.
package replica
