// Package lease keeps an in-memory copy of the user, room and membership records, and guarantees that access decisions
// never use stale data. Make every access decision through [View.Decide].
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// # Why not read the buckets directly
//
// Any replica can answer a key-value read. Even in a healthy cluster, about one read in ten is stale right after a
// write, and a node without a quorum serves old data indefinitely. A [View] instead follows the records through a
// single consumer, called its feed, and tracks how long its copy can be trusted.
//
// # Barriers
//
// To check that it is up to date, a View writes a random token to the records' stream and waits for its feed to deliver
// it. This round trip is called a barrier. When the token arrives, the View has applied every earlier record. Comparing
// sequence numbers wouldn't be enough: a recreated stream starts again at one, so a View with old data would appear to
// have caught up.
//
// # Leases
//
// Completing a barrier gives the service a lease, which lets it make decisions from memory. The lease lasts 10 s from
// the start of the barrier, checked against both the monotonic and the wall clock. That is longer than a stream leader
// election (5 to 8 s), so users can still connect when a node fails. A service without a lease makes no decisions.
//
// # Acknowledgements
//
// Deciding from memory is safe because an access change doesn't return until every lease holder has either acknowledged
// it or lost its lease (see [Proof]). Each run of a service process is called a boot. A boot counts as a lease holder
// if its last barrier was recent: less than the lease duration plus two seconds before the change.
//
// A holder acknowledges once its View has applied the change, all earlier decisions have finished (see [View.Hold]),
// and the change has been enforced (see Config.OnChange).
//
// If a feed goes silent because its server or consumer has died, the View reloads the stream. In the meantime, it uses
// its old data until the lease expires. It sends no acknowledgements during the reload, so calls that change access
// have to wait.
//
// # Invariants
//
//  1. While a View has a lease, its decisions reflect every change whose call has already returned.
//  2. A View loses its lease immediately if it sees a recreated stream, a barrier whose stream time is more than two
//     seconds off its own clock, or a barrier from a View with newer records. After a gap in its feed, it keeps the
//     lease but must reload the stream before renewing it.
//  3. Only a View can report that a record doesn't exist. A failed read is never treated as absence.
//  4. If a View has evidence that a newer version of a record was lost, it gets no lease on the older version until
//     an operator accepts the loss.
//
// For the full design and proofs, see docs/design/leases.md.
package lease
