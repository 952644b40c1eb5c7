// Package bus defines the users, rooms, memberships and application accounts of unibus,
// the types of its API, and the rules for valid input.
//
// unibus is a self-hosted, secure message bus. Three stock nats-servers form a
// JetStream cluster that stores three copies of all state. unibus-authcallout decides
// who may connect, and limits each user to the subjects of their rooms, or to their
// grant in an application account. unibus-membership serves the API, stores the
// messages of durable rooms, and tells a load balancer whether its node may serve.
//
// Two words have two meanings in released names. [Account] is a user's identity at the
// provider of single sign-on, while [AppAccount], [AccountGrant] and [AccountRights]
// belong to application accounts. [QueueSettings] and [QueueStatus] describe work
// queues, while [OwnQueues] and [RecorderQueue] name the queue groups of NATS.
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
// type, never through a conversion. The package does no I/O, except that a few functions,
// such as LoadRootCAs and ReadSeed, use local files. It is safe for concurrent use.
package bus
