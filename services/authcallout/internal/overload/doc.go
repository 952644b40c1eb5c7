// Package overload detects that clients are connecting faster than the node can log them in, and asks the kernel to slow them down.
//
// Such an overload sustains itself: clients time out and retry, while nats-server is still busy with the attempts that they have
// abandoned. Rejecting a connection costs the server too much, so the limit has to apply before it accepts one.
//
// The auth service regularly times a test login to its own node. The node counts as overloaded if a sudden crowd makes
// one slow, or if two in a row are late while connections keep arriving on its client port. The test login uses a service
// key that nats-server checks itself, and the kernel counts the connections. So the result depends neither on a quorum,
// nor on the wall clock, nor on requests reaching the auth service. Without such a crowd, a pause of this process can't
// look like an overload either, because it delays only one test login.
//
// The auth service has no privileges to change the firewall. It writes the allowed connection rate to a file instead. A
// separate unit, unibus-pace.service, enforces that rate with an nftables rule for as long as the file keeps being
// updated.
package overload
