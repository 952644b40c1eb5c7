// Package overload detects that clients are connecting faster than the node can log them in, and asks the kernel to slow them down.
//
// Such an overload sustains itself: clients time out and retry, while nats-server is still busy with the attempts that they have
// abandoned. Rejecting a connection costs the server too much, so the limit has to apply before it accepts one.
//
// A node is overloaded if connections keep arriving on its client port while two test logins in a row are late. The test login uses
// a service key that nats-server checks itself, and the kernel counts the connections. So the result depends neither on a quorum, nor on
// the wall clock, nor on requests reaching the auth service. Pausing this process can make only one test login late.
//
// The service has no privileges. It writes the rate to a file, and unibus-pace.service loads an nftables rule for as long as that
// file keeps changing.
package overload
