// Package bus defines the users, rooms and memberships of unibus, and the rules for
// valid input.
//
// unibus is a message bus for operations teams. Three stock nats-servers form a
// JetStream cluster that stores three copies of all state. unibus-authcallout decides
// who may connect, and limits each user to the subjects of their rooms.
// unibus-membership changes users, rooms and members, and tells a load balancer
// whether its node may serve.
//
// Three rules protect the bus:
//
//   - The auth service verifies that a client has its private key before it looks up
//     the user. Only package callout signs the permissions of a connection.
//   - A user can publish only on subjects that contain their own key. So the subject
//     of a message proves its sender: see subject.go.
//   - Account CTRL contains the records of users, rooms and members. Users cannot
//     reach its streams.
//
// Without a quorum, the services decide nothing. A service answers from package lease
// only while it has a lease, which it renews with writes to a quorum. The lease proves
// that its data is current.
//
// Input becomes a UserKey, Handle or RoomID only through the Parse function of that
// type, never through a conversion. The package does no I/O, except that LoadRootCAs,
// ReadSecret and ReadSeed read files. It is safe for concurrent use.
package bus
