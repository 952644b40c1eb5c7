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
// Some names are easy to confuse. [Account] is a user's identity at a single sign-on provider, whereas [AppAccount] and
// [AccountRights] describe application accounts.
//
// The package does no I/O, and is safe for concurrent use.
//
// Applications need only this package, client, and perhaps seal and sig. The packages below wire are shared with the
// services, and may change in any release.
package bus
