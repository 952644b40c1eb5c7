// Package bus defines the types shared by unibus clients and services: users, rooms, memberships, application accounts,
// API requests and errors. It also validates input. To connect to a cluster, use [unibus.internal/bus/client].
//
// unibus is a secure, self-hosted message bus. Three standard nats-server processes form a JetStream cluster that keeps
// three copies of all state. Clients use either an application account (an ordinary NATS account) or rooms (named
// channels with a member list). Two services run on each node. unibus-authcallout authenticates clients and sets their
// subject permissions. unibus-membership serves the HTTP API, stores the messages of durable rooms, and answers load
// balancer health checks.
//
// # Using the types
//
// Always create a UserKey, Handle (a username) or RoomID from input with that type's Parse function. A plain conversion
// skips validation.
//
// Some names are easy to confuse. [Account] is a user's identity at a single sign-on provider, whereas [AppAccount],
// [AccountGrant] and [AccountRights] describe application accounts. [QueueSettings] and [QueueStatus] describe work
// queues, whereas [OwnQueues] and [RecorderQueue] refer to NATS queue groups.
//
// The package is safe for concurrent use. It does no I/O, apart from a few functions that use local files, such as
// LoadRootCAs and ReadSeed.
//
// # Security model
//
// The auth service checks that a client holds its private key before looking up the user. Only package callout signs
// connection permissions.
//
// In a room, users can only publish on subjects that contain their own public key, so the subject proves who sent a
// message (see subject.go).
//
// User, room and membership records are stored in a separate NATS account, CTRL, whose streams users can't reach.
//
// Services stop making access decisions when quorum is lost. Each service needs a lease, a short-lived proof that its
// data is up to date, and can only renew it by writing to a quorum. See package lease.
package bus
