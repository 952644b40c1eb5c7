// Package gateway lets unmodified NATS clients use JetStream in their rooms. It receives a user's JetStream API
// requests, pull requests and acks, and checks that the user is allowed to make them. It then forwards them to
// nats-server over its own connection. nats-server delivers messages directly to the user's inbox.
//
// Because deliveries bypass the gateway, it must actively stop them when a user loses access. This is called fencing the
// room: the gateway deletes the user's consumers and cancels pending pulls on shared consumers.
//
// The gateway needs a lease, a quorum's confirmation that the node's access data is current. Without one, it rejects
// everything except acks. It guarantees the following:
//
//  1. It replies only to the caller's inbox, and never forwards a header or body that it hasn't parsed.
//  2. It fences a room before its node acknowledges a member's removal. When a user's topic permissions change, it does the same
//     for consumers that are no longer allowed.
//  3. It treats a temporary membership as expiring two seconds early, so that fencing finishes in time.
//  4. After its node gains a lease, it fences each room before the recorder stores anything there.
//  5. If fencing fails, the access change isn't confirmed.
//  6. It serves another node's clients only while that node's gateway isn't responding.
package gateway
