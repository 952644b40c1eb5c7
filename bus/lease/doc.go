// Package lease keeps a copy of the users, rooms and members in memory, and proves that it
// is current. Whoever decides about access asks [View.Decide].
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// # Why reads go through a View
//
// A plain KV read proves nothing. Any replica may answer it. In a healthy cluster
// about one answer in ten is stale right after a write, and a node without a quorum
// answers with old data for ever. So nobody reads a bucket to decide. A [View] is fed by
// one consumer, and knows until when its data are proven current.
//
// # Barrier
//
// A barrier proves that a View is current. The View makes a random token, has it
// written to the stream of these records, and waits until its own feed delivers that
// token. Then it has applied every record that was committed before. The sequence
// number of the write would prove nothing: a recreated stream counts from one again,
// so a View with old data would pass.
//
// # Lease
//
// A completed barrier gives a lease: for 10 s from the start of the barrier, by the
// monotonic and by the wall clock, the service decides from memory. Without a lease
// it does not decide. A lease outlasts the election of a stream leader (5 to 8 s), so
// users can still connect when one node fails.
//
// # Acknowledgement
//
// A lease is safe because every change of access waits for it. A change returns only when
// each holder of a lease has acknowledged the revision, or its lease is over: see [Proof].
// A boot is one start of a service process. It is a holder if its newest barrier before the
// change was younger than its lease plus two seconds. A holder acknowledges a change when
// three things are done: its View has applied the change, every earlier decision has ended
// (see [View.Hold]), and the change is enforced (see Config.OnChange).
//
// # Invariants
//
//  1. A decision made at time t from a View with a lease reflects every change
//     whose call returned before t.
//  2. A View loses its lease at once if it sees a recreated stream, a barrier whose
//     stream time is more than two seconds off its own clock, or a barrier of a View
//     that has newer records. After a gap it keeps the lease, but cannot renew it until
//     it has loaded the stream again.
//  3. Absence is only ever reported from a View, never from a failed read.
//  4. A View with proof that a newer record of a key existed never has a lease on the
//     older one, until an operator has accepted the loss.
//
// If a feed falls silent because its server or consumer has died, the View loads the
// stream again. Meanwhile it decides on the old data until the lease is over. It
// acknowledges nothing in that time, so writers wait (docs/design/leases.md).
//
// docs/design/leases.md explains the terms and the proofs.
package lease
